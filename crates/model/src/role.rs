//! Roles for access control.

use std::fmt;

/// A caller's permission level. Each role includes the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Has read-only access.
    Viewer,
    /// Can start rollouts and roll back.
    Deployer,
    /// Can intervene manually in rollouts and hosts.
    Operator,
    /// Can manage the cluster itself.
    Admin,
}

impl Role {
    /// All roles, from least to most privileged.
    pub const ALL: [Self; 4] = [Self::Viewer, Self::Deployer, Self::Operator, Self::Admin];

    /// The name used in configuration files.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Deployer => "deployer",
            Self::Operator => "operator",
            Self::Admin => "admin",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}
