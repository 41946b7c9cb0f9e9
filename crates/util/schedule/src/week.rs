//! Describes a window's ordinary week, and finds entries that are valid but probably unintended.
//!
//! Out of scope: daylight saving, and which dates are closed.

use std::ops::Range;

use model::policy::Window;

use crate::{DAY_MINUTES, Period, Schedule, parse};

const DAYS: [&str; 7] = ["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"];
const HALF_DAY_MINUTES: i64 = DAY_MINUTES / 2;

/// The open minutes of each weekday, Monday first. A day's ranges are sorted, and do not touch.
type Week = [Vec<Range<i64>>; 7];

/// The open hours, such as "Mon-Fri 09:00-17:00 in Europe/Berlin (40h a week)". `None` if the
/// window is invalid.
#[must_use]
pub fn weekly_hours(window: &Window) -> Option<String> {
    let schedule = parse::schedule(window).ok()?;
    let week = schedule.week();
    let days: Vec<_> = DAYS.iter().zip(&week).collect();
    let groups: Vec<String> = days
        .chunk_by(|(_, one), (_, next)| one == next)
        .filter_map(|group| match group {
            [(_, hours), ..] if hours.is_empty() => None,
            [(first, hours), .., (last, _)] => Some(format!("{first}-{last} {}", day_text(hours))),
            _ => group.first().map(|(day, hours)| format!("{day} {}", day_text(hours))),
        })
        .collect();
    let total = length_text(open_minutes(&week));
    let mut text = format!("{} in {} ({total} a week)", groups.join(", "), schedule.zone_name());
    match (schedule.starting, schedule.every_weeks) {
        (None, _) => (),
        (Some(date), 1) => text += &format!(", from {date}"),
        (Some(date), weeks) => text += &format!(", every {weeks} weeks from {date}"),
    }
    if !schedule.closed.is_empty() {
        text += ", except on its closed dates";
    }
    Some(text)
}

/// The likely mistakes in a valid window, each with a way to correct it.
#[must_use]
pub fn warnings(window: &Window) -> Vec<String> {
    let Ok(schedule) = parse::schedule(window) else { return Vec::new() };
    let entries = || window.open.iter().map(|text| text.trim());
    let mut messages: Vec<String> = entries()
        .zip(&schedule.open)
        .filter_map(|(text, period)| overnight_warning(text, period))
        .collect();
    let has_days = |text: &&str| !text.starts_with(|c: char| c.is_ascii_digit());
    if let Some((days, hours)) =
        entries().find(has_days).zip(entries().find(|text| !has_days(text)))
    {
        let whole_days = entries().find(|text| !text.contains(':'));
        let whole_days =
            whole_days.map(|text| format!(", and {text:?} is open all day")).unwrap_or_default();
        let days = days.split(|c: char| c.is_ascii_digit()).next().unwrap_or(days).trim();
        messages.push(format!(
            "{hours:?} applies to every day of the week{whole_days}. Write days and hours in one entry: \
             \"{days} {hours}\", or \"Mon-Sun {hours}\" for every day"
        ));
    }
    let is_always_open = open_minutes(&schedule.week()) == 7 * DAY_MINUTES;
    if is_always_open && schedule.closed.is_empty() && schedule.starting.is_none() {
        messages.push(
            "the window never closes, because `open` covers the whole week; shorten or remove it"
                .into(),
        );
    }
    messages
}

/// Whether two windows of one zone have no hour of the week in common.
#[must_use]
pub fn are_disjoint(one: &Window, other: &Window) -> bool {
    let (Ok(one), Ok(other)) = (parse::schedule(one), parse::schedule(other)) else { return false };
    let overlap = |(ours, theirs): (&Vec<Range<i64>>, &Vec<Range<i64>>)| {
        ours.iter().any(|a| theirs.iter().any(|b| a.start < b.end && b.start < a.end))
    };
    one.zone_name() == other.zone_name() && !one.week().iter().zip(&other.week()).any(overlap)
}

/// Warns of a period that crosses midnight and lasts more than 12 hours. Usually its end was
/// written for a 12-hour clock, as in 09:00-05:00, or its start and end are swapped.
fn overnight_warning(text: &str, period: &Period) -> Option<String> {
    let start = period.start_minute;
    let end = period.end_minute - DAY_MINUTES;
    let length = period.end_minute - start;
    if end <= 0 || length <= HALF_DAY_MINUTES {
        return None;
    }
    let is_afternoon = end < HALF_DAY_MINUTES && start < HALF_DAY_MINUTES + 60;
    let suggested = if is_afternoon { start..end + HALF_DAY_MINUTES } else { end..start };
    Some(format!(
        "{text:?} is open for {}, until {} on the next day. Did you mean {}? To keep it, split it at midnight \
         into two entries, the second for the following days",
        length_text(length),
        time_text(end),
        range_text(&suggested)
    ))
}

impl Schedule {
    fn week(&self) -> Week {
        std::array::from_fn(|day| {
            let starting_on = |day: usize| self.open.iter().filter(move |period| period.days[day]);
            let today = starting_on(day).map(|it| it.start_minute..it.end_minute.min(DAY_MINUTES));
            let overnight = starting_on((day + 6) % 7).map(|it| 0..it.end_minute - DAY_MINUTES);
            merged(today.chain(overnight).filter(|range| !range.is_empty()).collect())
        })
    }
}

fn merged(mut ranges: Vec<Range<i64>>) -> Vec<Range<i64>> {
    ranges.sort_by_key(|range| range.start);
    let mut merged: Vec<Range<i64>> = Vec::new();
    for range in ranges {
        match merged.last_mut() {
            Some(last) if range.start <= last.end => last.end = last.end.max(range.end),
            _ => merged.push(range),
        }
    }
    merged
}

fn open_minutes(week: &Week) -> i64 {
    week.iter().flatten().map(|range| range.end - range.start).sum()
}

fn day_text(hours: &[Range<i64>]) -> String {
    if hours.first() == Some(&(0..DAY_MINUTES)) {
        return "all day".into();
    }
    hours.iter().map(range_text).collect::<Vec<_>>().join(" and ")
}

fn range_text(range: &Range<i64>) -> String {
    format!("{}-{}", time_text(range.start), time_text(range.end))
}

fn time_text(minute: i64) -> String {
    format!("{:02}:{:02}", minute / 60, minute % 60)
}

fn length_text(minutes: i64) -> String {
    format!("{:#}", jiff::SignedDuration::from_mins(minutes))
}
