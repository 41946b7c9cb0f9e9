//! Failures of instances outside the current batch.

use super::*;

fn without_fallback(fixture: &mut Fixture) -> &mut Fixture {
    fixture.change_to("b").assignment.change.as_mut().unwrap().fallback = false;
    fixture.assign()
}

#[test]
fn rollback_pauses_when_a_rolled_back_instance_fails() {
    let crash: fn(&mut Fixture) = |fixture| fixture.crash(2);
    let fail_probe: fn(&mut Fixture) =
        |fixture| fixture.instances[2].unhealthy_releases = vec!["a"];
    for (fail, releases) in [(crash, "ab-"), (fail_probe, "aba")] {
        let mut fixture = Fixture::serving(ONE_AT_A_TIME);
        fixture.instances[2].unhealthy_releases = vec!["b"];
        fixture.change_to("b").run_until_action("join 2").actions.clear();
        fail(fixture.run_until_action("leave 0"));
        fixture.wait(secs(300));
        assert_eq!(
            (&fixture.actions, fixture.releases()),
            (&update_actions("a", &[0]), releases.into())
        );
        assert!(is_stuck(&fixture));
        assert_eq!(
            fixture.instances.iter().map(|one| one.keep_running).collect::<Vec<_>>(),
            [true, false, true]
        );

        fixture.instances[2].unhealthy_releases.clear();
        fixture.set_process(2, process::running(release("a").id, fence(5), 99, 1));
        assert_eq!(fixture.run_until_finished().releases(), "aaa");
    }
}

#[test]
fn crash_loop_does_not_resume_the_rollback() {
    for has_balancer in [true, false] {
        let mut fixture = Fixture::serving(Setup { has_balancer, ..ONE_AT_A_TIME });
        fixture.instances[2].unhealthy_releases = vec!["b"];
        fixture.change_to("b").run_until_action("start a 2").crash(2);
        fixture.run_until(is_stuck);
        for restarts in 1..10 {
            fixture.set_process(
                2,
                process::running(release("a").id, fence(5), 100 + restarts, restarts),
            );
            fixture.wait(secs(3)).crash(2);
            fixture.wait(secs(1));
        }
        assert_eq!(fixture.releases(), "bb-");
    }
}

#[test]
fn no_fallback_keeps_the_healthy_batch() {
    for action in ["start b 1", "join 1"] {
        let mut fixture = Fixture::serving(ONE_AT_A_TIME);
        without_fallback(&mut fixture).run_until_action(action).crash(0);
        fixture.wait(secs(300));
        assert!(is_at(&fixture, ChangeStep::Idle));
        assert_eq!(fixture.releases(), "-ba");
        assert_eq!(
            fixture.actions[4..],
            [&update_actions("b", &[1])[..], &["leave 0".into(), "stop 0".into()]].concat()
        );
    }
}

#[test]
fn no_fallback_lets_a_starting_batch_finish() {
    for (recovers, releases) in [(true, "-ba"), (false, "--a")] {
        let mut fixture = Fixture::serving(ONE_AT_A_TIME);
        fixture.instances[1].unhealthy_releases = vec!["b"];
        without_fallback(&mut fixture).run_until_action("start b 1").instances[0]
            .unhealthy_releases = vec!["b"];
        fixture.run_until(is_stuck).instances[1].unhealthy_releases.retain(|_| !recovers);
        assert_eq!(fixture.wait(secs(600)).releases(), releases);
        assert!(is_at(&fixture, ChangeStep::Idle));
    }
}

#[test]
fn no_fallback_stops_instances_that_fail_the_soak() {
    let mut fixture = Fixture::serving(ONE_AT_A_TIME);
    without_fallback(&mut fixture).run_until(|fixture| is_at(fixture, ChangeStep::Soaking));
    fixture.instances[0].unhealthy_releases = vec!["b"];
    fixture.instances[2].unhealthy_releases = vec!["b"];
    assert_eq!(fixture.wait(secs(300)).releases(), "-b-");
    assert!(is_at(&fixture, ChangeStep::Idle));
}

/// Instances 1 and 2 run `a` and fail their probes until they are restarted.
fn two_hung() -> Fixture {
    let mut fixture = Fixture::serving(ONE_AT_A_TIME);
    fixture.wait(secs(2));
    fixture.instances[1].hangs = true;
    fixture.instances[2].hangs = true;
    fixture.wait(secs(3));
    fixture
}

#[test]
fn rollback_restarts_a_hung_unchanged_instance() {
    let mut fixture = two_hung();
    fixture.instances[1].unhealthy_releases = vec!["b"];
    fixture.change_to("b").wait(secs(600));
    assert_eq!(
        (is_stuck(&fixture), report_names(&fixture).pop().unwrap()),
        (false, "reverted".into())
    );
    assert!(fixture.actions.ends_with(&update_actions("a", &[2])), "{:?}", fixture.actions);
}

#[test]
fn rollback_restarts_a_hung_draining_instance() {
    let mut fixture = two_hung();
    fixture.change_to("b").run_until_action("leave 2").crash(1);
    fixture.wait(secs(600));
    assert_eq!(
        (is_stuck(&fixture), report_names(&fixture).pop().unwrap()),
        (false, "reverted".into())
    );
    assert_eq!(fixture.actions[4..], update_actions("a", &[2, 1]));
}

#[test]
fn rollback_to_other_secrets_restarts_every_instance() {
    let mut fixture = Fixture::serving(ONE_AT_A_TIME);
    fixture.instances[0].unhealthy_releases = vec!["b"];
    let mut grant = grant(5, Some("a"), Some("b"));
    grant.from.as_mut().unwrap().secrets = Some(fence(2));
    fixture.assignment.change = Some(grant);

    fixture.assign().run_until_finished();
    assert!(fixture.actions.ends_with(&update_actions("a", &[1, 2])), "{:?}", fixture.actions);
}
