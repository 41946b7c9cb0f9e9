//! The fleets that this user knows by name, in the user's own configuration: a file each in `fleets/`, and the name of the one in use in `fleet`.
//!
//! Absent on purpose: any list of agents beyond those that were named. Each agent knows the others.

use std::{
    env, fs,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use api::Exit;
use serde::{Deserialize, Serialize};

use crate::failure::Failure;

/// What is kept of a fleet. Newer versions may keep more.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Known {
    /// Its agents, as `--agent` takes them.
    pub(crate) agents: Vec<String>,
    /// What this user shows its agents, as `--tls` takes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) tls: Option<String>,
}

/// How a file fails to be there.
const ABSENT: [ErrorKind; 3] = [ErrorKind::NotFound, ErrorKind::NotADirectory, ErrorKind::PermissionDenied];

/// Where they are kept.
pub(crate) struct Fleets {
    folder: PathBuf,
}

impl Fleets {
    /// Those of this user; none where nobody knows where a user's configuration is.
    pub(crate) fn of_user() -> Option<Self> {
        let named = |name: &str| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
        let base = named("XDG_CONFIG_HOME").or_else(|| Some(named("HOME")?.join(".config")))?;
        Some(Self::at(&base))
    }

    /// Where this user's own keys for a fleet are, and those of its agents.
    pub(crate) fn keys(&self, fleet: &str) -> PathBuf {
        self.folder.join("keys").join(fleet.replace('/', "_"))
    }

    /// The folder in which `setup` keeps a fleet's CA and its list of hosts.
    pub(crate) fn setup_folder(&self, fleet: &str) -> PathBuf {
        self.folder.join("setup").join(fleet)
    }

    pub(crate) fn at(base: &Path) -> Self {
        Self { folder: base.join("deployinator") }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.folder.join("fleets").join(format!("{name}.json"))
    }

    fn in_use(&self) -> PathBuf {
        self.folder.join("fleet")
    }

    /// The names, in their order.
    pub(crate) fn names(&self) -> Result<Vec<String>, Failure> {
        let folder = self.folder.join("fleets");
        let entries = match fs::read_dir(&folder) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(failed("read", &folder))?,
        };
        let mut names = Vec::new();
        for entry in entries {
            let name = entry.map_err(failed("read", &folder))?.file_name();
            names.extend(name.to_str().and_then(|name| name.strip_suffix(".json")).map(str::to_owned));
        }
        names.sort();
        Ok(names)
    }

    /// A fleet by its name.
    pub(crate) fn get(&self, name: &str) -> Result<Known, Failure> {
        let file = self.file(name);
        let text = match fs::read_to_string(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Err(self.unknown(name)),
            text => text.map_err(failed("read", &file))?,
        };
        let next = format!("recreate it: `deployinator fleets add {name} --agent ADDRESS`");
        let broken =
            |why: &str| Failure::new(Exit::Usage, format!("read {}: {why}", file.display()), Some(&next));
        let known: Known = serde_json::from_str(&text).map_err(|error| broken(&error.to_string()))?;
        if known.agents.is_empty() { Err(broken("it names no agent")) } else { Ok(known) }
    }

    fn unknown(&self, name: &str) -> Failure {
        let known = self.names().unwrap_or_default();
        let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
        let next = format!("add it: `deployinator fleets add {name} --agent ADDRESS`");
        Failure::new(Exit::Usage, format!("unknown fleet {name:?}; known fleets: {known}"), Some(&next))
    }

    /// Keeps a fleet under this name.
    pub(crate) fn add(&self, name: &str, known: &Known) -> Result<(), Failure> {
        let file = self.file(name);
        let text =
            serde_json::to_string_pretty(known).map_err(|error| failed("write", &file)(error.into()))?;
        write(&file, &format!("{text}\n"))
    }

    /// Forgets one, and no longer asks it where none is named.
    pub(crate) fn remove(&self, name: &str) -> Result<(), Failure> {
        let file = self.file(name);
        // First, so that no command is left with a fleet in use that nobody knows.
        let was_used = self.used()?.as_deref() == Some(name);
        if was_used {
            fs::remove_file(self.in_use()).map_err(failed("remove", &self.in_use()))?;
        }
        match fs::remove_file(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound && !was_used => Err(self.unknown(name)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(failed("remove", &file)),
        }
    }

    /// The name of the fleet that is asked where none is named.
    pub(crate) fn used(&self) -> Result<Option<String>, Failure> {
        let file = self.in_use();
        match fs::read_to_string(&file) {
            Ok(name) => Ok(Some(name.trim().to_owned()).filter(|name| !name.is_empty())),
            // Who can have no folder there, as many a service, has no fleet in use either.
            Err(error) if ABSENT.contains(&error.kind()) => Ok(None),
            Err(error) => Err(failed("read", &file)(error)),
        }
    }

    /// Has a fleet asked where none is named.
    pub(crate) fn make_used(&self, name: &str) -> Result<(), Failure> {
        self.get(name)?;
        write(&self.in_use(), &format!("{name}\n"))
    }
}

/// Written whole or not at all.
fn write(file: &Path, text: &str) -> Result<(), Failure> {
    let made = fs::create_dir_all(file.parent().unwrap_or(file));
    made.and_then(|()| atomicfile::replace(file, text.as_bytes(), atomicfile::PUBLIC))
        .map_err(failed("write", file))
}

fn failed(did: &str, path: &Path) -> impl Fn(io::Error) -> Failure {
    let what = format!("{did} {}", path.display());
    let next = "fix that, or name agents with `--agent ADDRESS`";
    move |error| Failure::new(Exit::Usage, format!("{what}: {error}"), Some(next))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_without_a_folder_has_no_fleet_in_use() {
        assert_eq!(Fleets::at(Path::new("/dev/null")).used(), Ok(None));
        let home = tempfile::tempdir().unwrap();
        let fleets = Fleets::at(home.path());
        assert_eq!(fleets.used(), Ok(None));
        write(&fleets.in_use(), "").unwrap();
        assert_eq!(fleets.used(), Ok(None), "a file that was cut short names none");
    }
}
