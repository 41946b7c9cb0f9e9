//! The schema floor, the backup hook and joint pushes, without a database. The separate test binary
//! `databases` uses a real database.

use std::{fs, os::unix::fs::PermissionsExt as _};

use anyhow::{Context, Result};
use api::v1;
use demo::{programs::Released, releases::Recipe};
use model::fleet::SUPPORTED_LEVEL;
use tests::{
    TestFleet, WAIT_TIMEOUT, expect_exit, hold, poll_until, run_ok, service_pid, wait_for_output,
    web,
};

const WORKER: &str = "[service.worker]\ncommand = ['bin/worker']\n";
const BOTH_SERVICES: &str = "--service web --service worker --wait";

async fn start_fleet(mut fixture: TestFleet) -> Result<TestFleet> {
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    wait_for_output(&fixture, "cluster show", &format!("level {SUPPORTED_LEVEL}")).await?;
    set_policy(&fixture, "web", "").await?;
    Ok(fixture)
}

async fn set_policy(fixture: &TestFleet, service: &str, keys: &str) -> Result<()> {
    let file = fixture.dir().join("policy.toml");
    fs::write(&file, format!("soak = '200ms'\nmax_unavailable = 3\n{keys}"))?;
    run_ok(fixture, &[0], &format!("policy set {} {service}", file.display())).await.map(drop)
}

fn write_script(path: &str, body: &str) -> Result<()> {
    fs::write(path, format!("#!/bin/sh\n{body}\n"))?;
    Ok(fs::set_permissions(path, fs::Permissions::from_mode(0o755))?)
}

/// Writes the release `gN`, whose programs record their starts for [`take_starts`].
fn release(fixture: &TestFleet, generation: u32, tolerates: u32) -> Result<String> {
    let name = format!("g{generation}");
    let record =
        format!("echo $DEPLOYINATOR_HOST ${{0##*/}} {name} >> {:?}", fixture.dir().join("starts"));
    let root = fixture.release(&Recipe { prelude: record.clone(), ..Recipe::good(&name) })?;
    write_script(&format!("{root}/bin/worker"), &format!("{record}\nexec sleep 600"))?;
    let manifest = format!("[schema]\ngeneration = {generation}\ntolerates = {tolerates}\n");
    fs::write(format!("{root}/deployinator.toml"), manifest)?;
    Ok(root)
}

fn with_contract(root: String) -> Result<String> {
    write_script(&format!("{root}/bin/contract"), "true")?;
    Ok(root)
}

/// Waits for at least `count` starts, and returns all since the last call.
async fn take_starts(fixture: &TestFleet, count: usize) -> Result<Vec<String>> {
    let file = fixture.dir().join("starts");
    let read = async || fs::read_to_string(&file).ok().filter(|text| text.lines().count() >= count);
    let text = poll_until(&format!("{count} programs have started"), read).await?;
    fs::write(&file, "")?;
    Ok(text.lines().map(str::to_owned).collect())
}

async fn push(fixture: &TestFleet, source: &str, service: &str) -> Result<()> {
    run_ok(fixture, &[0], &format!("push {source} --service {service} --wait")).await.map(drop)
}

async fn assert_refused(fixture: &TestFleet, arguments: &str, reason: &str) -> Result<String> {
    expect_exit(fixture, &[], 0, arguments, (5, reason)).await
}

async fn wait_for_hold(fixture: &mut TestFleet, name: &str) -> Result<()> {
    let description = format!("web has the hold {name}");
    fixture
        .fleet
        .wait_for(&description, WAIT_TIMEOUT, |status| hold(status, name).is_some())
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn releases_below_the_floor_never_start() -> Result<()> {
    let mut fixture = start_fleet(TestFleet::new(3).await?).await?;
    let old = release(&fixture, 1, 0)?;
    push(&fixture, &old, "web").await?;
    run_ok(&fixture, &[0], "hosts drain h3 --wait").await?;
    run_ok(&fixture, &[0], "hosts exclude h3 --reason repair --yes").await?;
    push(&fixture, &with_contract(release(&fixture, 2, 1)?)?, "web").await?;
    run_ok(&fixture, &[0], "contract --wait").await?;
    take_starts(&fixture, 5).await?;

    for command in
        ["rollback", "rollback --dry-run", &format!("rollback --to {old}"), &format!("push {old}")]
    {
        let refusal = assert_refused(
            &fixture,
            command,
            "schema version 1, but the database needs at least 2",
        )
        .await?;
        assert!(refusal.contains("schema set 1"), "{refusal}");
    }
    assert_refused(
        &fixture,
        &format!("push {}", fixture.release(&Recipe::good("plain"))?),
        "schema version 0",
    )
    .await?;

    // Reboot h2 and h3. Only h2 may start the service, because the last release of h3 is below the
    // floor.
    for host in [1, 2] {
        fixture.reboot(host)?;
        fixture.wait_at(host, "the host is back", |status| !status.stale).await?;
    }
    assert_eq!(take_starts(&fixture, 1).await?, ["h2 serve g2"]);
    run_ok(&fixture, &[0], "hosts include h3").await?;
    run_ok(&fixture, &[0], "hosts admit h3 --wait").await?;
    assert_eq!(take_starts(&fixture, 1).await?, ["h3 serve g2"]);
    let new = fixture.fleet.add()?;
    fixture.fleet.start(new)?;
    assert_eq!(take_starts(&fixture, 1).await?, ["h4 serve g2"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn invalid_manifest_is_refused_by_path_and_by_upload() -> Result<()> {
    for (sources, option) in [("", "--no-upload"), ("sources = ['upload']\n", "--wait")] {
        let fixture = start_fleet(TestFleet::with_service_config(1, sources).await?).await?;
        let source = release(&fixture, 2, 3)?;
        let push = format!("push {source} {option}");
        let manifest = format!("{source}/deployinator.toml");
        assert_refused(&fixture, &push, "schema.tolerates (3) is above schema.generation (2)")
            .await?;
        fs::write(&manifest, "[schema\n")?;
        assert_refused(&fixture, &push, "deployinator.toml: line 1 is not valid TOML").await?;
        fs::write(&manifest, b"\x80\x81")?;
        assert_refused(&fixture, &push, "deployinator.toml").await?;
        assert_eq!(fixture.history_at(0).await?, []);

        fs::write(&manifest, "[another_tool]\ngeneration = 'x'\n")?;
        run_ok(&fixture, &[0], &push).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn skipped_generation_needs_downtime() -> Result<()> {
    let fixture = start_fleet(TestFleet::new(1).await?).await?;
    push(&fixture, &release(&fixture, 1, 0)?, "web").await?;
    let push = format!("push {} --wait", release(&fixture, 3, 2)?);
    let refusal = assert_refused(&fixture, &push, "needs schema version 2 or later").await?;
    assert!(refusal.contains("--downtime"), "{refusal}");
    assert_eq!(fixture.migration_count("g3"), 0);
    run_ok(&fixture, &[0], &format!("{push} --downtime")).await?;
    assert_eq!(take_starts(&fixture, 2).await?, ["h1 serve g1", "h1 serve g3"]);
    assert_refused(&fixture, "rollback", "needs at least 2").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn rollback_warns_of_a_downtime_without_a_schema() -> Result<()> {
    const WARNING: &str = "may not work with the database";
    let fixture = start_fleet(TestFleet::new(1).await?).await?;
    for name in ["first", "second"] {
        push(&fixture, &fixture.release(&Recipe::good(name))?, "web").await?;
    }
    let output = run_ok(&fixture, &[0], "rollback --dry-run").await?;
    assert!(output.contains("It is not undone") && !output.contains(WARNING), "{output}");

    let source = fixture.release(&Recipe::good("third"))?;
    run_ok(&fixture, &[0], &format!("push {source} --downtime --wait")).await?;
    expect_exit(&fixture, &[], 0, "rollback --dry-run", (0, WARNING)).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn silent_host_holds_a_downtime_and_a_contract() -> Result<()> {
    let mut fixture = start_fleet(TestFleet::new(3).await?).await?;
    push(&fixture, &release(&fixture, 1, 0)?, "web").await?;
    fixture.fleet.stop(2).await?;
    wait_for_output(&fixture, "status", "DEGRADED, 2 of 3").await?;
    run_ok(&fixture, &[0], "hosts exclude h3 --reason silent --yes").await?;

    let new = with_contract(release(&fixture, 2, 1)?)?;
    let pid = service_pid(&fixture.fleet.agents[0])?;
    run_ok(&fixture, &[0], &format!("push {new} --downtime")).await?;
    wait_for_hold(&mut fixture, "old_release_runs").await?;
    run_ok(&fixture, &[0], "abort").await?;
    assert_eq!((service_pid(&fixture.fleet.agents[0])?, fixture.migration_count("g2")), (pid, 0));

    push(&fixture, &new, "web").await?;
    run_ok(&fixture, &[0], "contract").await?;
    wait_for_output(&fixture, "status", "h3 may still run").await?;
    run_ok(&fixture, &[0], "rollback --dry-run").await?;
    fixture.fleet.start(2)?;
    run_ok(&fixture, &[0], "hosts include h3").await?;
    wait_for_output(&fixture, "rollback --dry-run", "needs at least 2").await?;
    let status = fixture.fleet.status().await?;
    let completed =
        web(&status).and_then(|web| web.completed.clone()).context("missing release")?;
    assert_eq!(fixture.served_releases().await?, vec![completed.id; 3]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn backup_hook_times_out_and_gets_only_host_variables() -> Result<()> {
    let fixture = TestFleet::new(1).await?;
    let hook = format!("{}/hook", fixture.dir().display());
    let daemon = tests::AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config);
    daemon.replace(
        "environment = {",
        &format!("before_migrate = ['{hook}', 'a b']\nenvironment = {{ A = 'host',"),
    )?;
    let record = "echo $1 $PWD $A ${B-unset} $DEPLOYINATOR_BEFORE $DEPLOYINATOR_RAISES_FLOOR >> $0.runs\n\
                  echo progress; echo dump-$DEPLOYINATOR_BEFORE";
    write_script(&hook, record)?;
    let fixture = start_fleet(fixture).await?;
    push(&fixture, &release(&fixture, 1, 0)?, "web").await?;
    let pid = service_pid(&fixture.fleet.agents[0])?;

    let source = with_contract(release(&fixture, 2, 1)?)?;
    let manifest = format!("{source}/deployinator.toml");
    fs::write(&manifest, fs::read_to_string(&manifest)? + "[environment]\nB = 'release'\n")?;
    write_script(&hook, "while :; do sleep 1; done")?;
    set_policy(&fixture, "web", "deadlines.migrate = '1s'").await?;
    expect_exit(
        &fixture,
        &[],
        0,
        &format!("push {source} --wait"),
        (3, "before_migrate failed on h1"),
    )
    .await?;
    assert!(
        !demo::reaper::descendants()
            .into_iter()
            .any(|pid| demo::reaper::uses_dir(pid, hook.as_ref()))
    );
    assert_eq!((service_pid(&fixture.fleet.agents[0])?, fixture.migration_count("g2")), (pid, 0));

    // A failed hook must not quarantine the release. If it did, `resume` would be refused.
    write_script(&hook, record)?;
    set_policy(&fixture, "web", "").await?;
    for command in ["resume", "watch", "contract --wait"] {
        run_ok(&fixture, &[0], command).await?;
    }
    let runs =
        ["migrate 0", "migrate 1", "contract 1"].map(|run| format!("a b / host unset {run}\n"));
    assert_eq!(fs::read_to_string(format!("{hook}.runs"))?, runs.concat());
    assert_refused(&fixture, "rollback", "dump-contract").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an older release"]
async fn schema_features_are_refused_with_an_older_agent() -> Result<()> {
    let mut fixture = TestFleet::headless(
        3,
        &format!("[service.worker]\nport = {}\n", demo::fleet::BESIDE_PORT),
    )?;
    fixture.fleet.agents[0].program = Some(Released::SECOND.agent()?);
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let source = release(&fixture, 1, 0)?;
    let plain = fixture.release(&Recipe::good("plain"))?;
    for arguments in
        [source.clone(), format!("{plain} --downtime"), format!("{plain} --service worker")]
    {
        for agent in [1, 0] {
            expect_exit(
                &fixture,
                &[],
                agent,
                &format!("push {arguments} --service web"),
                (5, "upgrade"),
            )
            .await?;
        }
    }
    assert_eq!(fixture.history_at(1).await?, []);

    fixture.fleet.stop(0).await?;
    fixture.fleet.agents[0].program = None;
    fixture.fleet.start(0)?;
    wait_for_output(&fixture, "cluster show", &format!("level {SUPPORTED_LEVEL}")).await?;
    set_policy(&fixture, "web", "").await?;
    push(&fixture, &source, "web").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn push_behind_a_partners_gate_is_reported_as_held() -> Result<()> {
    let fixture = start_fleet(TestFleet::headless(1, WORKER)?).await?;
    let old = release(&fixture, 1, 0)?;
    let new = release(&fixture, 2, 2)?;
    run_ok(&fixture, &[0], &format!("push {old} {BOTH_SERVICES}")).await?;
    set_policy(&fixture, "web", "downtime = true").await?;
    set_policy(&fixture, "worker", "downtime = true\n[[gate]]\nname = 'review'\napprovals = 1")
        .await?;
    expect_exit(&fixture, &[], 0, &format!("push {new} worker --until held"), (3, "review"))
        .await?;
    for option in ["--dry-run", "--until held"] {
        let output =
            expect_exit(&fixture, &[], 0, &format!("push {new} web {option}"), (3, "review"))
                .await?;
        assert!(output.contains("--service worker"), "{output}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn schema_of_shares_migration_and_floor() -> Result<()> {
    let mut fixture = start_fleet(TestFleet::headless(1, WORKER)?).await?;
    set_policy(&fixture, "worker", "schema_of = 'web'").await?;
    let old = release(&fixture, 1, 0)?;
    let new = with_contract(release(&fixture, 2, 1)?)?;
    tokio::try_join!(push(&fixture, &old, "web"), push(&fixture, &old, "worker"))?;
    push(&fixture, &new, "web").await?;
    run_ok(&fixture, &[0], "contract web").await?;
    wait_for_hold(&mut fixture, "old_release_runs").await?;

    push(&fixture, &new, "worker").await?;
    wait_for_output(&fixture, "rollback web --dry-run", "needs at least 2").await?;
    assert_refused(&fixture, "rollback worker", "needs at least 2").await?;
    assert_eq!((fixture.migration_count("g1"), fixture.migration_count("g2")), (1, 1));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn joint_push_failure_rolls_back_both_services() -> Result<()> {
    let fixture = start_fleet(TestFleet::headless(1, WORKER)?).await?;
    set_policy(&fixture, "worker", "").await?;
    run_ok(&fixture, &[0], &format!("push {} {BOTH_SERVICES}", release(&fixture, 1, 0)?)).await?;
    assert_eq!(take_starts(&fixture, 2).await?, ["h1 serve g1", "h1 worker g1"]);

    let bad = release(&fixture, 2, 1)?;
    write_script(&format!("{bad}/bin/worker"), "exit 1")?;
    expect_exit(&fixture, &[], 0, &format!("push {bad} {BOTH_SERVICES}"), (1, "worker")).await?;
    let services = fixture.fleet.status().await?.services;
    let is_rolled_back =
        |it: &v1::ServiceStatus| it.active.is_none() && it.hosts[0].current == it.completed;
    assert!(services.iter().all(is_rolled_back), "{services:#?}");
    let mut starts = take_starts(&fixture, 3).await?;
    starts[1..].sort();
    assert_eq!(starts, ["h1 serve g2", "h1 serve g1", "h1 worker g1"]);
    assert_eq!((fixture.migration_count("g1"), fixture.migration_count("g2")), (1, 1));
    assert_refused(&fixture, &format!("push {bad} {BOTH_SERVICES}"), "quarantined").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn joint_push_of_an_archive_migrates_once() -> Result<()> {
    let fixture = start_fleet(TestFleet::headless(1, WORKER)?).await?;
    let files = tests::FileServer::start().await?;
    set_policy(&fixture, "worker", "").await?;
    for (generation, is_uploaded) in [(1, true), (2, false)] {
        let pack =
            format!("pack {} -o {}", release(&fixture, generation, 0)?, fixture.dir().display());
        let archive = run_ok(&fixture, &[], &pack).await?.trim_end().to_owned();
        let source = if is_uploaded { archive } else { files.put(archive.as_ref())? };
        run_ok(&fixture, &[0], &format!("push {source} {BOTH_SERVICES}")).await?;
        assert_eq!(
            take_starts(&fixture, 2).await?,
            ["serve", "worker"].map(|it| format!("h1 {it} g{generation}"))
        );
        assert_eq!(fixture.migration_count(&format!("g{generation}")), 1);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn joint_rollback_skips_service_already_on_target() -> Result<()> {
    let fixture = start_fleet(TestFleet::headless(1, WORKER)?).await?;
    set_policy(&fixture, "worker", "").await?;
    for generation in 1..=3 {
        run_ok(
            &fixture,
            &[0],
            &format!("push {} {BOTH_SERVICES}", release(&fixture, generation, 0)?),
        )
        .await?;
    }
    take_starts(&fixture, 6).await?;
    run_ok(&fixture, &[0], "rollback worker --wait").await?;
    assert_eq!(take_starts(&fixture, 1).await?, ["h1 worker g2"]);
    assert_refused(&fixture, &format!("rollback {BOTH_SERVICES}"), "cannot roll back together")
        .await?;
    run_ok(&fixture, &[0], &format!("rollback {BOTH_SERVICES} --to {}", release(&fixture, 2, 0)?))
        .await?;
    assert_eq!(take_starts(&fixture, 1).await?, ["h1 serve g2"]);
    Ok(())
}
