//! The conditions for starting and ending a wave.

use super::*;

fn start(rollout: RolloutId, hosts: &[u32]) -> Step {
    Step::StartWave { rollout, hosts: hosts.iter().copied().map(h).collect() }
}

#[test]
fn wave_needs_pending_hosts_and_a_finished_soak() {
    let mut fixture = Fixture::serving(3);
    let rollout = fixture.push_and_stage("b");
    assert_step_refused(&fixture.step(Step::EndWave { rollout }), "outdated");
    assert_step_refused(&fixture.step(start(rollout, &[])), "outdated");
    assert_step_refused(&fixture.step(start(rollout, &[1, 9])), "outdated");
    fixture.start_wave(&[1]);
    assert_step_refused(&fixture.step(start(rollout, &[2])), "outdated");
    assert_step_refused(&fixture.step(Step::EndWave { rollout }), "outdated");
    fixture.grant(1).unwrap();
    fixture.finish_change(1);
    assert_step_refused(&fixture.step(start(rollout, &[2])), "outdated");
    fixture.end_wave();
    assert_step_refused(&fixture.step(Step::EndWave { rollout }), "outdated");
    assert_step_refused(&fixture.step(start(rollout, &[1])), "outdated");
    assert_eq!(fixture.rollout(rollout).waves, 1, "refused steps change nothing");
    fixture.start_wave(&[2]);
    assert_eq!(fixture.rollout(rollout).parts[&h(2)].wave, Some(1));
}
