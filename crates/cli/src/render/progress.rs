//! A progress meter. It writes to stderr, to keep stdout clean.

use std::{
    io::{IsTerminal as _, Write as _},
    time::{Duration, Instant},
};

use model::StageProgress;

/// Minimum time between updates. On a terminal, each update overwrites the previous one.
const TERMINAL_INTERVAL: Duration = Duration::from_millis(200);
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Shows the progress of an operation, unless it ends within the first interval.
pub(crate) struct ProgressMeter {
    on_terminal: bool,
    last_update: Instant,
}

impl ProgressMeter {
    pub(crate) fn begin() -> Self {
        Self { on_terminal: std::io::stderr().is_terminal(), last_update: Instant::now() }
    }

    /// Erases the meter's line, before other output.
    pub(crate) fn clear() {
        if std::io::stderr().is_terminal() {
            write("\r\x1b[K");
        }
    }

    /// Shows byte progress after a `verb` such as "uploaded".
    pub(crate) fn show(&mut self, verb: &str, progress: StageProgress) {
        let bar = if self.on_terminal { bar(progress) } else { String::new() };
        self.show_message(&format!("{bar}{}", format_bytes(verb, progress)));
    }

    /// Shows a message without a progress bar.
    pub(crate) fn show_message(&mut self, text: &str) {
        if self.last_update.elapsed()
            < if self.on_terminal { TERMINAL_INTERVAL } else { LOG_INTERVAL }
        {
            return;
        }
        self.last_update = Instant::now();
        let text = if self.on_terminal { format!("\r\x1b[K{text}") } else { format!("{text}\n") };
        write(&text);
    }
}

impl Drop for ProgressMeter {
    fn drop(&mut self) {
        Self::clear();
    }
}

fn bar(StageProgress { bytes_done, bytes, .. }: StageProgress) -> String {
    const WIDTH: usize = 24;
    let filled = (bytes_done.min(bytes).saturating_mul(WIDTH as u64)).checked_div(bytes);
    filled.map(|filled| format!("[{:WIDTH$}] ", "=".repeat(filled as usize))).unwrap_or_default()
}

fn format_bytes(verb: &str, StageProgress { bytes_done, bytes, .. }: StageProgress) -> String {
    let megabytes = |bytes: u64| bytes as f64 / 1e6;
    let total = if bytes == 0 { String::new() } else { format!(" of {:.1}", megabytes(bytes)) };
    format!("{verb} {:.1}{total} MB", megabytes(bytes_done))
}

fn write(text: &str) {
    let mut out = std::io::stderr().lock();
    // There is nowhere to report a failed write.
    let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_values_are_omitted() {
        let progress =
            |bytes| StageProgress { bytes_done: 1_500_000, bytes, ..StageProgress::default() };
        assert_eq!(format_bytes("packed", progress(2_000_000)), "packed 1.5 of 2.0 MB");
        assert_eq!(format_bytes("fetched", progress(0)), "fetched 1.5 MB");
        assert_eq!([3_000_000, 0].map(progress).map(bar), ["[============            ] ", ""]);
    }
}
