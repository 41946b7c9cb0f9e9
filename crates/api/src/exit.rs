//! The command line's exit codes. Scripts rely on them, so their meanings never change.

use std::fmt;

/// The result of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Exit {
    /// 0: success. If the command waited for a rollout, the rollout has completed.
    Done,
    /// 1: the rollout failed, was rolled back or was aborted.
    Failed,
    /// 2: the rollback also failed, and a host is out of service; or there was nothing to do, but
    /// the service is down.
    RollbackFailed,
    /// 3: the rollout is halted until an operator decides.
    Halted,
    /// 4: a newer push superseded the rollout.
    Superseded,
    /// 5: the request was refused, and nothing was changed.
    Rejected,
    /// 64: invalid arguments.
    Usage,
    /// 69: no agent is reachable, or there is no quorum.
    Unavailable,
    /// 75: the wait timed out; the rollout continues.
    GaveUp,
    /// 130: interrupted from the keyboard; the rollout continues.
    Interrupted,
}

impl Exit {
    /// All variants, ordered by code.
    pub const ALL: [Self; 10] = [
        Self::Done,
        Self::Failed,
        Self::RollbackFailed,
        Self::Halted,
        Self::Superseded,
        Self::Rejected,
        Self::Usage,
        Self::Unavailable,
        Self::GaveUp,
        Self::Interrupted,
    ];

    /// Of the results of a push's services, the one that comes first here is reported.
    pub const WORST_FIRST: [Self; 5] =
        [Self::Halted, Self::RollbackFailed, Self::Failed, Self::Superseded, Self::Done];

    /// The process exit code.
    #[must_use]
    pub fn code(self) -> u8 {
        match self {
            Self::Done => 0,
            Self::Failed => 1,
            Self::RollbackFailed => 2,
            Self::Halted => 3,
            Self::Superseded => 4,
            Self::Rejected => 5,
            Self::Usage => 64,
            Self::Unavailable => 69,
            Self::GaveUp => 75,
            Self::Interrupted => 130,
        }
    }

    #[must_use]
    pub fn from_code(code: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|exit| exit.code() == code)
    }
}

/// The description for `--help` and the documentation.
impl fmt::Display for Exit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Done => "done",
            Self::Failed => "failed, rolled back or aborted",
            Self::RollbackFailed => "the rollback also failed, or the service is down",
            Self::Halted => "halted; an operator must act",
            Self::Superseded => "superseded by a newer push",
            Self::Rejected => "rejected; nothing was changed",
            Self::Usage => "usage error",
            Self::Unavailable => "no agent answers, or no quorum",
            Self::GaveUp => "timed out; the rollout continues",
            Self::Interrupted => "interrupted; the rollout continues",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::fleet::{EXIT_HALTED, Outcome};

    #[test]
    fn exit_codes_are_stable() {
        let codes: Vec<u8> = Exit::ALL.into_iter().map(Exit::code).collect();
        assert_eq!(codes, [0, 1, 2, 3, 4, 5, 64, 69, 75, 130]);
        for exit in Exit::ALL {
            assert_eq!(Exit::from_code(exit.code()), Some(exit));
        }
        assert_eq!(Exit::from_code(99), None);
    }

    #[test]
    fn exit_codes_match_model_outcomes() {
        assert_eq!(Exit::from_code(Outcome::Completed.exit_code()), Some(Exit::Done));
        assert_eq!(Exit::from_code(Outcome::RolledBack.exit_code()), Some(Exit::Failed));
        assert_eq!(
            Exit::from_code(Outcome::RollbackFailed.exit_code()),
            Some(Exit::RollbackFailed)
        );
        let superseded = Outcome::Superseded { by: model::RolloutId(2) };
        assert_eq!(Exit::from_code(superseded.exit_code()), Some(Exit::Superseded));
        assert_eq!(Exit::from_code(EXIT_HALTED), Some(Exit::Halted));
    }
}
