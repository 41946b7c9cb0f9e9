//! Gathers the facts for a plan. Most come by SSH, because this machine may have no certificate.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use api::{Client, Failure, Stale, v1};
use model::{HostId, ServiceName, forming};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;
use tls::{Expiry, Kind, PublicKey};

use super::Options;
use crate::{
    Request, Session,
    apply::certificates,
    collect_all,
    import::conflict::Resolution,
    import::store::{SPARE_FILE, spare},
    inspect::facts::{Host, decode_hex},
    options::Destination,
    record::FleetRecord,
};

/// Less free space than this cannot hold a new log.
const MIN_FREE_KIB: u64 = 8 * 1024;

pub(super) struct Survey {
    pub(super) fleet: HostId,
    pub(super) local: crate::local::Record,
    pub(super) record: FleetRecord,
    /// The newer of this machine's record and the backup's. No host has a part in it.
    pub(super) own_record: FleetRecord,
    /// Set if the user has chosen between conflicting copies of the record.
    pub(super) resolution: Option<Resolution>,
    /// When this machine last saved the record.
    pub(super) spare_date: Option<String>,
    /// The hosts that SSH reaches.
    pub(super) hosts: Vec<Surveyed>,
    /// The other known hosts, each with the cause.
    pub(super) silent: BTreeMap<HostId, String>,
    pub(super) ca: Option<String>,
    pub(super) former_cas: Vec<String>,
    pub(super) can_certify: bool,
    pub(super) is_own_expired: bool,
}

#[derive(Clone)]
pub(super) struct Surveyed {
    pub(super) name: HostId,
    pub(super) host: Host,
    pub(super) agent: Agent,
}

#[derive(Clone, Default)]
pub(super) struct Agent {
    pub(super) view: Option<View>,
    pub(super) bans: Option<BanList>,
    pub(super) stored_bans: Option<BanList>,
    /// The id of its state directory.
    pub(super) identity: Option<String>,
    pub(super) forming: forming::Record,
    /// The keys of its own certificate, and of this machine's copy.
    pub(super) keys: Vec<String>,
    /// Its certificate has expired, or it or its key is unreadable.
    pub(super) is_expired: bool,
    pub(super) is_disk_full: bool,
    // These are empty unless the agent accepts this machine's certificate.
    pub(super) log: Log,
    pub(super) status: v1::StatusResponse,
    pub(super) secrets: Vec<v1::ServiceSecrets>,
}

/// A part of the JSON of `cluster show`.
#[derive(Clone, Default, Deserialize)]
pub(super) struct View {
    pub(super) cluster: String,
    pub(super) revision: u64,
    #[serde(deserialize_with = "staleness")]
    pub(super) stale: Option<Stale>,
    pub(super) hosts: Vec<Member>,
    pub(super) silent: Vec<HostId>,
    #[serde(default)]
    pub(super) lost: Vec<HostId>,
}

fn staleness<'de, D: serde::Deserializer<'de>>(json: D) -> Result<Option<Stale>, D::Error> {
    #[derive(Deserialize)]
    struct Fields {
        reason: String,
        missing: Vec<String>,
    }
    Ok(Option::deserialize(json)?.map(|Fields { reason, missing }| Stale { reason, missing }))
}

#[derive(Clone, Deserialize)]
pub(super) struct Member {
    pub(super) host: HostId,
    pub(super) address: String,
    pub(super) quiet_ms: Option<u64>,
}

#[derive(Clone, Default, Deserialize)]
pub(super) struct BanList {
    pub(super) bans: Vec<Ban>,
}

impl BanList {
    /// Reads the text of an agent's `tls/keys.json`.
    pub(super) fn stored(book: &str) -> Option<Self> {
        let book: Value = serde_json::from_str(book).ok()?;
        let mut bans = Vec::new();
        for ban in ["bans", "former_bans"].iter().filter_map(|key| book[key].as_array()).flatten() {
            let (kind, name) = ban.as_str()?.split_once(' ')?;
            bans.push(Ban { kind: kind.into(), name: name.into() });
        }
        Some(Self { bans })
    }
}

#[derive(Clone, Deserialize)]
pub(super) struct Ban {
    pub(super) kind: String,
    pub(super) name: String,
}

/// The replicated state in a backup. No other call reports identities and revocations. It stays
/// untyped, so that a recovery also works on agents that are newer than this command line.
#[derive(Clone, Default)]
pub(super) struct Log(pub(super) Value);

impl Log {
    pub(super) async fn read(client: &Client) -> Result<Self, Failure> {
        let (_, file) = client.backup().await?;
        let state = file.split(|byte| *byte == b'\n').nth(1).unwrap_or_default();
        Ok(Self(serde_json::from_slice(state).unwrap_or_default()))
    }

    /// Whether the cluster knows the host by an identity that it no longer has.
    pub(super) fn was_reset(&self, host: &Surveyed) -> bool {
        let known = self.0["hosts"][host.name.as_str()]["state"].as_str();
        known.zip(host.agent.identity.as_ref()).is_some_and(|(known, own)| known != own)
    }

    pub(super) fn is_granted(&self, host: &HostId, service: &ServiceName) -> bool {
        self.lists("granted", host, service)
    }

    pub(super) fn may_be_revoked(&self, host: &HostId, service: &ServiceName) -> bool {
        self.0.is_null() || self.is_revoked(host, service)
    }

    pub(super) fn is_revoked(&self, host: &HostId, service: &ServiceName) -> bool {
        self.lists("revoked", host, service)
    }

    fn lists(&self, list: &str, host: &HostId, service: &ServiceName) -> bool {
        let hosts = self.0["services"][service.as_str()]["secrets"][list].as_array();
        hosts.is_some_and(|hosts| hosts.iter().any(|it| it == host.as_str()))
    }
}

impl Surveyed {
    pub(super) fn inspect(session: &Session, host: Host) -> Result<Self, Failure> {
        fn parse<T: DeserializeOwned>(json: Option<&str>) -> Option<T> {
            serde_json::from_str(json?).ok()
        }
        let name = host.name();
        let requests = [
            Request::ShowCluster { socket: host.socket() },
            Request::InspectState(host.facts.files.state_dir()),
        ];
        let report = session.run(&host.ssh, "ask its agent", &requests)?;

        let pem = report.get("certificate").and_then(decode_hex).unwrap_or_default();
        let copy = session.local.certificates(Kind::Host).join(name.as_str());
        let keys = [PublicKey::of_certificate(&pem), certificates::stored_key(&copy)];
        let identity: Value = parse(report.get("identity")).unwrap_or_default();
        let agent = Agent {
            view: parse(report.get("cluster")),
            bans: parse(report.get("bans")),
            stored_bans: report
                .get("book")
                .and_then(decode_hex)
                .and_then(|it| BanList::stored(&it)),
            identity: identity["state"].as_str().map(|id| id.replace('-', "")),
            forming: parse(report.get("forming")).unwrap_or_default(),
            keys: keys.iter().flatten().map(|key| key.id().to_string()).collect(),
            is_expired: Expiry::of_pem(&pem).is_none_or(Expiry::has_passed)
                || report.get("no-key").is_some(),
            is_disk_full: parse(report.get("free")).is_some_and(|kib: u64| kib < MIN_FREE_KIB),
            ..Agent::default()
        };
        Ok(Self { name, host, agent })
    }

    /// A client that calls no other agent, because those may be in another cluster.
    pub(super) async fn client(&self, session: &Session) -> Client {
        match self.host.facts.files.address() {
            Some(address) => session.frontend.pin(&session.client, &self.name, address).await,
            None => session.client.clone(),
        }
    }

    pub(super) fn has_majority(&self) -> bool {
        self.agent.view.as_ref().is_some_and(|view| view.stale.is_none())
    }

    /// Orders hosts by how much they know about their cluster.
    pub(super) fn rank(&self) -> impl Ord + use<> {
        let revision = self.agent.view.as_ref().map(|view| view.revision);
        (self.has_majority(), revision, self.agent.forming.cluster().is_some())
    }
}

pub(super) async fn run(session: &mut Session, args: &Options) -> Result<Survey, Failure> {
    let local = &session.local;
    let credentials = PathBuf::from(local.saved_fleet()?.tls.unwrap_or_default());
    // An invited admin has the CA's certificate, but not the fleet's folder.
    let ca = read_ca(&local.ca_folder()).or_else(|| read_ca(&credentials));
    let archives = fs::read_dir(local.folder.join("replaced")).into_iter().flatten().flatten();
    let saved_at = fs::metadata(local.folder.join(SPARE_FILE)).and_then(|it| it.modified());
    let named =
        args.hosts.iter().map(|ssh| Surveyed::inspect(session, session.inspect(ssh, None)?));
    let mut survey = Survey {
        fleet: local.fleet.clone(),
        local: local.record.clone(),
        record: FleetRecord::default(),
        own_record: FleetRecord::default(),
        resolution: None,
        spare_date: saved_at.ok().map(|at| humantime::format_rfc3339_seconds(at).to_string()),
        hosts: collect_all(named)?,
        silent: BTreeMap::new(),
        ca,
        former_cas: archives.filter_map(|it| read_ca(&it.path().join("ca"))).collect(),
        can_certify: local.authority().is_ok(),
        is_own_expired: certificates::stored(&credentials).is_some_and(|pem| has_expired(&pem)),
    };

    let mut own = spare(session)?;
    if let Some(backup) = &args.folder {
        super::from_folder::check_origin(&survey, backup)?;
        if own.as_ref().is_none_or(|it| it.serial < backup.record.serial) {
            own = Some(backup.record.clone());
            survey.spare_date = Some(backup.index.taken_at.clone());
        }
    }
    survey.own_record = own.clone().unwrap_or_default();

    for known in &local.record.hosts {
        survey.add(session, &known.name, &known.ssh)?;
    }
    // A record may name further hosts, whose copies may be newer.
    loop {
        let inspected = survey.hosts.len();
        let hosts = survey.hosts.iter().map(|it| &it.host).filter(|it| !it.is_new());
        let trusted =
            hosts.filter(|it| survey.ca.is_none() || !it.is_foreign(survey.ca.as_deref()));
        let trusted: Vec<_> = trusted.collect();
        let chosen = FleetRecord::choose(own.clone(), &trusted);
        let resolved = chosen.resolve_conflict(&trusted, args.keep.as_ref());
        survey.resolution = resolved.as_ref().ok().cloned().flatten();
        survey.record = survey.resolution.as_ref().map_or(chosen, |it| it.record.clone());
        for known in survey.record.hosts.clone() {
            survey.add(session, &known.name, &known.ssh)?;
        }
        if survey.hosts.len() == inspected {
            resolved?;
            break;
        }
    }
    if let Some(own) = own.filter(|_| args.folder.is_none()) {
        crate::import::report::rebuild(session, &own, &survey.record);
    }

    let mut last_error = None;
    if session.connect().await.is_ok() {
        for host in survey.hosts.iter_mut().filter(|it| it.has_majority()) {
            if host.host.is_foreign(survey.ca.as_deref()) {
                continue;
            }
            let client = host.client(session).await;
            let status = match client.status(None).await {
                Ok(status) => status,
                Err(error) => {
                    last_error = Some(error);
                    continue;
                }
            };
            host.agent.status = status;
            host.agent.log = Log::read(&client).await?;
            host.agent.secrets = client.secrets(None).await.unwrap_or_default().services;
        }
    }

    // Expired or foreign certificates are for the plan to repair, but a cluster that has just
    // answered must also show its blockers.
    let is_unread = survey.hosts.iter().all(|it| it.agent.log.0.is_null());
    match last_error {
        Some(error) if is_unread && session.members.is_ok() => Err(error.into()),
        _ => Ok(survey),
    }
}

impl Survey {
    fn add(&mut self, session: &Session, name: &HostId, ssh: &Destination) -> Result<(), Failure> {
        if self.silent.contains_key(name) || self.hosts.iter().any(|it| it.name == *name) {
            return Ok(());
        }
        let cause = match session.inspect(ssh, None) {
            Ok(host) if !host.is_new() && host.name() == *name => {
                self.hosts.push(Surveyed::inspect(session, host)?);
                return Ok(());
            }
            Ok(_) => format!("{ssh} was reinstalled, or is another machine"),
            Err(failure) => failure.text,
        };
        self.silent.insert(name.clone(), cause);
        Ok(())
    }

    /// One of `lost` that reports to a leader, although SSH does not reach it.
    pub(super) fn still_heard<'a>(&self, lost: &'a [HostId]) -> Option<&'a HostId> {
        let leading = self.hosts.iter().filter(|it| it.has_majority() && !lost.contains(&it.name));
        let views = leading.filter_map(|it| it.agent.view.as_ref());
        lost.iter().filter(|name| self.hosts.iter().all(|it| it.name != **name)).find(|name| {
            views.clone().any(|view| {
                !view.silent.contains(name)
                    && view.hosts.iter().any(|it| it.host == **name && it.quiet_ms.is_some())
            })
        })
    }

    pub(super) fn recorded_names(&self) -> BTreeSet<HostId> {
        let own = self.local.hosts.iter().map(|it| it.name.clone());
        own.chain(self.record.hosts.iter().map(|it| it.name.clone())).collect()
    }
}

fn read_ca(folder: &Path) -> Option<String> {
    let text = fs::read_to_string(folder.join("ca.crt")).ok().filter(|_| folder.is_absolute())?;
    text.trim().split_inclusive("-----END CERTIFICATE-----").next().map(str::to_owned)
}

fn has_expired(pem: &str) -> bool {
    Expiry::of_pem(pem).is_some_and(Expiry::has_passed)
}
