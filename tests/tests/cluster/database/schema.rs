//! The schema floor, the backup hook and joint pushes, without a database. The program `databases` uses a real one.

use std::{fs, os::unix::fs::PermissionsExt as _};

use anyhow::{Context, Result};
use api::v1;
use demo::{programs::Released, releases::Recipe};
use model::fleet::SUPPORTED_LEVEL;
use tests::{PATIENCE, Stage, done, ends_with, hold, says, service_pid, web, within};

const WORKER: &str = "[service.worker]\ncommand = ['bin/worker']\n";
const BOTH: &str = "--service web --service worker --wait";

async fn started(mut stage: Stage) -> Result<Stage> {
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    says(&stage, "cluster show", &format!("level {SUPPORTED_LEVEL}")).await?;
    set_policy(&stage, "web", "").await?;
    Ok(stage)
}

async fn set_policy(stage: &Stage, service: &str, keys: &str) -> Result<()> {
    let file = stage.dir().join("policy.toml");
    fs::write(&file, format!("soak = '200ms'\nmax_unavailable = 3\n{keys}"))?;
    done(stage, &[0], &format!("policy set {} {service}", file.display())).await.map(drop)
}

fn script(path: &str, body: &str) -> Result<()> {
    fs::write(path, format!("#!/bin/sh\n{body}\n"))?;
    Ok(fs::set_permissions(path, fs::Permissions::from_mode(0o755))?)
}

/// Writes the release `gN`, whose programs record their starts for [`take_starts`].
fn release(stage: &Stage, generation: u32, tolerates: u32) -> Result<String> {
    let name = format!("g{generation}");
    let record = format!("echo $DEPLOYINATOR_HOST ${{0##*/}} {name} >> {:?}", stage.dir().join("starts"));
    let root = stage.release(&Recipe { first: record.clone(), ..Recipe::good(&name) })?;
    script(&format!("{root}/bin/worker"), &format!("{record}\nexec sleep 600"))?;
    let manifest = format!("[schema]\ngeneration = {generation}\ntolerates = {tolerates}\n");
    fs::write(format!("{root}/deployinator.toml"), manifest)?;
    Ok(root)
}

fn with_contract(root: String) -> Result<String> {
    script(&format!("{root}/bin/contract"), "true")?;
    Ok(root)
}

/// Waits for at least `count` starts, and returns all since the last call.
async fn take_starts(stage: &Stage, count: usize) -> Result<Vec<String>> {
    let file = stage.dir().join("starts");
    let read = async || fs::read_to_string(&file).ok().filter(|text| count <= text.lines().count());
    let text = within(&format!("{count} programs have started"), read).await?;
    fs::write(&file, "")?;
    Ok(text.lines().map(str::to_owned).collect())
}

async fn push(stage: &Stage, source: &str, service: &str) -> Result<()> {
    done(stage, &[0], &format!("push {source} --service {service} --wait")).await.map(drop)
}

async fn refused(stage: &Stage, arguments: &str, reason: &str) -> Result<String> {
    ends_with(stage, &[], 0, arguments, (5, reason)).await
}

async fn held(stage: &mut Stage, name: &str) -> Result<()> {
    let what = format!("web has the hold {name}");
    stage.fleet.wait_for(&what, PATIENCE, |status| hold(status, name).is_some()).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_below_the_floor_is_refused_and_no_host_starts_old_code() -> Result<()> {
    let mut stage = started(Stage::set(3).await?).await?;
    let old = release(&stage, 1, 0)?;
    push(&stage, &old, "web").await?;
    done(&stage, &[0], "hosts drain h3 --wait").await?;
    done(&stage, &[0], "hosts exclude h3 --reason repair --yes").await?;
    push(&stage, &with_contract(release(&stage, 2, 1)?)?, "web").await?;
    done(&stage, &[0], "contract --wait").await?;
    take_starts(&stage, 5).await?;

    for command in ["rollback", "rollback --dry-run", &format!("rollback --to {old}"), &format!("push {old}")]
    {
        let refusal = refused(&stage, command, "schema version 1, but the database needs at least 2").await?;
        assert!(refusal.contains("schema set 1"), "{refusal}");
    }
    refused(&stage, &format!("push {}", stage.release(&Recipe::good("plain"))?), "schema version 0").await?;

    // The last release of h3 is below the floor.
    for host in [1, 2] {
        stage.reboot(host)?;
        stage.wait_at(host, "the host is back", |status| !status.stale).await?;
    }
    assert_eq!(take_starts(&stage, 1).await?, ["h2 serve g2"]);
    done(&stage, &[0], "hosts include h3").await?;
    done(&stage, &[0], "hosts admit h3 --wait").await?;
    assert_eq!(take_starts(&stage, 1).await?, ["h3 serve g2"]);
    let new = stage.fleet.add()?;
    stage.fleet.start(new)?;
    assert_eq!(take_starts(&stage, 1).await?, ["h4 serve g2"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn an_invalid_manifest_is_refused_by_path_and_by_upload() -> Result<()> {
    for (sources, option) in [("", "--no-upload"), ("sources = ['upload']\n", "--wait")] {
        let stage = started(Stage::set_with(1, sources).await?).await?;
        let source = release(&stage, 2, 3)?;
        let push = format!("push {source} {option}");
        let manifest = format!("{source}/deployinator.toml");
        refused(&stage, &push, "schema.tolerates (3) is above schema.generation (2)").await?;
        fs::write(&manifest, "[schema\n")?;
        refused(&stage, &push, "deployinator.toml: line 1 is not valid TOML").await?;
        fs::write(&manifest, b"\x80\x81")?;
        refused(&stage, &push, "deployinator.toml").await?;
        assert_eq!(stage.history_at(0).await?, []);

        fs::write(&manifest, "[another_tool]\ngeneration = 'x'\n")?;
        done(&stage, &[0], &push).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_skipped_generation_needs_downtime() -> Result<()> {
    let stage = started(Stage::set(1).await?).await?;
    push(&stage, &release(&stage, 1, 0)?, "web").await?;
    let push = format!("push {} --wait", release(&stage, 3, 2)?);
    let refusal = refused(&stage, &push, "needs schema version 2 or later").await?;
    assert!(refusal.contains("--downtime"), "{refusal}");
    assert_eq!(stage.migrations_of("g3"), 0);
    done(&stage, &[0], &format!("{push} --downtime")).await?;
    assert_eq!(take_starts(&stage, 2).await?, ["h1 serve g1", "h1 serve g3"]);
    refused(&stage, "rollback", "needs at least 2").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_silent_host_holds_a_downtime_and_a_contract() -> Result<()> {
    let mut stage = started(Stage::set(3).await?).await?;
    push(&stage, &release(&stage, 1, 0)?, "web").await?;
    stage.fleet.stop(2).await?;
    says(&stage, "status", "DEGRADED, 2 of 3").await?;
    done(&stage, &[0], "hosts exclude h3 --reason silent --yes").await?;

    let new = with_contract(release(&stage, 2, 1)?)?;
    let pid = service_pid(&stage.fleet.agents[0])?;
    done(&stage, &[0], &format!("push {new} --downtime")).await?;
    held(&mut stage, "old_release_runs").await?;
    done(&stage, &[0], "abort").await?;
    assert_eq!((service_pid(&stage.fleet.agents[0])?, stage.migrations_of("g2")), (pid, 0));

    push(&stage, &new, "web").await?;
    done(&stage, &[0], "contract").await?;
    says(&stage, "status", "h3 may still run").await?;
    done(&stage, &[0], "rollback --dry-run").await?;
    stage.fleet.start(2)?;
    done(&stage, &[0], "hosts include h3").await?;
    says(&stage, "rollback --dry-run", "needs at least 2").await?;
    let status = stage.fleet.status().await?;
    let completed = web(&status).and_then(|web| web.completed.clone()).context("a release")?;
    assert_eq!(stage.answers().await?, vec![completed.id; 3]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_hook_is_stopped_at_its_deadline_and_gets_no_variables_of_the_release() -> Result<()> {
    let stage = Stage::set(1).await?;
    let hook = format!("{}/hook", stage.dir().display());
    let daemon = tests::OneDaemon::new(stage.agent_program(), &stage.fleet.agents[0].config);
    daemon.replace(
        "environment = {",
        &format!("before_migrate = ['{hook}', 'a b']\nenvironment = {{ A = 'host',"),
    )?;
    let record = "echo $1 $PWD $A ${B-unset} $DEPLOYINATOR_BEFORE $DEPLOYINATOR_RAISES_FLOOR >> $0.runs\n\
                  echo progress; echo dump-$DEPLOYINATOR_BEFORE";
    script(&hook, record)?;
    let stage = started(stage).await?;
    push(&stage, &release(&stage, 1, 0)?, "web").await?;
    let pid = service_pid(&stage.fleet.agents[0])?;

    let source = with_contract(release(&stage, 2, 1)?)?;
    let manifest = format!("{source}/deployinator.toml");
    fs::write(&manifest, fs::read_to_string(&manifest)? + "[environment]\nB = 'release'\n")?;
    script(&hook, "while :; do sleep 1; done")?;
    set_policy(&stage, "web", "deadlines.migrate = '1s'").await?;
    ends_with(&stage, &[], 0, &format!("push {source} --wait"), (3, "before_migrate failed on h1")).await?;
    assert!(!demo::reaper::descendants().into_iter().any(|pid| demo::reaper::uses_dir(pid, hook.as_ref())));
    assert_eq!((service_pid(&stage.fleet.agents[0])?, stage.migrations_of("g2")), (pid, 0));

    // A quarantine would refuse the resume.
    script(&hook, record)?;
    set_policy(&stage, "web", "").await?;
    for command in ["resume", "watch", "contract --wait"] {
        done(&stage, &[0], command).await?;
    }
    let runs = ["migrate 0", "migrate 1", "contract 1"].map(|run| format!("a b / host unset {run}\n"));
    assert_eq!(fs::read_to_string(format!("{hook}.runs"))?, runs.concat());
    refused(&stage, "rollback", "dump-contract").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an older release"]
async fn a_fleet_with_an_older_agent_refuses_what_it_would_ignore() -> Result<()> {
    let mut stage = Stage::headless(3, &format!("[service.worker]\nport = {}\n", demo::fleet::BESIDE_PORT))?;
    stage.fleet.agents[0].program = Some(Released::SECOND.agent()?);
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    let source = release(&stage, 1, 0)?;
    let plain = stage.release(&Recipe::good("plain"))?;
    for arguments in [source.clone(), format!("{plain} --downtime"), format!("{plain} --service worker")] {
        for agent in [1, 0] {
            ends_with(&stage, &[], agent, &format!("push {arguments} --service web"), (5, "upgrade")).await?;
        }
    }
    assert_eq!(stage.history_at(1).await?, []);

    stage.fleet.stop(0).await?;
    stage.fleet.agents[0].program = None;
    stage.fleet.start(0)?;
    says(&stage, "cluster show", &format!("level {SUPPORTED_LEVEL}")).await?;
    set_policy(&stage, "web", "").await?;
    push(&stage, &source, "web").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_push_behind_a_partners_gate_is_reported_as_held() -> Result<()> {
    let stage = started(Stage::headless(1, WORKER)?).await?;
    let old = release(&stage, 1, 0)?;
    let new = release(&stage, 2, 2)?;
    done(&stage, &[0], &format!("push {old} {BOTH}")).await?;
    set_policy(&stage, "web", "downtime = true").await?;
    set_policy(&stage, "worker", "downtime = true\n[[gate]]\nname = 'review'\napprovals = 1").await?;
    ends_with(&stage, &[], 0, &format!("push {new} worker --until held"), (3, "review")).await?;
    for option in ["--dry-run", "--until held"] {
        let output = ends_with(&stage, &[], 0, &format!("push {new} web {option}"), (3, "review")).await?;
        assert!(output.contains("--service worker"), "{output}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn separate_pushes_share_migration_and_floor_by_schema_of() -> Result<()> {
    let mut stage = started(Stage::headless(1, WORKER)?).await?;
    set_policy(&stage, "worker", "schema_of = 'web'").await?;
    let old = release(&stage, 1, 0)?;
    let new = with_contract(release(&stage, 2, 1)?)?;
    tokio::try_join!(push(&stage, &old, "web"), push(&stage, &old, "worker"))?;
    push(&stage, &new, "web").await?;
    done(&stage, &[0], "contract web").await?;
    held(&mut stage, "old_release_runs").await?;

    push(&stage, &new, "worker").await?;
    says(&stage, "rollback web --dry-run", "needs at least 2").await?;
    refused(&stage, "rollback worker", "needs at least 2").await?;
    assert_eq!((stage.migrations_of("g1"), stage.migrations_of("g2")), (1, 1));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_joint_push_rolls_both_back_when_the_second_service_fails() -> Result<()> {
    let stage = started(Stage::headless(1, WORKER)?).await?;
    set_policy(&stage, "worker", "").await?;
    done(&stage, &[0], &format!("push {} {BOTH}", release(&stage, 1, 0)?)).await?;
    assert_eq!(take_starts(&stage, 2).await?, ["h1 serve g1", "h1 worker g1"]);

    let bad = release(&stage, 2, 1)?;
    script(&format!("{bad}/bin/worker"), "exit 1")?;
    ends_with(&stage, &[], 0, &format!("push {bad} {BOTH}"), (1, "worker")).await?;
    let services = stage.fleet.status().await?.services;
    let is_back = |it: &v1::ServiceStatus| it.active.is_none() && it.hosts[0].current == it.completed;
    assert!(services.iter().all(is_back), "{services:#?}");
    let mut starts = take_starts(&stage, 3).await?;
    starts[1..].sort();
    assert_eq!(starts, ["h1 serve g2", "h1 serve g1", "h1 worker g1"]);
    assert_eq!((stage.migrations_of("g1"), stage.migrations_of("g2")), (1, 1));
    refused(&stage, &format!("push {bad} {BOTH}"), "quarantined").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_joint_push_of_an_archive_migrates_once() -> Result<()> {
    let stage = started(Stage::headless(1, WORKER)?).await?;
    let files = tests::Files::start().await?;
    set_policy(&stage, "worker", "").await?;
    for (generation, is_uploaded) in [(1, true), (2, false)] {
        let pack = format!("pack {} -o {}", release(&stage, generation, 0)?, stage.dir().display());
        let archive = done(&stage, &[], &pack).await?.trim_end().to_owned();
        let source = if is_uploaded { archive } else { files.put(archive.as_ref())? };
        done(&stage, &[0], &format!("push {source} {BOTH}")).await?;
        assert_eq!(
            take_starts(&stage, 2).await?,
            ["serve", "worker"].map(|it| format!("h1 {it} g{generation}"))
        );
        assert_eq!(stage.migrations_of(&format!("g{generation}")), 1);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_joint_rollback_leaves_a_service_that_is_already_back() -> Result<()> {
    let stage = started(Stage::headless(1, WORKER)?).await?;
    set_policy(&stage, "worker", "").await?;
    for generation in 1..=3 {
        done(&stage, &[0], &format!("push {} {BOTH}", release(&stage, generation, 0)?)).await?;
    }
    take_starts(&stage, 6).await?;
    done(&stage, &[0], "rollback worker --wait").await?;
    assert_eq!(take_starts(&stage, 1).await?, ["h1 worker g2"]);
    refused(&stage, &format!("rollback {BOTH}"), "cannot roll back together").await?;
    done(&stage, &[0], &format!("rollback {BOTH} --to {}", release(&stage, 2, 0)?)).await?;
    assert_eq!(take_starts(&stage, 1).await?, ["h1 serve g2"]);
    Ok(())
}
