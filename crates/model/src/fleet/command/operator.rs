//! Identifies the person or job that made a request.

use std::{fmt, net::IpAddr};

use serde::{Deserialize, Serialize};

use crate::{
    HostId, Policy,
    fleet::{Basis, Rights, Ticket},
    termination::Initiator,
};

/// The person or job that made a request, and the reason given.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Operator {
    /// The self-reported name of a person or CI job.
    pub name: String,
    /// May be empty, unless the request requires a reason.
    pub reason: String,
    /// The authenticated caller. Stored from fleet level 2 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub caller: Option<Box<Caller>>,
    /// The request's precondition, if any. Present in the log, but not stored in the state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub basis: Option<Basis>,
    /// The policy that the service must still have. Present in the log, but not stored in the state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expected_policy: Option<Box<Policy>>,
    /// The caller's rights over gates. Present in the log, but not stored in the state.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub rights: Rights,
}

impl Operator {
    /// The name under which an agent drains its host for a save or restore, and admits it again.
    pub const DATA_TRANSFER: &str = "a data transfer";
    /// The name under which such a drain stays after a recovery. Only an operator ends it, because
    /// the lost log may have moved the data.
    pub const LOST_TRANSFER: &str = "an interrupted data transfer";
    /// The name under which a push is rolled back after it has failed its probation.
    pub const PROBATION: &str = "the fleet";
    /// The start of the name under which a release channel pushes.
    pub const CHANNEL_PREFIX: &str = "channel ";

    /// An operator with an unverified name.
    #[must_use]
    pub fn new(name: impl Into<String>, reason: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            reason: reason.into(),
            caller: None,
            basis: None,
            expected_policy: None,
            rights: Rights::default(),
        }
    }

    /// The verified caller, followed by the self-reported name if that differs. `apply` stores this
    /// text, so its wording must not change.
    #[must_use]
    pub fn attribution(&self) -> String {
        let claimed = &self.name;
        let Some(Caller { auth_method, name, .. }) = self.caller.as_deref() else {
            return claimed.clone();
        };
        let verified = match auth_method.as_str() {
            // An agent is trusted to act for its cloud provider or a channel. Any other name is
            // unverified.
            "agent"
                if Initiator::from_operator(self).is_some()
                    || claimed.starts_with(Self::CHANNEL_PREFIX) =>
            {
                return claimed.clone();
            }
            "agent" => format!("the agent of {name}"),
            "loopback" => format!("a user on {name}"),
            _ => name.clone(),
        };
        if claimed.is_empty() || *claimed == verified {
            verified
        } else {
            format!("{verified} (as {claimed})")
        }
    }
}

/// The identity of a caller, as established by the agent that received the call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    /// The authentication method. Unrecognized values are preserved and displayed unchanged.
    #[serde(rename = "known_by")]
    pub auth_method: String,
    /// The caller's name, as established by the authentication method.
    pub name: String,
    /// The ticket of a signed call. Present in the log, but not stored in the state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ticket: Option<Ticket>,
}

impl Caller {
    #[must_use]
    pub fn new(auth_method: &str, name: impl Into<String>) -> Self {
        Self { auth_method: auth_method.into(), name: name.into(), ticket: None }
    }

    /// A program on this host.
    #[must_use]
    pub fn loopback(host: &HostId) -> Self {
        Self::new("loopback", host.to_string())
    }

    /// An unauthenticated caller, identified only by its address.
    #[must_use]
    pub fn from_address(address: IpAddr) -> Self {
        Self::new("address", address.to_string())
    }

    /// The host's agent, acting on its own behalf.
    #[must_use]
    pub fn agent(host: &HostId) -> Self {
        Self::new("agent", host.to_string())
    }
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { auth_method, name, .. } = self;
        match auth_method.as_str() {
            "loopback" => write!(f, "on {name}"),
            "address" => write!(f, "from {name}"),
            "agent" => write!(f, "the agent of {name}"),
            _ => write!(f, "{auth_method} {name}"),
        }
    }
}
