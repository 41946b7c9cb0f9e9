//! Lines for people.

use std::{fmt::Write as _, time::Duration};

use api::{
    v1::{
        Ended, Event, HistoryResponse, HostFailure, HostPhase, Operator, Outcome, PushResponse, Rollout,
        RolloutKind,
    },
    word,
};
use model::{RolloutId, ServiceName};

use super::{
    lists,
    paint::{Paint, pad},
    table::Table,
};

/// Lines of a failed process's output that are shown.
const TAIL_LINES: usize = 15;

/// Where the sentence of an event begins.
pub(crate) const EVENT_INDENT: usize = 29;

/// Time of day in UTC: "14:03:59.120".
pub(crate) fn clock(at_ms: u64) -> String {
    let ms = at_ms % 86_400_000;
    format!("{:02}:{:02}:{:02}.{:03}", ms / 3_600_000, ms / 60_000 % 60, ms / 1000 % 60, ms % 1000)
}

/// Date and time of day in UTC: "2026-11-21 14:03:59".
pub(crate) fn date(at_ms: u64) -> String {
    humantime::format_rfc3339_seconds(std::time::UNIX_EPOCH + Duration::from_millis(at_ms))
        .to_string()
        .replace('T', " ")
        .replace('Z', "")
}

/// A time that has passed or is left, short: "9.5 s", "90 s", "3 min 20 s", "2 h 5 min".
pub(crate) fn seconds(ms: u64) -> String {
    match ms / 1000 {
        0..=9 => format!("{:.1} s", Duration::from_millis(ms).as_secs_f64()),
        secs @ 10..=119 => format!("{secs} s"),
        secs @ 120..=7199 => format!("{} min {} s", secs / 60, secs % 60),
        secs => format!("{} h {} min", secs / 3600, secs / 60 % 60),
    }
}

/// Enough of a release's name to know it again. A store path has its name and version behind a long hash.
pub(crate) fn short(release: &str) -> String {
    const HASH: usize = 32;
    if let Some((hash, name)) = release.split_once('-').filter(|(hash, _)| hash.len() == HASH) {
        let name: String = name.chars().take(20).collect();
        return format!("{}-{name}", hash.chars().take(6).collect::<String>());
    }
    let cut = release.char_indices().nth(12).map_or(release.len(), |(at, _)| at);
    release[..cut].to_owned()
}

/// Shortens the release ids in a sentence for a terminal. Logs keep them whole, and so do paths and commands.
pub(super) fn with_short_ids(text: &str, terminal_width: Option<usize>) -> String {
    if terminal_width.is_none() {
        return text.to_owned();
    }
    let shorten = |word: &str| {
        let id = word.trim_end_matches([' ', ',', ':', ';', '.', ')']);
        let is_hash =
            |text: &str, length| text.len() == length && text.bytes().all(|it| it.is_ascii_alphanumeric());
        let is_id = id
            .split_once('-')
            .is_some_and(|(first, rest)| (first == "dir" && is_hash(rest, 40)) || is_hash(first, 32));
        if is_id { short(id) + &word[id.len()..] } else { word.to_owned() }
    };
    let outside = |(at, part): (usize, &str)| {
        if at % 2 == 0 { part.split_inclusive(' ').map(shorten).collect() } else { part.to_owned() }
    };
    text.split('`').enumerate().map(outside).collect::<Vec<String>>().join("`")
}

pub(crate) fn event(event: &Event, paint: Paint) -> String {
    let host = event.host.as_deref().unwrap_or_default();
    let sentence = match event.kind.as_str() {
        "host_failed" | "quarantined" | "not_staged" => paint.bad(&event.text),
        "host_settled" | "rollout_ended" => paint.good(&event.text),
        "rollout_moved" | "rollout_began" | "wave_started" => paint.strong(&event.text),
        _ => event.text.clone(),
    };
    let rollout = event.rollout.map(|rollout| RolloutId(rollout).to_string()).unwrap_or_default();
    let mut line = format!(
        "{}  {} {} {sentence}",
        paint.faint(&clock(event.at_ms)),
        paint.faint(&pad(&rollout, 5)),
        pad(host, 8)
    );
    line.push_str(&tail(&event.tail, paint));
    line
}

/// The first of them by name, and how many more there are.
pub(crate) fn some_of(names: &[impl AsRef<str>], shown: usize) -> String {
    let named: Vec<&str> = names.iter().take(shown).map(AsRef::as_ref).collect();
    let more = names.len().saturating_sub(shown);
    let more = if more == 0 { String::new() } else { format!(" and {more} more") };
    named.join(", ") + &more
}

pub(super) fn tail(text: &str, paint: Paint) -> String {
    let lines: Vec<&str> = text.lines().collect();
    let shown = &lines[lines.len().saturating_sub(TAIL_LINES)..];
    shown.iter().fold(String::new(), |mut out, line| {
        let _ = write!(out, "\n      {} {line}", paint.faint("│"));
        out
    })
}

pub(crate) fn begun(service: &ServiceName, pushed: &PushResponse, waits: bool) -> String {
    let release = pushed.release.as_ref().map(|release| format!(": {}", release.id)).unwrap_or_default();
    let word = if pushed.joined { "joined" } else { "accepted as" };
    let rollout = RolloutId(pushed.rollout);
    let hint = if waits {
        String::new()
    } else {
        format!("\nfollow it with `deployinator watch {rollout} --service {service}`")
    };
    format!("{word} rollout {rollout} of {service}{release}{hint}")
}

pub(crate) fn ended(ended: &Ended, paint: Paint) -> String {
    let how = word::<Outcome>(ended.outcome);
    let how = if ended.exit() == 0 { paint.good(&how) } else { paint.bad(&how) };
    let mut text = format!("\n{} {how}", paint.strong(&format!("rollout {}", RolloutId(ended.rollout))));
    if let Some(by) = ended.superseded_by {
        let _ = write!(text, " by {}", RolloutId(by));
    }
    if !ended.reason.is_empty() {
        let _ = write!(text, ": {}", ended.reason);
    }
    if let Some(rollback) = ended.rollback {
        let how = ended.rollback_outcome.map_or_else(|| "under way".to_owned(), word::<Outcome>);
        let _ = write!(text, "\n  roll back {}: {how}", RolloutId(rollback));
    }
    for failure in &ended.failures {
        let _ = write!(text, "\n{}", failed(failure, paint));
    }
    if !ended.next.is_empty() {
        let _ = write!(text, "\n  next: {}", ended.next);
    }
    let _ = write!(text, "\n  {}", paint.faint(&format!("exit code {}", ended.exit())));
    text
}

pub(crate) fn failed(failure: &HostFailure, paint: Paint) -> String {
    let HostFailure { host, phase, reason, tail: lines, .. } = failure;
    format!("  {host} failed while {}: {reason}{}", word::<HostPhase>(*phase), tail(lines, paint))
}

/// The caller, and the reason if there is one.
pub(super) fn by(by: &Operator) -> String {
    if by.reason.is_empty() { by.attribution() } else { format!("{}: {}", by.attribution(), by.reason) }
}

pub(crate) fn history(history: &HistoryResponse, paint: Paint) -> String {
    let mut text = lists::stale(history, paint);
    if history.rollouts.is_empty() {
        text.push_str("no rollout yet");
        return text;
    }
    let mut table = Table::new(["", "began (UTC)", "why", "release", "state", "by"]);
    for rollout in &history.rollouts {
        let release =
            rollout.target.as_ref().map_or_else(|| "nothing".to_owned(), |release| short(&release.id));
        let state = rollout.state();
        let state = match rollout.exit_code() {
            Some(0) => paint.good(&state),
            Some(_) => paint.bad(&state),
            None => paint.busy(&state),
        };
        let by = rollout.by.as_ref().map(by).unwrap_or_default();
        let by = match &rollout.provenance {
            Some(from) => format!("{by}, from {from}"),
            None => by,
        };
        table.row([
            RolloutId(rollout.id).to_string(),
            date(rollout.began_ms),
            why(rollout),
            release,
            state,
            by,
        ]);
    }
    text + &table.text(paint)
}

fn why(rollout: &Rollout) -> String {
    let of = RolloutId(rollout.rollback_of.unwrap_or_default());
    match (rollout.kind(), rollout.aborted) {
        (RolloutKind::RollbackOf, false) => format!("roll back of {of}"),
        (RolloutKind::RollbackOf, true) => format!("abort of {of}"),
        (RolloutKind::Rollback, _) => "roll back".to_owned(),
        _ => word::<RolloutKind>(rollout.kind),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_those_of_utc() {
        assert_eq!(clock(86_400_000 + 3_723_004), "01:02:03.004");
        assert_eq!(date(0), "1970-01-01 00:00:00");
    }

    #[test]
    fn a_release_is_known_by_the_beginning_of_its_hash_and_its_name() {
        let shown = short;
        assert_eq!(shown("dir-0123456789abcdef"), "dir-01234567");
        assert_eq!(shown("mxgjd2a4zyan9szh09sv6kyxp21zyv6h-web-1.2"), "mxgjd2-web-1.2");
        let long = format!("mxgjd2a4zyan9szh09sv6kyxp21zyv6h-{}", "n".repeat(40));
        assert_eq!(shown(&long), format!("mxgjd2-{}", "n".repeat(20)));
    }

    #[test]
    fn ids_are_short_on_a_terminal_except_in_commands() {
        let id = format!("dir-{}", "0123456789".repeat(4));
        let text = format!("staged {id}: run `deployinator rollback --to {id}`");
        assert_eq!(
            with_short_ids(&text, Some(80)),
            format!("staged dir-01234567: run `deployinator rollback --to {id}`")
        );
        assert_eq!(with_short_ids(&text, None), text);
    }

    #[test]
    fn only_the_end_of_a_long_output_is_shown() {
        let long: String = (0..40).map(|n| format!("line {n}\n")).collect();
        let shown = tail(&long, Paint { colored: false });
        assert_eq!(shown.lines().count(), TAIL_LINES + 1);
        assert!(shown.ends_with("line 39"), "{shown}");
    }
}
