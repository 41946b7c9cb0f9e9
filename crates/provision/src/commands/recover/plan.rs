//! The steps of a recovery, and the choices that only the user can make.

use std::{collections::BTreeSet, fmt};

use api::{
    Failure, Stale,
    refusal::lost_host_hint,
    v1::{Notice, StatusResponse},
};
use model::{HostId, ServiceName};

use super::{
    Options, refuse,
    survey::{Survey, Surveyed},
};
use crate::{commands::replace_ca, join, options::Setup, record::FleetRecord};

/// The steps run in this order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    Rebuild { host: HostId, record_date: String },
    ReplaceCa,
    Restore { taken_at: String, has_secrets: bool },
    KeepRecord(HostId),
    RenewOwn,
    Detach(HostId),
    Certify(HostId),
    SetLogAside(HostId),
    Start(HostId),
    StartCaddy(HostId),
    DiscardLog(HostId),
    RestoreMajority,
    Remove(HostId),
    KeepOut(HostId),
    Rejoin,
    TakeBack(HostId),
    Update(HostId),
    Grant { host: HostId, service: ServiceName, secrets: String },
    MoveSite { urls: String, front: HostId },
    ApplyRecord,
    // `ApplyRecord` carries it out, because it waits for the certificates of all sites.
    RenewSites(HostId),
    Choose(Option<HostId>),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&match self {
            Self::Rebuild { host, record_date } => format!("build the fleet again on {host}, with its services, roles and sites as of {record_date}; install Caddy and runc if needed"),
            Self::ReplaceCa => "replace the CA, and make you an admin; everyone else needs a new certificate".into(),
            Self::Restore { taken_at, has_secrets: true } => format!("restore the releases, secrets and data of {taken_at}, and start the services"),
            Self::Restore { taken_at, has_secrets: false } => format!("restore the releases and data of {taken_at}, and start the services; the backup has no secrets"),
            Self::KeepRecord(host) => format!("continue with the roles and sites that {host} has recorded"),
            Self::RenewOwn => "renew your certificate; for other people's, run `deployinator ca renew` afterwards".into(),
            Self::Detach(host) => format!("stop the agent of {host}; its services keep running"),
            Self::Certify(host) => format!("give {host} a new key and certificate"),
            Self::SetLogAside(host) => format!("set the log of {host} aside"),
            Self::Start(host) => format!("start the agent of {host}, and set its log aside if it is damaged"),
            Self::StartCaddy(host) => format!("start Caddy on {host}"),
            Self::DiscardLog(host) => format!("discard the changes that only the log of {host} has"),
            Self::RestoreMajority => "unless a majority answers, rebuild the cluster from the remaining logs or disks; the latest changes may be lost, and rollouts pause".into(),
            Self::Remove(host) => format!("remove {host}, and release its locks; its persistent folders are not copied"),
            Self::KeepOut(host) => format!("keep {host} out if it returns"),
            Self::Rejoin => "let any host that has lost its log join again, with the secrets that it had".into(),
            Self::TakeBack(host) => format!("take {host} back, with the settings that it has missed"),
            Self::Update(host) => format!("give {host} the settings, roles and sites that it has missed; install Caddy and runc if it has lost a site"),
            Self::Grant { host, service, secrets } => format!("grant {host} the secrets of {service}: {secrets}"),
            Self::MoveSite { urls, front } => format!("serve {urls} from {front}, with its stored options; install Caddy and runc if needed. Point its DNS records to {front} first"),
            Self::ApplyRecord => "update the hosts' lists and Caddy's sites; a reload of Caddy closes WebSockets".into(),
            Self::RenewSites(host) => format!("restart Caddy on {host}, so that it renews an expired certificate; its sites close for up to 5 s"),
            Self::Choose(Some(host)) => format!("continue from the disk of {host}: the other hosts move to its releases and secrets"),
            Self::Choose(None) => "continue from the log: newer releases and secrets on the hosts are discarded".into(),
        })
    }
}

#[derive(Default)]
pub struct Plan {
    pub steps: BTreeSet<Step>,
    pub notes: Vec<String>,
    pub new_ca: Option<replace_ca::Plan>,
    pub(super) ca: Option<String>,
    /// The fleet's record before the steps.
    pub(super) record: FleetRecord,
    /// The record that [`Step::KeepRecord`] saves.
    pub(super) kept_record: Option<FleetRecord>,
    /// The options with which `setup` carries out [`Step::Rebuild`].
    pub(super) rebuild: Option<Setup>,
    /// The services that the backup has, but that the recovery cannot start. It then fails.
    pub stay_down: BTreeSet<ServiceName>,
    pub(super) installs_caddy: bool,
    /// The host for the sites that have lost all their front hosts.
    pub(super) spare_front: Option<HostId>,
    /// The hosts that have stayed in the fleet.
    pub(super) survivors: Vec<Surveyed>,
    pub(super) returning: Vec<Surveyed>,
}

impl Plan {
    pub fn lines(&self, fleet: &HostId) -> Vec<String> {
        let steps = (1..).zip(&self.steps).map(|(number, step)| format!("{number}. {step}"));
        [vec![format!("plan for fleet {fleet}")], steps.collect(), self.notes.clone()].concat()
    }

    /// If not, the fleet is rebuilt.
    pub fn has_survivors(&self) -> bool {
        !self.survivors.is_empty()
    }

    pub(super) fn hosts(&self) -> impl Iterator<Item = &Surveyed> {
        self.survivors.iter().chain(&self.returning)
    }

    pub(super) fn has(&self, name: &HostId) -> bool {
        self.hosts().any(|it| it.name == *name)
    }

    /// Repairs the sites whose certificates have expired. Those that are only about to expire need
    /// another command, which their notices name.
    pub(super) fn check_certificates(&mut self, status: &StatusResponse) {
        let expired = status.hosts_with_notice(Notice::SITE_EXPIRED);
        let fronts: Vec<HostId> =
            expired.filter_map(|name| name.parse().ok()).filter(|name| self.has(name)).collect();
        self.steps.extend(fronts.into_iter().map(Step::RenewSites));

        // A plan with steps may renew them, and its notes are also shown afterwards.
        if self.steps.is_empty() {
            let due =
                status.notices.iter().filter(|notice| notice.text.starts_with(Notice::RENEWAL_DUE));
            self.notes
                .extend(due.map(|notice| format!("{}: {}", join(&notice.hosts), notice.text)));
        }
    }

    /// Names the hosts that are up, do not follow the log, and are not repaired by
    /// this plan. They do not delay another repair.
    pub(super) fn check_bystanders(&mut self, status: &StatusResponse) -> Result<(), Failure> {
        let mut problems = Vec::new();
        for Surveyed { name, host, .. } in &self.survivors {
            if status.hosts_with_notice(Notice::LAGGING).any(|it| it == name.as_str()) {
                let next = format!(
                    "check that the leader can reach its agent. If so, compare `deployinator history` there and on another host. To discard the changes that only its log has: `deployinator recover {} --keep OTHER_HOST`",
                    host.ssh
                );
                problems.push((format!("{name} {}", Notice::LAGGING), next));
            }
        }
        for name in status.hosts_with_notice(Notice::RETURNED) {
            if self.hosts().all(|it| it.name.as_str() != name) {
                problems.push((format!("{name} {}", Notice::RETURNED), lost_host_hint(name)));
            }
        }

        for (cause, next) in problems {
            if self.steps.is_empty() {
                return refuse(cause, &next);
            }
            self.notes.push(format!("{cause}: {next}"));
        }
        Ok(())
    }
}

/// A cut link looks like a dead host, so only the user can say that one is off.
pub(super) fn check_lost<'a>(
    survey: &Survey,
    args: &Options,
    absent: impl Iterator<Item = &'a HostId>,
) -> Result<(), Failure> {
    let names: Vec<&HostId> = absent.filter(|name| !args.lost.contains(name)).collect();
    if names.is_empty() {
        return Ok(());
    }
    let mut text = format!("no answer from {}", join(&names));
    text.extend(names.iter().filter_map(|name| Some(format!("\n  {}", survey.silent.get(*name)?))));
    let next = format!(
        "start the machine, or name a login that works, as USER@HOST. If it is gone, power it off, and add `--lost {}`",
        join(names).replace(',', "")
    );
    refuse(text, &next)
}

pub(super) fn refuse_two_clusters<T>(one: &Surveyed, other: &Surveyed) -> Result<T, Failure> {
    refuse(
        format!("{} and {} are in different clusters", one.name, other.name),
        "compare `deployinator history` on both, and add `--keep NAME`",
    )
}

/// The host that loses its log, if the only voter is behind its peer.
pub(super) fn discarded_log(stale: &Stale, args: &Options) -> Result<Option<HostId>, Failure> {
    let (Some(ahead), [voter]) = (stale.host_ahead(), &stale.missing[..]) else { return Ok(None) };
    match args.keep.as_ref().map(HostId::as_str) {
        Some(kept) if kept == ahead => Ok(voter.parse().ok()),
        Some(kept) if kept == voter => Ok(ahead.parse().ok()),
        _ => refuse(
            &stale.reason,
            &format!(
                "if {voter} was restored from an older disk, add `--keep {ahead}`. If you distrust {ahead}, add `--keep {voter}`"
            ),
        ),
    }
}

/// The user's choice, if a disk is ahead of the log.
pub(super) fn choice(status: &StatusResponse, args: &Options) -> Result<Option<Step>, Failure> {
    let mut claims = status.with_system().filter_map(|it| Some((&it.service, it.disk_ahead()?)));
    let claim = claims.find(|(_, hold)| args.lost.iter().all(|it| it.as_str() != hold.host()));
    let Some((service, hold)) = claim else { return Ok(None) };
    let kept = args.keep.clone().filter(|it| it.as_str() == hold.host());
    if kept.is_some() == args.keep_log {
        let next = format!(
            "add either `--keep {}` to continue from its disk, or `--keep-log` to discard those changes",
            hold.host()
        );
        return refuse(format!("{service}: {}", hold.text), &next);
    }
    Ok(Some(Step::Choose(kept)))
}
