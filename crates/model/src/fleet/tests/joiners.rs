//! Promise P7 (joiners): the release given to hosts that join after a push.

use super::*;

#[test]
fn joiner_converges_on_the_last_completed_release() {
    let mut fixture = Fixture::undeployed(2);
    assert_step_refused(&fixture.step(Step::Converge { host: h(1) }), "nothing before");
    let mut fixture = Fixture::serving(2);
    fixture.enrol(3);
    assert_step_refused(&fixture.step(Step::Converge { host: h(3) }), "not staged");
    fixture.report_staged("a");
    assert_eq!(fixture.step(Step::Converge { host: h(3) }), Ok(()));
    assert_step_refused(&fixture.step(Step::Converge { host: h(3) }), "host not free");
    fixture.finish_change(3);
    assert_eq!(
        (fixture.host_service(3).current_id(), fixture.host_service(3).counted),
        (Some(&id("a")), true)
    );
}

#[test]
fn hosts_in_the_active_rollout_do_not_converge() {
    let mut fixture = Fixture::serving(2);
    fixture.push_and_stage("b");
    assert_step_refused(&fixture.step(Step::Converge { host: h(1) }), "host not free");
}

#[test]
fn joiner_is_adopted_after_the_canary_soak() {
    let mut fixture = Fixture::serving(2);
    let rollout = fixture.push_and_stage("b");
    fixture.enrol(3);
    let adopt = Step::Adopt { rollout, host: h(3) };
    assert_step_refused(&fixture.step(adopt.clone()), "not now");
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.finish_change(1);
    assert_step_refused(&fixture.step(adopt.clone()), "not now");
    fixture.end_wave();
    assert_eq!(fixture.step(adopt.clone()), Ok(()));
    assert_step_refused(&fixture.step(adopt), "not now");
    assert_step_refused(&fixture.step(Step::Adopt { rollout, host: h(2) }), "not now");
    fixture.report_staged("b");
    fixture.finish_rollout();
    assert_eq!(fixture.host_service(3).current_id(), Some(&id("b")));
}

#[test]
fn terminated_canary_does_not_allow_adoption() {
    let mut fixture = Fixture::serving(3);
    let rollout = fixture.push_and_stage("b");
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.begin_change(1);
    fixture.terminate(1);
    fixture.end_wave();
    fixture.enrol(4);
    assert_step_refused(&fixture.step(Step::Adopt { rollout, host: h(4) }), "not now");
}

#[test]
fn excluded_or_drained_host_is_not_adopted() {
    for request in [Request::Exclude { host: h(3) }, Request::Drain { host: h(3) }] {
        let mut fixture = Fixture::serving(2);
        let rollout = fixture.push_and_stage("b");
        fixture.start_wave(&[1]);
        fixture.grant(1).unwrap();
        fixture.finish_change(1);
        fixture.end_wave();
        fixture.enrol(3);
        fixture.submit(request);
        assert_step_refused(&fixture.step(Step::Adopt { rollout, host: h(3) }), "host not free");
        fixture.report_staged("a");
        assert_step_refused(&fixture.step(Step::Converge { host: h(3) }), "host not free");
    }
}

#[test]
fn joiner_is_adopted_once_all_original_hosts_are_gone() {
    let mut fixture = Fixture::serving(1);
    let rollout = fixture.push_accepted("b");
    fixture.enrol(2);
    assert_step_refused(&fixture.step(Step::Adopt { rollout, host: h(2) }), "not now");
    fixture.terminate(1);
    assert_eq!(
        fixture.step(Step::Adopt { rollout, host: h(2) }),
        Ok(()),
        "an acknowledged push is not lost"
    );
    fixture.report_staged("b");
    assert_eq!(fixture.step(Step::EndStaging { rollout, dropped: Vec::new() }), Ok(()));
    fixture.finish_rollout();
    assert_eq!(fixture.outcome(rollout), Some(&Outcome::Completed));
}

#[test]
fn restart_and_rollback_adopt_no_joiners() {
    for request in [Request::Restart, Request::Rollback] {
        let mut fixture = Fixture::serving(2);
        fixture.deploy("b");
        let Reply::Accepted(rollout) = fixture.submit(request.clone()) else { panic!("refused") };
        fixture.report_staged("a");
        fixture.step(Step::EndStaging { rollout, dropped: Vec::new() }).unwrap();
        fixture.start_wave(&[1]);
        fixture.grant(1).unwrap();
        fixture.finish_change(1);
        fixture.end_wave();
        fixture.enrol(3);
        assert_step_refused(&fixture.step(Step::Adopt { rollout, host: h(3) }), "not now");
    }
}
