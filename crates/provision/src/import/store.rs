//! Loads and saves the record. Every host has a copy, and the fleet's folder has a spare one.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    hash::{BuildHasher as _, RandomState},
    io::ErrorKind,
};

use api::{Exit, Failure};
use atomicfile::PRIVATE;
use model::HostId;
use serde_json::{Value, json};

use super::report;
use crate::{
    Request, Session,
    inspect::facts::Host,
    local::failed,
    record::{
        FleetRecord, Origin, WITHHELD,
        files::{self, ConfigFiles},
        is_withheld,
        view::digest,
    },
};

pub(crate) const SPARE_FILE: &str = "record.json";
/// In an agent's state directory. The agent takes a site's domain from it, for its probe.
pub(crate) const SITES_FILE: &str = "sites.json";
const DAMAGED_FILE: &str = "record.damaged.json";
const HOST_PATH: &str = "/var/lib/deployinator/record.json";
const VERSION: u64 = 1;
/// Begins the claim of a command that has not finished.
const OPEN: &str = "open-";
/// The record as this machine last saved it.
pub(crate) fn spare(session: &Session) -> Result<Option<FleetRecord>, Failure> {
    let file = session.local.folder.join(SPARE_FILE);
    let text = match fs::read_to_string(&file) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        read => read.map_err(failed("read", &file))?,
    };
    let record =
        FleetRecord::decode(&text).map_err(|cause| Failure::new(Exit::Rejected, cause, None))?;
    if record.is_none() {
        session.warn(&format!(
            "{} is damaged, and is ignored. Saving the fleet's record renames it to {DAMAGED_FILE}",
            file.display()
        ));
    }
    Ok(record)
}

pub(crate) fn save_spare(session: &Session, record: &FleetRecord) -> Result<(), Failure> {
    let file = session.local.folder.join(SPARE_FILE);
    if file.exists() && spare(session)?.is_none() {
        fs::rename(&file, file.with_file_name(DAMAGED_FILE)).map_err(failed("rename", &file))?;
    }
    atomicfile::replace(&file, record.encode().as_bytes(), PRIVATE).map_err(failed("write", &file))
}

impl FleetRecord {
    /// A damaged copy counts as none, so that it cannot block a recovery. The caller warns of it.
    pub(crate) fn decode(text: &str) -> Result<Option<Self>, String> {
        let stored: Value = serde_json::from_str(text).unwrap_or_default();
        if stored["version"].as_u64() > Some(VERSION) {
            return Err(format!(
                "{SPARE_FILE} is from a later release, so use that release's command line"
            ));
        }
        let Ok(mut record) = serde_json::from_value::<Self>(stored["record"].clone()) else {
            return Ok(None);
        };
        // The names become paths on other hosts.
        let is_valid = record
            .all_files()
            .all(|(name, _)| name.ends_with(".toml") && !name.contains(['/', '\n']));
        Ok(is_valid.then_some(record))
    }

    pub(crate) fn encode(&self) -> String {
        json!({ "version": VERSION, "record": self }).to_string()
    }

    /// The content of [`SITES_FILE`].
    pub(crate) fn sites_json(&self) -> String {
        let sites = self.served_sites().map(|it| &it.options).map(|site| {
            let (domains, features) = (&site.domains, &site.features);
            let redirects = &features.redirects;
            (
                &site.service,
                json!({ "domains": domains, "redirects": redirects, "hold": features.hold }),
            )
        });
        json!(sites.collect::<BTreeMap<_, _>>()).to_string()
    }

    fn all_files(&mut self) -> impl Iterator<Item = (&String, &mut String)> {
        let services = self.services.values_mut().map(|it| &mut it.files);
        let hosts = self.hosts.iter_mut().map(|it| &mut it.files);
        services.chain(hosts).chain([&mut self.files]).flat_map(|files| &mut files.0)
    }

    /// A copy without the files that may have secrets, except for those in `own`.
    fn withhold(&self, own: &ConfigFiles) -> Self {
        let mut copy = self.clone();
        for (name, text) in copy.all_files() {
            let mut keys = ConfigFiles([(name.clone(), text.clone())].into()).keys().into_iter();
            let is_private = files::is_attachment(name)
                || keys.any(|(key, value)| files::is_secret(&key, &value));
            if is_private && own.0.get(name) != Some(text) && !is_withheld(text) {
                *text = format!("{WITHHELD}{}", digest(text));
            }
        }
        copy
    }

    pub(crate) fn copy_for(&self, host: &HostId) -> Self {
        self.withhold(&self.files_of(host))
    }

    /// Takes from an unconfirmed copy what no import could bring back.
    fn take_directives(&mut self, newer: &Self) {
        self.serial = newer.serial;
        for site in newer.services.values().filter_map(|it| it.site.as_ref()) {
            let own = &mut self.services.entry(site.options.service.clone()).or_default().site;
            if site.fronts.is_empty() && own.iter().all(|it| it.directives.is_none()) {
                *own = Some(site.clone());
            }
        }
    }

    /// The newest copy that this machine has written, or that most hosts have: a single host could
    /// invent a higher serial.
    pub(crate) fn choose(spare: Option<Self>, hosts: &[&Host]) -> Self {
        let mut copies: Vec<Self> =
            hosts.iter().filter_map(|host| host.facts.record.clone()).collect();
        let public: Vec<Self> =
            copies.iter().map(|it| it.withhold(&ConfigFiles::default())).collect();
        let agreed = public
            .iter()
            .find(|copy| 2 * public.iter().filter(|it| it == copy).count() > hosts.len());
        let trusted = spare.iter().chain(agreed).max_by_key(|copy| copy.serial);
        let mut record =
            trusted.or(public.iter().min_by_key(|it| it.serial)).cloned().unwrap_or_default();

        copies.extend(spare);
        record.fill_withheld(copies);
        record
    }

    pub(super) fn fill_withheld(&mut self, mut copies: Vec<Self>) {
        let texts = copies.iter_mut().flat_map(Self::all_files).map(|(_, text)| &*text);
        let known: BTreeMap<_, _> =
            texts.map(|text| (format!("{WITHHELD}{}", digest(text)), text)).collect();
        for (_, text) in self.all_files() {
            if let Some(content) = known.get(text) {
                text.clone_from(content);
            }
        }
    }
}

/// One command's change of the record.
pub(crate) struct Transaction {
    pub(crate) record: FleetRecord,
    /// The record after the import, before any edit.
    pub(crate) imported: FleetRecord,
    /// The inspected hosts, each with its copy.
    pub(crate) hosts: Vec<Host>,
    /// These keep their copies until they have all their files. With a newer copy, their old files
    /// would count as edits.
    pub(crate) outdated: BTreeSet<HostId>,
}

impl Transaction {
    /// Loads the record for a command that adds no host.
    pub(crate) fn open(session: &Session, hosts: &[Host]) -> Result<Self, Failure> {
        let ca = session.local.ca_certificate()?;
        let hosts: Vec<_> =
            hosts.iter().filter(|it| it.is_set_up(ca.as_deref())).cloned().collect();
        Self::load(session, &hosts, |record| {
            record.retain_hosts(|name| session.members.is_err() || session.is_member(name));
        })
    }

    /// Loads the record, imports the hosts' files, and shows what was changed there. `refresh`
    /// first applies what the command knows from the cluster.
    pub(crate) fn load(
        session: &Session,
        hosts: &[Host],
        refresh: impl FnOnce(&mut FleetRecord),
    ) -> Result<Self, Failure> {
        let ca = session.local.ca_certificate()?;
        let mut members: Vec<&Host> =
            hosts.iter().filter(|it| it.is_set_up(ca.as_deref())).collect();
        let mut voters = members.clone();
        voters.retain(|host| session.members.is_err() || session.is_member(&host.name()));
        let own = spare(session)?;
        let mut stored = FleetRecord::choose(own.clone(), &voters);
        own.iter().for_each(|own| report::rebuild(session, own, &stored));
        stored.resolve_conflict(&voters, None)?;
        let chosen = stored.serial;
        for host in voters {
            if let Some(copy) = host.facts.record.as_ref().filter(|it| it.serial > stored.serial) {
                session.warn(&format!(
                    "most hosts lack the newer record of {}, so each keeps its own settings. Compare them: `deployinator setup --export`", host.name()
                ));
                stored.take_directives(copy);
            }
        }
        members.retain(|host| !stored.is_returning(host));

        // A host is behind only the content that was chosen, whatever serial another one has.
        let mut record = FleetRecord { serial: chosen, ..stored.clone() };
        refresh(&mut record);
        members.retain(|host| !record.is_returning(host));
        let expected = record.clone();
        record.import(&members);
        record.serial = stored.serial;

        let outdated = members.iter().filter(|it| expected.is_outdated(it)).map(|it| it.name());
        let outdated: BTreeSet<HostId> = outdated.collect();
        report::edits(session, &expected, &record);
        report::outdated(session, &record, &members, &outdated);

        record.stamp(&stored);
        Ok(Self { imported: record.clone(), record, hosts: hosts.to_vec(), outdated })
    }

    /// Adds facts from the log, unless that may be outdated. Call it before any edit.
    pub(crate) fn observe(&mut self, change: impl FnOnce(&mut FleetRecord)) {
        if self.has_gone_back() {
            return;
        }
        change(&mut self.record);
        self.record.stamp(&self.imported);
        self.imported = self.record.clone();
    }

    /// Lets the hosts' first record continue the serial of a fleet file.
    pub(crate) fn continue_from(&mut self, serial: u64) {
        if self.hosts.iter().all(|host| host.facts.record.is_none()) {
            // Building a new fleet is the change that leads to the file's serial.
            let serial = serial.saturating_sub(self.record.hosts.is_empty().into());
            self.record.serial = self.record.serial.max(serial);
            self.imported.serial = self.record.serial;
        }
    }

    /// Whether all hosts are outdated, and so the log may be too.
    pub(crate) fn has_gone_back(&self) -> bool {
        let hosts = &self.imported.hosts;
        !hosts.is_empty() && hosts.iter().all(|host| self.outdated.contains(&host.name))
    }

    /// Whether another command is running, or was interrupted.
    pub(crate) fn is_claimed(&self) -> bool {
        self.hosts.iter().any(|host| host.facts.claim.starts_with(OPEN))
    }

    /// Whether every host has the record as it is.
    pub(crate) fn is_saved(&self) -> bool {
        let mut current = self.hosts.iter().filter(|host| !self.outdated.contains(&host.name()));
        current.all(|host| host.facts.record == Some(self.record.copy_for(&host.name())))
    }

    /// Claims the hosts, so that a colleague's concurrent command stops. Also saves the import,
    /// because this command may delete the files that it came from.
    pub(crate) fn begin(&mut self, session: &Session) -> Result<(), Failure> {
        for host in self.hosts.iter().filter(|host| !host.is_new()) {
            session.expect_claim(&host.ssh, Some(host.facts.claim.clone()));
        }
        let spare = session.local.folder.join(SPARE_FILE);
        if self.imported.hosts.is_empty() && spare.exists() {
            // A rebuild may leave out settings of which this is the last copy.
            let copy = spare.with_extension(format!("before-{}.json", self.imported.serial));
            fs::copy(&spare, &copy).map_err(failed("write", &copy))?;
        }
        if self.imported.hosts.is_empty() || session.local.record.rebuild.is_some() {
            return Ok(());
        }
        self.save(session, &self.imported.clone(), false)
    }

    /// Takes back those of the hosts that the record has dropped.
    pub(crate) fn readmit<'a>(&mut self, hosts: impl Iterator<Item = &'a Host>) {
        for host in hosts {
            if self.record.host(&host.name()).is_none() {
                self.record.readmit(host);
                self.outdated.insert(host.name());
            }
        }
    }

    /// Saves the edited record, once the hosts have its files.
    pub(crate) fn commit(
        &mut self,
        session: &Session,
        origin: Option<Origin>,
    ) -> Result<(), Failure> {
        self.record.stamp(&self.imported);
        if self.imported.hosts.is_empty() {
            // The defaults of a new or rebuilt fleet make no file stale.
            self.record.changed_at.clear();
        }
        let FleetRecord { serial, origins, changed_at, .. } = &mut self.record;
        if *serial > self.imported.serial {
            origins.extend(origin.map(|origin| (*serial, origin)));
            origins.retain(|serial, _| changed_at.values().any(|it| it == serial));
        }

        self.save(session, &self.record.clone(), true)?;
        self.hosts.iter().for_each(|host| session.expect_claim(&host.ssh, None));
        Ok(())
    }

    fn save(
        &mut self,
        session: &Session,
        record: &FleetRecord,
        is_final: bool,
    ) -> Result<(), Failure> {
        let sites = record.sites_json();
        // The final claim stops a command that inspected the hosts while this one changed them.
        let claim = format!(
            "{}{:x}",
            if is_final { "" } else { OPEN },
            RandomState::new().hash_one(record.serial)
        );

        for host in self.hosts.iter_mut().filter(|host| record.host(&host.name()).is_some()) {
            let copy = record.copy_for(&host.name());
            let sites_path = format!("{}/{SITES_FILE}", copy.files_of(&host.name()).state_dir());
            let text = copy.encode();
            let mut requests = vec![Request::Claim(&claim)];
            // The agent creates its state directory.
            let is_due =
                is_final || (host.facts.has_state && host.facts.record.as_ref() != Some(&copy));
            if is_due && !self.outdated.contains(&host.name()) {
                requests.push(Request::private(sites_path, &sites));
                requests.push(Request::private(HOST_PATH.into(), &text));
                host.facts.record = Some(copy);
            }
            match session.run(&host.ssh, "save the fleet's record", &requests) {
                // A full disk must not block the commands that free or remove the host.
                Err(error) if error.fault == crate::ssh::Fault::Write => {
                    session.warn(&Failure::from(error).text);
                }
                result => drop(result?),
            }
            session.expect_claim(&host.ssh, Some(claim.clone()));
        }
        save_spare(session, record)
    }
}
