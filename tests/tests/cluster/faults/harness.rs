//! The stage's own checks, which all other tests rely on.

use std::fs;

use demo::fleet::Agent;
use tests::Stage;

const PANIC: &str = "thread 'main' (7) panicked at src/a.rs:1:1:\nout of bounds\n";

fn drop_a_stage_after(disturb: impl FnOnce(&Agent)) {
    let stage = Stage::headless(1, "").unwrap();
    disturb(&stage.fleet.agents[0]);
}

#[test]
#[should_panic = "out of bounds"]
fn a_panic_in_an_agents_log_fails_the_test() {
    drop_a_stage_after(|agent| fs::write(&agent.log, PANIC).unwrap());
}

#[test]
#[should_panic = "out of bounds"]
fn a_panic_in_the_log_of_any_keeper_fails_the_test() {
    drop_a_stage_after(|agent| {
        let keeper = agent.state.join("services/jobs/beside");
        fs::create_dir_all(&keeper).unwrap();
        fs::write(keeper.join("keeper.log"), PANIC).unwrap();
    });
}
