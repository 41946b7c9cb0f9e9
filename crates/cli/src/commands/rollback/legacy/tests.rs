use api::v1::{HistoryResponse, HostStatus, Outcome, Release, Rollout, RolloutKind, ServiceStatus};

use super::*;

/// Builds a history of completed rollouts from `script`, which has one token per rollout, oldest
/// first. For a release `r1`, the token `r1` is a push, `<r1` a rollback, `!r1` a rollback sent as
/// a push, and `?r1` an ordinary push whose reason resembles that of a rollback.
fn history(script: &str) -> HistoryResponse {
    let word = RolloutWord::Ended.into();
    let outcome = Outcome::Completed.into();
    let completed_phase = v1::RolloutPhase { word, outcome, ..Default::default() };
    let rollout = |(index, token): (usize, &str)| {
        let name = token.trim_start_matches(['<', '!', '?']);
        let reason = match token.chars().next() {
            Some('!') => format!("roll back to {name}: ugly"),
            Some('?') => "roll back the price change".into(),
            _ => String::new(),
        };
        let kind = if token.starts_with('<') { RolloutKind::Rollback } else { RolloutKind::Push };
        Rollout {
            id: index as u64 + 1,
            service: "web".into(),
            target: Some(Release {
                id: name.into(),
                source: format!("/{name}"),
                migrates: false,
                schema: None,
                definition: None,
            }),
            kind: kind.into(),
            by: Some(Operator::new("ann", reason).into()),
            phase: Some(completed_phase.clone()),
            ..Rollout::default()
        }
    };
    let mut rollouts: Vec<Rollout> = script.split_whitespace().enumerate().map(rollout).collect();
    rollouts.reverse();
    HistoryResponse { rollouts, ..HistoryResponse::default() }
}

fn planned(
    mut service_status: ServiceStatus,
    history: HistoryResponse,
    from: Option<&str>,
    to: Option<&str>,
) -> Result<(RevertPlan, bool), String> {
    service_status.service = "web".into();
    let status = v1::StatusResponse { services: vec![service_status], ..Default::default() };
    let snapshot = Snapshot { status, services: vec![("web".parse().unwrap(), history)] };
    let request =
        RevertRequest { from: from.map(Into::into), to: to.map(Into::into), ..Default::default() };
    let plan = plan(&snapshot, &request).map_err(|failure| failure.text)?.remove(0);
    let is_default = is_default(&snapshot, &plan);
    Ok((plan, is_default))
}

fn summary(planned: Result<(RevertPlan, bool), String>) -> String {
    planned.map_or_else(
        |error| error,
        |(plan, _)| {
            format!(
                "{} {}",
                api::code::<RevertAction>(plan.action),
                plan.to.map_or("no release".into(), |to| to.id)
            )
        },
    )
}

fn target_of(script: &str, to: Option<&str>) -> Result<(Option<String>, bool), String> {
    planned(ServiceStatus::default(), history(script), None, to)
        .map(|(plan, is_default)| (plan.to.map(|to| to.id), is_default))
}

#[test]
fn target_skips_rolled_back_releases() {
    let to = |name: &str, is_default| Ok((Some(name.to_owned()), is_default));
    assert_eq!(target_of("r1 r2 r3", None), to("r2", true));
    assert_eq!(target_of("r1 r2 r3 <r2", None), to("r1", false));
    assert_eq!(target_of("r1 r2 r3 !r2", None), to("r1", false));
    assert_eq!(target_of("r1 r2 r3 <r2 r4", None), to("r2", true));
    assert_eq!(target_of("r1 r2 r3 <r2 r4 <r2", None), to("r1", false));
    assert_eq!(
        target_of("r1 r2 r1", None),
        to("r2", true),
        "the latest push wins, even of an older release"
    );
}

#[test]
fn push_with_rollback_like_reason_stays_a_push() {
    assert_eq!(target_of("r1 r2 r3 ?r4", None), Ok((Some("r3".into()), true)));
}

#[test]
fn redeployed_release_restores_earlier_targets() {
    assert_eq!(target_of("r1 r2 r3 <r2 <r3", None), Ok((Some("r2".into()), true)));
    assert_eq!(target_of("r1 r2 r3 <r2 !r3", None), Ok((Some("r2".into()), true)));
    assert_eq!(target_of("r1 r2 r3 <r2 <r3 <r2", None), Ok((Some("r1".into()), false)));
}

#[test]
fn exhausted_history_requires_explicit_target() {
    let refused = target_of("r1 r2 r3 <r2 !r1", None).unwrap_err();
    assert!(refused.contains("already rolled back: r2, r3"), "{refused}");
    assert!(target_of("r2 <r1", None).is_err(), "older history was pruned");
    assert_eq!(target_of("r1 r2 r3 <r2 !r1", Some("r3")), Ok((Some("r3".into()), false)));
    assert_eq!(target_of("r1 r2 r3 <r2 !r1", Some("r2")), Ok((Some("r2".into()), true)));
    assert!(target_of("r1 r2", Some("x")).unwrap_err().contains("not in the history"));
}

#[test]
fn a_first_release_has_no_target() {
    assert!(target_of("r1", None).unwrap_err().contains("no earlier"));
}

fn release(id: &str) -> Option<Release> {
    Some(Release { id: id.into(), source: format!("/{id}"), ..Release::default() })
}

/// Plans `--from` after r1 and r2 have completed, given each host's release and the active rollout.
fn plan_from(from: &str, hosts: &str, active: Option<(RolloutKind, &str)>) -> String {
    let mut history = history("r1 r2");
    let active = active.map(|(kind, to)| Rollout {
        id: 9,
        service: "web".into(),
        kind: kind.into(),
        target: release(to),
        before: release("r2"),
        ..Rollout::default()
    });
    history.rollouts.splice(..0, active.clone());
    let hosts = hosts
        .split(' ')
        .map(|id| HostStatus { current: release(id), ..HostStatus::default() })
        .collect();
    let service_status =
        ServiceStatus { completed: release("r2"), active, hosts, ..ServiceStatus::default() };
    summary(planned(service_status, history, Some(from), None))
}

#[test]
fn rollback_skips_held_push_only_if_unapplied() {
    let action = |gate: Option<&str>, waves, running| {
        let active = Rollout {
            id: 9,
            service: "web".into(),
            target: release("r4"),
            before: release("r2"),
            waves,
            ..Rollout::default()
        };
        let service_status = ServiceStatus {
            completed: release("r2"),
            active: Some(active),
            hosts: vec![HostStatus { current: release(running), ..HostStatus::default() }],
            holds: vec![api::v1::Hold {
                rollout: Some(9),
                name: gate.unwrap_or_default().into(),
                gate: gate.map(Into::into),
                ..Default::default()
            }],
            ..ServiceStatus::default()
        };
        summary(planned(service_status, history("r1 r2"), None, None))
    };
    assert_eq!(action(Some("night"), 0, "r2"), "roll back r1");
    assert_eq!(action(Some("alarm_watch"), 0, "r2"), "abort r2");
    assert_eq!(action(None, 0, "r2"), "abort r2");
    assert_eq!(action(Some("night"), 1, "r2"), "abort r2");
    assert_eq!(
        action(Some("night"), 0, "r3"),
        "abort r2",
        "a host still runs the canary of an earlier push"
    );
}

#[test]
fn from_rolls_back_only_the_given_release() {
    use RolloutKind::{Push, Restart, Rollback};
    assert_eq!(plan_from("r2", "r2 r2", None), "roll back r1");
    assert_eq!(plan_from("r1", "r2 r2", None), "nothing no release");
    assert_eq!(plan_from("r3", "r3 r2", None), "roll back r2", "one host still runs r3");
    assert_eq!(plan_from("r3", "r3 r2", Some((Push, "r3"))), "abort r2");
    assert_eq!(plan_from("r2", "r3 r3", Some((Push, "r3"))), "join r3");
    assert_eq!(plan_from("r1", "r3 r2", Some((Push, "r3"))), "nothing no release");
    assert_eq!(plan_from("r2", "r1 r2", Some((Rollback, "r1"))), "join r1");
    assert_eq!(plan_from("r2", "r2 r2", Some((Restart, "r2"))), "roll back r1");
    assert!(
        plan_from("r1", "r1 r2", Some((Rollback, "r1")))
            .contains("r9 is already rolling back to r1")
    );
    assert!(plan_from("x", "r2 r2", None).contains("not in the history"));
}

/// Lists the migrations that a rollback to `target` would cross. In `script`, the releases whose
/// names begin with `m` have run a migration.
fn crossed_migrations(script: &str, target: &str) -> String {
    let state = Some(v1::MigrationState::from(MigrationState::Succeeded));
    let migrations = script
        .split(' ')
        .filter(|id| id.starts_with('m'))
        .map(|id| v1::Migration { release: id.into(), state: state.clone(), ..Default::default() })
        .collect();
    let (plan, _) = planned(
        ServiceStatus { migrations, ..Default::default() },
        history(script),
        None,
        Some(target),
    )
    .unwrap();
    plan.migrations.into_iter().map(|crossed| crossed.release).collect::<Vec<_>>().join(" ")
}

#[test]
fn plan_lists_migrations_since_target_was_pushed() {
    assert_eq!(crossed_migrations("m1 m2 r3 m4", "m1"), "m2 m4");
    assert_eq!(crossed_migrations("m1 m2 r3", "m2"), "");
    assert_eq!(
        crossed_migrations("r1 m2 <r1 r3", "r1"),
        "m2",
        "an earlier rollback does not undo a migration"
    );
    assert_eq!(
        crossed_migrations("m2 <r1 r3", "r1"),
        "m2",
        "the target's first push is older than the history"
    );
}
