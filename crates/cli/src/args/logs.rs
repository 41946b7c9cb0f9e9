//! Arguments of `logs`.

use std::time::SystemTime;

use chrono::{DateTime, NaiveDate, NaiveDateTime, NaiveTime, TimeDelta, Utc};
use clap::Args;
use model::{HostId, ServiceName};

#[derive(Debug, Args)]
pub(crate) struct Logs {
    /// Service names. Default: from ./deployinator.toml, or the fleet's only service.
    #[arg(value_name = "SERVICE", conflicts_with = "service")]
    pub(crate) named: Vec<ServiceName>,
    /// Same as the SERVICE argument. Can be repeated.
    #[arg(long, value_name = "SERVICE")]
    pub(crate) service: Vec<ServiceName>,
    /// Keep printing new output, including that of new attempts, releases and hosts.
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Show only this host. Can be repeated.
    #[arg(long = "host", value_name = "HOST")]
    pub(crate) hosts: Vec<HostId>,
    /// Show only this release (id or prefix).
    #[arg(long)]
    pub(crate) release: Option<String>,
    /// Show only this attempt: the #N after the release. Each host numbers its own attempts.
    #[arg(long, value_name = "N")]
    pub(crate) attempt: Option<u64>,
    /// Show only the output of migrations.
    #[arg(long)]
    pub(crate) migration: bool,
    /// Show only lines whose text matches this regular expression. Searches all kept output; with
    /// --follow or --tail, only the recent lines and new ones.
    #[arg(short, long, value_name = "PATTERN", allow_hyphen_values = true)]
    pub(crate) grep: Option<String>,
    /// Make --grep ignore the case of ASCII letters.
    #[arg(short, long, requires = "grep")]
    pub(crate) ignore_case: bool,
    /// Number of recent lines to show per host, or per instance if it runs several. 0 shows only
    /// new lines. Default: 100; all with --since, or with --grep unless you follow.
    #[arg(short = 'n', long, value_name = "N")]
    pub(crate) tail: Option<u32>,
    /// Show only lines from this time on: a duration ago (10m), a time in UTC (14:03, "2026-11-21
    /// 14:03:59"), or RFC 3339.
    #[arg(long, value_name = "TIME", value_parser = time_ms, allow_hyphen_values = true)]
    pub(crate) since: Option<u64>,
    /// Show only lines up to this time, written as for --since. With --follow, exit at that time.
    #[arg(long, value_name = "TIME", value_parser = time_ms, allow_hyphen_values = true)]
    pub(crate) until: Option<u64>,
    /// Begin each line with its time in UTC, and merge hosts by time. This is the default on a
    /// terminal.
    #[arg(short, long, overrides_with = "no_timestamps")]
    pub(crate) timestamps: bool,
    /// Omit the times. This is the default in a pipe.
    #[arg(long)]
    pub(crate) no_timestamps: bool,
}

/// Parses a point in time into milliseconds since 1970.
fn time_ms(text: &str) -> Result<u64, &'static str> {
    let time = parse_time(text.trim(), SystemTime::now().into()).ok_or(
        "expected a duration with a unit (90s, 10m, 2h30m, 7d), a valid time in UTC (14:03, 2026-11-21, \
         \"2026-11-21 14:03:59\"), or one with an offset (2026-11-21T15:03:59+01:00)",
    )?;
    // Clamp times before the Unix epoch.
    Ok(u64::try_from(time.timestamp_millis()).unwrap_or(0))
}

fn parse_time(text: &str, now: DateTime<Utc>) -> Option<DateTime<Utc>> {
    if text == "now" {
        return Some(now);
    }
    // Accept journalctl's forms, "-10m" and "10m ago".
    let duration = text.strip_prefix('-').or_else(|| text.strip_suffix(" ago")).unwrap_or(text);
    if let Ok(ago) = humantime::parse_duration(duration) {
        return now.checked_sub_signed(TimeDelta::from_std(ago).ok()?);
    }
    let text = text.strip_suffix(" UTC").unwrap_or(text).replacen('T', " ", 1);
    let text = match text.find(['-', ':']) {
        Some(4) => text,
        // Without a four-digit year, assume a time of day. This also keeps 21-11-26 from being
        // parsed as a date in the year 21.
        _ => format!("{} {text}", now.date_naive()),
    };
    let with_time = ["%F %T%.f", "%F %R"].into_iter().find_map(|format| {
        let zoned =
            DateTime::parse_from_str(&text, &format!("{format} %#z")).map(|time| time.naive_utc());
        zoned.or_else(|_| NaiveDateTime::parse_from_str(&text, format)).ok()
    });
    let midnight = || Some(NaiveDate::parse_from_str(&text, "%F").ok()?.and_time(NaiveTime::MIN));
    Some(with_time.or_else(midnight)?.and_utc())
}
