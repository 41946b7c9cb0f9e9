//! The fixture's own checks, which all other tests rely on.

use std::fs;

use demo::fleet::Agent;
use tests::TestFleet;

const PANIC: &str = "thread 'main' (7) panicked at src/a.rs:1:1:\nout of bounds\n";

fn drop_fixture_after(disturb: impl FnOnce(&Agent)) {
    let fixture = TestFleet::headless(1, "").unwrap();
    disturb(&fixture.fleet.agents[0]);
}

#[test]
#[should_panic = "out of bounds"]
fn agent_panic_fails_the_test() {
    drop_fixture_after(|agent| fs::write(&agent.log, PANIC).unwrap());
}

#[test]
#[should_panic = "out of bounds"]
fn keeper_panic_fails_the_test() {
    drop_fixture_after(|agent| {
        let keeper = agent.state.join("services/jobs/beside");
        fs::create_dir_all(&keeper).unwrap();
        fs::write(keeper.join("keeper.log"), PANIC).unwrap();
    });
}
