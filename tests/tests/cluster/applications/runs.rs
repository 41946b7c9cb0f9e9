//! `run` and `runs`.

mod access;
mod local;
mod suspension;
mod terminal;

use std::{fs, path::Path, process::Stdio};

use anyhow::{Context, Result};
use demo::releases::Recipe;
use rustix::process::{Pid, Signal};
use tests::{OneDaemon, PATIENCE, Stage, done, ends_with, says, signal, within};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    process::{Child, Command},
    time::timeout,
};

fn shell(stage: &Stage, options: &[&str], script: &str) -> Command {
    let mut command = Command::from(stage.fleet.cli());
    command.args(["run", "--service", "web"]).args(options).args(["--", "sh", "-c", script]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    command
}

async fn first_line(child: &mut Child) -> Result<String> {
    let mut lines = BufReader::new(child.stdout.as_mut().context("its output")?).lines();
    timeout(PATIENCE, lines.next_line()).await??.context("a line")
}

async fn detach(stage: &Stage, script: &str) -> Result<String> {
    let output = timeout(PATIENCE, shell(stage, &["--detach"], script).output()).await??;
    assert!(output.status.success(), "{output:?}");
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

fn pid_of(child: &Child) -> Result<Pid> {
    child.id().and_then(|pid| Pid::from_raw(pid.cast_signed())).context("a pid")
}

async fn exits(pid: &str) -> Result<()> {
    within("the process exits", async || fs::read_link(Path::new("/proc").join(pid).join("exe")).err())
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_and_exit_codes_pass_through_on_the_chosen_host() -> Result<()> {
    let stage = Stage::formed(2).await?;
    ends_with(&stage, &[], 0, "run -- true", (5, "no current release")).await?;
    stage.serve(&Recipe::good("one")).await?;
    let script = "sleep 600 & cat; echo $DEPLOYINATOR_HOST $(cat NAME) >&2; exit 42";
    let mut child = shell(&stage, &["--host", "h2"], script).spawn()?;
    let data: Vec<u8> = (0..=255).cycle().take(5 << 20).collect();
    let mut input = child.stdin.take().context("its input")?;
    let sent = data.clone();
    tokio::spawn(async move { input.write_all(&sent).await });
    let output = timeout(PATIENCE, child.wait_with_output()).await??;
    assert_eq!((output.status.code(), str::from_utf8(&output.stderr)?), (Some(42), "h2 one\n"));
    assert!(output.stdout == data);

    for (script, code) in [("head -c 1", 0), ("kill -KILL $$", 137)] {
        let mut endless = shell(&stage, &[], script);
        endless.stdin(fs::File::open("/dev/zero")?);
        assert_eq!(timeout(PATIENCE, endless.output()).await??.status.code(), Some(code));
    }
    for (arguments, end) in [
        ("run --detach -- bin/missing", (5, "bin/missing: No such file")),
        ("run --host h9 -- true", (5, "h9 is not a host of web")),
        ("runs logs h2.0", (5, "no such run")),
        ("runs list", (0, "exit code 42")),
    ] {
        println!("{}", ends_with(&stage, &[], 0, arguments, end).await?);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_lost_connection_stops_the_command_without_ending_its_input() -> Result<()> {
    let (mut stage, _) = Stage::serving(1).await?;
    let committed = stage.dir().join("committed");
    for lost in ["cli", "agent"] {
        let mut child = shell(&stage, &[], &format!("echo $$; cat && touch {committed:?}")).spawn()?;
        let _input = child.stdin.take();
        let pid = first_line(&mut child).await?;
        if lost == "cli" {
            child.kill().await?;
        } else {
            stage.fleet.kill(0)?;
            assert_eq!(timeout(PATIENCE, child.wait()).await??.code(), Some(69));
        }
        exits(&pid).await?;
        assert!(!committed.exists(), "{lost}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_detached_command_survives_the_agent_and_rollouts_and_pins_its_release() -> Result<()> {
    let (mut stage, _) = Stage::serving(1).await?;
    let link = stage.fleet.agents[0].state.join("current/web");
    let pinned = fs::read_link(&link)?;
    let gate = stage.dir().join("gate");
    let id = detach(&stage, &format!("until [ -e {gate:?} ]; do sleep 0.1; done; cat NAME; exit 7")).await?;
    stage.fleet.kill(0)?;
    OneDaemon::new(stage.agent_program(), &stage.fleet.agents[0].config)
        .replace("[store]", "[store]\nkeep_releases = 2")?;
    stage.fleet.start(0)?;
    stage.fleet.formed().await?;
    stage.serve(&Recipe::good("two")).await?;
    let newer = fs::read_link(&link)?;
    for name in ["three", "four", "five"] {
        stage.serve(&Recipe::good(name)).await?;
    }
    within("a newer release is collected", async || fs::metadata(&newer).err()).await?;
    ends_with(&stage, &[], 0, &format!("runs logs {id}"), (75, "still running")).await?;
    fs::write(gate, "")?;
    ends_with(&stage, &[], 0, &format!("runs logs {id} --follow"), (7, "release-1")).await?;
    stage.serve(&Recipe::good("six")).await?;
    within("its release is collected", async || fs::metadata(&pinned).err()).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_stopped_or_unobserved_command_never_counts_as_success() -> Result<()> {
    let (stage, _) = Stage::serving(1).await?;
    for end in [(130, "was stopped"), (69, "no recorded result")] {
        let id = detach(&stage, "trap 'exit 0' TERM; echo $PPID is the keeper; sleep 600 & wait").await?;
        let output = says(&stage, &format!("runs logs {id}"), "is the keeper").await?;
        if end.0 == 69 {
            let keeper = output.split(' ').next().context("a pid")?;
            signal(Pid::from_raw(keeper.parse()?).context("a pid")?, Signal::KILL)?;
            exits(keeper).await?;
        }
        done(&stage, &[0], &format!("runs stop {id}")).await?;
        ends_with(&stage, &[], 0, &format!("runs logs {id}"), end).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn detached_output_is_limited() -> Result<()> {
    let mut stage = Stage::set_with(1, "log_limit_bytes = 65536\n").await?;
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    stage.serve(&Recipe::good("one")).await?;
    let id = detach(&stage, "seq 200000").await?;
    says(&stage, "runs list", "exit code 0").await?;
    let output = done(&stage, &[0], &format!("runs logs {id}")).await?;
    assert!(output.len() < 66_000 && output.contains("\n200000\n") && !output.contains('\0'));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_drained_host_runs_a_command_without_a_leader() -> Result<()> {
    let (mut stage, _) = Stage::serving(3).await?;
    done(&stage, &[0], "hosts drain h1 --wait").await?;
    stage.fleet.kill(1)?;
    stage.fleet.kill(2)?;
    stage.wait_at(0, "there is no leader", |status| status.stale).await?;
    ends_with(&stage, &[], 0, "run --host h1 -- cat NAME", (0, "release-1")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn no_stdin_leaves_the_input_to_the_caller() -> Result<()> {
    let (stage, _) = Stage::serving(1).await?;
    let (unread, mut input) = std::io::pipe()?;
    std::io::Write::write_all(&mut input, b"next line\n")?;
    let output = shell(&stage, &["-n"], "cat; echo ended").stdin(unread.try_clone()?).output();
    assert_eq!(timeout(PATIENCE, output).await??.stdout, b"ended\n");
    drop(input);
    assert_eq!(std::io::read_to_string(unread)?, "next line\n");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_quiet_command_is_not_followed_after_its_reader_has_left() -> Result<()> {
    let (stage, _) = Stage::serving(1).await?;
    let script = "echo $$; exec sleep 600";
    let mut logs = Command::from(stage.fleet.cli());
    logs.args(["runs", "logs", &detach(&stage, script).await?, "--follow"])
        .stdout(Stdio::piped())
        .kill_on_drop(true);
    let mut logs = logs.spawn()?;
    let pid = first_line(&mut logs).await?;
    logs.stdout = None;
    assert_eq!(timeout(PATIENCE, logs.wait()).await??.code(), Some(1));
    // It is still running, or this would fail.
    signal(Pid::from_raw(pid.parse()?).context("a pid")?, Signal::TERM)?;
    exits(&pid).await?;

    // An attached command finishes, as with `ssh`. It outlasts the time after which `runs logs` gives up.
    let mut attached = shell(&stage, &[], "echo $$; sleep 3").spawn()?;
    first_line(&mut attached).await?;
    attached.stdout = None;
    assert_eq!(timeout(PATIENCE, attached.wait()).await??.code(), Some(0));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn small_pieces_of_input_wait_for_a_busy_command() -> Result<()> {
    const BACKLOG: usize = 400_000;
    const PIECES: usize = 5000;

    let (stage, _) = Stage::serving(1).await?;
    let sent = stage.dir().join("sent");
    let script = format!("echo started; until [ -e {sent:?} ]; do sleep 0.1; done; wc -c");
    let mut child = shell(&stage, &[], &script).spawn()?;
    first_line(&mut child).await?;
    let mut input = child.stdin.take().context("its input")?;
    input.write_all(&vec![0; BACKLOG]).await?;
    for _ in 0..PIECES {
        input.write_all(b"x").await?;
        // The pause gives each byte a frame of its own.
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    }
    drop(input);
    fs::write(&sent, "")?;
    let output = timeout(PATIENCE, child.wait_with_output()).await??;
    assert_eq!(str::from_utf8(&output.stdout)?.trim(), (BACKLOG + PIECES).to_string(), "{output:?}");
    Ok(())
}
