//! Advice on how to clear a hold: text with embedded remedies.
//!
//! Remedies are structured values, so that the API can offer each as a call and as a CLI command.

use std::fmt;

use crate::{HostId, ReleaseId, RolloutId, ServiceName, fleet::Verdict};

/// An operator action that clears a hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Remedy {
    /// Run the waiting contract.
    Contract(ServiceName),
    /// Set the schema floor after a restore.
    SetSchema(u32, ServiceName),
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
    /// Record a migration's result. With `None`, the operator chooses the verdict.
    ResolveMigration(ReleaseId, ServiceName, Option<Verdict>),
    /// Lift a release's quarantine.
    ReleaseQuarantine(ReleaseId, ServiceName),
    /// Sign a release.
    Sign(ReleaseId, ServiceName),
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
    /// End the freeze.
    Thaw,
}

/// One segment of an [`Advice`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Part {
    Words(String),
    Remedy(Remedy),
}

impl From<&str> for Part {
    fn from(words: &str) -> Self {
        Self::Words(words.to_owned())
    }
}

impl From<String> for Part {
    fn from(words: String) -> Self {
        Self::Words(words)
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
    /// The remedies, in order of appearance.
    pub fn remedies(&self) -> impl Iterator<Item = &Remedy> {
        self.0.iter().filter_map(|part| if let Part::Remedy(remedy) = part { Some(remedy) } else { None })
    }

    /// Renders the advice, formatting each remedy with `write`.
    #[must_use]
    pub fn text(&self, write: impl Fn(&Remedy) -> String) -> String {
        let part = |part: &Part| match part {
            Part::Words(words) => words.clone(),
            Part::Remedy(remedy) => write(remedy),
        };
        self.0.iter().map(part).collect()
    }
}

/// For tests and debugging.
impl fmt::Display for Advice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text(|remedy| format!("<{remedy}>")))
    }
}

impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = |host: &Option<HostId>| host.as_ref().map_or("a host".to_owned(), HostId::to_string);
        match self {
            Self::Contract(service) => write!(f, "contract {service}"),
            Self::SetSchema(generation, service) => write!(f, "set the schema of {service} to {generation}"),
            Self::Abort(service) => write!(f, "abort {service}"),
            Self::Resume(service) => write!(f, "resume {service}"),
            Self::ListLocks(service) => write!(f, "list the locks of {service}"),
            Self::BreakSlot(host, service) => write!(f, "break the slot of {host} for {service}"),
            Self::BreakMigrationLock(service) => write!(f, "break the migration lock of {service}"),
            Self::ResolveMigration(release, service, verdict) => {
                write!(f, "resolve the migration of {release} of {service}")?;
                verdict.map_or(Ok(()), |verdict| write!(f, ": {verdict:?}"))
            }
            Self::ReleaseQuarantine(release, service) => {
                write!(f, "release {release} of {service} from quarantine")
            }
            Self::Sign(release, service) => write!(f, "sign {release} of {service}"),
            Self::Approve(rollout, service) => write!(f, "approve {rollout} of {service}"),
            Self::OpenGate(gate, rollout, service) => write!(f, "open {gate} for {rollout} of {service}"),
            Self::Thaw => f.write_str("thaw"),
            Self::Admit(host) => write!(f, "admit {host}"),
            Self::Exclude(host, None) => write!(f, "exclude {}", named(host)),
            Self::Exclude(host, Some(service)) => write!(f, "exclude {} from {service}", named(host)),
            Self::Remove(host) => write!(f, "remove {}", named(host)),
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
