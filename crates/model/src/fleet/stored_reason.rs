//! Reads the reasons in the replicated state. Released agents have written them, so their wording
//! is fixed, and no other module outside this crate may match them.

use crate::fleet::{Failure, HostService};

/// Begins the remark that an image listens on another port than its service's.
pub const IMAGE_LISTENS_ON: &str = "the image listens on ";
/// Begins the same remark for any other release.
pub const PROGRAM_LISTENS_ON: &str = "the program listens on ";
/// Ends the failure of a second copy that was healthy, but did not get into its balancer.
pub const OTHER_PORT_UNREACHABLE: &str = "; the balancer may be unable to reach the other port";
/// Ends the remark that a host lacks the program of a release's command.
pub const INSTALL_PROGRAM: &str = "install it, or correct the command";
/// Follows the name of a script's interpreter that a host lacks.
pub const SCRIPT_INTERPRETER: &str = "the interpreter in the first line of";

/// The reason of a failure, a halt, a quarantine or an outage.
#[derive(Debug, Clone, Copy)]
pub struct StoredReason<'a>(pub &'a str);

impl<'a> StoredReason<'a> {
    #[must_use]
    pub fn is_missed_deadline(self) -> bool {
        self.0.contains("deadline of ")
    }

    #[must_use]
    pub fn is_full_disk(self) -> bool {
        self.0.ends_with(Failure::FULL_DISK)
    }

    #[must_use]
    pub fn listens_elsewhere(self) -> bool {
        self.0.contains(IMAGE_LISTENS_ON) || self.0.contains(PROGRAM_LISTENS_ON)
    }

    /// Whether the program listens on its port, but at another address, such as localhost.
    #[must_use]
    pub fn has_wrong_address(self) -> bool {
        self.listens_elsewhere() && self.0.contains(", but not on ")
    }

    /// Whether the host lacks a program that the release needs. No retry installs it.
    #[must_use]
    pub fn lacks_program(self) -> bool {
        self.0.contains(INSTALL_PROGRAM) || self.0.contains(SCRIPT_INTERPRETER)
    }

    #[must_use]
    pub fn is_maintenance(self) -> bool {
        self.0 == HostService::MAINTENANCE_REASON
    }

    /// The error of a second copy, without the guess that agents before 0.8.0 append to it.
    #[must_use]
    pub fn without_guess(self) -> &'a str {
        self.0.split_once("; the service may be").map_or(self.0, |(error, _)| error)
    }
}
