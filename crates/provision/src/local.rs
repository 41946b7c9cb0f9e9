//! The fleet's folder on the user's machine: the CA, the certificates and the list of hosts.

use std::{
    env,
    error::Error,
    fs::{self, DirBuilder, File, TryLockError},
    io::ErrorKind,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use api::{Exit, Failure};
use model::HostId;
use ports::fault::Chain;
use serde::{Deserialize, Serialize};
use tls::{Authority, Kind};

use crate::{
    options::Destination,
    saved_fleets::{Fleets, SavedFleet},
};

const DEFAULT_FLEET: &str = "prod";
pub const RECORD_FILE: &str = "setup.json";
pub const CERTIFICATE_DAYS: u32 = 365;

/// The result of earlier runs.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Record {
    pub admin: HostId,
    /// Hosts whose agents may have been started, oldest first.
    pub hosts: Vec<RecordedHost>,
    /// The cluster has answered at least once.
    pub formed: bool,
    /// The services that a run has added to hosts, and whose secrets it has yet to grant.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pending_grants: Vec<(HostId, model::ServiceName)>,
    /// The services that a run has yet to give `after_canary = "together"`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pending_policies: Vec<model::ServiceName>,
    /// The last `--ssh-config`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ssh_config: Option<PathBuf>,
}

impl Record {
    pub(crate) fn new(admin: HostId) -> Self {
        Self {
            admin,
            hosts: Vec::new(),
            formed: false,
            pending_grants: Vec::new(),
            pending_policies: Vec::new(),
            ssh_config: None,
        }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RecordedHost {
    pub name: HostId,
    pub ssh: Destination,
    /// The address at which this machine reaches the agent.
    pub agent: String,
}

pub struct LocalState {
    pub fleet: HostId,
    pub folder: PathBuf,
    pub record: Record,
    fleets: Fleets,
    _lock: Option<File>,
}

impl LocalState {
    /// Opens the named fleet, or the default one. With `read_only`, nothing is created.
    pub fn open(fleets: Fleets, name: Option<&str>, read_only: bool) -> Result<Self, Failure> {
        let name = fleet_name(&fleets, name)?;
        let next = "to create a new fleet, give it another name: `--fleet NAME`";
        let fleet = name
            .parse()
            .map_err(|_| Failure::new(Exit::Usage, format!("invalid fleet name {name:?}"), Some(next)))?;
        let folder = fleets.setup_folder(&name);
        let file = folder.join(RECORD_FILE);
        if !file.exists() && fleets.names()?.contains(&name) {
            return Err(missing(&name, &file, next));
        }
        let lock = (!read_only).then(|| lock(&folder)).transpose()?;
        let record = match fs::read(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound => Record::new(user_name()),
            read => serde_json::from_slice(&read.map_err(failed("read", &file))?)
                .map_err(failed("read", &file))?,
        };
        Ok(Self { fleet, folder, record, fleets, _lock: lock })
    }

    /// Like [`Self::open`], for a fleet that `setup` has created. `otherwise` is the advice for any other fleet.
    pub fn open_existing(
        fleets: Fleets,
        name: Option<&str>,
        read_only: bool,
        otherwise: &str,
    ) -> Result<Self, Failure> {
        let name = fleet_name(&fleets, name)?;
        let file = fleets.setup_folder(&name).join(RECORD_FILE);
        if !file.exists() {
            return Err(missing(&name, &file, otherwise));
        }
        Self::open(fleets, Some(&name), read_only)
    }

    /// Deletes the folder and the saved fleet.
    pub fn delete(&self) -> Result<(), Failure> {
        if self.fleets.names()?.contains(&self.fleet.to_string()) {
            self.fleets.remove(self.fleet.as_str())?;
        }
        atomicfile::remove_tree(&self.folder).map_err(failed("remove", &self.folder))
    }

    pub fn save(&self) -> Result<(), Failure> {
        let file = self.folder.join(RECORD_FILE);
        let text = serde_json::to_vec_pretty(&self.record).map_err(failed("write", &file))?;
        atomicfile::replace(&file, &text, atomicfile::PRIVATE).map_err(failed("write", &file))
    }

    /// Whether commands without `--fleet` will reach this fleet, once it is saved.
    pub fn is_default(&self) -> Result<bool, Failure> {
        let is_set = |name| env::var_os(name).is_some_and(|value| !value.is_empty());
        let is_overridden = is_set("DEPLOYINATOR_AGENTS") || is_set("DEPLOYINATOR_TLS");
        Ok(!is_overridden && self.fleets.default_name()?.is_none_or(|used| used == self.fleet.as_str()))
    }

    /// The saved fleet, which the user may have changed, or else one with the recorded hosts.
    pub fn saved_fleet(&self) -> Result<SavedFleet, Failure> {
        if self.fleets.names()?.contains(&self.fleet.to_string()) {
            return self.fleets.get(self.fleet.as_str());
        }
        let agents = self.record.hosts.iter().map(|host| host.agent.clone()).collect();
        Ok(SavedFleet::new(agents, Some(self.admin_folder().display().to_string())))
    }

    /// Records the hosts, and applies only the difference to the saved fleet. `extra_agents` are tried first.
    pub fn save_hosts(&mut self, hosts: Vec<RecordedHost>, extra_agents: &[String]) -> Result<(), Failure> {
        let has = |hosts: &[RecordedHost], agent: &String| hosts.iter().any(|host| host.agent == *agent);
        let SavedFleet { agents: mut kept, tls, .. } = self.saved_fleet()?;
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
        self.record.pending_grants.retain(|(name, _)| hosts.iter().any(|host| host.name == *name));
        self.fleets.add(self.fleet.as_str(), &SavedFleet::new(agents, tls))?;
        self.fleets.offer_as_default(self.fleet.as_str())?;
        self.record.hosts = hosts;
        self.save()
    }

    pub fn ca_folder(&self) -> PathBuf {
        self.folder.join("ca")
    }

    /// The folder with the certificates of all hosts, or of all people.
    pub fn certificates(&self, kind: Kind) -> PathBuf {
        self.folder.join(certificates_folder(kind))
    }

    pub fn admin_folder(&self) -> PathBuf {
        self.certificates(Kind::Person).join(self.record.admin.as_str())
    }

    /// The name in the certificate that this machine uses.
    pub fn own_name(&self) -> Option<String> {
        Some(tls::Credentials::open(Path::new(&self.saved_fleet().ok()?.tls?)).ok()?.name().own)
    }

    /// Deletes a certificate, and its key if that is here.
    pub fn forget(&self, kind: Kind, name: &HostId) -> Result<(), Failure> {
        let folder = self.certificates(kind).join(name.as_str());
        atomicfile::remove_tree(&folder).map_err(failed("remove", &folder))
    }

    /// The CA's own certificate. While a CA is being replaced, the old one follows it in the file.
    pub fn ca_certificate(&self) -> Result<Option<String>, Failure> {
        let file = self.ca_folder().join("ca.crt");
        if self.record.hosts.is_empty() && !self.ca_folder().exists() {
            return Ok(None);
        }
        let text = fs::read_to_string(&file).map_err(failed("read", &file))?;
        Ok(text.split_inclusive("-----END CERTIFICATE-----").next().map(str::to_owned))
    }

    pub fn authority(&self) -> Result<Authority, Failure> {
        let folder = self.ca_folder();
        let authority = Authority::open(&folder).map_err(|error| {
            let next = "certificates need the CA's key: if you keep ca.key offline, put it back for this run";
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
    pub fn initialize(&self) -> Result<(), Failure> {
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
}

/// The folder of the named or the default fleet, if `setup` has created that fleet.
pub fn folder_of(fleets: &Fleets, name: Option<&str>) -> Option<PathBuf> {
    let folder = fleets.setup_folder(&fleet_name(fleets, name).ok()?);
    folder.join(RECORD_FILE).exists().then_some(folder)
}

pub fn certificates_folder(kind: Kind) -> &'static str {
    if kind == Kind::Host { "hosts" } else { "people" }
}

fn fleet_name(fleets: &Fleets, name: Option<&str>) -> Result<String, Failure> {
    Ok(name.map(str::to_owned).or(fleets.default_name()?).unwrap_or_else(|| DEFAULT_FLEET.to_owned()))
}

fn missing(name: &str, file: &Path, otherwise: &str) -> Failure {
    let text = format!("fleet {name} was not set up from this machine: {} is missing", file.display());
    let next = format!(
        "if another machine has set it up, take over with a copy of that folder: `deployinator fleets add {name} --from FOLDER`; {otherwise}"
    );
    Failure::new(Exit::Rejected, text, Some(&next))
}

/// Prevents concurrent runs, which could each form a cluster.
pub fn lock(folder: &Path) -> Result<File, Failure> {
    DirBuilder::new().recursive(true).mode(0o700).create(folder).map_err(failed("create", folder))?;
    let file = File::create(folder.join("lock")).map_err(failed("lock", folder))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(Failure::new(
            Exit::Rejected,
            "another command is changing the hosts of this fleet",
            Some("wait until it has finished"),
        )),
        Err(TryLockError::Error(error)) => Err(failed("lock", folder)(error)),
    }
}

pub fn user_name() -> HostId {
    let name = env::var("USER").ok().and_then(|name| name.to_ascii_lowercase().parse().ok());
    name.unwrap_or_else(|| "admin".parse().expect("a valid name"))
}

pub fn failed<E: Error + 'static>(action: &str, path: &Path) -> impl Fn(E) -> Failure {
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
            discovered: Vec::new(),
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
        fleets().add("old", &SavedFleet::new(vec!["h9".into()], None)).unwrap();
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
    fn the_ca_key_is_needed_only_to_issue_certificates() {
        let home = tempfile::tempdir().unwrap();
        let local = LocalState::open(Fleets::at(home.path()), None, false).unwrap();
        local.initialize().unwrap();
        let certificate = local.ca_certificate();
        fs::remove_file(local.ca_folder().join("ca.key")).unwrap();
        local.initialize().unwrap();
        assert_eq!(local.ca_certificate(), certificate);
        assert!(local.authority().err().unwrap().next.unwrap().contains("offline"));
    }
}
