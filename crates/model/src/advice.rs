//! Advice on how to clear a hold: text with embedded remedies.
//!
//! Remedies are structured values, so that the API can offer each as a call and as a CLI command.

mod commands;

use std::{fmt, ops::AddAssign};

pub use self::commands::{RemoveHost, Rollback, SetPolicy};
use crate::{
    HostId, JobName, ReleaseId, Revision, RolloutId, ServiceName, fleet::Verdict, time::WallTime,
};

/// An operator action that clears a hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Remedy {
    /// Run the waiting contract.
    Contract(ServiceName),
    /// Set the schema floor after a restore, and undo the migrations of these releases.
    SetSchema(u32, Vec<ReleaseId>, ServiceName),
    /// Record the restore of this backup. The number, if any, is the schema generation that an
    /// older client can set instead.
    RecordRestore(Revision, Option<u32>, ServiceName),
    /// Stop the service, and wait for all hosts.
    Stop(ServiceName),
    Start(ServiceName),
    Restart(ServiceName),
    /// Push a release that the operator builds to these services.
    PushFix(Vec<ServiceName>),
    /// Roll these services back together.
    RollBack(ReleaseId, Vec<ServiceName>),
    /// Run a failed migration again, and continue its rollout.
    RetryMigration(ReleaseId, ServiceName),
    /// Abort the rollout.
    Abort(ServiceName),
    /// End a pause or a halt.
    Resume(ServiceName),
    /// List the locks and their holders.
    ListLocks(ServiceName),
    /// Force-release a host's slot.
    BreakSlot(HostId, ServiceName),
    /// Force-release the migration lock.
    BreakMigrationLock(ServiceName),
    /// Force-release the lock of a job.
    BreakJobLock(JobName, ServiceName),
    /// Interrupt the run with this id.
    StopRun(String, ServiceName),
    /// Record a migration's result. With `None`, the operator chooses the verdict.
    ResolveMigration(ReleaseId, ServiceName, Option<Verdict>),
    /// Lift a release's quarantine.
    ReleaseQuarantine(ReleaseId, ServiceName),
    /// Sign a release.
    Sign(ReleaseId, ServiceName),
    GrantSecrets(HostId, ServiceName),
    /// Set secrets from a file that the operator has.
    ImportSecrets(ServiceName),
    /// Restore a service's folders from a file that the operator has.
    RestoreData(ServiceName),
    /// End a drain.
    Admit(HostId),
    /// Exclude a host from one service, or from all. If no host is given, the operator chooses one.
    Exclude(Option<HostId>, Option<ServiceName>),
    /// Remove a host that is permanently gone.
    Remove(Option<HostId>),
    /// Form the cluster without a host.
    FormWithout(HostId),
    /// Approve a rollout.
    Approve(RolloutId, ServiceName),
    /// Override the named gate or alarm, or the freeze, for one rollout.
    OpenGate(String, RolloutId, ServiceName),
    /// Continue from a host's disk, or from the log.
    Choose(Option<HostId>),
    /// End the freeze.
    Thaw,
}

/// One segment of an [`Advice`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Part {
    Text(String),
    Time(WallTime),
    /// The first step of a choice.
    Remedy(Remedy),
    /// A further step of the same choice.
    Then(Remedy),
}

impl From<&str> for Part {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<String> for Part {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl From<Remedy> for Part {
    fn from(remedy: Remedy) -> Self {
        Self::Remedy(remedy)
    }
}

/// A description of how a hold clears.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Advice(pub Vec<Part>);

impl Advice {
    /// Waits for `condition`, or else removes the host that it needs.
    pub(crate) fn or_remove(condition: &str, host: Option<&HostId>) -> Self {
        let text = format!("{condition}. If it {}", RemoveHost::GONE);
        Self(vec![text.into(), Remedy::Remove(host.cloned()).into()])
    }

    /// The remedies, in order of appearance.
    pub fn remedies(&self) -> impl Iterator<Item = &Remedy> {
        self.0.iter().filter_map(|part| {
            if let Part::Remedy(remedy) | Part::Then(remedy) = part { Some(remedy) } else { None }
        })
    }

    /// The alternatives, each with its steps in order.
    #[must_use]
    pub fn choices(&self) -> Vec<Vec<&Remedy>> {
        let mut choices: Vec<Vec<&Remedy>> = Vec::new();
        for part in &self.0 {
            match (part, choices.last_mut()) {
                (Part::Text(_) | Part::Time(_), _) => (),
                (Part::Then(remedy), Some(choice)) => choice.push(remedy),
                (Part::Remedy(remedy) | Part::Then(remedy), _) => choices.push(vec![remedy]),
            }
        }
        choices
    }

    /// Renders the advice, formatting each remedy with `write`, and each time with `date`.
    #[must_use]
    pub fn text(
        &self,
        write: impl Fn(&Remedy) -> String,
        date: impl Fn(WallTime) -> String,
    ) -> String {
        let part = |part: &Part| match part {
            Part::Text(text) => text.clone(),
            Part::Time(at) => date(*at),
            Part::Remedy(remedy) | Part::Then(remedy) => write(remedy),
        };
        self.0.iter().map(part).collect()
    }
}

impl AddAssign for Advice {
    fn add_assign(&mut self, more: Self) {
        self.0.extend(more.0);
    }
}

/// For tests and debugging.
impl fmt::Display for Advice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text(|remedy| format!("<{remedy}>"), |at| at.0.to_string()))
    }
}

impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let host_name =
            |host: &Option<HostId>| host.as_ref().map_or("a host".to_owned(), HostId::to_string);
        match self {
            Self::Contract(service) => write!(f, "contract {service}"),
            Self::SetSchema(generation, _, service) => {
                write!(f, "set the schema of {service} to {generation}")
            }
            Self::RecordRestore(backup, _, service) => {
                write!(f, "record backup {backup} of {service} as restored")
            }
            Self::Stop(service) => write!(f, "stop {service}"),
            Self::Start(service) => write!(f, "start {service}"),
            Self::Restart(service) => write!(f, "restart {service}"),
            Self::PushFix(_) => f.write_str("push a fix"),
            Self::RollBack(release, services) => {
                write!(f, "roll {} back to {release}", crate::secrets::list(services))
            }
            Self::RetryMigration(release, service) => {
                write!(f, "retry the migration of {release} of {service}")
            }
            Self::Abort(service) => write!(f, "abort {service}"),
            Self::Resume(service) => write!(f, "resume {service}"),
            Self::ListLocks(service) => write!(f, "list the locks of {service}"),
            Self::BreakSlot(host, service) => write!(f, "break the slot of {host} for {service}"),
            Self::BreakMigrationLock(service) => write!(f, "break the migration lock of {service}"),
            Self::BreakJobLock(job, service) => {
                write!(f, "break the lock of the job {job} of {service}")
            }
            Self::StopRun(run, service) => write!(f, "stop the run {run} of {service}"),
            Self::ResolveMigration(release, service, verdict) => {
                write!(f, "resolve the migration of {release} of {service}")?;
                verdict.map_or(Ok(()), |verdict| write!(f, ": {verdict:?}"))
            }
            Self::ReleaseQuarantine(release, service) => {
                write!(f, "release {release} of {service} from quarantine")
            }
            Self::Sign(release, service) => write!(f, "sign {release} of {service}"),
            Self::Approve(rollout, service) => write!(f, "approve {rollout} of {service}"),
            Self::OpenGate(gate, rollout, service) => {
                write!(f, "open {gate} for {rollout} of {service}")
            }
            Self::GrantSecrets(host, service) => {
                write!(f, "grant the secrets of {service} to {host}")
            }
            Self::ImportSecrets(service) => write!(f, "import the secrets of {service}"),
            Self::Choose(Some(host)) => write!(f, "choose the disk of {host}"),
            Self::Choose(None) => f.write_str("choose the log"),
            Self::RestoreData(service) => write!(f, "restore the data of {service}"),
            Self::Thaw => f.write_str("thaw"),
            Self::Admit(host) => write!(f, "admit {host}"),
            Self::Exclude(host, None) => write!(f, "exclude {}", host_name(host)),
            Self::Exclude(host, Some(service)) => {
                write!(f, "exclude {} from {service}", host_name(host))
            }
            Self::Remove(host) => write!(f, "remove {}", host_name(host)),
            Self::FormWithout(host) => write!(f, "form without {host}"),
        }
    }
}

/// Builds an [`Advice`] from a sequence of strings and remedies.
macro_rules! advice {
    ($($part:expr),+ $(,)?) => {
        $crate::advice::Advice(vec![$($part.into()),+])
    };
}
pub(crate) use advice;
