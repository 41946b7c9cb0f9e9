//! Who asks for something.

use std::{fmt, net::IpAddr};

use serde::{Deserialize, Serialize};

use crate::{
    HostId,
    fleet::{Basis, Rights, Ticket},
    notice::Taker,
};

/// Who asked for something, and why.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Operator {
    /// A person or a CI job, as it named itself.
    pub name: String,
    /// The reason given, where one is owed.
    pub reason: String,
    /// Who made the call. The fleet remembers it from the level on at which all of its agents know of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub caller: Option<Box<Caller>>,
    /// The state from which they decided, if the request is valid only in it. Only in the log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub basis: Option<Basis>,
    /// The caller's rights over gates. Only in the log.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub rights: Rights,
}

impl Operator {
    /// Whoever calls itself so.
    #[must_use]
    pub fn new(name: impl Into<String>, reason: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            reason: reason.into(),
            caller: None,
            basis: None,
            rights: Rights::default(),
        }
    }

    /// The verified caller, followed by the typed name if that differs.
    #[must_use]
    pub fn attribution(&self) -> String {
        let typed = &self.name;
        let Some(Caller { known_by, name, .. }) = self.caller.as_deref() else { return typed.clone() };
        let verified = match known_by.as_str() {
            // An agent speaks for its cloud and for a channel. Any other name is only its claim.
            "agent" if Taker::of(self).is_some() || typed.starts_with("channel ") => return typed.clone(),
            "agent" => format!("the agent of {name}"),
            "loopback" => format!("a user on {name}"),
            _ => name.clone(),
        };
        if typed.is_empty() || *typed == verified { verified } else { format!("{verified} (as {typed})") }
    }
}

/// Who made a call, as far as the agent that took it could find out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    /// How it is known, in one word. One that this release does not know is kept, and shown as it is.
    pub known_by: String,
    /// Who it is by that.
    pub name: String,
    /// Of a call that it signed. Only in the log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ticket: Option<Ticket>,
}

impl Caller {
    /// Known in this way, by this name.
    #[must_use]
    pub fn new(known_by: &str, name: impl Into<String>) -> Self {
        Self { known_by: known_by.into(), name: name.into(), ticket: None }
    }

    /// A program on this host.
    #[must_use]
    pub fn on(host: &HostId) -> Self {
        Self::new("loopback", host.to_string())
    }

    /// Somebody at this address, who has shown nothing else.
    #[must_use]
    pub fn at(address: IpAddr) -> Self {
        Self::new("address", address.to_string())
    }

    /// The agent of this host, which asks by itself.
    #[must_use]
    pub fn agent(host: &HostId) -> Self {
        Self::new("agent", host.to_string())
    }
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { known_by, name, .. } = self;
        match known_by.as_str() {
            "loopback" => write!(f, "on {name}"),
            "address" => write!(f, "from {name}"),
            "agent" => write!(f, "the agent of {name}"),
            _ => write!(f, "{known_by} {name}"),
        }
    }
}
