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
use tests::{OneDaemon, PATIENCE, Stage, answer, done, hold, policy, skipped, typed, web, within};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::timeout,
};

/// One host, not started, and keys of which all but eve's may sign. None without `ssh-keygen`.
fn stage() -> Result<Option<Stage>> {
    let stage = Stage::headless(1, "")?;
    for key in ["ann", "bob", "eve"] {
        let mut command = Command::new("ssh-keygen");
        match command.args(["-q", "-t", "ed25519", "-N", "", "-f", key]).current_dir(stage.dir()).status() {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                skipped("this machine has no ssh-keygen");
                return Ok(None);
            }
            ended => ensure!(ended?.success(), "make a key"),
        }
    }
    let public = |file| fs::read_to_string(stage.dir().join(file));
    let signers = stage.dir().join("signers");
    fs::write(&signers, format!("ann {}bob {}", public("ann.pub")?, public("bob.pub")?))?;
    fs::set_permissions(signers, fs::Permissions::from_mode(0o644))?;
    Ok(Some(stage))
}

fn require(stage: &Stage, host: usize) -> Result<OneDaemon> {
    let daemon = OneDaemon::new(stage.agent_program(), &stage.fleet.agents[host].config);
    let signers = stage.dir().join("signers");
    daemon.replace(
        "[service.web]",
        &format!("[service.web]\nsignatures = {{ people = 2, signers = {signers:?} }}"),
    )?;
    Ok(daemon)
}

fn sign(stage: &Stage, what: &str, key: &str) -> String {
    format!("sign {what} --key {}", stage.dir().join(key).display())
}

async fn waits(stage: &mut Stage, words: &str) -> Result<()> {
    let says = |status: &v1::StatusResponse| {
        hold(status, "unsigned").is_some_and(|hold| {
            hold.text.contains(words) && hold.ends_when.contains("`deployinator sign dir-")
        }) && web(status).is_some_and(|web| web.quarantine.is_empty())
    };
    stage.fleet.wait_for(words, PATIENCE, says).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_push_waits_for_two_people_and_a_reboot_does_not() -> Result<()> {
    let Some(mut stage) = stage()? else { return Ok(()) };
    let mut daemon = require(&stage, 0)?;
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    let push = stage.push(&stage.release(&Recipe::good("release-1"))?, policy()).await?;
    waits(&mut stage, "0 of 2 people signed").await?;
    let rollout = format!("r{} --yes", push.rollout);
    let ip = stage.fleet.agents[0].address.ip();

    let (code, said) = typed(&stage, &[0], &sign(&stage, "--service web", "bob")).await?;
    assert!(
        code == 64 && said.contains("cluster demo\n  service web\n  release dir-"),
        "not confirmed: {said}"
    );
    let (code, said) = typed(&stage, &[0], &sign(&stage, &rollout, "eve")).await?;
    assert!(code == 5 && said.contains("not among the signers"), "{said}");
    let log = fs::read_to_string(&stage.fleet.agents[0].log)?;
    assert!(log.contains(r#""result":"refused: h1 does not accept the signature"#), "{log}");
    done(&stage, &[0], &sign(&stage, &format!("{rollout} --content other"), "bob")).await?;
    done(&stage, &[0], &sign(&stage, &rollout, "ann")).await?;
    waits(&mut stage, "1 of 2 people signed (ann); a signature does not count: it is for other content")
        .await?;
    assert!(stage.migrations_of("release-1") == 0 && answer(ip).await.is_err());

    done(&stage, &[0], &sign(&stage, &rollout, "bob")).await?;
    assert_eq!(stage.watch(&push).ended().await?.exit_code, 0);
    assert_eq!(stage.migrations_of("release-1"), 1);
    assert!(!daemon.checks().await?.said.contains("signature"));
    daemon.environment.push(("PATH".into(), stage.dir().display().to_string()));
    assert!(daemon.checks().await?.said.contains("run ssh-keygen"));

    fs::remove_file(stage.dir().join("signers"))?;
    stage.reboot(0)?;
    within("it serves again", async || answer(ip).await.ok()).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ssh-keygen"]
async fn what_a_host_ran_before_counts_there_and_a_new_host_needs_signatures() -> Result<()> {
    let Some(mut stage) = stage()? else { return Ok(()) };
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    let first = stage.serve(&Recipe::good("release-1")).await?.release.unwrap_or_default().id;
    stage.serve(&Recipe::good("release-2")).await?;
    // Accepted, as this host has no signers yet: the new host has to see through it.
    let what = format!("{first} --yes");
    done(&stage, &[0], &sign(&stage, &what, "eve")).await?;

    let said = require(&stage, 0)?.checks().await?.said;
    assert!(said.contains("a new host needs signatures"), "{said}");
    stage.reboot(0)?;
    stage.fleet.formed().await?;
    done(&stage, &[0], "rollback --wait").await?;

    done(&stage, &[0], &sign(&stage, &what, "ann")).await?;
    let new = stage.fleet.add()?;
    require(&stage, new)?;
    stage.fleet.start(new)?;
    waits(&mut stage, "h2 needs more signatures: 1 of 2 people signed (ann); a signature does not count")
        .await?;
    assert!(answer(stage.fleet.agents[new].address.ip()).await.is_err());
    done(&stage, &[new], &sign(&stage, &what, "bob")).await?;
    stage.all_on(&first).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ssh-keygen"]
async fn one_person_with_two_keys_counts_once_and_a_host_without_the_rule_is_named() -> Result<()> {
    let Some(mut stage) = stage()? else { return Ok(()) };
    let public = |file| fs::read_to_string(stage.dir().join(file));
    let laptop = public("ann.pub")?;
    let desk = public("eve.pub")?;
    fs::write(stage.dir().join("signers"), format!("ann@home {laptop}ann@work {laptop}ann@work {desk}"))?;
    stage.fleet.add()?;
    ensure!(require(&stage, 0)?.checks().await?.said.contains("lets only 1 sign"));
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    tests::says(&stage, "status", "h2: runs unsigned releases of web").await?;
    let push = stage.push(&stage.release(&Recipe::good("release-1"))?, policy()).await?;
    waits(&mut stage, "0 of 2").await?;
    for key in ["ann", "eve"] {
        done(&stage, &[0], &sign(&stage, &format!("r{} --yes", push.rollout), key)).await?;
    }
    waits(&mut stage, "ann@work is the same person as ann@home").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ssh-keygen"]
async fn on_a_desktop_the_passphrase_is_asked_for_at_the_terminal() -> Result<()> {
    let Some(mut stage) = stage()? else { return Ok(()) };
    let mut protect = Command::new("ssh-keygen");
    protect.args(["-p", "-a", "1", "-P", "", "-N", "open sesame", "-f", "ann"]).current_dir(stage.dir());
    ensure!(protect.output()?.status.success());
    require(&stage, 0)?;
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    let push = stage.push(&stage.release(&Recipe::good("release-1"))?, policy()).await?;
    waits(&mut stage, "0 of 2 people signed").await?;

    // util-linux's `script` provides the terminal.
    let cli = stage.fleet.cli();
    let mut script = tokio::process::Command::new("script");
    let typed = format!("\"$PROGRAM\" {}", sign(&stage, &format!("r{}", push.rollout), "ann"));
    script.args(["-q", "-e", "-c", &typed, "/dev/null"]).env_clear().env("PATH", env::var("PATH")?);
    script.envs(cli.get_envs().filter_map(|(name, value)| Some((name, value?))));
    script.env("PROGRAM", cli.get_program()).env("DISPLAY", ":0");
    script.env("SSH_ASKPASS", stage.dir().join("not-installed"));
    let mut child = script.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    let (mut keys, mut output) = child.stdin.take().zip(child.stdout.take()).context("its pipes")?;
    let mut screen = Vec::new();
    for (prompt, reply) in [("type yes", "yes\n"), ("Enter passphrase", "open sesame\n")] {
        while !String::from_utf8_lossy(&screen).contains(prompt) {
            let read = timeout(PATIENCE, output.read_buf(&mut screen)).await??;
            ensure!(read > 0, "no {prompt:?} in {}", String::from_utf8_lossy(&screen));
        }
        keys.write_all(reply.as_bytes()).await?;
    }
    ensure!(timeout(PATIENCE, child.wait()).await??.success());
    waits(&mut stage, "1 of 2 people signed (ann)").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ssh-keygen"]
async fn a_crash_of_ssh_keygen_is_reported_as_such() -> Result<()> {
    let Some(mut stage) = stage()? else { return Ok(()) };
    // Like OpenSSH 8.7, it crashes where it would find the signer.
    let bin = stage.dir().join("bin");
    let path = env::var("PATH")?;
    let script = format!(
        "#!/bin/sh\nPATH='{path}' ssh-keygen \"$@\" || exit\n[ \"$2\" != find-principals ] || {{ ulimit -c 0; kill -SEGV $$; }}\n"
    );
    fs::create_dir(&bin)?;
    fs::write(bin.join("ssh-keygen"), script)?;
    fs::set_permissions(bin.join("ssh-keygen"), fs::Permissions::from_mode(0o755))?;
    let mut daemon = require(&stage, 0)?;
    daemon.environment.push(("PATH".into(), format!("{}:{path}", bin.display())));
    let reason = "it was killed by signal 11; install OpenSSH 8.8 or later";
    let said = daemon.checks().await?.said;
    assert!(said.contains(reason), "{said}");

    stage.fleet.agents[0].environment.extend(daemon.environment);
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    let push = stage.push(&stage.release(&Recipe::good("release-1"))?, policy()).await?;
    waits(&mut stage, "0 of 2 people signed").await?;
    let (code, said) = typed(&stage, &[0], &sign(&stage, &format!("r{} --yes", push.rollout), "ann")).await?;
    assert!(code == 5 && said.contains(reason), "{said}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ssh-keygen"]
async fn a_joint_push_does_not_migrate_until_each_service_has_its_signatures() -> Result<()> {
    let Some(mut stage) = stage()? else { return Ok(()) };
    require(&stage, 0)?
        .replace("[service.web]", "[service.worker]\ncommand = ['bin/worker', '600']\n[service.web]")?;
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    tests::says(&stage, "cluster show", &format!("level {}", model::fleet::SUPPORTED_LEVEL)).await?;
    let source = stage.release(&Recipe::good("one"))?;
    fs::copy("/bin/sleep", format!("{source}/bin/worker"))?;
    done(&stage, &[0], &format!("push {source} --service worker --service web")).await?;
    tests::says(&stage, "status worker", "web goes first").await?;
    waits(&mut stage, "0 of 2 people signed").await?;
    let status = stage.fleet.status_of(0).await?;
    let rollout = web(&status).and_then(|web| web.active.as_ref()).context("a rollout")?.id;
    for key in ["ann", "bob"] {
        assert_eq!(stage.migrations_of("one"), 0);
        done(&stage, &[0], &sign(&stage, &format!("r{rollout} --service web --yes"), key)).await?;
    }
    within("the migration has run", async || (stage.migrations_of("one") == 1).then_some(())).await
}
