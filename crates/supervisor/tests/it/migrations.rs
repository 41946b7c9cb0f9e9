//! A migration starts at most once, even if the keeper crashes.

use std::{fs, time::Duration};

use ports::{
    Supervisor,
    supervisor::{Exit, MigrationRun, Observation},
};
use rustix::process::Signal;

use crate::world::{GRACE, World, fence, is_alive, kill, poll_until, wait_until_gone};

/// A script that logs its start to a file, and then runs `then`.
fn counting_script(world: &World, then: &str) -> std::path::PathBuf {
    world.script("migrate", &format!("echo start >> starts\n{then}"))
}

fn start_count(world: &World) -> usize {
    fs::read_to_string(world.root().join("starts")).map_or(0, |text| text.lines().count())
}

fn migration_pid(state: &Observation) -> u32 {
    match state.migration {
        Some((_, MigrationRun::Running { pid, .. })) => pid,
        ref other => panic!("not running: {other:?}"),
    }
}

fn migration_exit(state: &Observation) -> Option<&Exit> {
    match &state.migration {
        Some((_, MigrationRun::Ended { exit, .. })) => Some(exit),
        _ => None,
    }
}

#[tokio::test]
async fn unobserved_migration_is_unknown_and_not_rerun() {
    let world = World::new();
    let launch = world.launch(5, "a", &counting_script(&world, "exec sleep 1000"));
    let pid = migration_pid(&world.client.migrate(&launch).await.unwrap());
    world.wait_for_file("starts").await;
    world.kill_keeper(Signal::KILL).await;
    kill(pid, Signal::KILL);
    wait_until_gone(pid).await;
    for _ in 0..2 {
        let state = world.client.migrate(&launch).await.unwrap();
        assert_eq!(migration_exit(&state), Some(&Exit::Unknown));
    }
    assert_eq!(start_count(&world), 1);
}

#[tokio::test]
async fn adopted_migration_has_unknown_exit() {
    let world = World::new();
    let launch = world.launch(
        5,
        "a",
        &counting_script(&world, "while [ ! -e go ]; do sleep 0.01; done\nexit 0"),
    );
    let pid = migration_pid(&world.client.migrate(&launch).await.unwrap());
    world.kill_keeper(Signal::KILL).await;
    let adopted = world.client.migrate(&launch).await.unwrap();
    assert_eq!(migration_pid(&adopted), pid);
    fs::write(world.root().join("go"), "").unwrap();
    let state = world
        .wait_for_observation("the end of the migration", |state| migration_exit(state).is_some())
        .await;
    assert_eq!(migration_exit(&state), Some(&Exit::Unknown));
    assert!(!is_alive(pid));
    assert_eq!(start_count(&world), 1);
}

#[tokio::test]
async fn migration_result_survives_keeper_restart() {
    let world = World::new();
    let launch = world.launch(5, "a", &counting_script(&world, "echo done\nexit 3"));
    world.client.migrate(&launch).await.unwrap();
    let first = world
        .wait_for_observation("the end of the migration", |state| migration_exit(state).is_some())
        .await;
    assert_eq!(migration_exit(&first), Some(&Exit::Code(3)));
    world.kill_keeper(Signal::KILL).await;
    let again = world.client.migrate(&launch).await.unwrap();
    assert_eq!(again.migration, first.migration);
    assert_eq!(start_count(&world), 1);
    assert_eq!(world.client.tail(fence(5), true, 100).await.unwrap(), "done\n");
}

#[tokio::test]
async fn migration_record_contains_no_secrets() {
    let world = World::new();
    let mut launch = world.launch(5, "a", &counting_script(&world, "exit 0"));
    launch.environment.insert("TOKEN".to_owned(), "geheim".to_owned());
    world.client.migrate(&launch).await.unwrap();
    world
        .wait_for_observation("the end of the migration", |state| migration_exit(state).is_some())
        .await;
    let record = fs::read_to_string(world.dir().join("record")).unwrap();
    assert!(record.contains("\"release\":\"a\"") && !record.contains("geheim"), "{record}");
}

#[tokio::test]
async fn keeper_crash_never_causes_a_second_start() {
    let world = World::new();
    let migrate = world.script("migrate", "echo $FENCE >> starts\nexit 0");
    let serve = world.script("serve", "exec sleep 1000");
    for round in 1..=25_u64 {
        world.client.observe().await.unwrap();
        let keeper = world.keeper_pid();
        let mut launch = world.launch(round, "a", &migrate);
        launch.environment.insert("FENCE".to_owned(), round.to_string());
        let service = world.launch(round, "a", &serve);
        let crash = async {
            // This sleep varies the time of the crash; it does not wait for a condition.
            tokio::time::sleep(Duration::from_micros(round * 300)).await;
            kill(keeper, Signal::KILL);
        };
        let (migrated, started, ()) =
            tokio::join!(world.client.migrate(&launch), world.client.start(&service), crash);
        migrated.unwrap();
        started.unwrap();
        wait_until_gone(keeper).await;
        let state = world
            .wait_for_observation("the end of the migration", |state| {
                migration_exit(state).is_some()
            })
            .await;
        assert!(matches!(migration_exit(&state), Some(Exit::Code(0) | Exit::Unknown)), "{state:?}");
        let text = fs::read_to_string(world.root().join("starts")).unwrap_or_default();
        let starts = text.lines().filter(|line| **line == round.to_string()).count();
        assert!(starts <= 1, "round {round}: it was started {starts} times");
        // Poll, because processes are found by their environment, which is briefly empty during an
        // exec.
        let expected = [crate::world::pid(&state)];
        poll_until(&format!("round {round} to run {expected:?} alone"), || {
            (world.program_pids() == expected).then_some(())
        })
        .await;
        world.client.stop(fence(round), GRACE).await.unwrap();
    }
}
