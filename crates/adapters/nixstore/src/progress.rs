//! Parses download progress from Nix's `--log-format internal-json`, which prints one object per
//! line.

use std::collections::BTreeMap;

use model::StageProgress;
use serde_json::Value;

/// Nix's activity types.
const COPY_PATH: u64 = 100;
const COPY_PATHS: u64 = 103;
/// Nix's result types.
const PROGRESS: u64 = 105;
const EXPECTED: u64 = 106;

/// A parsed log line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LogLine {
    /// A plain-text message.
    Text(String),
    Progress(StageProgress),
    Ignored,
}

/// Aggregates the progress of Nix's activities.
#[derive(Debug, Default)]
pub(crate) struct ProgressTracker {
    current: StageProgress,
    /// Bytes copied so far, by activity id.
    copied: BTreeMap<u64, u64>,
    /// Ids of the activities that count paths.
    counters: Vec<u64>,
}

impl ProgressTracker {
    /// Starts with the totals from the dry run.
    pub(crate) fn new(paths: u64, bytes: u64) -> Self {
        Self {
            current: StageProgress { paths, bytes, ..StageProgress::default() },
            ..Self::default()
        }
    }

    pub(crate) fn current(&self) -> StageProgress {
        self.current
    }

    /// Parses one stderr line and updates the progress.
    pub(crate) fn parse_line(&mut self, line: &str) -> LogLine {
        let Some(json) = line.strip_prefix("@nix ") else { return LogLine::Text(line.to_owned()) };
        let Ok(value) = serde_json::from_str::<Value>(json) else {
            return LogLine::Text(line.to_owned());
        };
        let number = |name: &str| value.get(name).and_then(Value::as_u64).unwrap_or(u64::MAX);
        let fields =
            value.get("fields").and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default();
        let before = self.current;
        match value.get("action").and_then(Value::as_str) {
            Some("msg") => return text(&value).map_or(LogLine::Ignored, LogLine::Text),
            Some("start") if number("type") == COPY_PATH => {
                self.copied.insert(number("id"), 0);
            }
            Some("start") if number("type") == COPY_PATHS => self.counters.push(number("id")),
            Some("result") => self.result(number("id"), number("type"), fields),
            _ => (),
        }
        if self.current == before { LogLine::Ignored } else { LogLine::Progress(self.current) }
    }

    fn result(&mut self, id: u64, kind: u64, fields: &[Value]) {
        let field = |at: usize| fields.get(at).and_then(Value::as_u64).unwrap_or(0);
        if kind == EXPECTED && field(0) == COPY_PATH {
            // Nix discovers paths incrementally, so its total may be below the dry run's.
            self.current.bytes = self.current.bytes.max(field(1));
        } else if kind == PROGRESS && self.counters.contains(&id) {
            self.current.paths = self.current.paths.max(field(1));
            self.current.paths_done = field(0).min(self.current.paths);
        } else if kind == PROGRESS
            && let Some(copied) = self.copied.get_mut(&id)
        {
            *copied = field(0);
            self.current.bytes_done = self.copied.values().sum::<u64>().min(self.current.bytes);
        }
    }
}

/// Formats a message as Nix's plain log does: without colours, and with the level prefix.
fn text(value: &Value) -> Option<String> {
    let plain = |name: &str| value.get(name).and_then(Value::as_str).map(without_colours);
    match (plain("raw_msg"), value.get("level").and_then(Value::as_u64)) {
        (Some(error), Some(0)) => Some(format!("error: {error}")),
        _ => plain("msg"),
    }
}

fn without_colours(text: &str) -> String {
    let mut plain = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('\u{1b}') {
        plain.push_str(before);
        rest = after
            .split_once(|letter: char| letter.is_ascii_alphabetic())
            .map_or("", |(_, rest)| rest);
    }
    plain.push_str(rest);
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    fn progress(paths_done: u64, paths: u64, bytes_done: u64, bytes: u64) -> LogLine {
        LogLine::Progress(StageProgress { paths_done, paths, bytes_done, bytes })
    }

    #[test]
    fn progress_is_parsed_from_nix_log() {
        let mut tracker = ProgressTracker::new(2, 900);
        let mut parse_line = |line: &str| tracker.parse_line(&format!("@nix {line}"));
        let copy = r#""text":"copying path","type":100}"#;
        assert_eq!(
            parse_line(r#"{"action":"start","id":7,"level":0,"text":"","type":103}"#),
            LogLine::Ignored
        );
        assert_eq!(
            parse_line(r#"{"action":"result","fields":[0,1,0,0],"id":7,"type":105}"#),
            LogLine::Ignored
        );
        assert_eq!(
            parse_line(r#"{"action":"result","fields":[100,1000],"id":6,"type":106}"#),
            progress(0, 2, 0, 1000)
        );
        assert_eq!(
            parse_line(r#"{"action":"result","fields":[101,4000],"id":6,"type":106}"#),
            LogLine::Ignored
        );
        assert_eq!(
            parse_line(&format!(r#"{{"action":"start","fields":["/s/a","c"],"id":8,{copy}"#)),
            LogLine::Ignored
        );
        assert_eq!(
            parse_line(r#"{"action":"result","fields":[300,600,0,0],"id":8,"type":105}"#),
            progress(0, 2, 300, 1000)
        );
        assert_eq!(
            parse_line(&format!(r#"{{"action":"start","fields":["/s/b","c"],"id":9,{copy}"#)),
            LogLine::Ignored
        );
        assert_eq!(
            parse_line(r#"{"action":"result","fields":[400,400,0,0],"id":9,"type":105}"#),
            progress(0, 2, 700, 1000)
        );
        assert_eq!(parse_line(r#"{"action":"stop","id":9}"#), LogLine::Ignored);
        assert_eq!(
            parse_line(r#"{"action":"result","fields":[1,2,1,0],"id":7,"type":105}"#),
            progress(1, 2, 700, 1000)
        );
        assert_eq!(
            parse_line(r#"{"action":"result","fields":[5,5,0,0],"id":5,"type":105}"#),
            LogLine::Ignored,
            "build progress is ignored"
        );
    }

    #[test]
    fn log_messages_become_plain_text() {
        let mut tracker = ProgressTracker::default();
        let error = r#"@nix {"action":"msg","level":0,"msg":"\u001b[31;1merror:\u001b[0m it broke","raw_msg":"it \u001b[1mbroke\u001b[0m"}"#;
        assert_eq!(tracker.parse_line(error), LogLine::Text("error: it broke".into()));
        let warning =
            r#"@nix {"action":"msg","level":1,"msg":"\u001b[35;1mwarning:\u001b[0m not signed"}"#;
        assert_eq!(tracker.parse_line(warning), LogLine::Text("warning: not signed".into()));
        assert_eq!(tracker.parse_line("plain"), LogLine::Text("plain".into()));
        assert_eq!(tracker.parse_line("@nix {cut"), LogLine::Text("@nix {cut".into()));
        assert_eq!(tracker.parse_line(r#"@nix {"action":"new thing","id":-3}"#), LogLine::Ignored);
    }
}
