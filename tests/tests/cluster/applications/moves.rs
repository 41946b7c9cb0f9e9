//! The commands `data save`, `data restore` and `data move`.

mod old_copies;
mod old_disks;
mod restores;
mod saves;
mod writer;

use std::{fs, os::unix::fs::PermissionsExt as _, path::PathBuf, process::Stdio};

use anyhow::{Context, Result, ensure};
use api::v1::StatusResponse;
use demo::fleet::BESIDE_PORT;
use rustix::process::{Pid, Signal};
use tests::{
    AgentCommand, TestFleet, WAIT_TIMEOUT, expect_exit, poll_until, run_cli, run_ok,
    wait_for_output,
};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::{Child, Command},
    time::timeout,
};

use self::writer::Writer;

const NOTES: &str =
    "command = ['python3', 'notebook.py']\nprobe = { kind = 'tcp' }\ndata = 'exclusive'";
/// A service that does not start while it has the file `broken`.
const IDLE: &str = "command = ['sh', '-c', 'test ! -e storage/broken && exec sleep 1000']\n\
                    probe = { kind = 'command', command = ['test', '!', '-e', 'storage/broken'] }";

/// Deploys `web` on h1, and then adds h2.
async fn start(mut fixture: TestFleet, keys: &str) -> Result<TestFleet> {
    fixture.fleet.add()?;
    for agent in &fixture.fleet.agents {
        AgentCommand::new(fixture.agent_program(), &agent.config)
            .replace("probe = { kind = \"http\", path = \"/healthz\" }", "")?;
    }
    fixture.fleet.start(0)?;
    wait_for_output(&fixture, "cluster show", &format!("level {}", model::fleet::SUPPORTED_LEVEL))
        .await?;
    wait_for_output(&fixture, "status web --details", "h1").await?;
    fixture.set_policy("").await?;
    push(&fixture, "one", keys).await?;

    fixture.fleet.start(1)?;
    let has_joined = |status: &StatusResponse| {
        // Until it has the release, h2 does not know its folders.
        tests::host(status, "h2")
            .is_some_and(|it| (it.stands_by && !it.staged.is_empty()) || it.current.is_some())
    };
    fixture.wait_at(0, "h2 has joined", has_joined).await?;
    Ok(fixture)
}

async fn push(fixture: &TestFleet, name: &str, keys: &str) -> Result<()> {
    let root = fixture.dir().join(name);
    fs::create_dir(&root)?;
    fs::write(root.join("notebook.py"), include_str!("moves/notebook.py"))?;
    let manifest =
        format!("# {name}\nversion = 1\n[service.web]\npersistent = ['storage']\n{keys}");
    fs::write(root.join("deployinator.toml"), manifest)?;
    run_ok(fixture, &[0], &format!("push {} --wait", root.display())).await.map(drop)
}

fn stored(fixture: &TestFleet, host: usize, file: &str) -> PathBuf {
    fixture.fleet.agents[host].state.join("data/web/storage").join(file)
}

/// A command that runs in the test's directory.
fn cli(fixture: &TestFleet, arguments: &str) -> Command {
    let mut command = Command::from(fixture.fleet.cli());
    command.args(arguments.split(' ')).current_dir(fixture.dir()).kill_on_drop(true);
    command.env("XDG_CONFIG_HOME", fixture.dir()).stdin(Stdio::null());
    command
}

/// Starts a command, and returns when it has printed `text`.
async fn run_until(fixture: &TestFleet, arguments: &str, text: &str) -> Result<Child> {
    let mut child = cli(fixture, arguments).stdout(Stdio::piped()).spawn()?;
    read_until(&mut child, text).await.context(arguments.to_owned())?;
    Ok(child)
}

async fn read_until(child: &mut Child, text: &str) -> Result<()> {
    let mut lines = BufReader::new(child.stdout.as_mut().context("missing output")?).lines();
    loop {
        let line = timeout(WAIT_TIMEOUT, lines.next_line()).await??;
        if line.with_context(|| format!("the command did not print {text:?}"))?.contains(text) {
            return Ok(());
        }
    }
}

/// Runs the `data` commands that a message suggests.
async fn follow_advice(fixture: &TestFleet, message: &str) -> Result<()> {
    for command in message.split('`').filter_map(|it| it.strip_prefix("deployinator data ")) {
        let mut command = cli(fixture, &format!("data {command} --yes"));
        let output = timeout(WAIT_TIMEOUT, command.output()).await??;
        ensure!(output.status.success(), "{command:?}: {output:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs python3"]
async fn confirmed_writes_survive_push_rollback_and_move() -> Result<()> {
    let beside = format!("beside = {BESIDE_PORT}\n");
    let fixture = start(TestFleet::with_service_config(1, &beside).await?, NOTES).await?;
    let writer = Writer::start(&fixture);
    writer.assert_nothing_lost().await?;

    push(&fixture, "two", NOTES).await?;
    writer.assert_nothing_lost().await?;
    for command in
        ["rollback web --wait", "data move web --to h2 --yes", "data move web --to h1 --yes"]
    {
        run_ok(&fixture, &[0], command).await?;
        writer.assert_nothing_lost().await.context(command)?;
    }
    Ok(())
}

#[derive(Debug, Clone, Copy)]
enum Victim {
    Command,
    Source,
    Target,
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs python3"]
async fn repeating_an_interrupted_move_finishes_it() -> Result<()> {
    let mut fixture = start(TestFleet::headless(1, "")?, NOTES).await?;
    // More than the connections buffer, so that a copy can be interrupted.
    fs::write(stored(&fixture, 0, "large"), vec![1; 30 << 20])?;
    let writer = Writer::start(&fixture);
    let cases = ["to stop", "receiving", "taking over", "moved"].into_iter().flat_map(|step| {
        [Victim::Command, Victim::Source, Victim::Target].map(|victim| (step, victim))
    });

    for (round, (step, victim)) in cases.enumerate() {
        println!("killing the {victim:?} at {step:?}");
        let source = round % 2;
        let target = 1 - source;
        let to = fixture.fleet.agents[target].host.clone();
        let command = format!("data move web --to {to} --yes");
        let mut child = run_until(&fixture, &command, step).await?;
        let mut restart = |host| fixture.fleet.kill(host).and_then(|_| fixture.fleet.start(host));
        match victim {
            Victim::Command => child.start_kill()?,
            Victim::Source => restart(source)?,
            Victim::Target => restart(target)?,
        }
        timeout(WAIT_TIMEOUT, child.wait()).await??;
        writer.wait_for_writes().await?;

        // An agent refuses while it is starting, or still ending the interrupted transfer.
        let repeat = async || run_cli(&fixture, &[0], &command).await.ok().filter(|it| it.0 == 0);
        poll_until("the move succeeds", repeat).await?;
        writer.assert_nothing_lost().await?;
        let status = fixture.fleet.status().await?;
        assert_eq!(tests::web(&status).and_then(|web| web.data_host.clone()), Some(to));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn save_and_restore_overwrite_nothing() -> Result<()> {
    let fixture = start(TestFleet::headless(1, "")?, &format!("{IDLE}\ndata = 'one-host'")).await?;
    let expect = async |command: &str, result| expect_exit(&fixture, &[], 0, command, result).await;
    let photo = stored(&fixture, 0, "photo");
    fs::write(&photo, "first")?;
    let backups = fixture.dir().join("backups");
    fs::create_dir(&backups)?;
    let archive = backups.join("web.tar");
    let save = format!("data save --to {} --yes", archive.display());

    expect(save.trim_end_matches(" --yes"), (64, "this stops web on h1")).await?;
    expect(&save, (0, "h1 is in service")).await?;
    assert_eq!(archive.metadata()?.permissions().mode() & 0o777, 0o600);
    expect(&save, (64, "already exists")).await?;
    let piped = cli(&fixture, "data save --to - --live --output json").output().await?;
    // The first two blocks have the label, with the time of the save. The checksum covers them too.
    let contents = |archive: &[u8]| {
        let checksum = archive.len() - 2048;
        [&archive[1024..checksum], &archive[checksum + 512..]].concat()
    };
    let label = api::archive::Label::read(&piped.stdout);
    assert!(
        label.is_some() && contents(&piped.stdout) == contents(&fs::read(&archive)?),
        "standard output should have only the archive"
    );
    assert!(String::from_utf8(piped.stderr)?.contains(r#""verb":"data save""#));

    fs::write(&photo, "second")?;
    let output = expect("data restore --empty --yes", (0, "h1 is in service")).await?;
    let kept =
        output.lines().find_map(|it| it.split_once(" folder as ")).context("missing path")?.1;
    assert_eq!(fs::read_to_string(format!("{kept}/photo"))?, "second");
    assert!(!photo.exists());
    let mut restore = cli(&fixture, "data restore --from - --yes");
    assert!(restore.stdin(fs::File::open(&archive)?).output().await?.status.success());
    assert_eq!(fs::read_to_string(&photo)?, "first");

    expect("data restore --empty --host h2 --yes", (5, "h1 has the data")).await?;
    expect("data move --to h3 --yes", (5, "`deployinator setup root@h3 --service web`")).await?;

    // Too large to be saved before the signal.
    fs::File::create(stored(&fixture, 0, "large"))?.set_len(1 << 30)?;
    let mut child = run_until(&fixture, "data save --to backups/new --yes", "to stop").await?;
    let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    tests::signal(pid.context("missing pid")?, Signal::TERM)?;
    child.wait().await?;
    assert_eq!(fs::read_dir(&backups)?.count(), 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn restore_fails_if_the_service_does_not_start() -> Result<()> {
    let fixture = start(TestFleet::headless(1, "")?, &format!("{IDLE}\ndata = 'one-host'")).await?;
    let expect = async |command: &str, result| expect_exit(&fixture, &[], 0, command, result).await;
    let archive = fixture.dir().join("web.tar").display().to_string();
    fixture.set_policy("deadlines.healthy = '5s'").await?;
    run_ok(&fixture, &[0], "stop web --reason test --wait --yes").await?;
    fs::write(stored(&fixture, 0, "broken"), "")?;
    expect(&format!("data save --to {archive} --yes"), (0, "stays stopped")).await?;
    fs::remove_file(stored(&fixture, 0, "broken"))?;
    run_ok(&fixture, &[0], "start web --wait").await?;

    expect(&format!("data restore --from {archive} --yes"), (1, "does not start")).await?;
    expect("data restore --empty --yes", (5, "`deployinator stop web")).await?;
    run_ok(&fixture, &[0], "stop web --reason test --wait --yes").await?;
    expect("data restore --empty --yes", (0, "`deployinator start web`")).await?;
    run_ok(&fixture, &[0], "start web --wait").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn advice_of_hosts_remove_keeps_the_data() -> Result<()> {
    for mode in ["per-host", "exclusive"] {
        let keys = format!("{IDLE}\ndata = '{mode}'");
        let mut fixture = start(TestFleet::headless(1, "")?, &keys).await?;
        fs::write(stored(&fixture, 0, "photo"), "")?;
        let (_, output) = run_cli(&fixture, &[0], "hosts remove h2 --reason test").await?;
        assert!(!output.contains("only h2 has"), "{output}");

        let remove = "hosts remove h1 --reason test";
        let advice = expect_exit(&fixture, &[], 0, remove, (64, "data/web/storage")).await?;
        follow_advice(&fixture, &advice).await?;
        fs::rename(stored(&fixture, 1, "photo"), stored(&fixture, 1, "renamed"))?;

        follow_advice(&fixture, "deployinator data save --host h2 --live --to FILE").await?;
        fixture.fleet.destroy_host(1)?;
        wait_for_output(&fixture, "status web", "unreachable").await?;
        let advice = run_ok(&fixture, &[0], "hosts remove h2 --reason test --yes").await?;
        follow_advice(&fixture, &advice).await?;
        assert!(stored(&fixture, 0, "renamed").exists(), "{advice}");
    }
    Ok(())
}
