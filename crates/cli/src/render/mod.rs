//! Text and JSON output.

mod access;
mod aftermath;
pub(crate) mod audience;
mod cluster;
mod database;
mod dates;
mod deploy;
mod done;
mod event_filter;
mod failure_output;
mod fleets;
mod gates;
mod health;
mod history;
mod holds;
mod hosts;
mod hosts_list;
mod json;
mod live;
mod locks;
mod logs;
mod migrations;
mod paint;
mod policies;
mod preview;
mod probation;
mod progress;
mod quarantine;
mod recovery;
mod rollback;
mod runs;
mod secrets;
mod stale;
mod status;
mod status_feed;
pub(crate) mod stdout;
mod system;
mod table;
mod text;
mod timeline;
mod ui;
mod watch;

use std::{
    io::{IsTerminal as _, Write as _},
    path::PathBuf,
};

use api::{
    application::Names,
    format as ids,
    v1::{ClusterShowResponse, HistoryResponse, PreviewPushResponse, PushResponse, StatusResponse},
};
use model::{HostId, RolloutId, ServiceName, output};
use provision::saved_fleets::SavedFleet;
use serde_json::{Value, json};

use self::{
    audience::{advise, advise_json},
    live::Live,
    paint::Paint,
};
pub(crate) use self::{
    audience::{set_fleet_name, set_fleet_options},
    database::{
        backup_line, contract_line, contract_remedy, contract_report, database_lines, schema_line,
    },
    done::Done,
    failure_output::failure_with_output,
    gates::{frozen_by, gate_line},
    hosts_list::host_summary,
    ids::{prefix, short},
    locks::{Lock, locks_of},
    logs::timestamp,
    migrations::migration_line,
    policies::{changes, file as policy_file},
    progress::ProgressMeter,
    recovery::{BackupResult, RecoveryResult, describe_backup, describe_data_loss},
    status_feed::StatusFeed,
    text::{date, host_phase, join_truncated},
};
use crate::{
    args::{Color, Output},
    failure::Failure,
};

/// Redacts, sanitizes and wraps a line for stderr.
pub(crate) fn format_for_stderr(line: &str) -> String {
    let line = output::sanitize_lines(&output::redact(line));
    output::without_commands(&lay_out(&line, live::columns_of(std::io::stderr()), 4)).into_owned()
}

/// Shortens ids. On a terminal, also wraps lines and puts each suggested command on its own line.
fn lay_out(text: &str, width: Option<usize>, indent: usize) -> String {
    paint::copyable(&paint::wrap(&ids::shortened(text), width, indent), width)
}

/// Prints a warning to standard error.
pub(crate) fn warn(text: &str) {
    to_stderr(&format_for_stderr(&format!("warning: {text}")));
}

/// Prints a line to standard error. Unlike `eprintln!`, it does not panic if the pipe is closed.
pub(crate) fn to_stderr(line: &str) {
    let _ = writeln!(std::io::stderr(), "{line}");
}

/// The result of `pack`.
pub(crate) struct PackResult {
    pub(crate) path: PathBuf,
    pub(crate) packed: dirstore::Packed,
}

/// Prints command output: coloured text with a live view on a terminal, plain text in a pipe, or
/// one JSON object per line.
pub(crate) struct Printer {
    json: bool,
    /// Whether `--details` was given.
    pub(crate) details: bool,
    paint: Paint,
    live: Option<Live>,
    columns: logs::Columns,
    closed: bool,
    /// Whether events name their service, as in the watch of a joint push.
    names_services: bool,
    pub(crate) names: Names,
    days: dates::DayHeadings,
    /// Omits progress, and prints only notices and results.
    pub(crate) is_quiet: bool,
    /// The gate holds that a watch has printed and that still apply, by service and text.
    announced: Vec<(String, String)>,
    deploy: deploy::DeployProgress,
}

impl Printer {
    pub(crate) fn new(output: Output, color: Color) -> Self {
        let terminal = std::io::stdout().is_terminal();
        let colored = match color {
            Color::Auto => {
                terminal && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
            }
            Color::Always => true,
            Color::Never => false,
        };
        let json = output == Output::Json;
        let live = (terminal && !json).then(Live::default);
        Self {
            json,
            details: false,
            paint: Paint { colored },
            live,
            columns: logs::Columns::default(),
            closed: false,
            names_services: false,
            names: Names::default(),
            days: dates::DayHeadings::default(),
            is_quiet: false,
            announced: Vec::new(),
            deploy: deploy::DeployProgress::new(),
        }
    }

    pub(crate) fn with_details(self, details: bool) -> Self {
        Self { details, ..self }
    }

    /// A second printer with the same options.
    pub(crate) fn another(&self) -> Self {
        let output = if self.json { Output::Json } else { Output::Text };
        Self { paint: self.paint, is_quiet: self.is_quiet, ..Self::new(output, Color::Never) }
    }

    /// Prints a progress line. On a terminal, continuation lines are indented by `indent`.
    fn wrapped_line(&mut self, text: &str, indent: usize) {
        self.line(&lay_out(&self.with_commits(text), live::width().filter(|_| !self.json), indent));
    }

    fn with_commits(&self, text: &str) -> String {
        if self.details || self.json { text.to_owned() } else { self.names.apply(text) }
    }

    fn line(&mut self, text: &str) {
        if let Some(live) = &mut self.live {
            live.print_above(text);
        } else {
            self.write(text);
        }
    }

    /// Records a write error instead of failing, so that a closed pipe does not hide the result of
    /// a command.
    fn write(&mut self, text: &str) {
        let text =
            if self.json { output::sanitize_json(text) } else { output::without_commands(text) };
        self.closed |= !stdout::write(format!("{text}\n").as_bytes());
    }

    /// Whether a write to stdout has failed.
    pub(crate) fn is_closed(&self) -> bool {
        self.closed
    }

    /// Prints a result as JSON or as text.
    fn print(&mut self, json: impl FnOnce() -> Value, text: impl FnOnce(Paint) -> String) {
        let text = if self.json {
            advise_json(json()).to_string()
        } else {
            lay_out(&text(self.paint), live::width(), 4)
        };
        self.write(text.trim_end());
    }

    pub(crate) fn holds(&mut self, holds: &[(&str, &str)]) {
        let object = |(name, summary): &(&str, &str)| json!({ "name": name, "says": summary });
        let line = |(name, summary): &(&str, &str)| format!("{name:<24}{summary}");
        let text = || holds.iter().map(line).collect::<Vec<_>>().join("\n");
        self.print(|| json!({ "holds": holds.iter().map(object).collect::<Vec<_>>() }), |_| text());
    }

    pub(crate) fn hold_help(&mut self, hold: &str, text: &str) {
        self.print(|| json!({ "name": hold, "text": text }), |_| text.to_owned());
    }

    pub(crate) fn status(&mut self, status: &StatusResponse, all: bool) {
        let options = status::RenderOptions { width: live::width(), ..self.status_options(all) };
        self.print(|| json::status(status), |_| status::status(status, options));
    }

    fn status_options(&self, all: bool) -> status::RenderOptions {
        let summary = !self.details && !all;
        status::RenderOptions { paint: self.paint, width: None, all, detailed: true, summary }
    }

    /// A summary has at most `limit` rows, unless that is 0.
    pub(crate) fn history(&mut self, history: &HistoryResponse, limit: u32) {
        let details = self.details;
        self.print(
            || json::history(history),
            |paint| history::history(history, details, limit, paint),
        );
    }

    pub(crate) fn hosts(&mut self, cluster: &ClusterShowResponse, status: &StatusResponse) {
        self.print(
            || json::hosts(cluster, status),
            |paint| hosts_list::hosts(cluster, status, paint, live::width()),
        );
    }

    pub(crate) fn locks(&mut self, status: &StatusResponse) {
        self.print(|| locks::json(status), |paint| locks::text(status, paint));
    }

    /// Prints `empty_message` if there are no migrations.
    pub(crate) fn migrations(&mut self, status: &StatusResponse, empty_message: &str) {
        let details = self.details;
        self.print(
            || json::migrations(status),
            |paint| migrations::migrations(status, empty_message, details, paint),
        );
    }

    pub(crate) fn schemas(&mut self, status: &StatusResponse) {
        self.print(|| json::schemas(status), |paint| database::schemas(status, paint));
    }

    pub(crate) fn quarantine(&mut self, status: &StatusResponse) {
        self.print(|| json::quarantine(status), |paint| quarantine::quarantine(status, paint));
    }

    pub(crate) fn cluster(&mut self, cluster: &ClusterShowResponse) {
        self.print(|| json::cluster(cluster), |paint| cluster::cluster(cluster, paint));
    }

    /// Text output is only the path, so that scripts can pass it to the next command.
    pub(crate) fn packed(&mut self, result: &PackResult) {
        let PackResult { path, packed } = result;
        let dirstore::Packed { sha256, bytes, release } = packed;
        let file = path.display().to_string();
        let json = json!({ "item": "archive", "file": file, "sha256": sha256, "bytes": bytes, "release": release });
        self.write(&if self.json { json.to_string() } else { file });
    }

    pub(crate) fn backup(&mut self, saved: &BackupResult) {
        self.print(
            || json::backup(&saved.metadata, &saved.path.display().to_string()),
            |paint| recovery::backup_text(saved, paint),
        );
    }

    pub(crate) fn recovery(&mut self, result: &RecoveryResult) {
        self.print(
            || json::recovery(&result.recovery, result.responding, &recovery::next_steps(result)),
            |paint| recovery::recovery_text(result, paint),
        );
    }

    /// Prints the saved fleets, and marks the default.
    pub(crate) fn fleets(
        &mut self,
        fleets: &[(Result<SavedFleet, Failure>, String)],
        default_fleet: Option<&str>,
    ) {
        self.print(
            || fleets::json(fleets, default_fleet),
            |paint| fleets::text(fleets, default_fleet, paint),
        );
    }

    pub(crate) fn done(&mut self, done: &Done) {
        self.print(|| done.json(), |paint| done.text(paint));
    }

    /// Prints the file without wrapping its lines.
    pub(crate) fn fleet_file(&mut self, text: &str) {
        match self.json {
            true => self.write(&json!({ "file": text }).to_string()),
            false => self.write(text.trim_end()),
        }
    }

    /// Prints the reason why a host has not reached the awaited state.
    pub(crate) fn pending(&mut self, host: &str, service: &str, why: &str) {
        if self.is_quiet {
            return;
        }
        let host = Some(host).filter(|host| !host.is_empty());
        let json = || json!({ "item": "waits", "host": host, "service": service, "text": why });
        let subject = host.map_or(service.to_owned(), |host| format!("{host} {service}"));
        self.print(json, |paint| format!("{subject}: {}", paint.busy(why)));
    }

    /// Reports that a host, or a whole service if `host` is `None`, has reached the awaited state.
    pub(crate) fn reached(&mut self, host: Option<&HostId>, services: &[ServiceName], state: &str) {
        if self.is_quiet {
            return;
        }
        let json =
            || json!({ "item": "reached", "host": host, "services": services, "state": state });
        let subject = host
            .map(HostId::as_str)
            .or(services.first().map(ServiceName::as_str))
            .unwrap_or_default();
        let label = if state == "parked" { "drained" } else { state };
        self.print(json, |paint| format!("{subject} is {}", paint.good(label)));
    }

    pub(crate) fn preview(&mut self, response: &PreviewPushResponse) {
        self.print(|| json::preview(response), |paint| preview::text(response, paint));
    }

    pub(crate) fn rollout_started(
        &mut self,
        services: &[ServiceName],
        pushed: &PushResponse,
        waits: bool,
    ) {
        self.omit_routine_events(services);
        self.deploy.target.clone_from(&pushed.release);
        self.deploy.timeline.includes_request = !pushed.joined;
        pushed.warnings.iter().for_each(|warning| warn(warning));
        if self.json {
            self.write(&advise_json(json::rollout_started(services, pushed)).to_string());
        } else {
            self.wrapped_line(&text::rollout_started(services, pushed, waits), 2);
        }
    }

    /// Prints a progress message. JSON output omits it.
    pub(crate) fn progress(&mut self, text: &str) {
        if !self.json && !self.is_quiet {
            self.wrapped_line(text, 4);
        }
    }

    /// Like [`Self::progress`], but with JSON output the message goes to stderr.
    pub(crate) fn notice(&mut self, text: &str) {
        if self.json { warn(text) } else { self.wrapped_line(text, 4) }
    }

    /// Reports that all hosts already run the pushed release.
    pub(crate) fn already_deployed(&mut self, service: &ServiceName, pushed: &PushResponse) {
        let release = pushed.release.as_ref().map_or("this release", |release| &release.id);
        let text = format!(
            "{service} already runs {release}: {} has completed, nothing to do",
            RolloutId(pushed.rollout)
        );
        self.wrapped_line(&text, 4);
    }

    /// Ends the live view, leaving its last frame on screen.
    pub(crate) fn end_live_view(&mut self) {
        if let Some(live) = &mut self.live {
            live.end_live_view();
        }
    }
}
