//! Contracts, the schema floor, and commands for several services.

use std::fs;

use api::{
    fake::{FakeAgent, StreamStep},
    v1::{self, MigrationWord, Outcome, StatusResponse, watch_response::Item},
};

use crate::support::{
    self, fleet,
    operators::{agent_with_statuses, assert_contains, operations},
    run, send_end,
};

/// A status in which `web` has no active rollout, and `bin/contract` for schema generation 7 is due
/// in three hours.
pub(crate) fn status() -> StatusResponse {
    let contract = v1::PendingContract {
        service: "web".into(),
        release: "dir-1111".into(),
        generation: 7,
        state: state(MigrationWord::Never),
        due_in_ms: Some(3 * 3_600_000),
    };
    let database = v1::Database {
        floor: 6,
        raised_by: Some("dir-1111".into()),
        floor_backup: Some("web-53.dump".into()),
        last_backup: Some("web-53.dump".into()),
        partners: vec!["worker".into()],
        contracted: 6,
        contract: Some(contract),
        ..Default::default()
    };
    let web = v1::ServiceStatus { active: None, database: Some(database), ..fleet::service() };
    StatusResponse { fleet_level: 3, services: vec![web], ..fleet::status() }
}

fn state(kind: MigrationWord) -> Option<v1::MigrationState> {
    Some(v1::MigrationState {
        word: kind.into(),
        tail: "lock timeout".into(),
        ..Default::default()
    })
}

fn status_with(edit: impl FnOnce(&mut v1::Database)) -> StatusResponse {
    let mut status = status();
    edit(status.services[0].database.as_mut().unwrap());
    status
}

async fn assert_command(agent: &FakeAgent, input: &str, code: i32, expected: &str) {
    let output = run(&[agent], &input.split(' ').collect::<Vec<_>>()).await;
    let text = output.out + &output.err;
    assert!(
        output.code == Some(code) && text.contains(expected),
        "{input}: {:?}: {text}",
        output.code
    );
}

/// An agent whose services went from dir-0000 to dir-1111.
async fn with_history(status: StatusResponse) -> FakeAgent {
    let completed = |id, release| v1::Rollout {
        id,
        target: Some(fleet::release(release)),
        phase: fleet::ended_phase(Outcome::Completed, 0),
        ..fleet::rollout()
    };
    let agent = agent_with_statuses(vec![status]).await;
    agent.script().history.rollouts = vec![completed(20, "dir-1111"), completed(10, "dir-0000")];
    agent.script().push = Some(Ok(v1::PushResponse::default()));
    agent
}

#[tokio::test]
async fn database_features_require_fleet_level_3() {
    let agent = with_history(fleet::status()).await;
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path().display();
    let write = |name, text| fs::write(temporary.path().join(name), text).unwrap();
    let push = format!("push {dir} --no-upload --service web");
    for input in [
        &format!("{push} --downtime"),
        &format!("{push} --service worker"),
        "rollback --service web --service worker",
    ] {
        assert_command(&agent, input, 5, "needs fleet level 3").await;
    }
    for key in ["downtime = true", "contract_after = 'manual'", "schema_of = 'api'"] {
        write("policy", key);
        assert_command(&agent, &format!("{push} --policy {dir}/policy"), 5, "needs fleet level 3")
            .await;
        assert_command(&agent, &format!("policy set {dir}/policy web"), 5, "needs fleet level 3")
            .await;
    }
    write("deployinator.toml", "[environment]\nA = 'b'");
    assert_command(&agent, &push, 5, "deployinator.toml needs fleet level 3").await;
    assert!(operations(&agent).is_empty() && agent.script().pushed.is_empty());
    write("deployinator.toml", "[other_tool]\nA = 'b'");
    assert_command(&agent, &push, 0, "accepted").await;
}

#[tokio::test]
async fn status_shows_remaining_rollback_window() {
    let output = run(&[&agent_with_statuses(vec![status()]).await], &["status", "--details"]).await;
    assert_contains(
        &output,
        &[
            "minimum schema version: 6",
            "with worker",
            "last backup: web-53.dump",
            // Until `bin/contract` has run, a rollback is still possible.
            "in 3 h 0 min; the way back stays open",
        ],
    );
}

#[tokio::test]
async fn status_names_the_backup_that_was_restored() {
    let backup =
        |id| v1::DatabaseBackup { id, name: Some(format!("web-{id}.dump")), ..Default::default() };
    let status = status_with(|it| {
        (it.backups, it.restored_backup) = (vec![backup(41), backup(53)], Some(41));
    });
    assert_command(
        &agent_with_statuses(vec![status]).await,
        "status --details",
        0,
        "restored from: web-41.dump (backup 41)",
    )
    .await;
}

#[tokio::test]
async fn contract_wait_exit_code_matches_result() {
    let ended = |kind| status_with(|it| it.contract.as_mut().unwrap().state = state(kind));
    for (after, code, expected) in [
        (status_with(|it| (it.contract, it.contracted) = (None, 7)), 0, "contracted"),
        (status_with(|it| it.contract = None), 1, "reversed"),
        (ended(MigrationWord::Failed), 3, "lock timeout"),
        (ended(MigrationWord::Unknown), 3, "migration resolve dir-1111"),
    ] {
        assert_command(
            &agent_with_statuses(vec![status(), after]).await,
            "contract web --wait",
            code,
            expected,
        )
        .await;
    }
}

#[tokio::test]
async fn floor_blocks_rollback_and_needs_confirmation() {
    let agent = with_history(status()).await;
    let set = "schema set 0 --service web --reason WHY";
    // The error names the backup only if the rollback target (generation 0) is exactly one
    // generation below the floor.
    assert_command(&agent, "rollback web --dry-run", 5, "restore the database, and then run").await;
    let agent = with_history(status_with(|database| database.floor = 1)).await;
    assert_command(
        &agent,
        "rollback web --dry-run",
        5,
        &format!("web-53.dump, and then run: `deployinator {set}`"),
    )
    .await;
    assert_command(&agent, set, 64, "--yes").await;
    assert!(operations(&agent).is_empty());
    assert_command(
        &agent,
        &format!("{set} --yes"),
        0,
        "minimum schema version of web, worker to 0",
    )
    .await;
}

#[tokio::test]
async fn joint_rollback_is_one_request_or_is_refused() {
    let input = "rollback --service web --service worker";
    let mut status = status_with(|it| it.floor = 0);
    status.services[0].migrations = vec![v1::Migration {
        release: "dir-0000".into(),
        state: state(MigrationWord::Succeeded),
        ..Default::default()
    }];
    status
        .services
        .push(v1::ServiceStatus { service: "worker".into(), ..status.services[0].clone() });
    let agent = with_history(status.clone()).await;
    assert_command(&agent, input, 0, "of web, worker").await;
    let push = agent.script().pushed.remove(0);
    assert_eq!(
        (&*push.source, push.also, push.downtime),
        ("dir-0000", vec!["worker".into()], false)
    );
    assert_command(&agent, "rollback --service web --service web", 64, "named twice").await;

    status.services[0].database = None;
    assert_command(&with_history(status.clone()).await, input, 5, "not known to share a database")
        .await;
    status.services[0].active = Some(fleet::rollout());
    assert_command(&with_history(status.clone()).await, input, 5, "--to RELEASE").await;
    status.services[1].migrations.clear();
    status.services[1].policy = Some(v1::Policy { downtime: true, ..Default::default() });
    assert_command(&with_history(status).await, input, 5, "may need downtime").await;
}

#[tokio::test]
async fn until_canary_waits_for_the_first_wave_of_every_service() {
    for (worker_waves, code) in [(0, 1), (2, 0)] {
        let service = |name: &str, waves| {
            let active = v1::Rollout {
                waves,
                joint: vec!["web".into(), "worker".into()],
                ..fleet::rollout()
            };
            v1::ServiceStatus { service: name.into(), active: Some(active), ..fleet::service() }
        };
        let snapshot = StatusResponse {
            services: vec![service("web", 2), service("worker", worker_waves)],
            ..status()
        };
        let agent = support::agent(vec![
            StreamStep::Send(Item::Picture(snapshot)),
            send_end(Outcome::RolledBack),
        ])
        .await;
        assert_command(&agent, "watch web --until canary", code, "").await;
    }
}
