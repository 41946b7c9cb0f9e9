//! Fits a status to the terminal, and draws it from the top left corner.
//!
//! Absolute cursor positions stay correct after a resize or a stray key. No terminal mode is set,
//! so none needs restoring after a signal.

use api::{
    v1::{Availability, StatusResponse},
    view::State,
};

use crate::render::{
    holds, hosts, lay_out, live,
    paint::{columns, truncate},
    status::{self, RenderOptions},
};

const HOME: &str = "\x1b[H";
const ERASE_REST_OF_LINE: &str = "\x1b[K";
const ERASE_BELOW: &str = "\x1b[J";
/// The footer, and the cursor's row below it.
const RESERVED_ROWS: usize = 2;

/// The order in which lines get room on a screen that is too small.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    Header,
    BusyService,
    Hold,
    QuietService,
    Notice,
    Host,
}

/// Scrolls the terminal's content into its history, so that nothing is overwritten.
pub(super) fn make_room() {
    live::write(&"\n".repeat(live::size().1.saturating_sub(1)));
}

pub(super) fn draw(
    status: &StatusResponse,
    warning: Option<&str>,
    updated: &str,
    options: RenderOptions,
) {
    let (width, height) = live::size();
    let options = RenderOptions { width: Some(width), ..options };
    // A list of many unreachable agents must not fill the screen.
    let mut lines =
        warning.map(|warning| split(&truncate(warning, 2 * width), width)).unwrap_or_default();
    let room = height.saturating_sub(RESERVED_ROWS + total_rows(&lines, width));
    let detailed = split(&status::status(status, options), width);
    let fits = total_rows(&detailed, width) <= room;
    lines.extend(if fits {
        detailed
    } else {
        most_important(&summary(status, options), width, room)
    });
    let note = if fits { "" } else { "shortened to fit; " };
    lines.push(
        options.paint.faint(&truncate(&format!("{note}updated {updated}; Ctrl-C to quit"), width)),
    );

    let mut text = HOME.to_owned();
    for line in &lines {
        // After a full row the cursor is still on its last character, which would be erased.
        let is_full = columns(line) == rows(line, width) * width;
        text.extend([line.as_str(), if is_full { "" } else { ERASE_REST_OF_LINE }, "\n"]);
    }
    live::write(&(text + ERASE_BELOW));
}

/// The status without details, with the worst services and hosts first.
fn summary(status: &StatusResponse, options: RenderOptions) -> Vec<(Priority, String)> {
    let options = RenderOptions { detailed: false, ..options };
    let mut parts = vec![
        (Priority::Header, status::header(status, options)),
        (Priority::Notice, status::notices(status, options)),
    ];
    let mut services: Vec<_> =
        status.with_system().map(|it| (status.state_of(it), it.clone())).collect();
    services.sort_by_key(|(state, _)| *state);
    for (state, mut service) in services {
        service
            .hosts
            .sort_by_key(|host| (host.change.is_none(), host.availability() == Availability::In));
        let mut host_lines = String::new();
        let mut hold_lines = String::new();
        hosts::lines(&service, options, &mut host_lines);
        holds::lines(&service.holds, options, &mut hold_lines);
        status::advice(&service, options, &mut hold_lines);
        let priority =
            if state < State::Stopped { Priority::BusyService } else { Priority::QuietService };
        parts.extend([
            (priority, status::headline(&service, options.paint)),
            (Priority::Host, host_lines),
            (Priority::Hold, hold_lines),
        ]);
    }
    parts
}

/// The lines that fit into `room` rows, in their original order.
fn most_important(parts: &[(Priority, String)], width: usize, mut room: usize) -> Vec<String> {
    let lines = parts
        .iter()
        .flat_map(|(priority, text)| split(text, width).into_iter().map(|line| (*priority, line)));
    let mut lines: Vec<_> = lines.enumerate().collect();
    lines.sort_by_key(|(_, (priority, _))| *priority);
    let mut kept = Vec::new();
    for (position, (_, line)) in lines {
        let Some(left) = room.checked_sub(rows(&line, width)) else { break };
        room = left;
        kept.push((position, line));
    }
    kept.sort();
    kept.into_iter().map(|(_, line)| line).collect()
}

fn split(text: &str, width: usize) -> Vec<String> {
    lay_out(text, Some(width), 4).lines().map(str::to_owned).collect()
}

/// The number of terminal rows that a line occupies. Long commands are left for the terminal to
/// wrap, so that they can be copied.
fn rows(line: &str, width: usize) -> usize {
    columns(line).div_ceil(width).max(1)
}

fn total_rows(lines: &[String], width: usize) -> usize {
    lines.iter().map(|line| rows(line, width)).sum()
}
