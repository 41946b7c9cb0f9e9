//! `deployinator setup` on hosts that have a real sshd and systemd, but no Deployinator.

use std::{fs, os::unix::fs::PermissionsExt as _, time::Instant};

use anyhow::{Result, ensure};
use demo::programs::Programs;
use serde_json::Value;
use tests::poll_until;

use crate::{
    net,
    system::assert_contains,
    workstation::{Workstation, run_scenario},
};

const WEB_ARGS: &str = "--service web --port 8080 --probe /healthz";
const WEB_FILE: &str = "/etc/deployinator/40-service-web.toml";
const LOCAL_STATE: &str = ".config/deployinator/setup/prod";
const PAGE: &str = "only the client had this";

fn page(user: &Workstation, host: usize) -> Result<String> {
    net::run(&[
        "curl",
        "-fsS",
        "--noproxy",
        "*",
        "-m",
        "10",
        &format!("http://{}:8080/", user.hosts[host].address),
    ])
}

/// The id of the cluster that a host is in.
fn cluster_of(user: &Workstation, host: usize) -> Result<Value> {
    let output: Value =
        serde_json::from_str(&user.shell(host, "deployinator cluster show --output json")?)?;
    Ok(output["cluster"].clone())
}

async fn push(user: &Workstation) -> Result<()> {
    let dist = user.home.join("dist");
    fs::create_dir_all(dist.join("bin"))?;
    fs::write(dist.join("healthz"), "ok")?;
    fs::write(dist.join("index.html"), PAGE)?;
    fs::write(
        dist.join("bin/serve"),
        "#!/bin/sh\nexec /usr/bin/python3 -m http.server \"$PORT\"\n",
    )?;
    fs::set_permissions(dist.join("bin/serve"), fs::Permissions::from_mode(0o755))?;
    user.shell(0, &format!("test ! -e '{}'", dist.display()))?;
    user.cli("push ./dist --wait", 0).await?;
    Ok(fs::remove_dir_all(dist)?)
}

#[tokio::test(flavor = "multi_thread")]
async fn bare_hosts_serve_a_local_folder_after_setup_and_push() -> Result<()> {
    run_scenario(4, async |user: &mut Workstation| {
        let command = format!("root@h1 root@h2 h3 {WEB_ARGS}");
        let initial_snapshot = user.snapshot()?;
        let plan = user.setup(&format!("{command} --dry-run"), 0).await?;
        assert_contains(&plan, &["create a CA", "create the account web", WEB_FILE])?;
        ensure!(
            user.snapshot()? == initial_snapshot && !user.home.join(".config").exists(),
            "the dry run made changes"
        );

        let started = Instant::now();
        let output = user.setup(&command, 0).await?;
        println!("figures: setup of three hosts: {:.1} s", started.elapsed().as_secs_f64());
        assert_contains(
            &output,
            &["deployinator push ./dist --wait", "balancer", "socket = \"held\""],
        )?;
        ensure!(!output.contains("warning"), "the configuration has warnings");
        push(user).await?;
        for host in 0..3 {
            ensure!(page(user, host)? == PAGE);
            let files = user.shell(host, "cd /etc/deployinator/tls; stat -c '%n %a' *")?;
            ensure!(files == "ca.crt 600\ntls.crt 600\ntls.key 600\n", "{files}");
            let stored = user.home.join(LOCAL_STATE).join(format!("hosts/h{}", host + 1));
            ensure!(
                stored.join("tls.crt").exists() && !stored.join("tls.key").exists(),
                "a key has left its host"
            );
            user.shell(host, "systemctl is-enabled deployinatord")?;
            ensure!(
                !user.shell(host, "find /proc -maxdepth 1 -user web || true")?.is_empty(),
                "nothing runs as web"
            );
        }

        let installed = user.snapshot()?;
        user.setup(&command, 0).await?;
        ensure!(user.snapshot()? == installed, "a repeated run made changes");
        add_host_after_edits(user).await
    })
    .await
}

async fn add_host_after_edits(user: &Workstation) -> Result<()> {
    const EDIT: &str = "log_limit_bytes = 100000";
    for host in 0..3 {
        user.shell(host, &format!("echo '{EDIT}' >> {WEB_FILE}"))?;
    }
    user.shell(1, "echo '# mine' | tee -a /etc/deployinator/30-inventory.toml /etc/systemd/system/deployinatord.service")?;
    let edited = user.snapshot()?.remove(1);
    let service = user.hosts[0].pids_of("http.server")?;

    assert_contains(
        &user.setup("root@h4", 0).await?,
        &["h1, h2, h3, h4", "h2: your edited inventory is kept"],
    )?;
    ensure!(user.snapshot()?[1] == edited, "an edit was overwritten");
    ensure!(user.hosts[0].pids_of("http.server")? == service, "the service was restarted");
    for host in [0, 3] {
        assert_contains(&user.shell(host, "cat /etc/deployinator/*.toml")?, &[EDIT, "\"h4\""])?;
    }
    ensure!(cluster_of(user, 3)? == cluster_of(user, 0)?);
    poll_until("the new host serves the release", async || {
        page(user, 3).ok().filter(|page| page == PAGE)
    })
    .await
    .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn setup_refuses_an_unsuitable_host_before_it_changes_any() -> Result<()> {
    run_scenario(1, async |user: &mut Workstation| {
        // h2 has an unknown SSH host key, h3 reports a 32-bit processor, and h9 does not exist.
        let unknown = user.boot("env").await?;
        let other_processor = user.boot("linux32").await?;
        user.trust(other_processor)?;
        write_programs_for_a_newer_glibc(user)?;
        user.shell(unknown, "mount -t tmpfs -o size=1m tmpfs /usr/local/bin")?;
        let user = &*user;
        let initial_snapshot = user.snapshot()?;
        let assert_refused = async |arguments: &str, code, parts: &[&str]| {
            let output = user.setup(&format!("root@h1 {arguments} {WEB_ARGS}"), code).await?;
            ensure!(user.snapshot()? == initial_snapshot, "{arguments}: a host was changed");
            assert_contains(&output, &[parts, &["no host was changed"]].concat())
        };
        assert_refused(
            "root@h9 root@h2",
            69,
            &["root@h9: log in", "Host key verification failed", "fingerprint"],
        )
        .await?;
        assert_refused("root@h3", 5, &["root@h3: its processor is", "--programs"]).await?;
        assert_refused("lab-bob@h3", 5, &["passwordless sudo"]).await?;
        assert_refused("lab-nobody@h3", 69, &["Permission denied", "ssh-copy-id"]).await?;
        assert_refused(&format!("root@{}", net::address(1)), 5, &["the same address"]).await?;
        assert_refused("--programs newer", 5, &["GLIBC_9", "--programs"]).await?;
        user.trust(unknown)?;
        assert_jump_host_refused(user).await?;
        assert_ssh_prompts_shown(user)?;
        assert_refused("root@h2", 5, &["No space left", "free space"]).await
    })
    .await
}

/// h1 is the jump host, and this machine has no route to the address of h2's agent.
async fn assert_jump_host_refused(user: &Workstation) -> Result<()> {
    user.shell(1, "ip address add 10.78.0.2/32 dev eth0")?;
    let config = fs::read_to_string(user.home.join("ssh_config"))?;
    fs::write(user.home.join("jump_config"), format!("{config}Host h2\nProxyJump h1\n"))?;
    let command = format!("setup h2 {WEB_ARGS} --address 10.78.0.2 --ssh-config jump_config");
    let advice = [
        "jump host",
        "ssh -N -L 7100:10.78.0.2:7100 h2",
        "--agent 127.0.0.1:7100",
        "no host was changed",
    ];
    assert_contains(&user.cli(&command, 69).await?, &advice)?;
    user.cli(&format!("{command} --agent 127.0.0.1:7100 --dry-run"), 0).await.map(drop)
}

/// Asserts that `setup` shows ssh's messages while ssh is still running. The test's `ProxyCommand`
/// prints a sign-in prompt, as an SSH gateway might, and blocks until the prompt appears on the
/// terminal.
fn assert_ssh_prompts_shown(user: &Workstation) -> Result<()> {
    let home = user.home.display();
    let gateway = "echo SIGN-IN >&2; timeout 30 sh -c 'until grep -q SIGN-IN screen; do sleep 0.1; done' && touch seen";
    fs::write(user.home.join("gateway"), gateway)?;
    fs::write(user.home.join("gateway_config"), "ProxyCommand sh gateway\n")?;
    let setup = format!(
        "{} setup h1 {WEB_ARGS} --dry-run --ssh-config gateway_config",
        Programs::find()?.cli.display()
    );
    net::run(&[
        "sh",
        "-c",
        &format!("cd '{home}'; env -i PATH=/usr/bin HOME=\"$PWD\" script -qfc '{setup}' screen"),
    ])?;
    ensure!(user.home.join("seen").exists(), "the message of ssh was hidden while it waited");
    Ok(())
}

fn write_programs_for_a_newer_glibc(user: &Workstation) -> Result<()> {
    let mut program = fs::read("/usr/bin/true")?;
    while let Some(at) = program.windows(7).position(|bytes| bytes == b"GLIBC_2") {
        program[at + 6] = b'9';
    }
    let folder = user.home.join("newer");
    fs::create_dir(&folder)?;
    for name in ["deployinatord", "deployinatord-keeper", "deployinator"] {
        fs::write(folder.join(name), &program)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn setup_resumes_and_never_forms_a_second_cluster() -> Result<()> {
    run_scenario(3, async |user: &mut Workstation| {
        // A file in place of the folder stops the installation halfway.
        user.shell(0, "touch /etc/deployinator/tls")?;
        assert_contains(&user.setup(&format!("h1 {WEB_ARGS}"), 1).await?, &["again to resume"])?;
        user.shell(0, "rm /etc/deployinator/tls")?;
        user.setup(&format!("h1 {WEB_ARGS}"), 0).await?;
        let cluster = cluster_of(user, 0)?;

        assert_contains(
            &user.setup(&format!("h1 {WEB_ARGS} --fleet other"), 5).await?,
            &["belongs to fleet prod, not to your fleet other", "`--fleet prod`"],
        )?;
        assert_contains(
            &user.cli_over_ssh("ca replace h1 --fleet other --yes", 5).await?,
            &["belongs to fleet prod"],
        )?;
        user.shell(0, "systemctl stop deployinatord")?;
        assert_contains(&user.setup("h2 h3", 69).await?, &["cluster does not answer"])?;
        user.setup("h1", 0).await?;

        // The new hosts are a majority, and reach only each other.
        user.net.cut_off(1, &[2, 3])?;
        assert_contains(
            &user.setup("h2 h3 --timeout 5s", 75).await?,
            &["h2 has not joined", "port 7100"],
        )?;
        user.net.heal()?;
        // All certificates are already issued, so `setup` must work without the CA's private key.
        fs::remove_file(user.home.join(LOCAL_STATE).join("ca/ca.key"))?;
        let done: Value = serde_json::from_str(&user.setup("h2 h3 --output json", 0).await?)?;
        ensure!(done["item"] == "done" && done["verb"] == "setup", "{done}");
        for host in 0..3 {
            ensure!(cluster_of(user, host)? == cluster, "there are two clusters");
        }
        assert_contains(
            &user.setup("h1 h2 --service worker", 0).await?,
            &["--service worker --wait"],
        )?;

        poll_until("all hosts vote", async || {
            let output = user.cli("cluster show", 0).await.ok()?;
            output.contains("3 voters").then_some(())
        })
        .await?;
        user.hosts[2].power_off();
        assert_contains(&user.setup("h1", 69).await?, &["recover --lost h3"])?;
        user.cli("hosts remove h3 --reason lost --yes", 0).await?;
        assert_contains(&user.setup("h1", 0).await?, &["is ready: h1, h2\n"])
    })
    .await
}
