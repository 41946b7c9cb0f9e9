//! Computes when a gate's time window opens and closes, and when a job is due.
//!
//! Guarantees: a window is open exactly while the local time in its zone is within one of its
//! periods. A time that daylight saving skips does not open the window, and a repeated time opens
//! it twice.
//!
//! Out of scope: reading the clock. Time zones come from the system's database, which receives
//! updates, with a built-in copy as the fallback.

mod cron;
mod parse;
#[cfg(test)]
mod tests;
mod week;

use std::{iter, ops::RangeInclusive};

use jiff::{SignedDuration, Timestamp, civil::Date, tz::TimeZone};
use model::{planner::WindowReading, policy::Window, time::WallTime};

pub use cron::{CronError, check_cron, check_zone, due_times};
pub use parse::{EVERY_WEEKS, InvalidKey};
pub use week::{are_disjoint, warnings, weekly_hours};

const DAY_MINUTES: i64 = 24 * 60;
/// A window that does not open within this many years is treated as never opening.
const OPENING_HORIZON_YEARS: i64 = 3;
/// How far ahead to search for the closing time. Kept short, because the leader evaluates windows
/// before each plan.
const CLOSING_HORIZON_DAYS: i64 = 31;

/// Checks a window's syntax and zone. Only [`read`] can tell whether it will open again.
#[must_use]
pub fn problems(window: &Window) -> Vec<InvalidKey> {
    parse::schedule(window).err().unwrap_or_default()
}

/// The state of a window at `now`. A window that is invalid or never opens is reported as
/// unreadable.
#[must_use]
pub fn read(window: &Window, now: WallTime) -> WindowReading {
    let joined =
        |all: Vec<InvalidKey>| all.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
    let reading = parse::schedule(window).map_err(joined).and_then(|schedule| schedule.read(now));
    reading.unwrap_or_else(|reason| WindowReading::Unreadable { reason })
}

struct Schedule {
    open: Vec<Period>,
    closed: Vec<RangeInclusive<Date>>,
    zone: TimeZone,
    every_weeks: u32,
    starting: Option<Date>,
}

/// One entry of `open`.
struct Period {
    /// The weekdays on which the period begins, Monday first.
    days: [bool; 7],
    /// Local wall-clock time, in minutes after midnight.
    start_minute: i64,
    /// The exclusive end. Exceeds [`DAY_MINUTES`] if the period ends on the next day.
    end_minute: i64,
}

impl Schedule {
    fn read(&self, now: WallTime) -> Result<WindowReading, String> {
        let now = i64::try_from(now.0).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
        let now = now.ok_or("the system clock is out of range; set it")?;
        let time_until = |then| now.duration_until(then).unsigned_abs();
        if self.is_open(now) {
            let closing = self.boundaries(now, CLOSING_HORIZON_DAYS).find(|at| !self.is_open(*at));
            return Ok(WindowReading::Open { closes_in: closing.map(time_until) });
        }
        let Some(opening) =
            self.boundaries(now, OPENING_HORIZON_YEARS * 366).find(|at| self.is_open(*at))
        else {
            return Err(format!(
                "the window never opens in the next {OPENING_HORIZON_YEARS} years; correct `open`, `closed` or `starting`"
            ));
        };
        let local = self.zone.to_datetime(opening);
        let zone = self.zone_name();
        let opens_at = format!("{} {zone}", local.strftime("%a %Y-%m-%d %H:%M"));
        Ok(WindowReading::Closed { opens_in: time_until(opening), opens_at })
    }

    fn zone_name(&self) -> &str {
        self.zone.iana_name().unwrap_or("UTC")
    }

    fn is_open(&self, at: Timestamp) -> bool {
        let (today, second) = self.clock(at);
        let minute = second / 60;
        !self.is_closed_date(today)
            && (self.covers(today, minute)
                || today
                    .yesterday()
                    .is_ok_and(|yesterday| self.covers(yesterday, minute + DAY_MINUTES)))
    }

    /// Whether a period that begins on `date` includes this minute.
    fn covers(&self, date: Date, minute: i64) -> bool {
        let weekday = usize::from(date.weekday().to_monday_zero_offset().unsigned_abs());
        let includes =
            |it: &Period| it.days[weekday] && (it.start_minute..it.end_minute).contains(&minute);
        self.is_in_open_week(date) && self.open.iter().any(includes) && !self.is_closed_date(date)
    }

    fn is_closed_date(&self, date: Date) -> bool {
        self.closed.iter().any(|dates| dates.contains(&date))
    }

    /// Whether the window applies in `date`'s week. Counts days, because week numbers change parity
    /// after a 53-week year.
    fn is_in_open_week(&self, date: Date) -> bool {
        self.starting.is_none_or(|starting| {
            let weeks = date.duration_since(starting).as_hours() / (7 * 24);
            starting <= date && weeks % i64::from(self.every_weeks) == 0
        })
    }

    /// The instants within `days` after `now` at which the window may open or close.
    fn boundaries(&self, now: Timestamp, days: i64) -> impl Iterator<Item = Timestamp> {
        iter::successors(self.next_boundary(now), |at| self.next_boundary(*at))
            .take_while(move |at| now.duration_until(*at) <= SignedDuration::from_hours(24 * days))
    }

    /// The next start or end of a period, midnight, or zone transition. The UTC offset is constant
    /// until then, so a difference in local time equals the elapsed time.
    fn next_boundary(&self, after: Timestamp) -> Option<Timestamp> {
        let (_, second) = self.clock(after);
        let edges = self.open.iter().flat_map(|it| [it.start_minute, it.end_minute % DAY_MINUTES]);
        let minute = edges.filter(|minute| second < minute * 60).min().unwrap_or(DAY_MINUTES);
        let edge = Timestamp::from_second(after.as_second() + minute * 60 - second).ok()?;
        Some(self.zone.following(after).next().map_or(edge, |change| change.timestamp().min(edge)))
    }

    /// The local date, and the wall-clock time in seconds after midnight.
    fn clock(&self, at: Timestamp) -> (Date, i64) {
        let local = self.zone.to_datetime(at);
        let [hour, minute, second] = [local.hour(), local.minute(), local.second()].map(i64::from);
        (local.date(), (hour * 60 + minute) * 60 + second)
    }
}
