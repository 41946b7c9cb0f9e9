//! Hosts that require signatures, with OpenSSH's own `ssh-keygen`.

use std::{
    env, fs,
    io::ErrorKind,
    os::unix::fs::PermissionsExt as _,
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use api::v1;
use demo::releases::Recipe;
use tests::{
    AgentCommand, TestFleet, WAIT_TIMEOUT, hold, policy, poll_until, query_release, report_skip,
    run_cli, run_ok, web,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::timeout,
};

/// One host that is not started yet, and three keys. Only ann and bob may sign. `None` without
/// `ssh-keygen`.
fn set_up() -> Result<Option<TestFleet>> {
    let fixture = TestFleet::headless(1, "")?;
    for key in ["ann", "bob", "eve"] {
        let mut command = Command::new("ssh-keygen");
        match command
            .args(["-q", "-t", "ed25519", "-N", "", "-f", key])
            .current_dir(fixture.dir())
            .status()
        {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                report_skip("this machine has no ssh-keygen");
                return Ok(None);
            }
            status => ensure!(status?.success(), "make a key"),
        }
    }
    let public = |file| fs::read_to_string(fixture.dir().join(file));
    let signers = fixture.dir().join("signers");
    fs::write(&signers, format!("ann {}bob {}", public("ann.pub")?, public("bob.pub")?))?;
    fs::set_permissions(signers, fs::Permissions::from_mode(0o644))?;
    Ok(Some(fixture))
}

fn require_signatures(fixture: &TestFleet, host: usize) -> Result<AgentCommand> {
    let daemon = AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[host].config);
    let signers = fixture.dir().join("signers");
    daemon.replace(
        "[service.web]",
        &format!("[service.web]\nsignatures = {{ people = 2, signers = {signers:?} }}"),
    )?;
    Ok(daemon)
}

fn sign_command(fixture: &TestFleet, target: &str, key: &str) -> String {
    format!("sign {target} --key {}", fixture.dir().join(key).display())
}

async fn wait_for_unsigned_hold(fixture: &mut TestFleet, expected: &str) -> Result<()> {
    let is_held = |status: &v1::StatusResponse| {
        hold(status, "unsigned").is_some_and(|hold| {
            hold.text.contains(expected) && hold.ends_when.contains("`deployinator sign dir-")
        }) && web(status).is_some_and(|web| web.quarantine.is_empty())
    };
    fixture.fleet.wait_for(expected, WAIT_TIMEOUT, is_held).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn push_needs_two_signatures_but_reboot_does_not() -> Result<()> {
    let Some(mut fixture) = set_up()? else { return Ok(()) };
    let mut daemon = require_signatures(&fixture, 0)?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let push = fixture.push(&fixture.release(&Recipe::good("release-1"))?, policy()).await?;
    wait_for_unsigned_hold(&mut fixture, "0 of 2 people signed").await?;
    let rollout = format!("r{} --yes", push.rollout);
    let ip = fixture.fleet.agents[0].address.ip();

    let (code, output) =
        run_cli(&fixture, &[0], &sign_command(&fixture, "--service web", "bob")).await?;
    assert!(
        code == 64 && output.contains("cluster demo\n  service web\n  release dir-"),
        "not confirmed: {output}"
    );
    let (code, output) = run_cli(&fixture, &[0], &sign_command(&fixture, &rollout, "eve")).await?;
    assert!(code == 5 && output.contains("not among the signers"), "{output}");
    let log = fs::read_to_string(&fixture.fleet.agents[0].log)?;
    assert!(log.contains(r#""result":"refused: h1 does not accept the signature"#), "{log}");
    run_ok(&fixture, &[0], &sign_command(&fixture, &format!("{rollout} --content other"), "bob"))
        .await?;
    run_ok(&fixture, &[0], &sign_command(&fixture, &rollout, "ann")).await?;
    wait_for_unsigned_hold(
        &mut fixture,
        "1 of 2 people signed (ann); a signature does not count: it is for other content",
    )
    .await?;
    assert!(fixture.migration_count("release-1") == 0 && query_release(ip).await.is_err());

    run_ok(&fixture, &[0], &sign_command(&fixture, &rollout, "bob")).await?;
    assert_eq!(fixture.watch(&push).wait_for_end().await?.exit_code, 0);
    assert_eq!(fixture.migration_count("release-1"), 1);
    assert!(!daemon.check().await?.output.contains("signature"));
    daemon.environment.push(("PATH".into(), fixture.dir().display().to_string()));
    assert!(daemon.check().await?.output.contains("run ssh-keygen"));

    fs::remove_file(fixture.dir().join("signers"))?;
    fixture.reboot(0)?;
    poll_until("the host serves again", async || query_release(ip).await.ok()).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ssh-keygen"]
async fn earlier_release_needs_signatures_only_on_new_host() -> Result<()> {
    let Some(mut fixture) = set_up()? else { return Ok(()) };
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let first = fixture.serve(&Recipe::good("release-1")).await?.release.unwrap_or_default().id;
    fixture.serve(&Recipe::good("release-2")).await?;
    // This host has no signers yet, so it accepts eve's signature. The new host must reject it.
    let target = format!("{first} --yes");
    run_ok(&fixture, &[0], &sign_command(&fixture, &target, "eve")).await?;

    let output = require_signatures(&fixture, 0)?.check().await?.output;
    assert!(output.contains("a new host needs signatures"), "{output}");
    fixture.reboot(0)?;
    fixture.fleet.wait_until_formed().await?;
    run_ok(&fixture, &[0], "rollback --wait").await?;

    run_ok(&fixture, &[0], &sign_command(&fixture, &target, "ann")).await?;
    let new = fixture.fleet.add()?;
    require_signatures(&fixture, new)?;
    fixture.fleet.start(new)?;
    wait_for_unsigned_hold(
        &mut fixture,
        "h2 needs more signatures: 1 of 2 people signed (ann); a signature does not count",
    )
    .await?;
    assert!(query_release(fixture.fleet.agents[new].address.ip()).await.is_err());
    run_ok(&fixture, &[new], &sign_command(&fixture, &target, "bob")).await?;
    fixture.wait_until_all_serve(&first).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ssh-keygen"]
async fn signer_counts_once_and_unprotected_host_is_listed() -> Result<()> {
    let Some(mut fixture) = set_up()? else { return Ok(()) };
    let public = |file| fs::read_to_string(fixture.dir().join(file));
    let laptop = public("ann.pub")?;
    let desktop = public("eve.pub")?;
    fs::write(
        fixture.dir().join("signers"),
        format!("ann@home {laptop}ann@work {laptop}ann@work {desktop}"),
    )?;
    fixture.fleet.add()?;
    ensure!(require_signatures(&fixture, 0)?.check().await?.output.contains("lets only 1 sign"));
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    tests::wait_for_output(&fixture, "status", "h2: runs unsigned releases of web").await?;
    let push = fixture.push(&fixture.release(&Recipe::good("release-1"))?, policy()).await?;
    wait_for_unsigned_hold(&mut fixture, "0 of 2").await?;
    for key in ["ann", "eve"] {
        run_ok(&fixture, &[0], &sign_command(&fixture, &format!("r{} --yes", push.rollout), key))
            .await?;
    }
    wait_for_unsigned_hold(&mut fixture, "ann@work is the same person as ann@home").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ssh-keygen"]
async fn passphrase_prompt_uses_terminal_despite_display() -> Result<()> {
    let Some(mut fixture) = set_up()? else { return Ok(()) };
    let mut protect = Command::new("ssh-keygen");
    protect
        .args(["-p", "-a", "1", "-P", "", "-N", "open sesame", "-f", "ann"])
        .current_dir(fixture.dir());
    ensure!(protect.output()?.status.success());
    require_signatures(&fixture, 0)?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let push = fixture.push(&fixture.release(&Recipe::good("release-1"))?, policy()).await?;
    wait_for_unsigned_hold(&mut fixture, "0 of 2 people signed").await?;

    // util-linux's `script` provides the terminal.
    let cli = fixture.fleet.cli();
    let mut script = tokio::process::Command::new("script");
    let command_line =
        format!("\"$PROGRAM\" {}", sign_command(&fixture, &format!("r{}", push.rollout), "ann"));
    script
        .args(["-q", "-e", "-c", &command_line, "/dev/null"])
        .env_clear()
        .env("PATH", env::var("PATH")?);
    script.envs(cli.get_envs().filter_map(|(name, value)| Some((name, value?))));
    script.env("PROGRAM", cli.get_program()).env("DISPLAY", ":0");
    script.env("SSH_ASKPASS", fixture.dir().join("not-installed"));
    let mut child =
        script.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    let (mut stdin, mut output) =
        child.stdin.take().zip(child.stdout.take()).context("missing stdin and stdout")?;
    let mut screen = Vec::new();
    for (prompt, reply) in [("type yes", "yes\n"), ("Enter passphrase", "open sesame\n")] {
        while !String::from_utf8_lossy(&screen).contains(prompt) {
            let read = timeout(WAIT_TIMEOUT, output.read_buf(&mut screen)).await??;
            ensure!(read > 0, "no {prompt:?} in {}", String::from_utf8_lossy(&screen));
        }
        stdin.write_all(reply.as_bytes()).await?;
    }
    ensure!(timeout(WAIT_TIMEOUT, child.wait()).await??.success());
    wait_for_unsigned_hold(&mut fixture, "1 of 2 people signed (ann)").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ssh-keygen"]
async fn ssh_keygen_crash_is_reported() -> Result<()> {
    let Some(mut fixture) = set_up()? else { return Ok(()) };
    // Like that of OpenSSH 8.7, this `ssh-keygen` crashes when `find-principals` finds a signer.
    let bin = fixture.dir().join("bin");
    let path = env::var("PATH")?;
    let script = format!(
        "#!/bin/sh\nPATH='{path}' ssh-keygen \"$@\" || exit\n[ \"$2\" != find-principals ] || {{ ulimit -c 0; kill -SEGV $$; }}\n"
    );
    fs::create_dir(&bin)?;
    fs::write(bin.join("ssh-keygen"), script)?;
    fs::set_permissions(bin.join("ssh-keygen"), fs::Permissions::from_mode(0o755))?;
    let mut daemon = require_signatures(&fixture, 0)?;
    daemon.environment.push(("PATH".into(), format!("{}:{path}", bin.display())));
    let reason = "it was killed by signal 11; install OpenSSH 8.8 or later";
    let output = daemon.check().await?.output;
    assert!(output.contains(reason), "{output}");

    fixture.fleet.agents[0].environment.extend(daemon.environment);
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let push = fixture.push(&fixture.release(&Recipe::good("release-1"))?, policy()).await?;
    wait_for_unsigned_hold(&mut fixture, "0 of 2 people signed").await?;
    let (code, output) = run_cli(
        &fixture,
        &[0],
        &sign_command(&fixture, &format!("r{} --yes", push.rollout), "ann"),
    )
    .await?;
    assert!(code == 5 && output.contains(reason), "{output}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ssh-keygen"]
async fn joint_push_migrates_only_after_all_signatures() -> Result<()> {
    let Some(mut fixture) = set_up()? else { return Ok(()) };
    require_signatures(&fixture, 0)?.replace(
        "[service.web]",
        "[service.worker]\ncommand = ['bin/worker', '600']\n[service.web]",
    )?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    tests::wait_for_output(
        &fixture,
        "cluster show",
        &format!("level {}", model::fleet::SUPPORTED_LEVEL),
    )
    .await?;
    let source = fixture.release(&Recipe::good("one"))?;
    fs::copy("/bin/sleep", format!("{source}/bin/worker"))?;
    run_ok(&fixture, &[0], &format!("push {source} --service worker --service web")).await?;
    tests::wait_for_output(&fixture, "status worker", "it is the turn of web").await?;
    wait_for_unsigned_hold(&mut fixture, "0 of 2 people signed").await?;
    let status = fixture.fleet.status_of(0).await?;
    let rollout = web(&status).and_then(|web| web.active.as_ref()).context("missing rollout")?.id;
    for key in ["ann", "bob"] {
        assert_eq!(fixture.migration_count("one"), 0);
        run_ok(
            &fixture,
            &[0],
            &sign_command(&fixture, &format!("r{rollout} --service web --yes"), key),
        )
        .await?;
    }
    poll_until("the migration has run", async || {
        (fixture.migration_count("one") == 1).then_some(())
    })
    .await
}
