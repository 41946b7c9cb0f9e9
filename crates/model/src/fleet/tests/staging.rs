//! Promise P9 (staged first): no host changes until all hosts have staged the release.

use super::*;

fn end_staging(rollout: RolloutId, dropped: &[u32]) -> Step {
    Step::EndStaging { rollout, dropped: dropped.iter().copied().map(h).collect() }
}

#[test]
fn staging_ends_only_when_every_host_has_the_release() {
    let mut fixture = Fixture::serving(2);
    let rollout = fixture.push_accepted("b");
    fixture.report(1, Report::Staged { release: id("b") });
    assert_step_refused(&fixture.step(end_staging(rollout, &[])), "not staged");
    fixture.report(2, Report::NotStaged { release: id("b"), reason: "no space".into() });
    assert_eq!(fixture.host_service(2).staging_errors[&id("b")], "no space");
    fixture.report(2, Report::Staged { release: id("b") });
    assert!(fixture.host_service(2).staging_errors.is_empty());
    assert_eq!(fixture.step(end_staging(rollout, &[])), Ok(()));
    assert_eq!(fixture.rollout(rollout).phase, RolloutPhase::Rolling);
}

#[test]
fn lost_release_is_no_longer_staged() {
    let mut fixture = Fixture::serving(1);
    let rollout = fixture.push_accepted("b");
    fixture.report(1, Report::Staged { release: id("b") });
    fixture.report(1, Report::NotStaged { release: id("b"), reason: "damaged".into() });
    assert_step_refused(&fixture.step(end_staging(rollout, &[])), "not staged");
}

#[test]
fn only_silent_hosts_can_be_dropped() {
    let mut fixture = Fixture::serving(3);
    let rollout = fixture.push_accepted("b");
    fixture.report(1, Report::Staged { release: id("b") });
    fixture.report(2, Report::Staged { release: id("b") });
    assert_step_refused(&fixture.step(end_staging(rollout, &[3])), "host not free");
    fixture.mark_silent(3);
    assert_eq!(fixture.step(end_staging(rollout, &[3])), Ok(()));
    assert_eq!(fixture.part(rollout, 3), PartState::Dropped);
}

#[test]
fn dropping_all_hosts_is_refused() {
    let mut fixture = Fixture::serving(1);
    let rollout = fixture.push_accepted("b");
    fixture.mark_silent(1);
    assert_step_refused(&fixture.step(end_staging(rollout, &[1])), "not now");
}

#[test]
fn migration_follows_staging() {
    let mut fixture = Fixture::serving(1);
    let rollout = fixture.push_and_stage("m1");
    assert_eq!(fixture.rollout(rollout).phase, RolloutPhase::Migrating);
}

#[test]
fn resume_resets_the_deadline_and_host_list() {
    let mut fixture = Fixture::serving(2);
    let rollout = fixture.push_accepted("b");
    let why = Halt::NotStaged { hosts: vec![(h(2), "no space".into())] };
    let timer = Timer::Staging;
    fixture.step(Step::Elapsed { rollout, timer, elapsed_ms: 600_000 }).unwrap();
    assert_eq!(fixture.step(Step::Halt { rollout, why: why.clone() }), Ok(()));
    assert_eq!(
        fixture.rollout(rollout).phase,
        RolloutPhase::Halted { during: HaltedPhase::Staging, why }
    );
    fixture.terminate(2);
    fixture.enrol(3);
    assert_eq!(fixture.submit(Request::Resume), Reply::Done);
    assert_eq!(fixture.rollout(rollout).elapsed(timer).as_secs(), 0, "the deadline restarts");
    let hosts: Vec<_> = fixture.rollout(rollout).parts.keys().cloned().collect();
    assert_eq!(hosts, [h(1), h(3)]);
    fixture.submit(Request::Abort { leave: false });
    assert_eq!(fixture.outcome(rollout), Some(&Outcome::Aborted));
}

#[test]
fn plan_for_another_revision_is_refused() {
    let mut fixture = Fixture::serving(1);
    let rollout = fixture.push_accepted("b");
    let planned_at = fixture.service().changed;
    fixture.report(1, Report::Staged { release: id("b") });
    let steps = vec![end_staging(rollout, &[])];
    assert_refused(
        &fixture.apply(Mutation::Plan { service: web(), planned_at, steps }),
        "outdated",
    );
}

#[test]
fn refused_step_does_not_stop_those_after_it() {
    let mut fixture = Fixture::serving(1);
    let rollout = fixture.push_accepted("b");
    fixture.report_staged("b");
    let planned_at = fixture.service().changed;
    let steps =
        vec![Step::Complete { rollout }, end_staging(rollout, &[]), Step::Converge { host: h(9) }];
    let Reply::Planned(results) =
        fixture.apply(Mutation::Plan { service: web(), planned_at, steps })
    else {
        panic!("refused")
    };
    let refusals: Vec<_> =
        results.iter().map(|result| result.as_ref().err().map(Refusal::label)).collect();
    assert_eq!(refusals, [Some("outdated"), None, Some("unknown host")]);
}
