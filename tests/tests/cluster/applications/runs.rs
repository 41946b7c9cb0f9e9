//! `run` and `runs`.

mod access;
mod local;
mod suspension;
mod terminal;

use std::{fs, path::Path, process::Stdio};

use anyhow::{Context, Result};
use demo::releases::Recipe;
use rustix::process::{Pid, Signal};
use tests::{
    AgentCommand, TestFleet, WAIT_TIMEOUT, expect_exit, poll_until, run_ok, signal, wait_for_output,
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    process::{Child, Command},
    time::timeout,
};

fn shell(fixture: &TestFleet, options: &[&str], script: &str) -> Command {
    let mut command = Command::from(fixture.fleet.cli());
    command.args(["run", "--service", "web"]).args(options).args(["--", "sh", "-c", script]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    command
}

async fn first_line(child: &mut Child) -> Result<String> {
    let mut lines = BufReader::new(child.stdout.as_mut().context("missing stdout")?).lines();
    timeout(WAIT_TIMEOUT, lines.next_line()).await??.context("missing line")
}

async fn detach(fixture: &TestFleet, script: &str) -> Result<String> {
    let output = timeout(WAIT_TIMEOUT, shell(fixture, &["--detach"], script).output()).await??;
    assert!(output.status.success(), "{output:?}");
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

fn pid_of(child: &Child) -> Result<Pid> {
    child.id().and_then(|pid| Pid::from_raw(pid.cast_signed())).context("missing pid")
}

async fn wait_for_exit(pid: &str) -> Result<()> {
    poll_until("the process exits", async || {
        fs::read_link(Path::new("/proc").join(pid).join("exe")).err()
    })
    .await
    .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn run_forwards_streams_and_exit_code() -> Result<()> {
    let fixture = TestFleet::formed(2).await?;
    expect_exit(&fixture, &[], 0, "run -- true", (5, "no current release")).await?;
    fixture.serve(&Recipe::good("one")).await?;
    let script = "sleep 600 & cat; echo $DEPLOYINATOR_HOST $(cat NAME) >&2; exit 42";
    let mut child = shell(&fixture, &["--host", "h2"], script).spawn()?;
    let data: Vec<u8> = (0..=255).cycle().take(5 << 20).collect();
    let mut input = child.stdin.take().context("missing stdin")?;
    let sent = data.clone();
    tokio::spawn(async move { input.write_all(&sent).await });
    let output = timeout(WAIT_TIMEOUT, child.wait_with_output()).await??;
    assert_eq!((output.status.code(), str::from_utf8(&output.stderr)?), (Some(42), "h2 one\n"));
    assert!(output.stdout == data);

    for (script, code) in [("head -c 1", 0), ("kill -KILL $$", 137)] {
        let mut endless = shell(&fixture, &[], script);
        endless.stdin(fs::File::open("/dev/zero")?);
        assert_eq!(timeout(WAIT_TIMEOUT, endless.output()).await??.status.code(), Some(code));
    }
    for (arguments, expected) in [
        ("run --detach -- bin/missing", (5, "bin/missing: No such file")),
        ("run --host h9 -- true", (5, "h9 is not a host of web")),
        ("runs logs h2.0", (5, "no such run")),
        ("runs list", (0, "exit code 42")),
    ] {
        println!("{}", expect_exit(&fixture, &[], 0, arguments, expected).await?);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn lost_connection_stops_command_without_eof() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(1).await?;
    let committed = fixture.dir().join("committed");
    for lost in ["cli", "agent"] {
        let mut child =
            shell(&fixture, &[], &format!("echo $$; cat && touch {committed:?}")).spawn()?;
        let _input = child.stdin.take();
        let pid = first_line(&mut child).await?;
        if lost == "cli" {
            child.kill().await?;
        } else {
            fixture.fleet.kill(0)?;
            assert_eq!(timeout(WAIT_TIMEOUT, child.wait()).await??.code(), Some(69));
        }
        wait_for_exit(&pid).await?;
        assert!(!committed.exists(), "{lost}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn detached_run_survives_restart_and_pins_release() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(1).await?;
    let link = fixture.fleet.agents[0].state.join("current/web");
    let pinned = fs::read_link(&link)?;
    let gate = fixture.dir().join("gate");
    let id =
        detach(&fixture, &format!("until [ -e {gate:?} ]; do sleep 0.1; done; cat NAME; exit 7"))
            .await?;
    fixture.fleet.kill(0)?;
    AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config)
        .replace("[store]", "[store]\nkeep_releases = 2")?;
    fixture.fleet.start(0)?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&Recipe::good("two")).await?;
    let newer = fs::read_link(&link)?;
    for name in ["three", "four", "five"] {
        fixture.serve(&Recipe::good(name)).await?;
    }
    poll_until("a newer release is collected", async || fs::metadata(&newer).err()).await?;
    expect_exit(&fixture, &[], 0, &format!("runs logs {id}"), (75, "still running")).await?;
    fs::write(gate, "")?;
    expect_exit(&fixture, &[], 0, &format!("runs logs {id} --follow"), (7, "release-1")).await?;
    fixture.serve(&Recipe::good("six")).await?;
    poll_until("its release is collected", async || fs::metadata(&pinned).err()).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn stopped_or_unobserved_run_is_not_a_success() -> Result<()> {
    let (fixture, _) = TestFleet::serving(1).await?;
    for expected in [(130, "was stopped"), (69, "no recorded result")] {
        let id = detach(&fixture, "trap 'exit 0' TERM; echo $PPID is the keeper; sleep 600 & wait")
            .await?;
        let output = wait_for_output(&fixture, &format!("runs logs {id}"), "is the keeper").await?;
        if expected.0 == 69 {
            let keeper = output.split(' ').next().context("missing pid")?;
            signal(Pid::from_raw(keeper.parse()?).context("missing pid")?, Signal::KILL)?;
            wait_for_exit(keeper).await?;
        }
        run_ok(&fixture, &[0], &format!("runs stop {id}")).await?;
        expect_exit(&fixture, &[], 0, &format!("runs logs {id}"), expected).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn detached_output_is_limited() -> Result<()> {
    let mut fixture = TestFleet::with_service_config(1, "log_limit_bytes = 65536\n").await?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&Recipe::good("one")).await?;
    let id = detach(&fixture, "seq 200000").await?;
    wait_for_output(&fixture, "runs list", "exit code 0").await?;
    let output = run_ok(&fixture, &[0], &format!("runs logs {id}")).await?;
    assert!(output.len() < 66_000 && output.contains("\n200000\n") && !output.contains('\0'));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn drained_host_runs_a_command_without_a_leader() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    run_ok(&fixture, &[0], "hosts drain h1 --wait").await?;
    fixture.fleet.kill(1)?;
    fixture.fleet.kill(2)?;
    fixture.wait_at(0, "there is no leader", |status| status.stale).await?;
    expect_exit(&fixture, &[], 0, "run --host h1 -- cat NAME", (0, "release-1")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn no_stdin_leaves_the_input_to_the_caller() -> Result<()> {
    let (fixture, _) = TestFleet::serving(1).await?;
    let (unread, mut input) = std::io::pipe()?;
    std::io::Write::write_all(&mut input, b"next line\n")?;
    let output = shell(&fixture, &["-n"], "cat; echo ended").stdin(unread.try_clone()?).output();
    assert_eq!(timeout(WAIT_TIMEOUT, output).await??.stdout, b"ended\n");
    drop(input);
    assert_eq!(std::io::read_to_string(unread)?, "next line\n");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn closed_stdout_ends_follow_but_not_the_command() -> Result<()> {
    let (fixture, _) = TestFleet::serving(1).await?;
    let script = "echo $$; exec sleep 600";
    let mut logs = Command::from(fixture.fleet.cli());
    logs.args(["runs", "logs", &detach(&fixture, script).await?, "--follow"])
        .stdout(Stdio::piped())
        .kill_on_drop(true);
    let mut logs = logs.spawn()?;
    let pid = first_line(&mut logs).await?;
    logs.stdout = None;
    assert_eq!(timeout(WAIT_TIMEOUT, logs.wait()).await??.code(), Some(1));
    // The detached command must still be running: signalling it would fail otherwise.
    signal(Pid::from_raw(pid.parse()?).context("missing pid")?, Signal::TERM)?;
    wait_for_exit(&pid).await?;

    // An attached command runs to its end although stdout is closed, as with `ssh`. It sleeps for
    // longer than `runs logs` takes to give up on a closed stdout.
    let mut attached = shell(&fixture, &[], "echo $$; sleep 3").spawn()?;
    first_line(&mut attached).await?;
    attached.stdout = None;
    assert_eq!(timeout(WAIT_TIMEOUT, attached.wait()).await??.code(), Some(0));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn small_pieces_of_input_wait_for_a_busy_command() -> Result<()> {
    const BACKLOG: usize = 400_000;
    const PIECES: usize = 5000;

    let (fixture, _) = TestFleet::serving(1).await?;
    let sent = fixture.dir().join("sent");
    let script = format!("echo started; until [ -e {sent:?} ]; do sleep 0.1; done; wc -c");
    let mut child = shell(&fixture, &[], &script).spawn()?;
    first_line(&mut child).await?;
    let mut input = child.stdin.take().context("missing stdin")?;
    input.write_all(&vec![0; BACKLOG]).await?;
    for _ in 0..PIECES {
        input.write_all(b"x").await?;
        // The pause gives each byte a frame of its own.
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    }
    drop(input);
    fs::write(&sent, "")?;
    let output = timeout(WAIT_TIMEOUT, child.wait_with_output()).await??;
    assert_eq!(
        str::from_utf8(&output.stdout)?.trim(),
        (BACKLOG + PIECES).to_string(),
        "{output:?}"
    );
    Ok(())
}
