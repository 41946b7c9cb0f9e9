//! Failures of instances outside the current batch.

use super::*;

fn without_fallback(rig: &mut Rig) -> &mut Rig {
    rig.change_to("b").assignment.change.as_mut().unwrap().fallback = false;
    rig.assign()
}

#[test]
fn a_rollback_pauses_when_a_rolled_back_instance_fails() {
    let crash: fn(&mut Rig) = |rig| rig.crash(2);
    let sicken: fn(&mut Rig) = |rig| rig.instances[2].sick = vec!["a"];
    for (fail, releases) in [(crash, "ab-"), (sicken, "aba")] {
        let mut rig = Rig::serving(ONE);
        rig.instances[2].sick = vec!["b"];
        rig.change_to("b").until_act("join 2").acts.clear();
        fail(rig.until_act("leave 0"));
        rig.wait(secs(300));
        assert_eq!((&rig.acts, rig.releases()), (&turns("a", &[0]), releases.into()));
        assert!(is_stuck(&rig));
        assert_eq!(rig.instances.iter().map(|one| one.kept).collect::<Vec<_>>(), [true, false, true]);

        rig.instances[2].sick.clear();
        rig.set_process(2, process::running(release("a").id, fence(5), 99, 1));
        assert_eq!(rig.until_ended().releases(), "aaa");
    }
}

#[test]
fn an_old_release_in_a_crash_loop_does_not_resume_the_rollback() {
    for headful in [true, false] {
        let mut rig = Rig::serving(Setup { headful, ..ONE });
        rig.instances[2].sick = vec!["b"];
        rig.change_to("b").until_act("start a 2").crash(2);
        rig.until(is_stuck);
        for restarts in 1..10 {
            rig.set_process(2, process::running(release("a").id, fence(5), 100 + restarts, restarts));
            rig.wait(secs(3)).crash(2);
            rig.wait(secs(1));
        }
        assert_eq!(rig.releases(), "bb-");
    }
}

#[test]
fn without_a_fallback_the_healthy_current_batch_stays_and_the_failed_instance_is_stopped() {
    for act in ["start b 1", "join 1"] {
        let mut rig = Rig::serving(ONE);
        without_fallback(&mut rig).until_act(act).crash(0);
        rig.wait(secs(300));
        assert!(is_at(&rig, Step::Idle));
        assert_eq!(rig.releases(), "-ba");
        assert_eq!(rig.acts[4..], [&turns("b", &[1])[..], &["leave 0".into(), "stop 0".into()]].concat());
    }
}

#[test]
fn without_a_fallback_a_current_batch_that_is_still_starting_gets_its_deadline() {
    for (soak_paused_at, releases) in [(true, "-ba"), (false, "--a")] {
        let mut rig = Rig::serving(ONE);
        rig.instances[1].sick = vec!["b"];
        without_fallback(&mut rig).until_act("start b 1").instances[0].sick = vec!["b"];
        rig.until(is_stuck).instances[1].sick.retain(|_| !soak_paused_at);
        assert_eq!(rig.wait(secs(600)).releases(), releases);
        assert!(is_at(&rig, Step::Idle));
    }
}

#[test]
fn without_a_fallback_every_instance_that_fails_the_soak_is_stopped() {
    let mut rig = Rig::serving(ONE);
    without_fallback(&mut rig).until(|rig| is_at(rig, Step::Soaking));
    (rig.instances[0].sick, rig.instances[2].sick) = (vec!["b"], vec!["b"]);
    assert_eq!(rig.wait(secs(300)).releases(), "-b-");
    assert!(is_at(&rig, Step::Idle));
}

/// Instances 1 and 2 run `a` and fail their probes until they are restarted.
fn two_hung() -> Rig {
    let mut rig = Rig::serving(ONE);
    rig.wait(secs(2));
    (rig.instances[1].hangs, rig.instances[2].hangs) = (true, true);
    rig.wait(secs(3));
    rig
}

#[test]
fn a_rollback_restarts_a_hung_instance_that_was_not_updated() {
    let mut rig = two_hung();
    rig.instances[1].sick = vec!["b"];
    rig.change_to("b").wait(secs(600));
    assert_eq!((is_stuck(&rig), report_names(&rig).pop().unwrap()), (false, "reverted".into()));
    assert!(rig.acts.ends_with(&turns("a", &[2])), "{:?}", rig.acts);
}

#[test]
fn a_rollback_restarts_a_hung_instance_that_was_draining() {
    let mut rig = two_hung();
    rig.change_to("b").until_act("leave 2").crash(1);
    rig.wait(secs(600));
    assert_eq!((is_stuck(&rig), report_names(&rig).pop().unwrap()), (false, "reverted".into()));
    assert_eq!(rig.acts[4..], turns("a", &[2, 1]));
}
