//! Releases that define their services in `deployinator.toml`.

mod health;

use std::{fs, net::TcpListener, os::unix::fs::PermissionsExt as _, path::Path};

use anyhow::{Context, Result};
use demo::{fleet::SERVICE_PORT, releases::Recipe};
use tests::{
    AgentCommand, TestFleet, expect_exit, poll_until, query_release_at, run_ok, service_pid,
    wait_for_output,
};

const HTTP_PROBE: &str = "probe = { kind = 'http', path = '/healthz' }";
/// A probe that passes only if the variable `WHICH` and the file `NAME` come from the same release.
const SAME_RELEASE_PROBE: &str =
    "probe = { kind = 'command', command = ['sh', '-c', 'grep -qx $WHICH NAME'] }";
const WORKER: &str = "[service.worker]\ncommand = ['sleep', '1000']";

/// Starts hosts that set neither port nor probe. `extra` is added to `[service.web]`. The last host
/// also runs `worker`.
async fn start(mut fixture: TestFleet, extra: &str) -> Result<TestFleet> {
    for (number, agent) in fixture.fleet.agents.iter().enumerate() {
        let daemon = AgentCommand::new(fixture.agent_program(), &agent.config);
        daemon.replace(&format!("port = {SERVICE_PORT}\n"), "")?;
        daemon.replace("probe = { kind = \"http\", path = \"/healthz\" }", extra)?;
        if number + 1 == fixture.fleet.agents.len() {
            daemon.replace("[service.web]", "[service.worker]\n[service.web]")?;
        }
    }
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    wait_for_output(&fixture, "cluster show", &format!("level {}", model::fleet::SUPPORTED_LEVEL))
        .await?;
    wait_for_output(&fixture, "status", "worker").await?;
    fixture.set_policy("").await?;
    run_ok(
        &fixture,
        &[0],
        &format!("policy set {} worker", fixture.dir().join("policy.toml").display()),
    )
    .await?;
    Ok(fixture)
}

/// A release whose programs are in the folder `name`, not in `bin/`. `web_keys` is appended to
/// `[service.web]`.
fn release(fixture: &TestFleet, name: &str, web_keys: &str) -> Result<String> {
    let source = fixture.release(&Recipe::good(name))?;
    let root = Path::new(&source);
    fs::rename(root.join("bin"), root.join(name))?;
    let manifest = format!(
        "version = 1\nmigrate = ['{name}/migrate']\n[service.web]\ncommand = ['{name}/serve']\nenvironment.WHICH = '{name}'\n{web_keys}\n"
    );
    fs::write(root.join("deployinator.toml"), manifest)?;
    Ok(source)
}

/// The id of the release that answers on this port of the first host.
async fn served_release(fixture: &TestFleet, port: u16) -> Result<String> {
    let answer = poll_until("the service answers", async || {
        query_release_at(fixture.fleet.agents[0].address.ip(), port).await.ok()
    })
    .await?;
    Ok(answer
        .split_whitespace()
        .find(|word| word.contains("dir-"))
        .context("missing release id")?
        .to_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn port_and_probe_follow_rollout_reboot_and_rollback() -> Result<()> {
    let mut fixture = start(TestFleet::new(2).await?, "").await?;
    let one = release(&fixture, "one", &format!("port = 8200\n{HTTP_PROBE}\n{WORKER}"))?;
    run_ok(&fixture, &[0], &format!("push {one} --wait")).await?;
    let first = served_release(&fixture, 8200).await?;
    let load = fixture.load()?;
    let two = release(
        &fixture,
        "two",
        &format!(
            "port = 8300\ninstances = 2\n{SAME_RELEASE_PROBE}\n{WORKER}\n[service.clock]\ncommand = ['true']"
        ),
    )?;
    let preview = run_ok(&fixture, &[0], &format!("push {two} --dry-run")).await?;
    assert!(
        preview.contains("port = 8300 (was 8200)")
            && preview.contains("setup HOST --service clock"),
        "{preview}"
    );
    run_ok(&fixture, &[0], &format!("push {two} --wait")).await?;
    let second = served_release(&fixture, 8301).await?;
    assert!(first != second && fixture.migration_count("two") == 1);

    // This release exits at once, so the host reverts to the previous release, including its port
    // and probe.
    let bad = release(&fixture, "bad", &format!("port = 8400\n{HTTP_PROBE}\n{WORKER}"))?;
    fs::write(Path::new(&bad).join("bad/serve"), "#!/bin/sh\nexit 1\n")?;
    expect_exit(&fixture, &[], 0, &format!("push {bad} --wait"), (1, "rolled back")).await?;
    assert_eq!(
        (served_release(&fixture, 8301).await?, load.stop().await.failed),
        (second.clone(), 0)
    );

    fixture.reboot(0)?;
    assert_eq!(served_release(&fixture, 8301).await?, second);
    fixture.fleet.wait_until_formed().await?;
    run_ok(&fixture, &[1], "rollback --wait").await?;
    assert_eq!(served_release(&fixture, 8200).await?, first);
    let worker = run_ok(&fixture, &[1], "run --service worker -- cat NAME").await?;
    assert_eq!(worker, "one\n");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn each_process_uses_its_own_releases_probe() -> Result<()> {
    for (host_config, web_keys) in
        [("beside = 8210", ""), ("", "instances = 2\ninstances_at_once = 1")]
    {
        let fixture = start(TestFleet::new(1).await?, host_config).await?;
        let push = async |name: &str, code| {
            // Only this release has the probe's program.
            let probe = format!("probe = {{ kind = 'command', command = ['{name}/probe'] }}");
            let source = release(&fixture, name, &format!("port = 8200\n{web_keys}\n{probe}"))?;
            let script = Path::new(&source).join(name).join("probe");
            fs::write(
                &script,
                format!(
                    "#!/bin/bash\n[ $WHICH = {name} ] && : < /dev/tcp/$DEMO_BIND/$PORT && exit {code}\n"
                ),
            )?;
            fs::set_permissions(script, fs::Permissions::from_mode(0o755))?;
            expect_exit(&fixture, &[], 0, &format!("push {source} --wait"), (code, "")).await
        };
        fixture.set_policy("deadlines.healthy = '6s'").await?;
        push("one", 0).await?;
        let load = fixture.load()?;
        push("two", 0).await?;
        push("bad", 1).await?;
        run_ok(&fixture, &[0], "rollback --wait").await?;
        assert_eq!(load.stop().await.failed, 0, "{host_config}{web_keys}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn bad_definitions_are_refused_before_a_host_changes() -> Result<()> {
    let fixture = start(TestFleet::new(1).await?, "beside = 8210").await?;
    let good = release(&fixture, "good", &format!("port = 8200\n{HTTP_PROBE}"))?;
    run_ok(&fixture, &[0], &format!("push {good} --wait")).await?;
    let agent = &fixture.fleet.agents[0];
    let pid = service_pid(&fixture.fleet.agents[0])?;
    let _taken = TcpListener::bind((agent.address.ip(), 8500))?;
    let worker_at = |port| format!("port = 8200\n{WORKER}\nport = {port}");
    for (number, (web, refusal)) in [
        (
            "port = 8200\nuser = 'root'".into(),
            "line 7: service.web.user: only the hosts can set it",
        ),
        ("port = 80".into(), "line 6: service.web.port: only the hosts can set a port below 1024"),
        (
            "writable = ['../data']".into(),
            "line 6: service.web.writable: must list folders inside the release",
        ),
        ("[service.worker]".into(), "line 6: service.worker: it has no command"),
        ("[service.worker]\ncommand = ['bin/typo']".into(), "the release has no bin/typo"),
        (String::new(), "line 3: service.web: its balancer needs a port"),
        ("port = 8300".into(), "policy set beside=false web"),
        (worker_at(8210), "line 7: service.worker: port 8210 is taken by the service web"),
        (worker_at(agent.address.port()), "is taken by the agent"),
        (worker_at(8500), "port 8500 is taken by"),
    ]
    .into_iter()
    .enumerate()
    {
        let source = release(&fixture, &format!("bad{number}"), &web)?;
        expect_exit(&fixture, &[], 0, &format!("push {source}"), (5, refusal)).await?;
    }
    let missing = release(
        &fixture,
        "missing",
        "port = 8200\n[service.worker]\ncommand = ['no-such-program']",
    )?;
    run_ok(&fixture, &[0], &format!("push {missing}")).await?;
    wait_for_output(&fixture, "status", "no-such-program, which is not in the release or in PATH")
        .await?;
    assert_eq!((service_pid(agent)?, fixture.migration_count("missing")), (pid, 0));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn rollback_to_another_port_is_refused_until_beside_is_off() -> Result<()> {
    let fixture = start(TestFleet::new(1).await?, "beside = 8210").await?;
    run_ok(&fixture, &[0], "policy set beside=false web").await?;
    for (name, port) in [("one", 8200), ("two", 8300)] {
        let source = release(&fixture, name, &format!("port = {port}\n{HTTP_PROBE}"))?;
        run_ok(&fixture, &[0], &format!("push {source} --wait")).await?;
    }

    run_ok(&fixture, &[0], "policy set beside=true web").await?;
    poll_until("the host has the policy", async || {
        let refusal = (5, "policy set beside=false web");
        expect_exit(&fixture, &[], 0, "rollback web --dry-run", refusal).await.ok()
    })
    .await?;
    run_ok(&fixture, &[0], "policy set beside=false web").await?;
    run_ok(&fixture, &[0], "rollback web --wait").await?;
    served_release(&fixture, 8200).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn host_settings_override_release_and_are_reported() -> Result<()> {
    let fixture = start(TestFleet::headless(2, "")?, "port = 8300").await?;
    let one = release(&fixture, "one", &format!("port = 8200\n{HTTP_PROBE}"))?;
    run_ok(&fixture, &[0], &format!("push {one} --wait")).await?;
    served_release(&fixture, 8300).await?;
    wait_for_output(&fixture, "status", "overrides the release's settings of web: port.").await?;
    let status =
        wait_for_output(&fixture, "status", "gives web other variables than h1 does").await?;
    assert!(!status.contains("DEMO_BIND"), "{status}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn service_writes_to_its_own_folders_only() -> Result<()> {
    let is_root = rustix::process::geteuid().is_root();
    let fixture =
        start(TestFleet::headless(1, "")?, if is_root { "user = 'nobody'" } else { "" }).await?;
    let mut file_counts = Vec::new();
    for name in ["one", "two"] {
        let source =
            release(&fixture, name, "writable = ['tmp']\npersistent = ['public/uploads']")?;
        let home = if is_root { "~/file" } else { "" };
        let write = format!("#!/bin/sh\ntouch tmp/{name} public/uploads/{name} {home}\n");
        fs::write(Path::new(&source).join(name).join("migrate"), write)?;
        fs::write(Path::new(&source).join(name).join("serve"), "#!/bin/sh\nexec sleep 1000\n")?;
        run_ok(&fixture, &[0], &format!("push {source} --wait")).await?;
        file_counts.push(
            run_ok(&fixture, &[0], "run --service web -- find tmp public/uploads/ -type f")
                .await?
                .lines()
                .count(),
        );
    }
    assert_eq!(file_counts, [2, 3]);
    assert!(fixture.fleet.agents[0].state.join("current/web/public/uploads/one").exists());
    if is_root {
        expect_exit(&fixture, &[], 0, "run --service web -- touch NAME", (1, "Permission denied"))
            .await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn archives_upload_once_queue_and_promote() -> Result<()> {
    let staging = start(TestFleet::headless(2, "")?, "").await?;
    let prod = start(TestFleet::headless(1, "")?, "").await?;
    let gate = staging.dir().join("gate");
    for name in ["one", "two", "three"] {
        let source = release(&staging, name, &format!("port = 8200\n{HTTP_PROBE}\n{WORKER}"))?;
        fs::write(
            Path::new(&source).join(name).join("migrate"),
            format!("#!/bin/sh\ntouch {gate:?}.ran\nuntil [ -e {gate:?} ]; do sleep 0.1; done\n"),
        )?;
        run_ok(&staging, &[0], &format!("pack {source} --to {source}.tar.zst")).await?;
        let pushed =
            run_ok(&staging, &[0], &format!("push {source}.tar.zst --git-rev {name}")).await;
        assert_eq!(pushed?.matches("uploaded").count(), 1);
        poll_until("the first migration runs", async || {
            gate.with_extension("ran").exists().then_some(())
        })
        .await?;
        fs::remove_dir_all(source)?;
    }
    let tls = staging.dir().join(demo::trust::PERSON);
    let add = format!(
        "fleets add staging --agent {} --tls {}",
        staging.fleet.agents[0].address,
        tls.display()
    );
    run_ok(&prod, &[0], &add).await?;
    expect_exit(
        &prod,
        &[],
        0,
        "push --from-fleet staging",
        (5, "fleet staging: web has no completed release"),
    )
    .await?;
    fs::write(&gate, "")?;
    run_ok(&staging, &[0], "watch web --release three").await?;
    assert!(run_ok(&staging, &[0], "history worker").await?.contains("superseded"));
    run_ok(&prod, &[0], "push --from-fleet staging --wait").await?;
    assert_eq!(served_release(&prod, 8200).await?, served_release(&staging, 8200).await?);
    assert!(run_ok(&prod, &[0], "history worker").await?.contains("three"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn adding_and_dropping_a_worker_keeps_rollback_usable() -> Result<()> {
    let fixture = start(TestFleet::new(1).await?, "").await?;
    let push = |name, worker| {
        anyhow::Ok(format!(
            "push {} --wait",
            release(&fixture, name, &format!("port = 8200\n{HTTP_PROBE}\n{worker}"))?
        ))
    };
    run_ok(&fixture, &[0], &push("one", "")?).await?;
    let first = served_release(&fixture, 8200).await?;
    run_ok(&fixture, &[0], &push("two", WORKER)?).await?;
    let second = served_release(&fixture, 8200).await?;
    expect_exit(&fixture, &[], 0, "rollback --wait", (0, "worker has no earlier release")).await?;
    let repeat = format!("rollback --from {second} --wait");
    expect_exit(&fixture, &[], 0, &repeat, (0, "nothing to do")).await?;
    assert_eq!(served_release(&fixture, 8200).await?, first);

    run_ok(&fixture, &[0], &push("three", WORKER)?).await?;
    let third = served_release(&fixture, 8200).await?;
    let push_without_worker = push("four", "")?;
    expect_exit(
        &fixture,
        &[],
        0,
        &format!("{push_without_worker} --service web --service worker"),
        (5, "has no [service.worker]"),
    )
    .await?;
    expect_exit(&fixture, &[], 0, &push_without_worker, (0, "no longer defines worker")).await?;
    run_ok(&fixture, &[0], "rollback --wait").await?;
    assert_eq!(served_release(&fixture, 8200).await?, third);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn release_without_definitions_cannot_drop_port() -> Result<()> {
    let fixture = start(TestFleet::headless(1, "")?, "").await?;
    run_ok(&fixture, &[0], &format!("push {} --wait", release(&fixture, "one", "port = 8200")?))
        .await?;
    let plain = format!("push {} web", fixture.release(&Recipe::good("plain"))?);
    expect_exit(&fixture, &[], 0, &plain, (5, "would lose the port 8200")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn every_agent_refuses_a_bad_definition() -> Result<()> {
    let fixture = start(TestFleet::headless(2, "")?, "").await?;
    let _taken = TcpListener::bind((fixture.fleet.agents[1].address.ip(), 8500))?;
    let worker = release(&fixture, "worker", &format!("{WORKER}\nport = 8500"))?;
    let web = release(&fixture, "web", "port = 8500")?;
    let exclude = "hosts exclude h2 --service web --reason WHY";
    for agent in [0, 1] {
        for flag in ["", " --dry-run"] {
            let refusal = "h2 cannot run this release: deployinator.toml: line 6: service.worker: port 8500 is taken";
            expect_exit(&fixture, &[], agent, &format!("push {worker}{flag}"), (5, refusal))
                .await?;
            expect_exit(&fixture, &[], agent, &format!("push {web}{flag}"), (5, exclude)).await?;
        }
    }
    assert!(fixture.history_at(0).await?.is_empty());
    run_ok(&fixture, &[0], &format!("{exclude} --yes")).await?;
    run_ok(&fixture, &[1], &format!("push {web} --dry-run")).await?;
    run_ok(&fixture, &[1], &format!("push {web} --wait")).await?;
    Ok(())
}
