//! Refuses a rollback that the database does not allow, before its plan is shown.

use api::{
    Exit, refusal,
    v1::{MigrationWord, Release, ServiceStatus},
};
use model::fleet::Refusal;

use super::plan::{Plan, ServiceView};
use crate::{commands::shared::lookup, failure::Failure};

pub(super) fn check(view: ServiceView, plan: &Plan) -> Result<(), Failure> {
    let (Some(now), Some(target)) = (view.now, plan.target()) else { return Ok(()) };
    match plan {
        Plan::Start(_) => check_floor(view, now, target).and_then(|()| check_no_downtime(now, target)),
        // An abort starts the previous release only if some hosts have stopped running it.
        Plan::Abort(active) if 0 < active.waves || active.downtime.is_some_and(|it| it.stopped) => {
            check_floor(view, now, target)
        }
        _ => Ok(()),
    }
}

/// The leader enforces the floor. This check reports the same error earlier.
fn check_floor(view: ServiceView, now: &ServiceStatus, target: &Release) -> Result<(), Failure> {
    let generation = target.generation();
    let Some(database) = now.database.as_ref().filter(|it| generation < it.floor) else { return Ok(()) };
    let release = target.id.parse().map_err(|error| lookup::invalid_id(&error))?;
    let why = Refusal::BelowFloor {
        release,
        generation,
        floor: database.floor,
        backup: database.floor_backup.clone(),
    };
    let next = refusal::next_of(&refusal::refused_for_service(view.service, &why));
    Err(Failure { exit: Exit::Rejected, text: format!("roll back {}: {why}", view.service), next })
}

/// A rollback may be sent as a push. That would stop all hosts if the policy sets `downtime` and the target's migration
/// has not run.
fn check_no_downtime(now: &ServiceStatus, target: &Release) -> Result<(), Failure> {
    let has_run =
        now.migrations.iter().any(|it| it.release == target.id && it.word() == MigrationWord::Succeeded);
    // A partner's policy may also set `downtime`, but this status does not include it.
    let may_stop =
        now.effective_policy().downtime || now.database.as_ref().is_some_and(|it| !it.partners.is_empty());
    if has_run || !target.migrates || !may_stop {
        return Ok(());
    }
    let text = format!(
        "roll back {}: the migration of {} has not succeeded, and running it may need downtime",
        now.service, target.id
    );
    Err(Failure::new(Exit::Rejected, text, Some("choose another release with --to, or push this one")))
}
