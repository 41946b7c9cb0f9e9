//! The files that `setup` keeps on the user's machine: the CA, the certificates and the list of hosts.

use std::{
    env,
    error::Error,
    fs::{self, DirBuilder, File, TryLockError},
    io::ErrorKind,
    net::IpAddr,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use api::Exit;
use model::HostId;
use ports::fault::Chain;
use serde::{Deserialize, Serialize};
use tls::{Authority, Kind};

use crate::{
    args::Destination,
    failure::Failure,
    saved_fleets::{Fleets, SavedFleet},
};

const DEFAULT_FLEET: &str = "prod";
const RECORD_FILE: &str = "setup.json";
pub(super) const CERTIFICATE_DAYS: u32 = 365;

/// The result of earlier runs.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) admin: HostId,
    /// Hosts whose agents may have been started, oldest first.
    pub(super) hosts: Vec<RecordedHost>,
    /// The cluster has answered at least once.
    pub(super) formed: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct RecordedHost {
    pub(super) name: HostId,
    pub(super) ssh: Destination,
    /// The address at which this machine reaches the agent.
    pub(super) agent: String,
}

/// A host's TLS files, as names and contents.
pub(super) type TlsFiles = Vec<(&'static str, Vec<u8>)>;

pub(super) struct LocalState {
    pub(super) fleet: HostId,
    pub(super) folder: PathBuf,
    pub(super) record: Record,
    fleets: Fleets,
    _lock: Option<File>,
}

impl LocalState {
    /// Opens the named fleet, or the default one. With `read_only`, nothing is created.
    pub(super) fn open(fleets: Fleets, name: Option<&str>, read_only: bool) -> Result<Self, Failure> {
        let name =
            name.map(str::to_owned).or(fleets.default_name()?).unwrap_or_else(|| DEFAULT_FLEET.to_owned());
        let next = "to create a new fleet, give it another name: `--fleet NAME`";
        let fleet = name
            .parse()
            .map_err(|_| Failure::new(Exit::Usage, format!("invalid fleet name {name:?}"), Some(next)))?;
        let folder = fleets.setup_folder(&name);
        let file = folder.join(RECORD_FILE);
        if !file.exists() && fleets.names()?.contains(&name) {
            let text =
                format!("fleet {name} was not set up from this machine: {} is missing", file.display());
            return Err(Failure::new(Exit::Rejected, text, Some(next)));
        }
        let lock = (!read_only).then(|| lock(&folder)).transpose()?;
        let record = match fs::read(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                Record { admin: user_name(), hosts: Vec::new(), formed: false }
            }
            read => serde_json::from_slice(&read.map_err(failed("read", &file))?)
                .map_err(failed("read", &file))?,
        };
        Ok(Self { fleet, folder, record, fleets, _lock: lock })
    }

    pub(super) fn save(&self) -> Result<(), Failure> {
        let file = self.folder.join(RECORD_FILE);
        let text = serde_json::to_vec_pretty(&self.record).map_err(failed("write", &file))?;
        atomicfile::replace(&file, &text, atomicfile::PRIVATE).map_err(failed("write", &file))
    }

    /// Whether commands without `--fleet` will reach this fleet, once it is saved.
    pub(super) fn is_default(&self) -> Result<bool, Failure> {
        let is_set = |name| env::var_os(name).is_some_and(|value| !value.is_empty());
        let is_overridden = is_set("DEPLOYINATOR_AGENTS") || is_set("DEPLOYINATOR_TLS");
        Ok(!is_overridden && self.fleets.default_name()?.is_none_or(|used| used == self.fleet.as_str()))
    }

    /// The saved fleet, which the user may have changed, or else one with the recorded hosts.
    pub(super) fn saved_fleet(&self) -> Result<SavedFleet, Failure> {
        if self.fleets.names()?.contains(&self.fleet.to_string()) {
            return self.fleets.get(self.fleet.as_str());
        }
        let agents = self.record.hosts.iter().map(|host| host.agent.clone()).collect();
        Ok(SavedFleet { agents, tls: Some(self.admin_folder().display().to_string()) })
    }

    /// Records the hosts, and applies only the difference to the saved fleet. `extra_agents` are tried first.
    pub(super) fn save_hosts(
        &mut self,
        hosts: Vec<RecordedHost>,
        extra_agents: &[String],
    ) -> Result<(), Failure> {
        let has = |hosts: &[RecordedHost], agent: &String| hosts.iter().any(|host| host.agent == *agent);
        let SavedFleet { agents: mut kept, tls } = self.saved_fleet()?;
        kept.retain(|agent| has(&hosts, agent) || !has(&self.record.hosts, agent));
        let added = hosts
            .iter()
            .map(|host| &host.agent)
            .filter(|agent| kept.is_empty() || !has(&self.record.hosts, agent));
        let mut agents = Vec::new();
        for agent in extra_agents.iter().chain(&kept).chain(added) {
            if !agents.contains(agent) {
                agents.push(agent.clone());
            }
        }
        self.fleets.add(self.fleet.as_str(), &SavedFleet { agents, tls })?;
        if self.fleets.default_name()?.is_none() {
            self.fleets.set_default(self.fleet.as_str())?;
        }
        self.record.hosts = hosts;
        self.save()
    }

    pub(super) fn ca_folder(&self) -> PathBuf {
        self.folder.join("ca")
    }

    fn admin_folder(&self) -> PathBuf {
        self.folder.join("people").join(self.record.admin.as_str())
    }

    /// The CA's own certificate. While a CA is being replaced, the old one follows it in the file.
    pub(super) fn ca_certificate(&self) -> Result<Option<String>, Failure> {
        let file = self.ca_folder().join("ca.crt");
        if self.record.hosts.is_empty() && !self.ca_folder().exists() {
            return Ok(None);
        }
        let text = fs::read_to_string(&file).map_err(failed("read", &file))?;
        Ok(text.split_inclusive("-----END CERTIFICATE-----").next().map(str::to_owned))
    }

    pub(super) fn authority(&self) -> Result<Authority, Failure> {
        let folder = self.ca_folder();
        let authority = Authority::open(&folder).map_err(|error| {
            let next = "new hosts need certificates: if you keep ca.key offline, put it back for this run";
            Failure::new(Exit::Usage, Chain(&error).to_string(), Some(next))
        })?;
        if let Some(expiry) = authority.expiry().filter(|expiry| expiry.has_passed()) {
            let next = "replace it, as the guide's page on certificates describes";
            return Err(Failure::new(
                Exit::Usage,
                format!("the CA in {} {expiry}", folder.display()),
                Some(next),
            ));
        }
        Ok(authority)
    }

    /// Creates the CA and the user's certificate, unless they exist.
    pub(super) fn initialize(&self) -> Result<(), Failure> {
        self.save()?;
        let (ca, admin) = (self.ca_folder(), self.admin_folder());
        if !ca.exists() {
            // An interruption must not leave a key without its certificate.
            let draft = tempfile::tempdir_in(&self.folder).map_err(failed("create", &ca))?;
            Authority::new(&self.fleet)
                .and_then(|new| new.write(draft.path()))
                .map_err(failed("create", &ca))?;
            fs::rename(draft.keep(), &ca)
                .and_then(|()| atomicfile::sync_parent(&ca))
                .map_err(failed("create", &ca))?;
        }
        if self.record.hosts.is_empty() && !admin.join("tls.crt").exists() {
            let issued = self.authority()?.issue(Kind::Person, &self.record.admin, CERTIFICATE_DAYS, &admin);
            issued.map_err(failed("create", &admin))?;
        }
        Ok(())
    }

    pub(super) fn issue(&self, host: &HostId, address: IpAddr) -> Result<TlsFiles, Failure> {
        let authority = self.authority()?.with_addresses(address.to_string().parse().into_iter().collect());
        let folder = self.folder.join("hosts").join(host.as_str());
        // A machine that takes over a name must not inherit the old machine's key.
        if folder.exists() {
            fs::remove_dir_all(&folder).map_err(failed("remove", &folder))?;
        }
        authority.issue(Kind::Host, host, CERTIFICATE_DAYS, &folder).map_err(failed("create", &folder))?;
        let read = |name| Ok((name, fs::read(folder.join(name)).map_err(failed("read", &folder))?));
        ["ca.crt", "tls.crt", "tls.key"].into_iter().map(read).collect()
    }
}

/// Prevents concurrent runs, which could each form a cluster.
fn lock(folder: &Path) -> Result<File, Failure> {
    DirBuilder::new().recursive(true).mode(0o700).create(folder).map_err(failed("create", folder))?;
    let file = File::create(folder.join("lock")).map_err(failed("lock", folder))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(Failure::new(
            Exit::Rejected,
            "another setup of this fleet is running",
            Some("wait until it has finished"),
        )),
        Err(TryLockError::Error(error)) => Err(failed("lock", folder)(error)),
    }
}

fn user_name() -> HostId {
    let name = env::var("USER").ok().and_then(|name| name.to_ascii_lowercase().parse().ok());
    name.unwrap_or_else(|| "admin".parse().expect("a valid name"))
}

fn failed<E: Error + 'static>(action: &str, path: &Path) -> impl Fn(E) -> Failure {
    let next = "check its permissions and the free space, or restore it from your backup";
    move |error| {
        Failure::new(Exit::Usage, format!("{action} {}: {}", path.display(), Chain(&error)), Some(next))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hosts(names: &[&str]) -> Vec<RecordedHost> {
        let host = |name: &&str| RecordedHost {
            name: name.parse().unwrap(),
            ssh: name.parse().unwrap(),
            agent: (*name).to_owned(),
        };
        names.iter().map(host).collect()
    }

    #[test]
    fn changes_to_the_saved_fleet_are_kept() {
        let home = tempfile::tempdir().unwrap();
        let mut local = LocalState::open(Fleets::at(home.path()), None, false).unwrap();
        local.save_hosts(hosts(&["h1", "h2", "h3"]), &[]).unwrap();
        let known = |agents: [&str; 3]| SavedFleet {
            agents: agents.map(str::to_owned).into(),
            tls: Some("/mine".into()),
        };
        local.fleets.add("prod", &known(["tunnel", "h2", "h3"])).unwrap();
        local.save_hosts(hosts(&["h1", "h2", "h4"]), &[]).unwrap();
        assert_eq!(local.saved_fleet(), Ok(known(["tunnel", "h2", "h4"])));
    }

    #[test]
    fn another_fleet_keeps_its_entry_and_stays_the_default() {
        let home = tempfile::tempdir().unwrap();
        let fleets = || Fleets::at(home.path());
        fleets().add("old", &SavedFleet { agents: vec!["h9".into()], tls: None }).unwrap();
        fleets().set_default("old").unwrap();
        assert_eq!(LocalState::open(fleets(), None, false).err().unwrap().exit, Exit::Rejected);
        let mut local = LocalState::open(fleets(), Some("new"), false).unwrap();
        local.save_hosts(hosts(&["h1"]), &[]).unwrap();
        assert_eq!((fleets().default_name(), local.is_default()), (Ok(Some("old".into())), Ok(false)));
    }

    #[test]
    fn only_one_run_at_a_time_may_change_a_fleet() {
        let home = tempfile::tempdir().unwrap();
        let open = |read_only| LocalState::open(Fleets::at(home.path()), None, read_only);
        let _first = open(false).unwrap();
        assert!(open(false).is_err() && open(true).is_ok());
    }

    #[test]
    fn the_ca_key_is_needed_only_for_new_hosts() {
        let home = tempfile::tempdir().unwrap();
        let local = LocalState::open(Fleets::at(home.path()), None, false).unwrap();
        local.initialize().unwrap();
        let issue = || local.issue(&"h1".parse().unwrap(), [10, 0, 0, 1].into());
        assert_ne!(issue().unwrap()[2], issue().unwrap()[2], "a replacement gets a new key");
        let certificate = local.ca_certificate();
        fs::remove_file(local.ca_folder().join("ca.key")).unwrap();
        local.initialize().unwrap();
        assert_eq!(local.ca_certificate(), certificate);
        assert!(issue().unwrap_err().next.unwrap().contains("offline"));
    }
}
