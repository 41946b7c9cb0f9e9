//! A console on a terminal.

use std::{
    fs::File,
    io::{Read as _, Write as _},
};

use rustix::termios::{LocalModes, Winsize, tcgetattr, tcsetwinsize};

use super::*;

async fn shows(mut terminal: &File, text: &str) -> Result<()> {
    let mut screen = Vec::new();
    let found = within(text, async || {
        // The read ends with `WouldBlock`.
        let _ = terminal.read_to_end(&mut screen);
        String::from_utf8_lossy(&screen).find(text)
    });
    found.await.map(drop).with_context(|| String::from_utf8_lossy(&screen).into_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_console_gets_window_sizes_and_control_keys() -> Result<()> {
    let (stage, _) = Stage::serving(1).await?;
    let pty = nix::pty::openpty(None, None)?;
    let mut terminal = &File::from(pty.master);
    rustix::io::ioctl_fionbio(terminal, true)?;
    let resize =
        |ws_row| tcsetwinsize(&pty.slave, Winsize { ws_row, ws_col: 99, ws_xpixel: 0, ws_ypixel: 0 });
    let is_raw = || tcgetattr(&pty.slave).map(|it| !it.local_modes.contains(LocalModes::ICANON));
    let console = |script| {
        let end = || pty.slave.try_clone();
        shell(&stage, &[], script).env("TERM", "vt100").stdin(end()?).stdout(end()?).stderr(end()?).spawn()
    };
    resize(31)?;
    let mut child = console(
        "trap 'stty size' WINCH; trap 'exit 9' INT; echo $TERM $(stty size); read x </dev/tty; echo got $x; while :; do sleep 0.1; done",
    )?;
    shows(terminal, "vt100 31 99").await?;
    assert!(is_raw()?);
    terminal.write_all(b"\x1ahello\r")?;
    shows(terminal, "got hello").await?;
    resize(47)?;
    signal(child.id().and_then(|pid| Pid::from_raw(pid.cast_signed())).context("a pid")?, Signal::WINCH)?;
    shows(terminal, "47 99").await?;
    terminal.write_all(b"\x03")?;
    assert_eq!(timeout(PATIENCE, child.wait()).await??.code(), Some(9));
    assert!(!is_raw()?);

    let mut child = console("PS1=ready exec bash --norc")?;
    shows(terminal, "ready").await?;
    terminal.write_all(b"[[ $- = *m* ]] && echo job' 'control; sleep 600\r")?;
    shows(terminal, "job control").await?;
    child.kill().await?;
    says(&stage, "runs list", "stopped").await.map(drop)
}
