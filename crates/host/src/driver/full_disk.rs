//! Names a full disk in the report of a failure, because the host machine cannot see the disk.

use std::path::Path;

use model::fleet::{Cause, Failure, Report};

use crate::checks::has_room;

/// Leaves the cause as it is: only the fleet knows whether the release may be excused.
pub(super) fn add_to_reason(report: &mut Report, state_dir: &Path) {
    if let Report::Failed { failure, .. } = report
        && failure.cause == Cause::Release
        && !has_room(state_dir, 1)
    {
        failure.reason.push_str(Failure::FULL_DISK);
    }
}
