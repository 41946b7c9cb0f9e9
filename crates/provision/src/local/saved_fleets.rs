//! Saved fleets in the user's configuration directory: one file each in `fleets/`, and the
//! default's name in `fleet`.

use std::{
    env, fs,
    io::{self, ErrorKind},
    net::SocketAddr,
    path::{Path, PathBuf},
};

use api::Failure;
use serde::{Deserialize, Serialize};

use crate::inspect::facts::Facts;

/// A saved fleet. Unknown fields are ignored, because newer versions may add some.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedFleet {
    /// Agent addresses, in the format of `--agent`.
    pub agents: Vec<String>,
    /// The user's credentials, in the format of `--tls`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<String>,
    /// Agents that a fleet with a dynamic inventory has named in its last status.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub discovered: Vec<String>,
}

/// Enough to outlast the replacement of several hosts, and few enough to try quickly when all are
/// gone.
const MAX_DISCOVERED: usize = 8;

impl SavedFleet {
    pub fn new(agents: Vec<String>, tls: Option<String>) -> Self {
        Self { agents, tls, discovered: Vec::new() }
    }

    /// The agents to try, in order. The user's own come last, because they are older.
    pub fn candidates(&self) -> impl Iterator<Item = &String> {
        self.discovered
            .iter()
            .chain(self.agents.iter().filter(|agent| !self.discovered.contains(agent)))
    }

    /// Returns a copy that has `current` as its discovered agents, or `None` if there is nothing to
    /// update.
    ///
    /// A fleet that is reached indirectly, as through a tunnel, is never updated: on this machine's
    /// network, the hosts' own addresses may belong to other machines.
    pub fn with_discovered(&self, current: &[SocketAddr]) -> Option<Self> {
        let current: Vec<String> = current.iter().map(ToString::to_string).collect();
        let is_direct = self.candidates().any(|agent| current.contains(agent));
        let discovered: Vec<String> = current.into_iter().take(MAX_DISCOVERED).collect();
        (is_direct && discovered != self.discovered).then(|| Self { discovered, ..self.clone() })
    }
}

/// Errors that are treated as a missing file.
const MISSING_FILE_ERRORS: [ErrorKind; 3] =
    [ErrorKind::NotFound, ErrorKind::NotADirectory, ErrorKind::PermissionDenied];

/// The directory of saved fleets.
pub struct Fleets {
    folder: PathBuf,
}

impl Fleets {
    /// Returns `None` if neither `XDG_CONFIG_HOME` nor `HOME` is an absolute path.
    pub fn for_current_user() -> Option<Self> {
        let env_path =
            |name: &str| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
        let base =
            env_path("XDG_CONFIG_HOME").or_else(|| Some(env_path("HOME")?.join(".config")))?;
        Some(Self::at(&base))
    }

    /// The directory for the user's private keys and the verified agent keys of a fleet.
    pub fn keys(&self, fleet: &str) -> PathBuf {
        self.folder.join("keys").join(fleet.replace('/', "_"))
    }

    /// The folder in which `setup` keeps a fleet's CA and its list of hosts.
    pub fn setup_folder(&self, fleet: &str) -> PathBuf {
        self.folder.join("setup").join(fleet)
    }

    /// The folder of the keys and certificates from `people join`.
    pub fn credentials(&self) -> PathBuf {
        self.folder.join("credentials")
    }

    pub fn at(base: &Path) -> Self {
        Self { folder: base.join("deployinator") }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.folder.join("fleets").join(format!("{name}.json"))
    }

    fn default_file(&self) -> PathBuf {
        self.folder.join("fleet")
    }

    /// The names of the saved fleets, sorted.
    pub fn names(&self) -> Result<Vec<String>, Failure> {
        let folder = self.folder.join("fleets");
        let entries = match fs::read_dir(&folder) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(failed("read", &folder))?,
        };
        let mut names = Vec::new();
        for entry in entries {
            let name = entry.map_err(failed("read", &folder))?.file_name();
            names.extend(
                name.to_str().and_then(|name| name.strip_suffix(".json")).map(str::to_owned),
            );
        }
        names.sort();
        Ok(names)
    }

    pub fn get(&self, name: &str) -> Result<SavedFleet, Failure> {
        let file = self.file(name);
        let text = match fs::read_to_string(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Err(self.unknown(name)),
            text => text.map_err(failed("read", &file))?,
        };
        let next = format!("recreate it: `deployinator fleets add {name} --agent ADDRESS`");
        let broken = |why: &str| Failure::usage(format!("read {}: {why}", file.display()), &next);
        let saved: SavedFleet =
            serde_json::from_str(&text).map_err(|error| broken(&error.to_string()))?;
        if saved.agents.is_empty() { Err(broken("it names no agent")) } else { Ok(saved) }
    }

    fn unknown(&self, name: &str) -> Failure {
        let known = self.names().unwrap_or_default();
        let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
        let next = format!("add it: `deployinator fleets add {name} --agent ADDRESS`");
        Failure::usage(format!("unknown fleet {name:?}; known fleets: {known}"), &next)
    }

    /// Saves a fleet, replacing any with the same name.
    pub fn add(&self, name: &str, saved: &SavedFleet) -> Result<(), Failure> {
        let file = self.file(name);
        let text = serde_json::to_string_pretty(saved)
            .map_err(|error| failed("write", &file)(error.into()))?;
        write(&file, &format!("{text}\n"))
    }

    /// Deletes a fleet. If it was the default, clears the default.
    pub fn remove(&self, name: &str) -> Result<(), Failure> {
        let file = self.file(name);
        // Clear the default first, so that it never refers to a deleted fleet.
        let was_default = self.default_name()?.as_deref() == Some(name);
        if was_default {
            fs::remove_file(self.default_file()).map_err(failed("remove", &self.default_file()))?;
        }
        match fs::remove_file(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound && !was_default => {
                Err(self.unknown(name))
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(failed("remove", &file)),
        }
    }

    pub fn default_name(&self) -> Result<Option<String>, Failure> {
        let file = self.default_file();
        match fs::read_to_string(&file) {
            Ok(name) => Ok(Some(name.trim().to_owned()).filter(|name| !name.is_empty())),
            // Service accounts often have no accessible home directory.
            Err(error) if MISSING_FILE_ERRORS.contains(&error.kind()) => Ok(None),
            Err(error) => Err(failed("read", &file)(error)),
        }
    }

    /// Returns the saved fleet of this name, if any, which the caller may overwrite. Fails if that
    /// fleet does not trust the first certificate in `ca`, because it is then a different fleet
    /// with the same name.
    pub fn replaceable(
        &self,
        name: &str,
        ca: &str,
        rename_hint: &str,
    ) -> Result<Option<SavedFleet>, Failure> {
        if !self.names()?.iter().any(|known| known == name) {
            return Ok(None);
        }
        let saved = self.get(name)?;
        let trusted = saved
            .tls
            .as_ref()
            .and_then(|folder| fs::read_to_string(Path::new(folder).join("ca.crt")).ok());
        let first = ca.split_inclusive("-----END CERTIFICATE-----").next().unwrap_or(ca);
        if trusted.is_some_and(|trusted| trusted.contains(first)) {
            return Ok(Some(saved));
        }
        let next = format!(
            "to save this one under another name, {rename_hint}; or if the fleet has a new CA, first forget the old entry: `deployinator fleets remove {name}`"
        );
        Err(Failure::rejected(format!("you have another fleet named {name}"), &next))
    }

    /// The saved fleet that a host belongs to. Prefers `selected`, because a fleet can be saved
    /// under several names.
    pub(crate) fn owner_of(&self, host: &Facts, selected: &str) -> Option<String> {
        let trusted = host.ca.as_ref()?;
        let mut names = self.names().ok()?;
        names.sort_by_key(|name| name != selected);

        let mut namesake = None;
        for name in names {
            let Ok(SavedFleet { tls: Some(tls), .. }) = self.get(&name) else { continue };
            let tls = Path::new(&tls);
            if let Ok(cas) = fs::read_to_string(tls.join("ca.crt")) {
                let mut cas = cas.trim().split_inclusive("-----END CERTIFICATE-----");
                if cas.any(|ca| trusted.contains(ca.trim())) {
                    return Some(name);
                }
            } else if tls.starts_with(self.setup_folder(&name))
                && host.fleet().as_ref() == Some(&name)
            {
                // The fleet's folder is lost, so only the names can be compared.
                namesake = Some(name);
            }
        }
        namesake
    }

    /// Makes a fleet the default, unless there is one. Returns whether it is the default.
    pub fn offer_as_default(&self, name: &str) -> Result<bool, Failure> {
        match self.default_name()? {
            Some(default) => Ok(default == name),
            None => self.set_default(name).map(|()| true),
        }
    }

    pub fn set_default(&self, name: &str) -> Result<(), Failure> {
        self.get(name)?;
        write(&self.default_file(), &format!("{name}\n"))
    }
}

/// Writes the file atomically, creating its directory if needed.
fn write(file: &Path, text: &str) -> Result<(), Failure> {
    let created = fs::create_dir_all(file.parent().unwrap_or(file));
    created
        .and_then(|()| atomicfile::replace(file, text.as_bytes(), atomicfile::PUBLIC))
        .map_err(failed("write", file))
}

fn failed(verb: &str, path: &Path) -> impl Fn(io::Error) -> Failure {
    let action = format!("{verb} {}", path.display());
    let next = "fix that, or name agents with `--agent ADDRESS`";
    move |error| Failure::usage(format!("{action}: {error}"), next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_addresses_are_updated_unless_tunnelled() {
        let hosts = |numbers: &[u8]| -> Vec<SocketAddr> {
            numbers.iter().map(|&number| ([10, 0, 0, number], 7100).into()).collect()
        };
        let saved = SavedFleet::new(vec!["10.0.0.1:7100".into()], None);
        let first = saved.with_discovered(&hosts(&[1, 2])).unwrap();
        assert_eq!(first.with_discovered(&hosts(&[1, 2])), None);
        assert_eq!(first.with_discovered(&[]), None);
        let second = first.with_discovered(&hosts(&[2, 3])).unwrap();
        assert_eq!(
            Vec::from_iter(second.candidates()),
            ["10.0.0.2:7100", "10.0.0.3:7100", "10.0.0.1:7100"]
        );
        let tunnel = SavedFleet::new(vec!["127.0.0.1:7100".into()], None);
        assert_eq!(tunnel.with_discovered(&hosts(&[1, 2])), None);
    }

    #[test]
    fn owner_is_found_by_its_ca_before_its_name() {
        let home = tempfile::tempdir().unwrap();
        let fleets = Fleets::at(home.path());
        let pem = |name: &str| format!("{name}\n-----END CERTIFICATE-----\n");
        for (name, cas) in [
            ("empty", Some("\n".to_owned())),
            ("prod", None),
            ("shop", Some(pem("one"))),
            ("shop-ci", Some(pem("two") + &pem("one"))),
        ] {
            let tls = fleets.setup_folder(name).join("people/ann");
            let saved = SavedFleet::new(vec!["h1".into()], Some(tls.display().to_string()));
            fleets.add(name, &saved).unwrap();
            if let Some(cas) = cas {
                write(&tls.join("ca.crt"), &cas).unwrap();
            }
        }
        write(&fleets.file("damaged"), "{").unwrap();

        for (cluster, ca, selected, owner) in [
            ("prod", "one", "prod", Some("shop")),
            ("prod", "one", "shop-ci", Some("shop-ci")),
            ("prod", "three", "staging", Some("prod")),
            ("shop", "three", "staging", None),
        ] {
            let mut host = Facts { ca: Some(pem(ca)), ..Facts::default() };
            host.files.0.insert("a.toml".into(), format!("cluster.name = '{cluster}'"));
            assert_eq!(fleets.owner_of(&host, selected).as_deref(), owner);
        }
    }

    #[test]
    fn missing_or_empty_file_selects_no_default_fleet() {
        assert_eq!(Fleets::at(Path::new("/dev/null")).default_name(), Ok(None));
        let home = tempfile::tempdir().unwrap();
        let fleets = Fleets::at(home.path());
        assert_eq!(fleets.default_name(), Ok(None));
        write(&fleets.default_file(), "").unwrap();
        assert_eq!(fleets.default_name(), Ok(None), "a truncated file selects no fleet");
    }
}
