//! What would end a wait: words, and among them what somebody can do about it.
//!
//! A remedy is a value: the API has it as a call, and as a command that can be typed.

use std::fmt;

use crate::{HostId, ReleaseId, RolloutId, ServiceName, fleet::Verdict};

/// What somebody can do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Remedy {
    /// Run the waiting contract.
    Contract(ServiceName),
    /// Set the schema floor after a restore.
    SetSchema(u32, ServiceName),
    /// Give the rollout up.
    Abort(ServiceName),
    /// End a pause or a halt.
    Resume(ServiceName),
    /// Look who holds which lock.
    ListLocks(ServiceName),
    /// Free the slot of a host.
    BreakSlot(HostId, ServiceName),
    /// Free the migration lock.
    BreakMigrationLock(ServiceName),
    /// Say how a migration has ended; whichever way it was where none is named.
    ResolveMigration(ReleaseId, ServiceName, Option<Verdict>),
    /// Let a release be used again.
    ReleaseQuarantine(ReleaseId, ServiceName),
    /// Sign a release.
    Sign(ReleaseId, ServiceName),
    /// End a drain.
    Admit(HostId),
    /// Take a host out of the sum, of one service or of all; somebody has to say which host where none is named.
    Exclude(Option<HostId>, Option<ServiceName>),
    /// Say that a host is no more.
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

/// Words, or a remedy among them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Part {
    /// For people.
    Words(String),
    /// What can be done.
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

/// What would end a wait, part by part.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Advice(pub Vec<Part>);

impl Advice {
    /// What can be done, in the order in which it is said.
    pub fn remedies(&self) -> impl Iterator<Item = &Remedy> {
        self.0.iter().filter_map(|part| if let Part::Remedy(remedy) = part { Some(remedy) } else { None })
    }

    /// In one text, with each remedy as `write` has it.
    #[must_use]
    pub fn text(&self, write: impl Fn(&Remedy) -> String) -> String {
        let part = |part: &Part| match part {
            Part::Words(words) => words.clone(),
            Part::Remedy(remedy) => write(remedy),
        };
        self.0.iter().map(part).collect()
    }
}

/// For tests and whoever else looks at the machines themselves.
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

/// Puts words and remedies one after the other.
macro_rules! advice {
    ($($part:expr),+ $(,)?) => {
        $crate::advice::Advice(vec![$($part.into()),+])
    };
}
pub(crate) use advice;
