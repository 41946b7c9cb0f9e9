//! The suggested commands that roll back, change a policy, or remove a host.
//!
//! A mistake in one of these does harm, so no other file spells them out, except for the frozen
//! texts that `apply` stores.

use std::{fmt, time::Duration};

/// A rollback of services that move together.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct Rollback {
    selection: String,
    options: String,
}

impl Rollback {
    /// `services` must include all that were pushed together, or the rollback splits them. See
    /// [`Fleet::rollback_group`](crate::fleet::Fleet::rollback_group).
    pub fn of(services: impl IntoIterator<Item = impl fmt::Display>) -> Self {
        let selection = services.into_iter().map(|name| format!(" --service {name}")).collect();
        Self { selection, options: String::new() }
    }

    /// Uses the application's name, if there is one. It must select exactly these services.
    pub fn named(self, application: Option<&str>) -> Self {
        Self { selection: application.map_or(self.selection, |name| format!(" {name}")), ..self }
    }

    pub fn to(self, release: impl fmt::Display) -> Self {
        self.with(&format!("--to {release}"))
    }

    /// Leaves a service alone unless it has this release.
    pub fn leaving(self, release: impl fmt::Display) -> Self {
        self.with(&format!("--from {release}"))
    }

    pub fn quarantine(self) -> Self {
        self.with("--quarantine --reason WHY")
    }

    pub fn with(self, option: &str) -> Self {
        Self { options: format!("{} {option}", self.options), ..self }
    }
}

impl fmt::Display for Rollback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "deployinator rollback{}{}", self.selection, self.options)
    }
}

/// A change of one service's policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SetPolicy<'a> {
    /// Stop the old release before the new one starts.
    StopFirst(&'a str),
    /// Set a key of `[deadlines]`.
    Deadline { service: &'a str, key: &'a str, to: Duration },
    /// Replace all keys with those of the operator's file.
    File(&'a str),
}

impl fmt::Display for SetPolicy<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("deployinator policy set ")?;
        match self {
            Self::StopFirst(service) => write!(f, "beside=false {service}"),
            Self::Deadline { service, key, to } => match to.as_secs() {
                seconds if seconds % 60 == 0 => {
                    write!(f, "deadlines.{key}={}m {service}", seconds / 60)
                }
                seconds => write!(f, "deadlines.{key}={seconds}s {service}"),
            },
            Self::File(service) => write!(f, "FILE --service {service}"),
        }
    }
}

/// The removal of a host that may still run, or may join again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RemoveHost<'a>(pub &'a str);

impl RemoveHost<'_> {
    /// The operator chooses the host.
    pub const ANY: Self = Self("HOST");

    /// Stands between a dead host and its removal. The command line then suggests `recover` in a
    /// fleet from `setup`, and released ones rely on the word "permanently".
    pub(crate) const GONE: &'static str = "is permanently gone, remove it: ";

    /// The removal of a dead host, worded to follow "if it".
    #[must_use]
    pub fn when_gone(self) -> String {
        format!("{}`{self}`", Self::GONE)
    }
}

impl fmt::Display for RemoveHost<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "deployinator hosts remove {} --reason WHY", self.0)
    }
}
