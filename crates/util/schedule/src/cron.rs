//! Computes the due times of a job's cron schedule.
//!
//! If a daylight saving change skips a scheduled local time, the job is due right after the gap. If
//! it repeats one, the job is due only the first time. A schedule that matches every hour follows
//! elapsed time instead.

#[cfg(test)]
mod tests;

use croner::{Cron, parser::CronParser};
use jiff::{Timestamp, ZonedDateTime, civil::DateTime, tz::TimeZone};
use model::{definition::Schedule, planner::jobs::DueTimes, time::WallTime};

const NICKNAMES: [&str; 7] =
    ["@hourly", "@daily", "@midnight", "@weekly", "@monthly", "@yearly", "@annually"];
/// Each field's name, first value and last value. Sunday counts once, although it can also be
/// written as 7.
const FIELDS: [(&str, u32, u32); 5] =
    [("minute", 0, 59), ("hour", 0, 23), ("day", 1, 31), ("month", 1, 12), ("weekday", 0, 6)];

/// Why a schedule is unusable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CronError {
    #[error(
        "must have five fields (minute, hour, day, month, weekday), such as \"17 3 * * *\", or be @hourly, @daily, \
         @weekly, @monthly or @yearly"
    )]
    Fields,
    #[error(
        "is not valid cron syntax ({0}); the fields are minute 0-59, hour 0-23, day 1-31, month 1-12 and weekday 0-7"
    )]
    Syntax(String),
    #[error(
        "has a step that exceeds the {field} field's range; use at most {max}, or list the times"
    )]
    Step { field: &'static str, max: u32 },
    #[error("has a range that runs backwards; to wrap around, write {0}")]
    Backwards(String),
    #[error(
        "restricts both the day and the weekday, which is ambiguous; set one to *, and write MON#1 for a month's first Monday"
    )]
    BothDays,
    #[error("never fires; choose a day that the month has")]
    Never,
    #[error("{0}")]
    Zone(String),
    #[error("the system clock is out of range; set it")]
    Clock,
}

/// Checks a cron expression. It names no year, so the result does not depend on the clock.
pub fn check_cron(text: &str) -> Result<(), CronError> {
    let cron = parse(text);
    if !matches!(cron, Err(CronError::Fields)) {
        check_ranges(text)?;
    }
    let start = Timestamp::UNIX_EPOCH.to_zoned_datetime(TimeZone::UTC);
    cron?.find_next_occurrence(&start, true).map(drop).map_err(|_| CronError::Never)
}

/// Rejects oversized steps and backward ranges. The `croner` crate would silently match only the
/// first value for the former, and gives no advice for the latter.
fn check_ranges(text: &str) -> Result<(), CronError> {
    for (items, (field, first, last)) in text.split_whitespace().zip(FIELDS) {
        let max = last - first + 1;
        let value = |text: &str| text.parse::<u32>().ok().filter(|it| (first..=last).contains(it));
        for item in items.split(',') {
            if item
                .split_once('/')
                .is_some_and(|(_, step)| step.parse::<u32>().is_ok_and(|step| step > max))
            {
                return Err(CronError::Step { field, max });
            }
            if let Some((from, to)) =
                item.split_once('-').and_then(|(from, to)| value(from).zip(value(to)))
                && from > to
            {
                return Err(CronError::Backwards(format!("{from}-{last},{first}-{to}")));
            }
        }
    }
    Ok(())
}

/// Checks the name of a time zone.
pub fn check_zone(name: &str) -> Result<(), CronError> {
    crate::parse::zone(name).map(drop).map_err(CronError::Zone)
}

/// The latest due time at or before `now`, and the first one after it.
pub fn due_times(schedule: &Schedule, now: WallTime) -> Result<DueTimes, CronError> {
    let cron = parse(&schedule.cron)?;
    let zone = crate::parse::zone(&schedule.zone).map_err(CronError::Zone)?;
    // A due time identifies its run, so it must not inherit the clock's fraction of a second.
    let now = Timestamp::from_second((now.0 / 1000).cast_signed())
        .map_err(|_| CronError::Clock)?
        .to_zoned_datetime(zone);
    let (latest, next) = if (0..24).all(|hour| cron.pattern.hour_match(hour).unwrap_or(false)) {
        let latest = cron.find_previous_occurrence(&now, true).ok();
        let next = cron.find_next_occurrence(&now, false).ok();
        (latest.map(Timestamp::from), next.map(Timestamp::from))
    } else {
        fixed_times(&cron, &now)
    };
    let wall_time = |time: Timestamp| u64::try_from(time.as_millisecond()).ok().map(WallTime);
    Ok(DueTimes { latest: latest.and_then(wall_time), next: next.and_then(wall_time) })
}

/// The latest and next due times of a schedule with fixed hours. Searches in local time, because in
/// zoned time `croner` misses a time that daylight saving skips, if the gap ends on another day.
fn fixed_times(cron: &Cron, now: &ZonedDateTime) -> (Option<Timestamp>, Option<Timestamp>) {
    let instant = |local| first_instant(local, now.time_zone());
    let mut latest = cron.find_previous_occurrence(&now.datetime(), true).ok().and_then(instant);
    for due in cron.iter_after(now.datetime()).map_while(instant) {
        if due > now.timestamp() {
            return (latest, Some(due));
        }
        // In a repeated hour, later local times have already passed once.
        latest = Some(due);
    }
    (latest, None)
}

/// When the zone's clocks first reach or pass a local time.
fn first_instant(local: DateTime, zone: &TimeZone) -> Option<Timestamp> {
    let earlier = zone.to_ambiguous_timestamp(local).earlier().ok()?;
    if zone.to_datetime(earlier) == local {
        return Some(earlier);
    }
    zone.following(earlier).next().map(|change| change.timestamp())
}

fn parse(text: &str) -> Result<Cron, CronError> {
    if text.split_whitespace().count() != 5 && !NICKNAMES.contains(&text) {
        return Err(CronError::Fields);
    }
    // Accept steps without a range, such as `1/3`, as Kubernetes does.
    let parser = CronParser::builder().sloppy_ranges(true).build();
    let cron = parser.parse(text).map_err(|error| {
        let message = error.to_string();
        let cause = message.split_once(": ").map_or(message.as_str(), |(_, cause)| cause);
        CronError::Syntax(cause.trim_end_matches('.').replace(char::is_control, "?"))
    })?;
    if !cron.pattern.is_dom_wildcard() && !cron.pattern.is_dow_wildcard() {
        return Err(CronError::BothDays);
    }
    Ok(cron)
}
