//! Parses a window's configuration keys.

use std::ops::RangeInclusive;

use jiff::{
    civil::Date,
    tz::{TimeZone, TimeZoneDatabase},
};
use model::policy::Window;

use crate::{DAY_MINUTES, Period, Schedule};

/// The valid values of `every_weeks`.
pub const EVERY_WEEKS: RangeInclusive<u32> = 1..=52;

/// Limits on the entries in `open` and `closed`, which bound the search for the next opening.
const OPEN_LIMIT: usize = 32;
const CLOSED_LIMIT: usize = 200;

const DAYS: [&str; 7] =
    ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];
const ALWAYS: Period = Period { days: [true; 7], start_minute: 0, end_minute: DAY_MINUTES };

/// An invalid key of a window.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {text}")]
pub struct InvalidKey {
    /// The key, such as `zone`.
    pub key: &'static str,
    /// The error message, with a suggested fix.
    pub text: String,
}

#[derive(Default)]
struct Problems(Vec<InvalidKey>);

impl Problems {
    fn add(&mut self, key: &'static str, text: impl Into<String>) {
        self.0.push(InvalidKey { key, text: text.into() });
    }

    fn parse<T>(
        &mut self,
        key: &'static str,
        text: &str,
        parser: fn(&str) -> Result<T, String>,
    ) -> Option<T> {
        parser(text.trim()).map_err(|problem| self.add(key, problem)).ok()
    }
}

pub(crate) fn schedule(window: &Window) -> Result<Schedule, Vec<InvalidKey>> {
    let mut problems = Problems::default();
    for (key, list, limit) in
        [("open", &window.open, OPEN_LIMIT), ("closed", &window.closed, CLOSED_LIMIT)]
    {
        if limit < list.len() {
            problems.add(key, format!("has more than {limit} entries; combine them into ranges"));
        }
    }
    let open: Vec<_> =
        window.open.iter().filter_map(|it| problems.parse("open", it, period)).collect();
    let schedule = Schedule {
        open: if open.is_empty() { vec![ALWAYS] } else { open },
        closed: window.closed.iter().filter_map(|it| problems.parse("closed", it, dates)).collect(),
        zone: window
            .zone
            .as_ref()
            .and_then(|it| problems.parse("zone", it, zone))
            .unwrap_or(TimeZone::UTC),
        every_weeks: window.every_weeks.unwrap_or(1),
        starting: window.starting.as_ref().and_then(|it| problems.parse("starting", it, date)),
    };
    if !EVERY_WEEKS.contains(&schedule.every_weeks) {
        problems.add(
            "every_weeks",
            format!("must be {} to {}", EVERY_WEEKS.start(), EVERY_WEEKS.end()),
        );
    } else if schedule.every_weeks > 1 && window.starting.is_none() {
        problems.add(
            "starting",
            "is required with every_weeks; set it to the first day of an open week",
        );
    } else if window.open.is_empty() && window.closed.is_empty() && window.starting.is_none() {
        problems.add("open", "is missing, so the window never closes; set `open` or `closed`");
    }
    if problems.0.is_empty() { Ok(schedule) } else { Err(problems.0) }
}

fn period(text: &str) -> Result<Period, String> {
    if text.is_empty() {
        return Err(
            "an entry is empty; write days, hours or both, such as \"Mon-Fri 09:00-17:00\"".into(),
        );
    }
    let in_entry = |problem| format!("in {text:?}, {problem}");
    let (day_list, times) =
        text.split_at(text.find(|c: char| c.is_ascii_digit()).unwrap_or(text.len()));
    let mut period = ALWAYS;
    if !day_list.is_empty() {
        period.days = days(day_list).map_err(in_entry)?;
    }
    if !times.is_empty() {
        (period.start_minute, period.end_minute) = hours(times).map_err(in_entry)?;
    }
    Ok(period)
}

fn days(list: &str) -> Result<[bool; 7], String> {
    let mut days = [false; 7];
    for range in list.split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let first = day(first.trim())?;
        let last = day(last.trim())?;
        for offset in 0..=(last + 7 - first) % 7 {
            days[(first + offset) % 7] = true;
        }
    }
    Ok(days)
}

fn day(name: &str) -> Result<usize, String> {
    let found = DAYS
        .iter()
        .position(|day| name.eq_ignore_ascii_case(day) || name.eq_ignore_ascii_case(&day[..3]));
    found.ok_or_else(|| {
        format!("{name:?} is not a day; write days such as \"Mon-Fri\" or \"Sat,Sun\"")
    })
}

fn hours(text: &str) -> Result<(i64, i64), String> {
    let range =
        text.split_once('-').and_then(|(start, end)| minute_of_day(start).zip(minute_of_day(end)));
    match range.filter(|(start, _)| *start < DAY_MINUTES) {
        None => Err("the hours must be one range of 24-hour times, such as 09:00-17:00".into()),
        Some((start, end)) if start == end => {
            Err("start and end are equal, so it never opens; for a whole day, omit the hours"
                .into())
        }
        Some((start, end)) => Ok((start, if end < start { end + DAY_MINUTES } else { end })),
    }
}

fn minute_of_day(time: &str) -> Option<i64> {
    let (hour, minute) = time.trim().split_once(':').filter(|(_, minute)| minute.len() == 2)?;
    let number = |digits: &str| {
        digits.parse::<u8>().ok().filter(|_| !digits.starts_with('+')).map(i64::from)
    };
    let total = number(hour)? * 60 + number(minute).filter(|minute| *minute < 60)?;
    (total <= DAY_MINUTES).then_some(total)
}

fn dates(text: &str) -> Result<RangeInclusive<Date>, String> {
    let (first, last) = text.split_once("..").unwrap_or((text, text));
    let end = |text: &str| {
        date(text.trim()).map_err(|problem| format!("{problem}, or FIRST..LAST for a range"))
    };
    let dates = end(first)?..=end(last)?;
    if dates.is_empty() {
        Err(format!("{text:?} ends before it begins; check the years"))
    } else {
        Ok(dates)
    }
}

fn date(text: &str) -> Result<Date, String> {
    // Reject a time of day, which the date parser would silently discard.
    let date = text.parse::<Date>().ok().filter(|date| date.to_string() == text);
    date.ok_or_else(|| format!("{text:?} is not a date; write YYYY-MM-DD"))
}

pub(crate) fn zone(name: &str) -> Result<TimeZone, String> {
    let zone = TimeZone::get(name).or_else(|_| TimeZoneDatabase::bundled().get(name)).ok();
    // Reject `localtime`, a zone file on some systems, because its meaning would depend on which
    // host is the leader.
    let zone = zone.filter(|zone| !zone.is_unknown() && !name.eq_ignore_ascii_case("localtime"));
    zone.ok_or_else(|| {
        format!("unknown time zone {name:?}; use an IANA name, such as \"Europe/Berlin\"")
    })
}
