//! Container isolation, and writable folders.

use std::{fs, os::unix::fs::MetadataExt as _};

use anyhow::Result;
use demo::programs::Programs;
use ociimage::fake::Layer;
use serde_json::json;
use tests::{AgentCommand, TestFleet, expect_exit, poll_until, run_ok, wait_for_output};

use crate::fixture::{
    HEADLESS, WEB, configure, deploy, image, pids, run_in_image, save, sh, start,
    world_writable_dir, write_script,
};

fn as_user(user: &str) -> serde_json::Value {
    json!({ "Cmd": ["sleep", "1000"], "User": user })
}

#[tokio::test(flavor = "multi_thread")]
async fn container_root_is_unprivileged_on_the_host() -> Result<()> {
    let fixture = TestFleet::headless(1, "[service.worker]")?;
    let shared = world_writable_dir(&fixture, "shared")?;
    sh(&format!(
        "cd {}; echo public > public; echo private > private; chmod 600 private",
        shared.display()
    ))?;
    let mut fixture = start(fixture, &format!("mounts = ['{}:/shared']", shared.display())).await?;
    run_ok(
        &fixture,
        &[0],
        &format!("policy set {} worker", fixture.dir().join("policy.toml").display()),
    )
    .await?;
    deploy(&fixture, "one", &format!("{HEADLESS}[service.worker]"), &as_user("")).await?;
    let (_, program) = pids(&mut fixture).await?;
    let state = fixture.fleet.agents[0].state.display().to_string();
    let [web, worker] =
        ["web", "worker"].map(|name| sh(&format!("cat {state}/images/{name}/first-id")));
    let web: u32 = web?.trim().parse()?;
    let worker: u32 = worker?.trim().parse()?;
    assert_eq!(fs::metadata(format!("/proc/{program}"))?.uid(), web);
    assert!(web.abs_diff(worker) >= 65_536 && sh(&format!("getent passwd {web}")).is_err());

    assert_eq!(
        run_in_image(&fixture, "id -u; cat /shared/public; chown 7 /tmp; su app -c 'id -u'")
            .await?,
        "0\npublic\n1000\n"
    );
    // Process 1 also runs in the container's uid range, and ignores signals. The container sees no
    // process that runs as root on the host.
    let signalled = run_in_image(
        &fixture,
        "kill -9 1; kill 1; awk '/^Uid/ { print $2 }' /proc/1/status; echo $PPID",
    )
    .await?;
    assert_eq!(signalled, "0\n0\n");
    for denied in [
        "touch /app/file",
        "touch /shared/file",
        "cat /shared/private",
        &format!("ls {state}"),
        &format!("ls /proc/1/root{state}"),
        "cat /proc/1/environ",
        &format!("ls /proc/{program}"),
        "mount -o remount,rw /",
        "mknod /tmp/disk b 8 0",
    ] {
        assert_eq!(
            run_in_image(&fixture, &format!("{denied} > /dev/null 2>&1 || echo denied")).await?,
            "denied\n",
            "{denied}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn writable_folders_reset_and_persistent_ones_stay() -> Result<()> {
    let fixture = start(TestFleet::headless(1, "")?, "").await?;
    let manifest = format!(
        "{HEADLESS}writable = ['cache', 'cache/pids', '/var/log/app']\npersistent = ['/data']"
    );
    let write = "cat cache/* /data/* /tmp/* 2> /dev/null; for dir in cache cache/pids /var/log/app /data /tmp; do echo $dir > $dir/file; done";
    deploy(&fixture, "one", &manifest, &as_user("app")).await?;
    assert_eq!(run_in_image(&fixture, write).await?, "seed\n");
    assert_eq!(run_in_image(&fixture, write).await?, "cache\nseed\n/data\n/tmp\n");
    deploy(&fixture, "two", &manifest, &as_user("root")).await?;
    assert_eq!(run_in_image(&fixture, write).await?, "seed\n/data\n");

    // The third release names the same folder by a relative path, and runs as a different user.
    let renamed = manifest.replace("'/data'", "'data'");
    let mut three =
        image("three", "", &json!({ "Cmd": ["sleep", "1000"], "User": "1001", "WorkingDir": "/" }));
    three.layers.push(Layer::default().file("deployinator.toml", 0o644, renamed).finish());
    run_ok(&fixture, &[0], &format!("push {} --wait", save(&fixture, &three)?)).await?;
    assert_eq!(
        run_in_image(&fixture, "stat -c %u /data/file; echo more >> /data/file; cat /data/file")
            .await?,
        "1001\n/data\nmore\n"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn persistent_folder_survives_release_kind_changes() -> Result<()> {
    let fixture = TestFleet::new(1).await?;
    sh(&format!("chmod 755 {}", fixture.dir().display()))?;
    let fixture = start(fixture, "user = 'nobody'\nbeside = 8210").await?;
    let folder = world_writable_dir(&fixture, "release")?;
    let manifest = format!("{WEB}persistent = ['data']\n");
    fs::write(folder.join("deployinator.toml"), format!("{manifest}command = ['./demo-service']"))?;
    fs::copy(Programs::find()?.service, folder.join("demo-service"))?;
    run_ok(&fixture, &[0], &format!("push {} --wait", folder.display())).await?;
    // This file has the same owner as the persistent data. If the agent followed the link to it
    // while changing the data's owner, the file's owner would change too.
    let outside = world_writable_dir(&fixture, "outside")?.join("file").display().to_string();
    let write = "mkdir -m 700 data/sub; echo one > data/sub/file";
    run_in_image(&fixture, &format!("{write}; touch {outside}; ln -s {outside} data/link")).await?;
    let owner = fs::metadata(&outside)?.uid();

    let push = format!("push {}", save(&fixture, &image("two", &manifest, &json!({})))?);
    run_ok(&fixture, &[0], &push).await?;
    wait_for_output(&fixture, "status", "cannot get the persistent folder").await?;
    fixture.set_policy("beside = false").await?;
    run_ok(&fixture, &[0], "watch").await?;
    run_in_image(&fixture, "echo two >> data/sub/file").await?;
    assert_eq!(fs::metadata(&outside)?.uid(), owner);

    let bad =
        image("bad", &manifest, &json!({ "User": "7", "Cmd": ["touch", "data/bad", "/app/log"] }));
    expect_exit(
        &fixture,
        &[],
        0,
        &format!("push {} --wait", save(&fixture, &bad)?),
        (1, "under persistent"),
    )
    .await?;
    run_ok(&fixture, &[0], "rollback --wait").await?;
    assert_eq!(
        run_in_image(&fixture, "echo three >> data/sub/file; cat data/sub/file").await?,
        "one\ntwo\nthree\n"
    );
    assert_eq!(fs::metadata(&outside)?.uid(), owner);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn persistent_data_survives_a_switch_to_writable() -> Result<()> {
    let fixture = start(TestFleet::headless(1, "")?, "").await?;
    let push = async |name, key| {
        let image = image(name, &format!("{HEADLESS}{key} = ['/app/storage']"), &as_user("app"));
        run_ok(&fixture, &[0], &format!("push {} --wait", save(&fixture, &image)?)).await
    };
    push("one", "persistent").await?;
    run_in_image(&fixture, "echo old > storage/photo").await?;
    assert!(push("two", "writable").await?.contains("data/web/+app+storage"));
    run_in_image(&fixture, "echo new > storage/photo").await?;
    sh(&format!(
        "grep -qr new {}/data/web/.deployinator-writable",
        fixture.fleet.agents[0].state.display()
    ))?;

    let folder = world_writable_dir(&fixture, "release")?;
    let manifest =
        "version = 1\n[service.web]\ncommand = ['sleep', '1000']\npersistent = ['storage']";
    fs::write(folder.join("deployinator.toml"), manifest)?;
    run_ok(&fixture, &[0], &format!("push {} --wait", folder.display())).await?;
    assert_eq!(run_in_image(&fixture, "cat storage/photo").await?, "old\n");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn symlinked_writable_folder_copies_no_host_files() -> Result<()> {
    let fixture = start(TestFleet::headless(1, "")?, "").await?;
    // This link has more path components than link resolution allows.
    let mut endless = image("one", HEADLESS, &as_user("app"));
    endless
        .layers
        .push(Layer::default().link("tmp", &format!("{}/etc/ssl", "/..".repeat(1100))).finish());
    expect_exit(
        &fixture,
        &[],
        0,
        &format!("push {}", save(&fixture, &endless)?),
        (5, "/tmp cannot be made a writable folder"),
    )
    .await?;
    let mut linked = image("two", &format!("{HEADLESS}writable = ['keys']"), &as_user("app"));
    linked.layers.push(Layer::default().link("app/keys", "../../../etc/ssl").finish());
    run_ok(&fixture, &[0], &format!("push {} --wait", save(&fixture, &linked)?)).await?;
    assert_eq!(run_in_image(&fixture, "touch keys/own; ls /etc/ssl").await?, "own\n");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn probe_start_failure_does_not_quarantine() -> Result<()> {
    let fixture = TestFleet::headless(1, "")?;
    let shared = world_writable_dir(&fixture, "shared")?;
    let fixture = start(fixture, &format!("mounts = ['{}:/shared']", shared.display())).await?;
    let manifest =
        format!("{HEADLESS}soak = '10m'\nprobe = {{ kind = 'command', command = ['true'] }}");
    run_ok(
        &fixture,
        &[0],
        &format!("push {}", save(&fixture, &image("one", &manifest, &as_user("app")))?),
    )
    .await?;
    wait_for_output(&fixture, "status", "soaking").await?;
    fs::remove_dir(&shared)?;
    wait_for_output(&fixture, "status", &format!("run true: open {}", shared.display())).await?;
    assert!(
        tests::web(&fixture.fleet.status().await?).is_some_and(|web| web.quarantine.is_empty())
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn runc_is_checked_early_and_gets_no_image_variables() -> Result<()> {
    let mut fixture = TestFleet::headless(2, "")?;
    let folders =
        [world_writable_dir(&fixture, "tools1")?, world_writable_dir(&fixture, "tools2")?];
    let runc = sh("command -v runc")?;
    for (agent, folder) in fixture.fleet.agents.iter_mut().zip(&folders) {
        agent.environment.push(("PATH".into(), folder.display().to_string()));
    }
    let mut fixture = start(fixture, "").await?;
    let leader = fixture.leader().await?;
    let tools = &folders[1 - leader];
    let other = &fixture.fleet.agents[1 - leader];
    let mut daemon = AgentCommand::new(fixture.agent_program(), &other.config);
    daemon.environment.clone_from(&other.environment);
    assert!(daemon.check().await?.output.contains("runc is not installed; "));

    let config =
        json!({ "Cmd": ["sleep", "1000"], "Env": ["PATH=/bin", "LD_PRELOAD=/lib/evil.so"] });
    let push = format!("push {}", save(&fixture, &image("one", HEADLESS, &config))?);
    expect_exit(&fixture, &[], leader, &push, (5, "runc is not installed")).await?;
    std::os::unix::fs::symlink(runc.trim(), folders[leader].join("runc"))?;
    let refusal = format!("{} cannot run this release: runc is not installed", other.host);
    expect_exit(&fixture, &[], leader, &push, (5, &refusal)).await?;
    write_script(
        &tools.join("runc"),
        r#"echo '{"level": "error", "msg": "the kernel says no"}' > runc.log; exit 1"#,
    )?;
    run_ok(&fixture, &[0], &push).await?;
    wait_for_output(&fixture, "status", "the image cannot be started: the kernel says no").await?;
    fs::remove_file(tools.join("runc"))?;
    wait_for_output(&fixture, "status", "runc is not installed").await?;
    assert!(!fixture.events_at(0).await?.iter().any(|event| event.text.contains("draining")));

    write_script(
        &tools.join("new"),
        &format!("/bin/grep -c LD_PRELOAD /proc/$$/environ >&2; exec {} \"$@\"", runc.trim()),
    )?;
    fs::rename(tools.join("new"), tools.join("runc"))?;
    run_ok(&fixture, &[0], "watch").await?;
    let host = &other.host;
    let logs = run_ok(&fixture, &[0], &format!("logs --host {host}")).await?;
    assert!(logs.contains("│ 0\n"), "{logs}");
    Ok(())
}

/// Gives the agent a network of its own, with a stand-in at the metadata service's address.
const ISOLATED_NETWORK: &str = r#"ip link set lo up && ip address add 169.254.169.254/32 dev lo &&
    { setpriv --pdeathsig KILL busybox httpd -f -p 169.254.169.254:80 -h /etc & exec "$@"; }"#;

#[tokio::test(flavor = "multi_thread")]
async fn metadata_block_covers_every_image_user() -> Result<()> {
    let mut fixture = TestFleet::headless(1, "")?;
    sh(&format!("chmod 755 {}", fixture.dir().display()))?;
    configure(&fixture, "user = 'nobody'\nmetadata = false")?;
    // Turn TLS off, so that root can deploy through the agent's Unix socket from outside the
    // agent's network namespace.
    sh(&format!(
        "sed -i '/^\\[transport]/,/^\\[inventory]/{{/inventory/!d}}' {}",
        fixture.fleet.agents[0].config.display()
    ))?;
    fixture.fleet.agents[0].wrapper =
        ["unshare", "--net", "sh", "-c", ISOLATED_NETWORK, "sh"].map(String::from).into();
    fixture.fleet.start(0)?;
    let socket = fixture.fleet.agents[0].state.join("agent.sock");
    let wait_for_cli = async |arguments: &str, expected: &str| {
        let arguments = format!("{arguments} --agent {}", socket.display());
        let no_tls = [("DEPLOYINATOR_TLS".into(), String::new())];
        poll_until(&arguments, async || {
            expect_exit(&fixture, &no_tls, 0, &arguments, (0, expected)).await.ok()
        })
        .await
    };
    let metadata_script = "for user in root app; do su $user -c 'wget -qO- 169.254.169.254/group' 2>&1 | grep -o '^root\\|refused'; done | xargs echo got";
    let config =
        json!({ "Cmd": ["sh", "-c", format!("{metadata_script}; exec sleep 1000")], "User": "" });
    let policy = fixture.dir().join("policy.toml");
    fs::write(&policy, "soak = '100ms'")?;
    wait_for_cli(
        &format!(
            "push {} --wait --policy {}",
            save(&fixture, &image("one", HEADLESS, &config))?,
            policy.display()
        ),
        "",
    )
    .await?;
    wait_for_cli("logs", "got refused refused").await?;
    AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config)
        .replace("metadata = false", "")?;
    wait_for_cli("restart --wait", "").await?;
    wait_for_cli("logs", "got root root").await.map(drop)
}
