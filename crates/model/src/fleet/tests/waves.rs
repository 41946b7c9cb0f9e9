//! The conditions for starting and ending a wave.

use super::*;

fn start(rollout: RolloutId, hosts: &[u32]) -> Step {
    Step::StartWave { rollout, hosts: hosts.iter().copied().map(h).collect() }
}

#[test]
fn wave_needs_pending_hosts_and_a_finished_soak() {
    let mut lab = Lab::serving(3);
    let rollout = lab.staged("b");
    assert_step_refused(&lab.step(Step::EndWave { rollout }), "outdated");
    assert_step_refused(&lab.step(start(rollout, &[])), "outdated");
    assert_step_refused(&lab.step(start(rollout, &[1, 9])), "outdated");
    lab.wave(&[1]);
    assert_step_refused(&lab.step(start(rollout, &[2])), "outdated");
    assert_step_refused(&lab.step(Step::EndWave { rollout }), "outdated");
    lab.grant(1).unwrap();
    lab.changes(1);
    assert_step_refused(&lab.step(start(rollout, &[2])), "outdated");
    lab.end_wave();
    assert_step_refused(&lab.step(Step::EndWave { rollout }), "outdated");
    assert_step_refused(&lab.step(start(rollout, &[1])), "outdated");
    assert_eq!(lab.rollout(rollout).waves, 1, "refused steps change nothing");
    lab.wave(&[2]);
    assert_eq!(lab.rollout(rollout).parts[&h(2)].wave, Some(1));
}
