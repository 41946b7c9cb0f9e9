//! Container isolation, and writable folders.

use std::{fs, os::unix::fs::MetadataExt as _};

use anyhow::Result;
use demo::programs::Programs;
use ociimage::fake::Layer;
use serde_json::json;
use tests::{OneDaemon, Stage, done, ends_with, says, within};

use crate::fixture::{
    HEADLESS, WEB, configure, deploy, image, inside, open_folder, pids, save, script, sh, start,
};

fn as_user(user: &str) -> serde_json::Value {
    json!({ "Cmd": ["sleep", "1000"], "User": user })
}

#[tokio::test(flavor = "multi_thread")]
async fn root_in_an_image_is_nobody_on_the_host() -> Result<()> {
    let stage = Stage::headless(1, "[service.worker]")?;
    let shared = open_folder(&stage, "shared")?;
    sh(&format!("cd {}; echo public > public; echo private > private; chmod 600 private", shared.display()))?;
    let mut stage = start(stage, &format!("mounts = ['{}:/shared']", shared.display())).await?;
    done(&stage, &[0], &format!("policy set {} worker", stage.dir().join("policy.toml").display())).await?;
    deploy(&stage, "one", &format!("{HEADLESS}[service.worker]"), &as_user("")).await?;
    let (_, program) = pids(&mut stage).await?;
    let state = stage.fleet.agents[0].state.display().to_string();
    let [web, worker] = ["web", "worker"].map(|name| sh(&format!("cat {state}/images/{name}/first-id")));
    let web: u32 = web?.trim().parse()?;
    let worker: u32 = worker?.trim().parse()?;
    assert_eq!(fs::metadata(format!("/proc/{program}"))?.uid(), web);
    assert!(web.abs_diff(worker) >= 65_536 && sh(&format!("getent passwd {web}")).is_err());

    assert_eq!(
        inside(&stage, "id -u; cat /shared/public; chown 7 /tmp; su app -c 'id -u'").await?,
        "0\npublic\n1000\n"
    );
    // Process 1 has the container's ids too, and ignores signals. No process of the host's root is visible.
    let signalled =
        inside(&stage, "kill -9 1; kill 1; awk '/^Uid/ { print $2 }' /proc/1/status; echo $PPID").await?;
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
            inside(&stage, &format!("{denied} > /dev/null 2>&1 || echo denied")).await?,
            "denied\n",
            "{denied}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn writable_folders_start_as_in_the_image_and_persistent_ones_stay() -> Result<()> {
    let stage = start(Stage::headless(1, "")?, "").await?;
    let manifest =
        format!("{HEADLESS}writable = ['cache', 'cache/pids', '/var/log/app']\npersistent = ['/data']");
    let write = "cat cache/* /data/* /tmp/* 2> /dev/null; for dir in cache cache/pids /var/log/app /data /tmp; do echo $dir > $dir/file; done";
    deploy(&stage, "one", &manifest, &as_user("app")).await?;
    assert_eq!(inside(&stage, write).await?, "seed\n");
    assert_eq!(inside(&stage, write).await?, "cache\nseed\n/data\n/tmp\n");
    deploy(&stage, "two", &manifest, &as_user("root")).await?;
    assert_eq!(inside(&stage, write).await?, "seed\n/data\n");

    // The same folder under its other name, for another user.
    let renamed = manifest.replace("'/data'", "'data'");
    let mut three =
        image("three", "", &json!({ "Cmd": ["sleep", "1000"], "User": "1001", "WorkingDir": "/" }));
    three.layers.push(Layer::default().file("deployinator.toml", 0o644, renamed).finish());
    done(&stage, &[0], &format!("push {} --wait", save(&stage, &three)?)).await?;
    assert_eq!(
        inside(&stage, "stat -c %u /data/file; echo more >> /data/file; cat /data/file").await?,
        "1001\n/data\nmore\n"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_persistent_folder_follows_a_service_from_a_directory_to_an_image_and_back() -> Result<()> {
    let stage = Stage::set(1).await?;
    sh(&format!("chmod 755 {}", stage.dir().display()))?;
    let stage = start(stage, "user = 'nobody'\nbeside = 8210").await?;
    let folder = open_folder(&stage, "release")?;
    let manifest = format!("{WEB}persistent = ['data']\n");
    fs::write(folder.join("deployinator.toml"), format!("{manifest}command = ['./demo-service']"))?;
    fs::copy(Programs::find()?.service, folder.join("demo-service"))?;
    done(&stage, &[0], &format!("push {} --wait", folder.display())).await?;
    // It has the same owner as the data, so it would change owner too if the agent followed the link.
    let outside = open_folder(&stage, "outside")?.join("file").display().to_string();
    let write = "mkdir -m 700 data/sub; echo one > data/sub/file";
    inside(&stage, &format!("{write}; touch {outside}; ln -s {outside} data/link")).await?;
    let owner = fs::metadata(&outside)?.uid();

    let push = format!("push {}", save(&stage, &image("two", &manifest, &json!({})))?);
    done(&stage, &[0], &push).await?;
    says(&stage, "status", "cannot get the persistent folder").await?;
    stage.set_policy("beside = false").await?;
    done(&stage, &[0], "watch").await?;
    inside(&stage, "echo two >> data/sub/file").await?;
    assert_eq!(fs::metadata(&outside)?.uid(), owner);

    let bad = image("bad", &manifest, &json!({ "User": "7", "Cmd": ["touch", "data/bad", "/app/log"] }));
    ends_with(&stage, &[], 0, &format!("push {} --wait", save(&stage, &bad)?), (1, "under persistent"))
        .await?;
    done(&stage, &[0], "rollback --wait").await?;
    assert_eq!(inside(&stage, "echo three >> data/sub/file; cat data/sub/file").await?, "one\ntwo\nthree\n");
    assert_eq!(fs::metadata(&outside)?.uid(), owner);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_an_image_outlasts_a_move_to_writable_and_reaches_a_directory() -> Result<()> {
    let stage = start(Stage::headless(1, "")?, "").await?;
    let push = async |name, key| {
        let image = image(name, &format!("{HEADLESS}{key} = ['/app/storage']"), &as_user("app"));
        done(&stage, &[0], &format!("push {} --wait", save(&stage, &image)?)).await
    };
    push("one", "persistent").await?;
    inside(&stage, "echo old > storage/photo").await?;
    assert!(push("two", "writable").await?.contains("data/web/+app+storage"));
    inside(&stage, "echo new > storage/photo").await?;
    sh(&format!("grep -qr new {}/data/web/.deployinator-writable", stage.fleet.agents[0].state.display()))?;

    let folder = open_folder(&stage, "release")?;
    let manifest = "version = 1\n[service.web]\ncommand = ['sleep', '1000']\npersistent = ['storage']";
    fs::write(folder.join("deployinator.toml"), manifest)?;
    done(&stage, &[0], &format!("push {} --wait", folder.display())).await?;
    assert_eq!(inside(&stage, "cat storage/photo").await?, "old\n");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_writable_folder_that_is_a_link_never_copies_the_hosts_files() -> Result<()> {
    let stage = start(Stage::headless(1, "")?, "").await?;
    // Resolving this link exceeds the step limit.
    let mut endless = image("one", HEADLESS, &as_user("app"));
    endless.layers.push(Layer::default().link("tmp", &format!("{}/etc/ssl", "/..".repeat(1100))).finish());
    ends_with(
        &stage,
        &[],
        0,
        &format!("push {}", save(&stage, &endless)?),
        (5, "/tmp cannot be made a writable folder"),
    )
    .await?;
    let mut linked = image("two", &format!("{HEADLESS}writable = ['keys']"), &as_user("app"));
    linked.layers.push(Layer::default().link("app/keys", "../../../etc/ssl").finish());
    done(&stage, &[0], &format!("push {} --wait", save(&stage, &linked)?)).await?;
    assert_eq!(inside(&stage, "touch keys/own; ls /etc/ssl").await?, "own\n");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_probe_whose_container_cannot_start_does_not_quarantine_the_release() -> Result<()> {
    let stage = Stage::headless(1, "")?;
    let shared = open_folder(&stage, "shared")?;
    let stage = start(stage, &format!("mounts = ['{}:/shared']", shared.display())).await?;
    let manifest = format!("{HEADLESS}soak = '10m'\nprobe = {{ kind = 'command', command = ['true'] }}");
    done(&stage, &[0], &format!("push {}", save(&stage, &image("one", &manifest, &as_user("app")))?)).await?;
    says(&stage, "status", "soaking").await?;
    fs::remove_dir(&shared)?;
    says(&stage, "status", &format!("run true: open {}", shared.display())).await?;
    assert!(tests::web(&stage.fleet.status().await?).is_some_and(|web| web.quarantine.is_empty()));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_without_a_working_runc_refuses_before_it_drains_and_runc_gets_no_variables() -> Result<()> {
    let mut stage = Stage::headless(2, "")?;
    let folders = [open_folder(&stage, "tools1")?, open_folder(&stage, "tools2")?];
    let runc = sh("command -v runc")?;
    for (agent, folder) in stage.fleet.agents.iter_mut().zip(&folders) {
        agent.environment.push(("PATH".into(), folder.display().to_string()));
    }
    let mut stage = start(stage, "").await?;
    let leader = stage.leader().await?;
    let tools = &folders[1 - leader];
    let other = &stage.fleet.agents[1 - leader];
    let mut daemon = OneDaemon::new(stage.agent_program(), &other.config);
    daemon.environment.clone_from(&other.environment);
    assert!(daemon.checks().await?.said.contains("runc is not installed; "));

    let config = json!({ "Cmd": ["sleep", "1000"], "Env": ["PATH=/bin", "LD_PRELOAD=/lib/evil.so"] });
    let push = format!("push {}", save(&stage, &image("one", HEADLESS, &config))?);
    ends_with(&stage, &[], leader, &push, (5, "runc is not installed")).await?;
    std::os::unix::fs::symlink(runc.trim(), folders[leader].join("runc"))?;
    let refusal = format!("{} cannot run this release: runc is not installed", other.host);
    ends_with(&stage, &[], leader, &push, (5, &refusal)).await?;
    script(
        &tools.join("runc"),
        r#"echo '{"level": "error", "msg": "the kernel says no"}' > runc.log; exit 1"#,
    )?;
    done(&stage, &[0], &push).await?;
    says(&stage, "status", "the image cannot be started: the kernel says no").await?;
    fs::remove_file(tools.join("runc"))?;
    says(&stage, "status", "runc is not installed").await?;
    assert!(!stage.events_at(0).await?.iter().any(|event| event.text.contains("draining")));

    script(
        &tools.join("new"),
        &format!("/bin/grep -c LD_PRELOAD /proc/$$/environ >&2; exec {} \"$@\"", runc.trim()),
    )?;
    fs::rename(tools.join("new"), tools.join("runc"))?;
    done(&stage, &[0], "watch").await?;
    let host = &other.host;
    let logs = done(&stage, &[0], &format!("logs --host {host}")).await?;
    assert!(logs.contains("│ 0\n"), "{logs}");
    Ok(())
}

/// Gives the agent a network of its own, with a stand-in at the metadata service's address.
const ISOLATED: &str = r#"ip link set lo up && ip address add 169.254.169.254/32 dev lo &&
    { setpriv --pdeathsig KILL busybox httpd -f -p 169.254.169.254:80 -h /etc & exec "$@"; }"#;

#[tokio::test(flavor = "multi_thread")]
async fn the_rule_for_the_metadata_service_covers_every_user_of_an_image() -> Result<()> {
    let mut stage = Stage::headless(1, "")?;
    sh(&format!("chmod 755 {}", stage.dir().display()))?;
    configure(&stage, "user = 'nobody'\nmetadata = false")?;
    // Without TLS, root may deploy through the socket, which is reachable from this network.
    sh(&format!(
        "sed -i '/^\\[transport]/,/^\\[inventory]/{{/inventory/!d}}' {}",
        stage.fleet.agents[0].config.display()
    ))?;
    stage.fleet.agents[0].under = ["unshare", "--net", "sh", "-c", ISOLATED, "sh"].map(String::from).into();
    stage.fleet.start(0)?;
    let socket = stage.fleet.agents[0].state.join("agent.sock");
    let comes_to = async |arguments: &str, says: &str| {
        let arguments = format!("{arguments} --agent {}", socket.display());
        let plain = [("DEPLOYINATOR_TLS".into(), String::new())];
        within(&arguments, async || ends_with(&stage, &plain, 0, &arguments, (0, says)).await.ok()).await
    };
    let ask = "for user in root app; do su $user -c 'wget -qO- 169.254.169.254/group' 2>&1 | grep -o '^root\\|refused'; done | xargs echo got";
    let config = json!({ "Cmd": ["sh", "-c", format!("{ask}; exec sleep 1000")], "User": "" });
    let policy = stage.dir().join("policy.toml");
    fs::write(&policy, "soak = '100ms'")?;
    comes_to(
        &format!(
            "push {} --wait --policy {}",
            save(&stage, &image("one", HEADLESS, &config))?,
            policy.display()
        ),
        "",
    )
    .await?;
    comes_to("logs", "got refused refused").await?;
    OneDaemon::new(stage.agent_program(), &stage.fleet.agents[0].config).replace("metadata = false", "")?;
    comes_to("restart --wait", "").await?;
    comes_to("logs", "got root root").await.map(drop)
}
