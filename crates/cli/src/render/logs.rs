//! The output of `logs`. Each line is prefixed with its origin.

use std::{collections::BTreeSet, fmt::Write as _};

use api::{
    Attempt, LogKey, WaitNotice, enum_label,
    v1::{LogGap, LogHost, LogLine, LogLines, LogStream},
};
use chrono::{DateTime, SecondsFormat};
use model::{ServiceName, output::sanitize};
use serde_json::json;

use super::{
    Printer,
    ids::short,
    json::{log_gap, log_lines},
    paint::{Paint, pad},
    to_stderr,
};

const TIME_WIDTH: usize = 24;
const RELEASE_WIDTH: usize = 12;
const ATTEMPT_WIDTH: usize = 4;
const KIND_WIDTH: usize = 8;

/// Layout state that keeps labels aligned: the widest service and host names, and the hosts with
/// several instances.
#[derive(Debug, Default)]
pub(super) struct Columns {
    service: usize,
    host: usize,
    multi_instance: BTreeSet<(ServiceName, String)>,
    shows_times: bool,
    /// The date of the last line with a short prefix.
    day: String,
}

/// A time in RFC 3339: "2026-11-21T14:03:59.120Z".
pub(crate) fn timestamp(at_ms: u64) -> String {
    let time = i64::try_from(at_ms).ok().and_then(DateTime::from_timestamp_millis);
    time.map_or_else(|| "-".to_owned(), |time| time.to_rfc3339_opts(SecondsFormat::Millis, true))
}

impl Printer {
    pub(crate) fn show_log_times(&mut self) {
        self.columns.shows_times = true;
    }

    pub(crate) fn align_log_services(&mut self, services: &[ServiceName]) {
        self.columns.service = services.iter().map(|it| it.as_str().len()).max().unwrap_or(0);
    }

    pub(crate) fn log_lines(&mut self, service: &ServiceName, batch: &LogLines) {
        let mut text = String::new();
        if self.json {
            for line in log_lines(service.as_str(), batch) {
                let _ = writeln!(text, "{line}");
            }
        } else if self.has_short_log_prefix() {
            text = self.columns.short_lines(service, batch, self.paint);
        } else {
            let label = self.columns.label(service, batch, self.paint);
            for line in &batch.lines {
                let time = self.columns.time(line.at_ms, line.estimated, self.paint);
                let _ =
                    writeln!(text, "{time}{label} {}", line_text(line, batch.restored, self.paint));
            }
        }
        self.write(text.trim_end_matches('\n'));
    }

    /// Scripts rely on the columns of piped lines.
    fn has_short_log_prefix(&self) -> bool {
        self.live.is_some() && !self.details
    }

    pub(crate) fn log_gap(&mut self, service: &ServiceName, gap: &LogGap) {
        let text = if self.json {
            log_gap(service.as_str(), gap).to_string()
        } else {
            let log_key = gap.from.clone().unwrap_or_default().log_key();
            let time = if self.has_short_log_prefix() {
                String::new()
            } else {
                self.columns.time(None, false, self.paint)
            };
            let name = pad(service.as_str(), self.columns.service);
            format!(
                "{time}{name} {} {}",
                self.columns.host(service, &log_key),
                self.paint.bad(&gap_text(gap))
            )
        };
        self.write(&text);
    }

    /// Records whether the host runs several instances.
    pub(crate) fn log_places(&mut self, service: &ServiceName, host: &LogHost) {
        if host.places.iter().any(|place| place.instance % LogKey::SECOND_PORT_INSTANCE > 0) {
            self.columns.multi_instance.insert((service.clone(), host.host.clone()));
        }
    }

    /// Reports a change in a host's reachability. Text goes to stderr, to keep it separate from the
    /// log lines.
    pub(crate) fn log_host(&mut self, service: &ServiceName, host: &LogHost, follow: bool) {
        if self.json {
            let reason = (!host.reached).then_some(&host.reason);
            let text = json!({
                "item": "host", "service": service, "host": host.host, "reached": host.reached, "reason": reason,
            });
            return self.write(&text.to_string());
        }
        let next = if follow {
            format!("retrying while it declares {service}")
        } else {
            "its lines are missing".to_owned()
        };
        match host.reached {
            true => to_stderr(&format!("{}: reachable again", host.host)),
            false => to_stderr(&format!("{}: unreachable, {}; {next}", host.host, host.reason)),
        }
    }

    pub(crate) fn log_lost(&mut self, attempt: &Attempt) {
        if self.json {
            let text = json!({ "item": "lost", "agent": attempt.address.to_string(), "reason": attempt.reason });
            return self.write(&text.to_string());
        }
        to_stderr(&format!("(lost {}: {}; trying another agent)", attempt.address, attempt.reason));
    }

    /// Reports that no agent is responding. Text goes to stderr.
    pub(crate) fn log_unavailable(&mut self, notice: &WaitNotice) {
        if self.json {
            return self.status_unavailable(notice);
        }
        to_stderr(&format!("({})", notice.reason));
    }

    /// Warns that the time filter could not apply to lines of these hosts, if there are any.
    pub(crate) fn log_unfiltered(&mut self, service: &ServiceName, hosts: &[String]) {
        if hosts.is_empty() {
            return;
        }
        if self.json {
            return self.write(
                &json!({ "item": "unfiltered", "service": service, "hosts": hosts }).to_string(),
            );
        }
        to_stderr(&format!(
            "{}: --since and --until cannot apply to lines without a time, so the last of those are shown unfiltered. \
             Times need agents of 0.3.0 or later, and a restart of {service} after the upgrade.",
            hosts.join(", ")
        ));
    }

    /// Reports that no line matched. Includes the parsed time range, which reveals a mistaken time
    /// zone.
    pub(crate) fn log_no_match(
        &mut self,
        services: &[ServiceName],
        since_ms: Option<u64>,
        until_ms: Option<u64>,
    ) {
        if !self.json {
            let bound = |label, at_ms: Option<u64>| {
                at_ms.map(|at_ms| format!(" {label} {}", timestamp(at_ms))).unwrap_or_default()
            };
            to_stderr(&format!(
                "no log lines of {} match{}{}",
                services.iter().map(ServiceName::as_str).collect::<Vec<_>>().join(", "),
                bound("since", since_ms),
                bound("until", until_ms)
            ));
        }
    }
}

impl Columns {
    /// Lines such as "14:03:59 web h1 │ listening", below a heading for each day.
    fn short_lines(&mut self, service: &ServiceName, batch: &LogLines, paint: Paint) -> String {
        let kind = match &batch.task {
            Some(task) => format!(" {task}"),
            None if batch.stream() == LogStream::Serve => String::new(),
            None => format!(" {}", enum_label::<LogStream>(batch.stream)),
        };
        let host = self.host(service, &batch.log_key());
        let label = format!("{} {host}{kind} │", pad(service.as_str(), self.service));

        let mut text = String::new();
        for line in &batch.lines {
            let mut prefix = label.clone();
            if self.shows_times {
                let time = line.at_ms.map(timestamp).unwrap_or_default();
                let (day, clock) = time.split_once('T').unwrap_or(("", "-"));
                if !day.is_empty() && day != self.day {
                    day.clone_into(&mut self.day);
                    let _ = writeln!(text, "{}", paint.faint(&format!("{day} (UTC)")));
                }
                prefix = format!("{clock:8.8}{}{label}", if line.estimated { '~' } else { ' ' });
            }
            let message = line_text(line, batch.restored, paint);
            let _ = writeln!(text, "{} {message}", paint.faint(&prefix));
        }
        text
    }

    /// The time column and the space after it, if times are shown.
    fn time(&self, at_ms: Option<u64>, estimated: bool, paint: Paint) -> String {
        if !self.shows_times {
            return String::new();
        }
        let time = pad(&at_ms.map_or_else(|| "-".to_owned(), timestamp), TIME_WIDTH);
        format!("{}{} ", paint.faint(&time), if estimated { "~" } else { "" })
    }

    /// A line's prefix, such as "web h1       dir-86f0b2eb #3   serve    │". An instance appears as
    /// "h1/2".
    fn label(&mut self, service: &ServiceName, batch: &LogLines, paint: Paint) -> String {
        let release = batch.release.as_deref().map_or_else(|| "?".to_owned(), short);
        let kind = if batch.restored {
            "restored".to_owned()
        } else {
            enum_label::<LogStream>(batch.stream)
        };
        let kind = pad(batch.task.as_ref().unwrap_or(&kind), KIND_WIDTH);
        let painted = match (batch.restored, batch.stream()) {
            (true, _) => paint.busy(&kind),
            (false, LogStream::Migrate) => paint.strong(&kind),
            (false, _) => paint.faint(&kind),
        };
        format!(
            "{} {} {} {painted} {}",
            paint.faint(&pad(service.as_str(), self.service)),
            self.host(service, &batch.log_key()),
            paint.faint(&format!(
                "{} {}",
                pad(&release, RELEASE_WIDTH),
                pad(&format!("#{}", batch.attempt), ATTEMPT_WIDTH)
            )),
            paint.faint("│")
        )
    }

    fn host(&mut self, service: &ServiceName, log_key: &LogKey) -> String {
        let multi_instance = self.multi_instance.contains(&(service.clone(), log_key.host.clone()));
        let name =
            match (log_key.instance.checked_sub(LogKey::SECOND_PORT_INSTANCE), multi_instance) {
                (None, false) => log_key.host.clone(),
                (None, true) => format!("{}/{}", log_key.host, log_key.instance),
                (Some(_), false) => format!("{}/b", log_key.host),
                (Some(instance), true) => format!("{}/b{instance}", log_key.host),
            };
        self.host = self.host.max(name.len());
        pad(&name, self.host)
    }
}

fn line_text(line: &LogLine, restored: bool, paint: Paint) -> String {
    let text = sanitize(&line.text);
    let mut shown = if restored { paint.busy(&text) } else { text.into_owned() };
    if line.continued {
        shown.insert_str(0, &paint.faint("… "));
    }
    if line.cut {
        shown.push_str(&paint.faint(" … (truncated: longer than 16 KiB)"));
    }
    shown
}

fn gap_text(gap: &LogGap) -> String {
    let from = gap.from.clone().unwrap_or_default();
    let to = gap.to.clone().unwrap_or_default();
    let stream = enum_label::<LogStream>(from.stream);
    match gap.lost_bytes {
        Some(lost) => format!("(gap: {lost} bytes of {stream} #{} are no longer kept)", to.attempt),
        None if from.attempt == to.attempt => {
            format!("(gap: an unknown amount of {stream} #{} is missing)", to.attempt)
        }
        None => format!("(gap: {stream} before #{} is no longer kept)", to.attempt),
    }
}

#[cfg(test)]
mod tests {
    use api::v1::LogPlace;

    use super::*;

    fn source(restored: bool) -> LogLines {
        LogLines {
            host: "h1".into(),
            stream: LogStream::Serve.into(),
            attempt: 3,
            release: Some("dir-0123456789abcdef".into()),
            restored,
            ..LogLines::default()
        }
    }

    fn line(text: &str) -> LogLine {
        LogLine { offset: 7, next: 12, text: text.into(), ..LogLine::default() }
    }

    #[test]
    fn label_identifies_line_source() {
        let web = "web".parse::<ServiceName>().unwrap();
        let plain = Paint { colored: false };
        let mut columns = Columns::default();
        assert_eq!(
            columns.label(&web, &source(false), plain),
            "web h1 dir-01234567 #3   serve    │"
        );
        let mut other = source(true);
        (other.host, other.instance) = ("host-2".into(), 4);
        columns.multi_instance.insert((web.clone(), other.host.clone()));
        assert_eq!(columns.label(&web, &other, plain), "web host-2/4 dir-01234567 #3   restored │");
        (other.restored, other.stream, other.release) = (false, LogStream::Migrate.into(), None);
        assert_eq!(columns.label(&web, &other, plain), "web host-2/4 ?            #3   migrate  │");
        assert_eq!(
            columns.label(&web, &source(false), plain),
            "web h1       dir-01234567 #3   serve    │"
        );
    }

    #[test]
    fn short_prefix_does_not_mark_a_restored_release() {
        let batch = LogLines { lines: vec![line("x")], ..source(true) };
        let text = Columns::default().short_lines(
            &"web".parse().unwrap(),
            &batch,
            Paint { colored: false },
        );
        assert_eq!(text, "web h1 │ x\n");
    }

    #[test]
    fn the_restored_release_has_its_own_colour() {
        let paint = Paint { colored: true };
        assert_eq!(line_text(&line("x"), true, paint), paint.busy("x"));
        assert_eq!(line_text(&line("x"), false, paint), "x");
        let marked = LogLine { cut: true, continued: true, ..line("x") };
        let plain = Paint { colored: false };
        assert_eq!(line_text(&marked, false, plain), "… x … (truncated: longer than 16 KiB)");
    }

    #[test]
    fn program_output_cannot_control_terminal() {
        assert_eq!(sanitize("plain\ttext ü"), "plain\ttext ü");
        assert_eq!(sanitize("\x1b[31mred\x07\x7f\r\0"), "^[[31mred^G^?^M^@");
        assert_eq!(sanitize("windows\r"), "windows");
        assert_eq!(sanitize("\u{9b}2J a\u{202e}b\u{2028}"), "<U+009B>2J a<U+202E>b<U+2028>");
        let coloured = LogLines { lines: vec![line("\x1b[31m"), line("b")], ..source(false) };
        let texts: Vec<_> =
            log_lines("web", &coloured).iter().map(|line| line["text"].clone()).collect();
        assert_eq!(texts, ["\x1b[31m", "b"], "raw output is unchanged");
    }

    #[test]
    fn gap_text_describes_missing_output() {
        let place = |attempt, offset| LogPlace::at(&source(false).log_key(), attempt, offset);
        let gap = |from, to, lost_bytes| LogGap { from: Some(from), to: Some(to), lost_bytes };
        let known = gap(place(3, 10), place(3, 90), Some(80));
        assert_eq!(gap_text(&known), "(gap: 80 bytes of serve #3 are no longer kept)");
        let pruned = gap(place(3, u64::MAX), place(9, 0), None);
        assert_eq!(gap_text(&pruned), "(gap: serve before #9 is no longer kept)");
        assert_eq!(log_gap("web", &pruned)["from"], json!({ "attempt": 3, "offset": null }));
    }
}
