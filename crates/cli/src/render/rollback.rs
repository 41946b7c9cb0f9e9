//! The plan of a rollback.

use std::collections::BTreeSet;

use api::{
    Exit,
    v1::{CrossedMigration, Ended, MigrationWord, RevertAction, RevertPlan},
};
use model::RolloutId;
use serde_json::json;

use super::{Printer, date, short, warn};

impl Printer {
    /// Prints plans that start no rollout.
    pub(crate) fn rollback_plans(&mut self, plans: &[RevertPlan], dry_run: bool) {
        if self.json {
            return plans.iter().for_each(|plan| self.json_plan(plan, dry_run));
        }
        self.rollback_started(plans);
        if dry_run {
            self.progress("nothing was changed (dry run)");
        }
    }

    fn json_plan(&mut self, plan: &RevertPlan, dry_run: bool) {
        plan.warnings.iter().for_each(|warning| warn(warning));
        let action = match plan.action() {
            RevertAction::Nothing => "nothing",
            RevertAction::Join => "join",
            RevertAction::Abort => "abort",
            RevertAction::RollBack | RevertAction::Deploy | RevertAction::Unspecified => {
                "roll_back"
            }
        };
        let json = json!({
            "item": "rollback_plan",
            "service": plan.service,
            "action": action,
            "goes_forward": plan.action() == RevertAction::Deploy,
            "to": plan.to,
            "migrations": plan.migrations.iter().map(|crossed| &crossed.release).collect::<Vec<_>>(),
            "quarantine": plan.quarantine,
            "kept_secrets": plan.kept_secrets,
            "dry_run": dry_run,
        });
        self.write(&json.to_string());
    }

    /// Prints the end of a push that a rollback has cancelled. The push has failed, but the command
    /// has succeeded, and the line has the command's exit code.
    pub(crate) fn json_cancelled(&mut self, ended: &Ended) {
        let mut json = super::json::ended(ended);
        json["exit_code"] = Exit::Done.code().into();
        self.write(&json.to_string());
    }

    pub(crate) fn rollback_started(&mut self, plans: &[RevertPlan]) {
        plans.iter().flat_map(|plan| &plan.text).for_each(|line| self.progress(line));
        let mut seen = BTreeSet::new();
        plans
            .iter()
            .flat_map(warnings)
            .filter(|line| seen.insert(line.clone()))
            .for_each(|line| self.notice(&line));
    }
}

fn warnings(plan: &RevertPlan) -> impl Iterator<Item = String> {
    plan.warnings.iter().cloned().chain(plan.migrations.iter().map(migration))
}

fn migration(crossed: &CrossedMigration) -> String {
    let outcome = match crossed.state() {
        MigrationWord::Failed => "ran and failed",
        MigrationWord::Unknown => "ran with an unknown result",
        MigrationWord::Running => "is running",
        _ => "ran",
    };
    format!(
        "the migration of {} {outcome}, after the release you are rolling back to ({}, {} UTC). It is not undone.",
        short(&crossed.release),
        RolloutId(crossed.rollout),
        date(crossed.began_ms)
    )
}
