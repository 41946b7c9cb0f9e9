//! A live view at the bottom of the terminal. It is redrawn in place, while other lines scroll
//! above it.

use std::{io::Write as _, os::fd::AsFd};

use rustix::termios::tcgetwinsize;

use super::paint::{columns, has_command, truncate};

/// Used if the terminal does not report its size.
const DEFAULT_WIDTH: usize = 100;

/// The frame that is currently on screen.
#[derive(Debug, Default)]
pub(crate) struct Live {
    frame: String,
    drawn_rows: usize,
}

impl Live {
    /// Prints a line above the live view.
    pub(crate) fn print_above(&mut self, line: &str) {
        let text = format!("{}{line}\n", self.erase());
        let frame = self.paint();
        write(&format!("{text}{frame}"));
    }

    /// Replaces the current frame.
    pub(crate) fn draw(&mut self, frame: &str) {
        if self.frame == frame {
            return;
        }
        let erase = self.erase();
        frame.clone_into(&mut self.frame);
        let frame = self.paint();
        write(&format!("{erase}{frame}"));
    }

    /// Stops redrawing, and leaves the last frame on screen.
    pub(crate) fn end_live_view(&mut self) {
        self.frame.clear();
        self.drawn_rows = 0;
    }

    fn erase(&mut self) -> String {
        let up = std::mem::take(&mut self.drawn_rows);
        if up == 0 { String::new() } else { format!("\x1b[{up}A\x1b[J") }
    }

    fn paint(&mut self) -> String {
        let (width, height) = size();
        let mut text = String::new();
        self.drawn_rows = 0;
        for line in self.frame.lines() {
            // Let the terminal wrap a command, so that it can still be pasted.
            let line = if has_command(line) { line.to_owned() } else { truncate(line, width) };
            let rows = columns(&line).div_ceil(width).max(1);
            // A frame taller than the screen could not be erased.
            if height.saturating_sub(2) < self.drawn_rows + rows {
                break;
            }
            self.drawn_rows += rows;
            text.push_str(&line);
            text.push('\n');
        }
        text
    }
}

/// The width of stdout, if it is a terminal.
pub(super) fn width() -> Option<usize> {
    columns_of(std::io::stdout())
}

pub(super) fn columns_of(terminal: impl AsFd) -> Option<usize> {
    let size = tcgetwinsize(terminal).ok()?;
    Some(usize::from(size.ws_col)).filter(|columns| *columns != 0)
}

/// Columns and rows.
pub(super) fn size() -> (usize, usize) {
    tcgetwinsize(std::io::stdout())
        .ok()
        .filter(|size| size.ws_col != 0 && size.ws_row != 0)
        .map_or((DEFAULT_WIDTH, 50), |size| (size.ws_col.into(), size.ws_row.into()))
}

pub(super) fn write(text: &str) {
    let mut out = std::io::stdout().lock();
    // There is nowhere to report a failed write.
    let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
}
