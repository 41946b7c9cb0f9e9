//! The fleet's folder on the user's machine: the CA, the certificates and the list of hosts.

pub mod saved_fleets;

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    error::Error,
    fs::{self, DirBuilder, File, TryLockError},
    io::ErrorKind,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use api::Failure;
use model::HostId;
use ports::fault::Chain;
use serde::{Deserialize, Serialize};
use tls::{Authority, Kind};

use self::saved_fleets::{Fleets, SavedFleet};
use crate::options::Destination;

const DEFAULT_FLEET: &str = "prod";
const OTHER_NAME_HINT: &str = "to create a new fleet, give it another name: `--fleet NAME`";
pub const RECORD_FILE: &str = "setup.json";
pub const CERTIFICATE_DAYS: u32 = 365;

/// The contents of `setup.json`: the state that earlier runs of `setup` have recorded.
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
    /// The services that a run has yet to give the policy for fast rollouts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pending_policies: Vec<model::ServiceName>,
    /// Those of `pending_policies` that also get a probation.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pending_probations: Vec<model::ServiceName>,
    /// The last `--ssh-config`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ssh_config: Option<PathBuf>,
    /// The certificate of the new CA, until `ca replace` has finished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending_ca: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rebuild: Option<Rebuild>,
    /// A run of `recover` has not passed its final checks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_recovering: bool,
    /// The hosts that `setup --address` has begun to move, until it has updated the whole fleet.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub moving: BTreeSet<HostId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<Restore>,
}

/// An unfinished recovery from a backup folder.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Restore {
    /// The backup's date.
    pub taken_at: String,
    /// The services that have their data. A repeated run leaves it alone.
    pub restored: Vec<model::ServiceName>,
    /// The new host.
    pub host: Option<Destination>,
}

impl Record {
    pub(crate) fn new(admin: HostId) -> Self {
        Self {
            admin,
            hosts: Vec::new(),
            formed: false,
            pending_grants: Vec::new(),
            pending_policies: Vec::new(),
            pending_probations: Vec::new(),
            ssh_config: None,
            pending_ca: None,
            rebuild: None,
            is_recovering: false,
            moving: BTreeSet::new(),
            restore: None,
        }
    }

    pub fn host(&self, name: &HostId) -> Option<&RecordedHost> {
        self.hosts.iter().find(|host| host.name == *name)
    }

    pub(crate) fn logins(&self) -> BTreeMap<HostId, Destination> {
        self.hosts.iter().map(|host| (host.name.clone(), host.ssh.clone())).collect()
    }

    /// A rebuilt host is the oldest. Any other host belongs to a fleet that has gone on without the
    /// backup.
    pub(crate) fn unfinished_restore(&self) -> Option<&Restore> {
        let oldest = &self.hosts.first()?.ssh;
        self.restore.as_ref().filter(|it| it.host.as_ref() == Some(oldest))
    }
}

impl Restore {
    pub const DRAIN_REASON: &str = "recover --from has not finished, so repeat that command";
    /// Begins the reason for which a service stays stopped after a clash of ports.
    pub const CLASH_PREFIX: &str = "in the recovery, ";
}

/// An unfinished `setup --rebuild`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Rebuild {
    /// The id of the new, empty cluster that the backup replaces. A different id shows that the
    /// restore has happened.
    pub empty_cluster: Option<String>,
    /// The backup is restored, and its hosts are removed. A resumed run must not remove them
    /// again, because the new host may have the same name as an old one.
    pub is_restored: bool,
    /// The new host.
    pub host: Option<Destination>,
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
    pub(crate) fleets: Fleets,
    _lock: Option<File>,
}

impl LocalState {
    /// Opens the named fleet, or the default one. With `read_only`, nothing is created.
    pub fn open(fleets: Fleets, name: Option<&str>, read_only: bool) -> Result<Self, Failure> {
        let name = fleet_name(&fleets, name)?;
        let file = fleets.setup_folder(&name).join(RECORD_FILE);
        if !file.exists() && fleets.names()?.contains(&name) {
            return Err(missing(&name, &file, OTHER_NAME_HINT));
        }
        Self::open_any(fleets, Some(&name), read_only)
    }

    /// Like [`Self::open`], but also accepts a saved fleet that has no folder.
    pub fn open_any(fleets: Fleets, name: Option<&str>, read_only: bool) -> Result<Self, Failure> {
        let name = fleet_name(&fleets, name)?;
        let fleet = name
            .parse()
            .map_err(|_| Failure::usage(format!("invalid fleet name {name:?}"), OTHER_NAME_HINT))?;
        let folder = fleets.setup_folder(&name);
        let file = folder.join(RECORD_FILE);
        let lock = (!read_only).then(|| lock(&folder)).transpose()?;
        let record = match fs::read(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound => Record::new(user_name()),
            read => serde_json::from_slice(&read.map_err(failed("read", &file))?)
                .map_err(failed("read", &file))?,
        };
        Ok(Self { fleet, folder, record, fleets, _lock: lock })
    }

    /// Like [`Self::open`], for a fleet that `setup` has created. `otherwise` is the advice for any
    /// other fleet.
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
        Ok(!is_overridden
            && self.fleets.default_name()?.is_none_or(|used| used == self.fleet.as_str()))
    }

    /// The saved fleet, which the user may have changed, or else one with the recorded hosts.
    pub fn saved_fleet(&self) -> Result<SavedFleet, Failure> {
        if self.fleets.names()?.contains(&self.fleet.to_string()) {
            return self.fleets.get(self.fleet.as_str());
        }
        let agents = self.record.hosts.iter().map(|host| host.agent.clone()).collect();
        Ok(SavedFleet::new(agents, Some(self.admin_folder().display().to_string())))
    }

    /// Records the hosts, and applies only the difference to the saved fleet. `extra_agents` are
    /// tried first.
    pub fn save_hosts(
        &mut self,
        hosts: Vec<RecordedHost>,
        extra_agents: &[String],
    ) -> Result<(), Failure> {
        let has =
            |hosts: &[RecordedHost], agent: &String| hosts.iter().any(|host| host.agent == *agent);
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
        Some(tls::Credentials::open(Path::new(&self.saved_fleet().ok()?.tls?)).ok()?.name().id)
    }

    /// The name under which the user gets a new admin role. It differs from `record.admin` if the
    /// user has taken the fleet over from another admin.
    pub(crate) fn own_admin(&self) -> HostId {
        self.own_name()
            .and_then(|name| name.parse().ok())
            .unwrap_or_else(|| self.record.admin.clone())
    }

    /// The fleet's name on its hosts. This machine may have saved it under another.
    pub(crate) fn certified_name(&self) -> Result<HostId, Failure> {
        let uri = self.authority()?.name(Kind::Host, &self.fleet).fleet;
        let name = uri
            .strip_prefix("spiffe://")
            .filter(|name| !name.eq_ignore_ascii_case(self.fleet.as_str()));
        Ok(name.and_then(|name| name.parse().ok()).unwrap_or_else(|| self.fleet.clone()))
    }

    /// Deletes a certificate, and its key if that is here.
    pub fn forget(&self, kind: Kind, name: &HostId) -> Result<(), Failure> {
        let folder = self.certificates(kind).join(name.as_str());
        atomicfile::remove_tree(&folder).map_err(failed("remove", &folder))
    }

    /// The current CA's certificate: the first in `ca.crt`. While a CA is being replaced, the old
    /// one comes second.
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
            let next = "certificates need the CA's key: if you keep ca.key offline, put it back for this run. \
                        If it is lost: `deployinator recover --replace-ca`";
            Failure::usage(Chain(&error).to_string(), next)
        })?;
        if let Some(expiry) = authority.expiry().filter(|expiry| expiry.has_passed()) {
            let next = "replace it: `deployinator ca replace`";
            return Err(Failure::usage(format!("the CA in {} {expiry}", folder.display()), next));
        }
        Ok(authority)
    }

    /// Creates the CA and the user's certificate, unless they exist.
    pub fn initialize(&self) -> Result<(), Failure> {
        self.save()?;
        if !self.ca_folder().exists() {
            self.create_ca(&self.fleet)?;
        }
        let admin = self.admin_folder();
        if self.record.hosts.is_empty() && !admin.join("tls.crt").exists() {
            let issued =
                self.authority()?.issue(Kind::Person, &self.record.admin, CERTIFICATE_DAYS, &admin);
            issued.map_err(failed("create", &admin))?;
        }
        Ok(())
    }

    fn create_ca(&self, fleet: &HostId) -> Result<(), Failure> {
        let ca = self.ca_folder();
        // An interruption must not leave a key without its certificate.
        let draft = tempfile::tempdir_in(&self.folder).map_err(failed("create", &ca))?;
        Authority::new(fleet)
            .and_then(|new| new.write(draft.path()))
            .map_err(failed("create", &ca))?;
        fs::rename(draft.keep(), &ca)
            .and_then(|()| atomicfile::sync_parent(&ca))
            .map_err(failed("create", &ca))
    }

    /// Fails if the saved fleet of this name does not trust `ca`. An entry that an interrupted `ca
    /// replace` has saved is accepted: its credentials are inside this folder.
    pub(crate) fn check_saved_fleet(&self, ca: &str) -> Result<(), Failure> {
        if self.saved_fleet()?.tls.is_some_and(|tls| Path::new(&tls).starts_with(&self.folder)) {
            return Ok(());
        }
        self.fleets.replaceable(self.fleet.as_str(), ca, "add `--fleet NAME`").map(drop)
    }

    /// Creates a new CA, unless an interrupted run has done so.
    pub(crate) fn begin_ca_replacement(&mut self, fleet: &HostId) -> Result<(), Failure> {
        if self
            .authority()
            .is_ok_and(|ca| Some(ca.certificate()) == self.record.pending_ca.as_deref())
        {
            return Ok(());
        }
        if self.ca_folder().exists() {
            self.archive(&self.ca_folder())?;
        }
        self.create_ca(fleet)?;
        self.record.pending_ca = Some(self.authority()?.certificate().to_owned());
        self.save()
    }

    /// Gives the admin a new key. Archives the old CA's user certificates, so that `ca renew`
    /// cannot sign a stolen key.
    pub(crate) fn replace_people(&mut self, admin: &HostId) -> Result<(), Failure> {
        let authority = self.authority()?;
        self.record.admin = admin.clone();
        self.save()?;
        for person in fs::read_dir(self.certificates(Kind::Person)).into_iter().flatten().flatten()
        {
            if !fs::read_to_string(person.path().join("ca.crt"))
                .is_ok_and(|ca| ca == authority.certificate())
            {
                self.archive(&person.path())?;
            }
        }
        let folder = self.admin_folder();
        authority
            .issue(Kind::Person, admin, CERTIFICATE_DAYS, &folder)
            .map_err(failed("create", &folder))?;
        let saved = SavedFleet { tls: Some(folder.display().to_string()), ..self.saved_fleet()? };
        self.fleets.add(self.fleet.as_str(), &saved)
    }

    /// Moves a folder into `replaced/` instead of deleting it, because the key in it may have other
    /// uses.
    fn archive(&self, path: &Path) -> Result<(), Failure> {
        let replaced = self.folder.join("replaced");
        fs::create_dir_all(&replaced)
            .and_then(|()| tempfile::Builder::new().prefix("").tempdir_in(&replaced))
            .and_then(|unique| {
                fs::rename(path, unique.keep().join(path.file_name().unwrap_or_default()))
            })
            .map_err(failed("move", path))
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
    Ok(name
        .map(str::to_owned)
        .or(fleets.default_name()?)
        .unwrap_or_else(|| DEFAULT_FLEET.to_owned()))
}

fn missing(name: &str, file: &Path, otherwise: &str) -> Failure {
    let text =
        format!("fleet {name} was not set up from this machine: {} is missing", file.display());
    let next = format!(
        "if another machine has set it up, take over with a copy of that folder: `deployinator fleets add {name} --from FOLDER`; \
         if that folder or a host is lost: `deployinator recover USER@HOST...`; {otherwise}"
    );
    Failure::rejected(text, &next)
}

/// Prevents concurrent runs, which could each form a cluster.
pub fn lock(folder: &Path) -> Result<File, Failure> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(folder)
        .map_err(failed("create", folder))?;
    let file = File::create(folder.join("lock")).map_err(failed("lock", folder))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(Failure::rejected(
            "another command is changing the hosts of this fleet",
            "wait until it has finished",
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
    move |error| Failure::usage(format!("{action} {}: {}", path.display(), Chain(&error)), next)
}

#[cfg(test)]
mod tests {
    use api::Exit;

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
        let saved_fleet = |agents: [&str; 3]| SavedFleet {
            discovered: Vec::new(),
            agents: agents.map(str::to_owned).into(),
            tls: Some("/mine".into()),
        };
        local.fleets.add("prod", &saved_fleet(["tunnel", "h2", "h3"])).unwrap();
        local.save_hosts(hosts(&["h1", "h2", "h4"]), &[]).unwrap();
        assert_eq!(local.saved_fleet(), Ok(saved_fleet(["tunnel", "h2", "h4"])));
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
        assert_eq!(
            (fleets().default_name(), local.is_default()),
            (Ok(Some("old".into())), Ok(false))
        );
    }

    #[test]
    fn ca_replacement_issues_new_keys_only_once() {
        let home = tempfile::tempdir().unwrap();
        let mut local = LocalState::open(Fleets::at(home.path()), None, false).unwrap();
        local.initialize().unwrap();
        local.save_hosts(hosts(&["h1"]), &[]).unwrap();
        let state = |local: &LocalState| {
            (local.ca_certificate(), crate::apply::certificates::people(local))
        };
        let old = state(&local);
        let mut replace = || {
            local.begin_ca_replacement(&local.fleet.clone()).unwrap();
            local.replace_people(&local.own_admin()).unwrap();
            state(&local)
        };
        let new = replace();
        assert!(new.0 != old.0 && new.1 != old.1);
        assert_eq!(replace(), new);
        assert_eq!(fs::read_dir(local.folder.join("replaced")).unwrap().count(), 2);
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
