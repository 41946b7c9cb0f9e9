//! What can be done when a rollout is over.

use model::fleet::{Failure, Outcome, PhaseKind, Rollout};

/// How host machines say that a step had no more time.
const NO_TIME: &str = "deadline of ";

/// What to do next. `quarantined` is why its release is kept from use, if it is.
pub(super) fn next(rollout: &Rollout, outcome: &Outcome, quarantined: Option<&str>) -> String {
    let service = &rollout.service;
    match (outcome, quarantined) {
        (Outcome::Completed | Outcome::Aborted, _) => String::new(),
        (Outcome::Superseded { by }, _) => {
            format!("`deployinator watch {by} --service {service}` follows the rollout that took its place")
        }
        (Outcome::FailedInMigration | Outcome::Failed | Outcome::RolledBack, Some(why)) => {
            again(rollout, outcome, why)
        }
        (Outcome::FailedInMigration | Outcome::Failed | Outcome::RolledBack, None) => {
            format!("`deployinator status --service {service}` shows how it stands now")
        }
        (Outcome::RollbackFailed, _) => {
            format!("`deployinator status --service {service}` names the hosts that did not come back")
        }
    }
}

/// How a release that is quarantined gets to run after all.
fn again(rollout: &Rollout, outcome: &Outcome, why: &str) -> String {
    let fixed = "fix the release and push it again; this one is quarantined";
    let late =
        |(_, failure): &(_, Failure)| failure.phase == PhaseKind::Probing && failure.reason.contains(NO_TIME);
    let release = rollout.target.as_ref().map_or("RELEASE", |target| target.id.as_str());
    let lift =
        format!("`deployinator quarantine release {release} --service {} --reason WHY`", rollout.service);
    let key = match outcome {
        Outcome::FailedInMigration if why.contains(NO_TIME) => "deadlines.migrate",
        _ if rollout.failures.iter().any(late) => "deadlines.healthy",
        Outcome::FailedInMigration => {
            return format!(
                "{fixed}. If the cause was outside the release, such as a database outage: run {lift}, and push it again"
            );
        }
        _ => return fixed.to_owned(),
    };
    format!(
        "if it only needs more time: set {key} higher in a policy file, lift the quarantine with {lift}, and push it again with \
         `--policy FILE`; else {fixed}"
    )
}
