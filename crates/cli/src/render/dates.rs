//! Dates of records. Like all times in the output, they are in UTC.

use std::time::UNIX_EPOCH;

use api::format::date;

const DAY_MS: u64 = 86_400_000;

pub(super) fn now_ms() -> u64 {
    api::millis(UNIX_EPOCH.elapsed().unwrap_or_default())
}

/// Such as "2026-11-21".
pub(super) fn day(at_ms: u64) -> String {
    date(at_ms)[.."YYYY-MM-DD".len()].to_owned()
}

/// Such as "2026-11-21 14:03".
pub(super) fn minute(at_ms: u64) -> String {
    date(at_ms)[.."YYYY-MM-DD hh:mm".len()].to_owned()
}

/// Like [`minute`], but without the year if that is the current one.
pub(super) fn short_minute(at_ms: u64, now_ms: u64) -> String {
    let text = minute(at_ms);
    let this_year = &date(now_ms)[.."YYYY-".len()];
    text.strip_prefix(this_year).unwrap_or(&text).to_owned()
}

/// Dates a stream of events, whose lines have only the time of day.
#[derive(Default)]
pub(super) struct DayHeadings {
    /// The day of the last event, counted from 1970.
    last_day: Option<u64>,
}

impl DayHeadings {
    /// The line to print before an event, if the day has changed. A stream that begins today needs
    /// none.
    pub(super) fn before(&mut self, at_ms: u64, now_ms: u64) -> Option<String> {
        let previous = self.last_day.replace(at_ms / DAY_MS).unwrap_or(now_ms / DAY_MS);
        (previous != at_ms / DAY_MS).then(|| format!("{} (UTC)", day(at_ms)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_year_is_named() {
        assert_eq!(short_minute(DAY_MS, 364 * DAY_MS), "01-02 00:00");
        assert_eq!(short_minute(364 * DAY_MS, 365 * DAY_MS), "1970-12-31 00:00");
    }

    #[test]
    fn each_change_of_the_day_has_a_heading() {
        let now_ms = 2 * DAY_MS + 5;
        let mut days = DayHeadings::default();
        let headings = [0, DAY_MS - 1, 2 * DAY_MS].map(|at_ms| days.before(at_ms, now_ms));
        assert_eq!(
            headings,
            [Some("1970-01-01 (UTC)".into()), None, Some("1970-01-03 (UTC)".into())]
        );

        assert_eq!(DayHeadings::default().before(2 * DAY_MS, now_ms), None);
    }
}
