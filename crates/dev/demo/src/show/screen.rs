//! The story's output: narration, the output of real commands, and a footer below both.
//!
//! On a terminal, a command writes to a pseudo-terminal, so it draws the same live view as for a
//! user. Its lines pass through unchanged. The footer is erased before each write and drawn again
//! after it, which would be impossible if the command wrote to the terminal itself.
//!
//! Into a pipe, commands write directly, and there is no footer and no pause.

use std::{
    cell::RefCell,
    env,
    io::{self, IsTerminal as _, Write as _},
    process::{ExitStatus, Stdio},
    time::Duration,
};

use anyhow::{Context, Result};
use nix::pty::{Winsize, openpty};
use rustix::termios::tcgetwinsize;
use tokio::{fs::File, io::AsyncReadExt as _, process::Command, time::sleep};

/// The footer's rows: an empty one, the requests, and the locks.
const FOOTER_ROWS: u16 = 3;
/// On a narrower terminal the footer would wrap, so it is left out.
const FOOTER_COLUMNS: u16 = 72;
const ERASE_BELOW: &str = "\x1b[J";

const BOLD: &str = "1";
const FAINT: &str = "2";
const RED: &str = "1;31";
const GREEN: &str = "1;32";
const YELLOW: &str = "1;33";
const CYAN: &str = "36";
const BOLD_CYAN: &str = "1;36";

/// The state of the fleet and of the load.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Footer {
    /// The revision of the newest status so far. Answers can arrive out of order.
    pub(super) revision: u64,
    pub(super) migration_lock: Option<String>,
    pub(super) upgrade_lock: Option<String>,
    /// The leader in the last status, which may be older than the kill.
    pub(super) leader: Option<String>,
    /// The host whose agent the story has killed, and not yet started again.
    pub(super) killed: Option<String>,
    pub(super) requests: u64,
    pub(super) failed: u64,
}

/// Standard output. Dropping it erases the footer.
pub(super) struct Screen {
    is_terminal: bool,
    is_colored: bool,
    footer: RefCell<Option<Footer>>,
}

impl Screen {
    pub(super) fn new() -> Self {
        let is_terminal = io::stdout().is_terminal();
        let is_colored = is_terminal && env::var_os("NO_COLOR").is_none_or(|text| text.is_empty());
        Self { is_terminal, is_colored, footer: RefCell::default() }
    }

    pub(super) fn heading(&self, text: &str) {
        self.print(&format!("\n{}", self.paint(BOLD_CYAN, &format!("▶ {text}"))));
    }

    /// Prints narration. It is marked, so that nobody takes it for the output of a command.
    pub(super) fn say(&self, text: &str) {
        let lines = text.lines().map(|line| self.paint(CYAN, &format!("# {line}")));
        self.print(&lines.collect::<Vec<_>>().join("\n"));
    }

    pub(super) fn print(&self, text: &str) {
        self.write(format!("{text}\n").as_bytes());
    }

    /// Gives a person time to read.
    pub(super) async fn pause(&self, seconds: u64) {
        if self.is_terminal {
            sleep(Duration::from_secs(seconds)).await;
        }
    }

    /// Changes the footer, which appears with the first change.
    pub(super) fn update_footer(&self, change: impl FnOnce(&mut Footer)) {
        let before = self.footer.borrow().clone();
        change(self.footer.borrow_mut().get_or_insert_default());
        if *self.footer.borrow() != before {
            self.write(b"");
        }
    }

    pub(super) fn remove_footer(&self) {
        if self.footer.take().is_some() {
            self.write(b"");
        }
    }

    /// Shows `line` behind a prompt, and runs `command`.
    pub(super) async fn run(&self, line: &str, mut command: Command) -> Result<ExitStatus> {
        self.print(&format!("\n{} {}", self.paint(GREEN, "$"), self.paint(BOLD, line)));
        // In its own process group, the command does not get Ctrl-C, which would fail the story
        // before the demo has noticed the signal.
        command.stdin(Stdio::null()).process_group(0);
        if !self.is_terminal {
            return Ok(command.status().await?);
        }

        let (ws_col, rows) = size();
        let ws_row = rows.saturating_sub(FOOTER_ROWS);
        let pty = openpty(&Winsize { ws_row, ws_col, ws_xpixel: 0, ws_ypixel: 0 }, None)
            .context("open a pseudo-terminal")?;
        let mut child = command.stdout(pty.slave.try_clone()?).stderr(pty.slave).spawn()?;
        // Reading ends only when our copies of the command's end are closed too.
        drop(command);
        self.relay(File::from_std(pty.master.into())).await;
        Ok(child.wait().await?)
    }

    /// Copies whole lines, so that the footer never lands inside a line or an escape sequence.
    async fn relay(&self, mut output: File) {
        let mut pending = Vec::new();
        // Linux reports the end of a pseudo-terminal's output as an error.
        while let Ok(1..) = output.read_buf(&mut pending).await {
            if let Some(end) = pending.iter().rposition(|byte| *byte == b'\n') {
                self.write(pending.drain(..=end).as_slice());
            }
            pending.reserve(4096);
        }
        self.write(&pending);
    }

    /// Writes above the footer, in one piece so that the footer does not flicker.
    fn write(&self, text: &[u8]) {
        let mut bytes = text.to_vec();
        if self.is_terminal {
            let footer = self.footer.borrow();
            let footer = footer.as_ref().filter(|_| size().0 >= FOOTER_COLUMNS);
            let footer = footer.map(|footer| self.render(footer)).unwrap_or_default();
            bytes = [ERASE_BELOW.as_bytes(), text, footer.as_bytes()].concat();
        }
        let mut stdout = io::stdout().lock();
        // Without a reader, the story still has to reach its end, where it stops the fleet.
        let _ = stdout.write_all(&bytes).and_then(|()| stdout.flush());
    }

    /// Draws the footer below the cursor, and moves the cursor back.
    fn render(&self, footer: &Footer) -> String {
        let holder = |host: &Option<String>| match host {
            Some(host) => self.paint(YELLOW, &format!("{host:4}")),
            None => self.paint(FAINT, "free"),
        };
        let leader = match &footer.leader {
            Some(leader) if footer.leader != footer.killed => self.paint(BOLD, leader),
            _ => self.paint(RED, "none"),
        };
        let killed = footer.killed.as_ref().map(|host| format!("   killed: {host}"));
        let locks = format!(
            "migration lock: {}   upgrade lock: {}   leader: {leader}{}",
            holder(&footer.migration_lock),
            holder(&footer.upgrade_lock),
            killed.map(|text| self.paint(RED, &text)).unwrap_or_default()
        );

        let requests = failed_requests(footer.failed, footer.requests);
        let rule = "─".repeat(usize::from(FOOTER_COLUMNS).saturating_sub(requests.len() + 11));
        let requests = self.paint(if footer.failed == 0 { GREEN } else { RED }, &requests);
        let left = self.paint(FAINT, "── demo:");
        let right = self.paint(FAINT, &rule);
        format!("\n{left} {requests} {right}\n{locks}\r\x1b[{}A", FOOTER_ROWS - 1)
    }

    fn paint(&self, style: &str, text: &str) -> String {
        if self.is_colored { format!("\x1b[{style}m{text}\x1b[0m") } else { text.to_owned() }
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        self.remove_footer();
    }
}

/// For example "0 of 4,545 requests failed".
pub(super) fn failed_requests(failed: u64, requests: u64) -> String {
    format!("{} of {} requests failed", with_commas(failed), with_commas(requests))
}

fn with_commas(number: u64) -> String {
    match number {
        0..1000 => number.to_string(),
        _ => format!("{},{:03}", with_commas(number / 1000), number % 1000),
    }
}

/// The terminal's columns and rows, or 80 and 24 if it reports none.
fn size() -> (u16, u16) {
    let size = tcgetwinsize(io::stdout()).ok().filter(|size| size.ws_col > 0 && size.ws_row > 0);
    size.map_or((80, 24), |size| (size.ws_col, size.ws_row))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_have_thousands_separators() {
        assert_eq!(failed_requests(0, 999), "0 of 999 requests failed");
        assert_eq!(failed_requests(1000, 1_004_045), "1,000 of 1,004,045 requests failed");
    }

    #[test]
    fn footer_fits_its_columns_and_names_no_killed_leader() {
        let screen = Screen { is_terminal: false, is_colored: false, footer: RefCell::default() };
        let footer = Footer {
            upgrade_lock: Some("h1".to_owned()),
            leader: Some("h3".to_owned()),
            killed: Some("h3".to_owned()),
            requests: 123_456,
            ..Footer::default()
        };

        let text = screen.render(&footer);

        let lines: Vec<&str> = text.split_once('\r').unwrap().0.split('\n').collect();
        assert_eq!(lines.len(), usize::from(FOOTER_ROWS));
        assert!(lines.iter().all(|line| line.chars().count() < usize::from(FOOTER_COLUMNS)));
        assert!(lines[2].ends_with("upgrade lock: h1     leader: none   killed: h3"), "{text}");
    }
}
