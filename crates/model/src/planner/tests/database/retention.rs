//! The rollouts that stay in the history.

use super::*;
use crate::RolloutId;

fn restart(fixture: &mut Fixture, times: usize) {
    for _ in 0..times {
        fixture.submit(WEB, Request::Restart);
    }
}

/// The releases of the rollouts of this kind, oldest first.
fn targets(fixture: &Fixture, kind: RolloutKind) -> Vec<&str> {
    let rollouts = fixture.service(WEB).rollouts().values().filter(|rollout| rollout.kind == kind);
    rollouts.flat_map(|rollout| &rollout.target).map(|release| release.id.as_str()).collect()
}

fn deploy_many(fixture: &mut Fixture, count: usize) {
    for number in 0..count {
        fixture.submit(WEB, push(plain_release(&format!("b{number}"))));
    }
}

#[test]
fn restarts_evict_deployments_only_below_level_8() {
    for (level, pushes) in [(since::LASTING_HISTORY - 1, 0), (since::LASTING_HISTORY, 2)] {
        let mut fixture = Fixture::new();
        fixture.hold_level(level);
        deploy_many(&mut fixture, 1);
        restart(&mut fixture, ROLLOUTS_KEPT + 5);
        assert_eq!(targets(&fixture, RolloutKind::Push).len(), pushes);
        assert_eq!(fixture.service(WEB).rollouts().len(), ROLLOUTS_KEPT);
    }
}

#[test]
fn full_history_keeps_its_deployments_and_a_few_restarts() {
    let mut fixture = Fixture::new();
    deploy_many(&mut fixture, ROLLOUTS_KEPT - 1);
    restart(&mut fixture, 2 * RESTARTS_KEPT);
    assert_eq!(targets(&fixture, RolloutKind::Push).len(), ROLLOUTS_KEPT);
    assert_eq!(targets(&fixture, RolloutKind::Restart).len(), RESTARTS_KEPT);
}

#[test]
fn failed_changes_of_secrets_evict_no_deployment() {
    let mut fixture = Fixture::new();
    let grant = SecretsGrant { future_hosts: true, ..Default::default() };
    fixture.submit(WEB, Request::GrantSecrets(grant));
    fixture.failing_action = "h1 a";
    for batch in 0..2 * ROLLOUTS_KEPT as u128 {
        let set = Some((batch.into(), ["KEY".to_owned()].into()));
        fixture.submit(WEB, Request::ChangeSecrets(SecretsChange { set, ..Default::default() }));
    }

    let history = fixture.service(WEB).rollouts();
    assert!(history.values().any(|rollout| rollout.is_undo()));
    assert_eq!(history.len(), ROLLOUTS_KEPT);
    assert_eq!(targets(&fixture, RolloutKind::Push), ["a"]);
}

#[test]
fn restart_does_not_outlast_later_deployments() {
    let mut fixture = Fixture::new();
    restart(&mut fixture, 1);
    deploy_many(&mut fixture, ROLLOUTS_KEPT + 1);
    assert!(targets(&fixture, RolloutKind::Restart).is_empty());
}

#[test]
fn only_pushes_with_a_record_are_remembered() {
    let mut fixture = Fixture::new();
    fixture.failing_action = "h1 bad";
    let releases = ["migrates", "bad", "good"].map(plain_release);
    for release in &releases {
        fixture.wait(1);
        fixture.submit(WEB, push(release.clone()));
    }
    let newest = RolloutId(u64::MAX);
    let records = |fixture: &Fixture| {
        releases.each_ref().map(|release| fixture.service(WEB).push_record(&release.id, newest))
    };
    let [migrated, bad, good] = records(&fixture);
    assert!(migrated.is_some() && bad.is_some() && good.is_some());

    fixture.submit(WEB, push(releases[0].clone()));
    deploy_many(&mut fixture, ROLLOUTS_KEPT);
    assert_eq!(records(&fixture), [migrated, bad, None]);
}
