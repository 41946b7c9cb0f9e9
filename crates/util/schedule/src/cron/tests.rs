use super::*;

const BERLIN: &str = "Europe/Berlin";
const MINUTE_MS: u64 = 60_000;

fn at(utc: &str) -> WallTime {
    WallTime(format!("{utc}Z").parse::<Timestamp>().unwrap().as_millisecond().cast_unsigned())
}

fn times(cron: &str, zone: &str, now: WallTime) -> DueTimes {
    due_times(&Schedule { cron: cron.into(), zone: zone.into() }, now).unwrap()
}

/// Asserts that these UTC times are consecutive due times.
fn assert_sequence(cron: &str, zone: &str, expected: &[&str]) {
    for pair in expected.windows(2) {
        let latest = at(pair[0]);
        let next = at(pair[1]);
        for now in [latest.0, latest.0 + 999, latest.0.midpoint(next.0), next.0 - 1] {
            let expected = DueTimes { latest: Some(latest), next: Some(next) };
            assert_eq!(times(cron, zone, WallTime(now)), expected, "{cron} at {now}, in {pair:?}");
        }
    }
}

#[test]
fn fields_and_nicknames_follow_cron() {
    assert_sequence("17 3 * * *", BERLIN, &["2027-01-01 02:17", "2027-01-02 02:17"]);
    assert_sequence(
        "*/20 9 * * mon-fri",
        "UTC",
        &["2027-01-01 09:20", "2027-01-01 09:40", "2027-01-04 09:00"],
    );
    for sunday in ["@weekly", "0 0 * * 0", "0 0 * * 7"] {
        assert_sequence(sunday, "UTC", &["2027-01-03 00:00", "2027-01-10 00:00"]);
    }
    assert_sequence("0 0 L * *", "UTC", &["2027-01-31 00:00", "2027-02-28 00:00"]);
    assert_sequence("0 0 * * MON#1", "UTC", &["2027-01-04 00:00", "2027-02-01 00:00"]);
    assert_sequence("0 0 29 feb *", "UTC", &["2096-02-29 00:00", "2104-02-29 00:00"]);
    for name in NICKNAMES {
        assert_eq!(check_cron(name), Ok(()));
    }
}

#[test]
fn skipped_time_runs_after_the_gap() {
    assert_sequence(
        "30 2 * * *",
        BERLIN,
        &["2027-03-27 01:30", "2027-03-28 01:00", "2027-03-29 00:30"],
    );
    assert_sequence(
        "0,30 2,14 * * *",
        BERLIN,
        &["2027-03-27 13:30", "2027-03-28 01:00", "2027-03-28 12:00"],
    );
    assert_sequence(
        "30 23 * * SAT",
        "America/Nuuk",
        &["2024-03-24 01:30", "2024-03-31 01:00", "2024-04-07 00:30"],
    );
}

#[test]
fn repeated_time_runs_once() {
    assert_sequence(
        "30 2 * * *",
        BERLIN,
        &["2027-10-30 00:30", "2027-10-31 00:30", "2027-11-01 01:30"],
    );
    assert_sequence(
        "*/30 2 * * *",
        BERLIN,
        &["2027-10-31 00:00", "2027-10-31 00:30", "2027-11-01 01:00"],
    );
}

#[test]
fn hourly_schedule_follows_real_time() {
    assert_sequence("30 * * * *", BERLIN, &["2027-03-28 00:30", "2027-03-28 01:30"]);
    for cron in ["@hourly", "0 * * * *", "0 0-23 * * *"] {
        assert_sequence(
            cron,
            BERLIN,
            &["2027-10-31 00:00", "2027-10-31 01:00", "2027-10-31 02:00"],
        );
    }
}

/// `status` announces the due time `next`, while the leader starts a job when `latest` changes, so
/// the two must agree.
#[test]
fn latest_agrees_with_next_across_clock_changes() {
    for (zone, start) in [
        (BERLIN, "2024-03-30 22:00"),
        (BERLIN, "2024-10-26 22:00"),
        ("Australia/Lord_Howe", "2024-04-06 12:00"),
        ("Australia/Lord_Howe", "2024-10-05 12:00"),
        ("America/Santiago", "2024-04-07 00:00"),
        ("America/Santiago", "2024-09-08 01:00"),
        ("America/Nuuk", "2024-03-30 22:00"),
    ] {
        for cron in [
            "* * * * *",
            "45 * * * *",
            "15 2 * * *",
            "*/15 1-3 * * *",
            "0 */2 * * *",
            "@daily",
            "30 23 * * 6",
        ] {
            let mut previous = times(cron, zone, at(start));
            for minute in 1..360 {
                let now = WallTime(at(start).0 + minute * MINUTE_MS);
                let current = times(cron, zone, now);
                if previous.next == Some(now) {
                    assert_eq!(
                        current.latest,
                        Some(now),
                        "{cron} in {zone}, {minute} min after {start}"
                    );
                } else {
                    assert_eq!(current, previous, "{cron} in {zone}, {minute} min after {start}");
                }
                assert!(current.next > Some(now));
                previous = current;
            }
        }
    }
}

#[test]
fn bad_schedules_are_refused() {
    for text in ["", "daily", "@reboot", "* * * *", "0 17 3 * * *"] {
        assert_eq!(check_cron(text), Err(CronError::Fields), "{text}");
    }
    for text in ["60 * * * *", "0 24 * * *", "*/0 * * * *", "0 0 0 * *", "0 0 * * é", ", * * * *"]
    {
        assert!(matches!(check_cron(text), Err(CronError::Syntax(_))), "{text}");
    }
    assert_eq!(check_cron("0 0 1-7 * MON"), Err(CronError::BothDays));
    assert_eq!(check_cron("0 0 30 2 *"), Err(CronError::Never));
    assert!(check_zone("localtime").is_err());
}

#[test]
fn oversized_step_is_refused() {
    assert_eq!(check_cron("*/90 * * * *"), Err(CronError::Step { field: "minute", max: 60 }));
    assert_eq!(check_cron("0 1,2-23/25 * * *"), Err(CronError::Step { field: "hour", max: 24 }));
    assert_eq!(check_cron("*/60 */24 * * *"), Ok(()));
}

#[test]
fn backward_range_suggests_two_ranges() {
    assert_eq!(check_cron("5-1 * * * *"), Err(CronError::Backwards("5-59,0-1".into())));
    assert_eq!(check_cron("0 22-2 * * *"), Err(CronError::Backwards("22-23,0-2".into())));
    assert_eq!(check_cron("0 22-23,0-2 * * *"), Ok(()));
}

#[test]
fn step_without_a_range_runs_to_the_end_of_its_field() {
    assert_sequence(
        "0 1/3 * * *",
        "UTC",
        &["2027-01-01 22:00", "2027-01-02 01:00", "2027-01-02 04:00"],
    );
    // The week ends on Saturday, although 7 also means Sunday.
    assert_sequence("0 0 * * MON/2", "UTC", &["2027-01-01 00:00", "2027-01-04 00:00"]);
    assert!(check_cron("0 24/3 * * *").is_err());
}
