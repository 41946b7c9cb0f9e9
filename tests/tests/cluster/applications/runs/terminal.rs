//! A console on a terminal.

use std::{
    fs::File,
    io::{Read as _, Write as _},
};

use rustix::termios::{
    InputModes, LocalModes, OptionalActions, SpecialCodeIndex, Winsize, tcgetattr, tcsetattr,
    tcsetwinsize,
};

use super::*;

async fn wait_for_text(mut terminal: &File, text: &str) -> Result<()> {
    let mut screen = Vec::new();
    let found = poll_until(text, async || {
        // The read ends with `WouldBlock`.
        let _ = terminal.read_to_end(&mut screen);
        String::from_utf8_lossy(&screen).find(text)
    });
    found.await.map(drop).with_context(|| String::from_utf8_lossy(&screen).into_owned())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn console_gets_window_sizes_and_control_keys() -> Result<()> {
    let (fixture, _) = TestFleet::serving(1).await?;
    let pty = nix::pty::openpty(None, None)?;
    let mut terminal = &File::from(pty.master);
    rustix::io::ioctl_fionbio(terminal, true)?;
    let resize = |ws_row| {
        tcsetwinsize(&pty.slave, Winsize { ws_row, ws_col: 99, ws_xpixel: 0, ws_ypixel: 0 })
    };
    let is_raw = || tcgetattr(&pty.slave).map(|it| !it.local_modes.contains(LocalModes::ICANON));
    let console = |script| {
        let slave = || pty.slave.try_clone();
        shell(&fixture, &[], script)
            .env("TERM", "vt100")
            .stdin(slave()?)
            .stdout(slave()?)
            .stderr(slave()?)
            .spawn()
    };
    resize(31)?;
    let mut child = console(
        "trap 'stty size' WINCH; trap 'exit 9' INT; echo $TERM $(stty size); read x </dev/tty; echo got $x; while :; do sleep 0.1; done",
    )?;
    wait_for_text(terminal, "vt100 31 99").await?;
    assert!(is_raw()?);
    terminal.write_all(b"\x1ahello\r")?;
    wait_for_text(terminal, "got hello").await?;
    resize(47)?;
    signal(pid_of(&child)?, Signal::WINCH)?;
    wait_for_text(terminal, "47 99").await?;
    terminal.write_all(b"\x03")?;
    assert_eq!(timeout(WAIT_TIMEOUT, child.wait()).await??.code(), Some(9));
    assert!(!is_raw()?);

    let mut child = console("PS1=ready exec bash --norc")?;
    wait_for_text(terminal, "ready").await?;
    terminal.write_all(b"[[ $- = *m* ]] && echo job' 'control; sleep 600\r")?;
    wait_for_text(terminal, "job control").await?;
    child.kill().await?;
    wait_for_output(&fixture, "runs list", "stopped").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn console_inherits_modes_and_default_locale() -> Result<()> {
    let (fixture, _) = TestFleet::serving(1).await?;
    let pty = nix::pty::openpty(None, None)?;
    let mut terminal = &File::from(pty.master);
    rustix::io::ioctl_fionbio(terminal, true)?;
    let mut modes = tcgetattr(&pty.slave)?;
    modes.input_modes |= InputModes::IUTF8;
    modes.special_codes[SpecialCodeIndex::VERASE] = 8;
    tcsetattr(&pty.slave, OptionalActions::Now, &modes)?;
    let console = |locale, script| {
        let slave = || pty.slave.try_clone();
        shell(&fixture, &[], script)
            .env("LC_ALL", locale)
            .stdin(slave()?)
            .stdout(slave()?)
            .stderr(slave()?)
            .spawn()
    };
    let mut child = console("de_DE.utf8", "echo [$LANG]; head -n 1 | od -An -tx1")?;
    wait_for_text(terminal, "[C.UTF-8]").await?;
    terminal.write_all("é\x08ë\r".as_bytes())?;
    wait_for_text(terminal, "\n c3 ab 0a").await?;
    timeout(WAIT_TIMEOUT, child.wait()).await??;

    timeout(WAIT_TIMEOUT, console("de_DE.ISO-8859-1", "echo [$LANG]")?.wait()).await??;
    wait_for_text(terminal, "[]").await?;

    let source = fixture.release(&Recipe::good("two"))?;
    fs::write(format!("{source}/deployinator.toml"), "[environment]\nLANG = 'POSIX'")?;
    assert_eq!(
        fixture
            .watch(&fixture.push(&source, tests::policy()).await?)
            .wait_for_end()
            .await?
            .exit_code,
        0
    );
    timeout(WAIT_TIMEOUT, console("de_DE.UTF-8", "echo [$LANG]")?.wait()).await??;
    wait_for_text(terminal, "[POSIX]").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn console_follows_the_shells_job_control() -> Result<()> {
    let (fixture, _) = TestFleet::serving(1).await?;
    let pty = nix::pty::openpty(None, None)?;
    let mut terminal = &File::from(pty.master);
    rustix::io::ioctl_fionbio(terminal, true)?;
    let is_raw = || tcgetattr(&pty.slave).map(|it| !it.local_modes.contains(LocalModes::ICANON));
    let wait_for_raw_mode =
        async || poll_until("the terminal is raw", async || is_raw().ok().filter(|raw| *raw)).await;
    // Unlike bash, dash does not reset the terminal when a job is suspended. Each `read` waits for
    // the test.
    let script = r#"set -m
        "$0" run -- sh -c 'echo started; while read line; do echo "got $line"; done; exit 3' &
        echo $! > "$1"
        for step in 1 2 3; do read line; echo "shell $line"; fg; echo "fg $?"; done"#;
    let cli = fixture.fleet.cli();
    let pid_file = fixture.dir().join("pid");
    let slave = || pty.slave.try_clone();
    let mut command = Command::new("setsid");
    command.args(["--ctty", "sh", "-c", script]).arg(cli.get_program()).arg(&pid_file);
    command.envs(cli.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let _shell =
        command.stdin(slave()?).stdout(slave()?).stderr(slave()?).kill_on_drop(true).spawn()?;

    wait_for_text(terminal, "started").await?;
    assert!(!is_raw()?);
    terminal.write_all(b"one\n")?;
    wait_for_text(terminal, "shell one").await?;
    wait_for_raw_mode().await?;
    terminal.write_all(b"two\r")?;
    wait_for_text(terminal, "got two").await?;

    let pid =
        Pid::from_raw(fs::read_to_string(pid_file)?.trim().parse()?).context("missing pid")?;
    signal(pid, Signal::TSTP)?;
    wait_for_text(terminal, "fg 147").await?;
    assert!(!is_raw()?);
    let cooked = tcgetattr(&pty.slave)?;
    terminal.write_all(b"\n")?;
    wait_for_raw_mode().await?;

    signal(pid, Signal::STOP)?;
    wait_for_text(terminal, "fg 147").await?;
    tcsetattr(&pty.slave, OptionalActions::Now, &cooked)?;
    terminal.write_all(b"\n")?;
    wait_for_raw_mode().await?;
    terminal.write_all(b"\x04")?;
    wait_for_text(terminal, "fg 3").await?;
    assert!(!is_raw()?);
    Ok(())
}
