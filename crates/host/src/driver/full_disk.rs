//! P6: a release that fails on a full disk is not quarantined.

use std::path::Path;

use model::fleet::{Cause, Report};

use crate::checks::has_room;

/// Turns a failure of the release into an infrastructure failure if the disk is full. The host
/// machine cannot see the disk, and reverts the same way after either.
pub(super) fn excuse_release(report: &mut Report, state_dir: &Path) {
    let (cause, reason) = match report {
        Report::Failed { failure, .. } => (&mut failure.cause, &mut failure.reason),
        Report::Availability { cause, reason, .. } => (cause, reason),
        _ => return,
    };
    if *cause == Cause::Release && !has_room(state_dir, 1) {
        *cause = Cause::Infrastructure;
        *reason = format!("{reason}; the disk that holds {} is full", state_dir.display());
    }
}
