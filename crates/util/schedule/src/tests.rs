use super::*;

const BERLIN: &str = "Europe/Berlin";
const LORD_HOWE: &str = "Australia/Lord_Howe";

fn window(open: &str, zone: &str) -> Window {
    Window {
        open: open.split(';').map(str::to_owned).collect(),
        zone: Some(zone.into()),
        ..Window::default()
    }
}

fn closed_on(dates: &str, window: Window) -> Window {
    Window { closed: vec![dates.into()], ..window }
}

fn every(weeks: u32, starting: &str, window: Window) -> Window {
    Window { every_weeks: Some(weeks), starting: Some(starting.into()), ..window }
}

fn wall_time(time: &str) -> WallTime {
    WallTime(time.parse::<Timestamp>().unwrap().as_millisecond().unsigned_abs())
}

#[track_caller]
fn assert_reading(window: &Window, now: &str, expected: &str) {
    let display = |duration: std::time::Duration| {
        format!("{:#}", SignedDuration::try_from(duration).unwrap())
    };
    let actual = match read(window, wall_time(now)) {
        WindowReading::Open { closes_in: None } => "open".to_owned(),
        WindowReading::Open { closes_in: Some(rest) } => format!("open for {}", display(rest)),
        WindowReading::Closed { opens_in, opens_at } => {
            format!("{} until {opens_at}", display(opens_in))
        }
        WindowReading::Unreadable { reason } => reason,
    };
    assert_eq!(actual, expected);
}

#[test]
fn period_includes_its_start_and_excludes_its_end() {
    let office = window("Mon-Thu 09:00-16:00;friday 9:00 - 12:00", "europe/berlin");
    assert_reading(
        &office,
        "2026-01-05T08:59:59.999+01",
        "1ms until Mon 2026-01-05 09:00 Europe/Berlin",
    );
    assert_reading(&office, "2026-01-05T09:00+01", "open for 7h");
    assert_reading(&office, "2026-01-09T12:00+01", "69h until Mon 2026-01-12 09:00 Europe/Berlin");
}

#[test]
fn days_without_hours_are_whole_and_adjacent_periods_merge() {
    assert_reading(
        &window("Sat-Mon, Wed;Fri 18:00-24:00", "UTC"),
        "2026-01-09T18:00Z",
        "open for 78h",
    );
    assert_reading(&window("Mon-Sun", "UTC"), "2026-01-09T18:00Z", "open");
}

#[test]
fn period_past_midnight_belongs_to_the_day_on_which_it_begins() {
    let night = Window { zone: None, ..window("Sat 23:00-01:00", "") };
    assert_reading(&night, "2026-01-10T00:30Z", "22h 30m until Sat 2026-01-10 23:00 UTC");
    assert_reading(&night, "2026-01-11T00:30Z", "open for 30m");
}

#[test]
fn window_handles_skipped_dst_hour() {
    let before = "2026-03-29T01:00+01";
    assert_reading(
        &window("09:00-16:00", BERLIN),
        before,
        "7h until Sun 2026-03-29 09:00 Europe/Berlin",
    );
    assert_reading(
        &window("02:30-04:00", BERLIN),
        before,
        "1h until Sun 2026-03-29 03:00 Europe/Berlin",
    );
    assert_reading(
        &window("02:00-03:00", BERLIN),
        before,
        "24h until Mon 2026-03-30 02:00 Europe/Berlin",
    );
    assert_reading(&window("01:00-02:30", BERLIN), before, "open for 1h");
}

#[test]
fn window_handles_repeated_dst_hour() {
    assert_reading(&window("Sun", BERLIN), "2026-10-25T00:00+02", "open for 25h");
    assert_reading(&window("02:00-03:00", BERLIN), "2026-10-25T02:00+02", "open for 2h");
    let short = window("02:15-02:30", BERLIN);
    assert_reading(&short, "2026-10-25T02:30+02", "45m until Sun 2026-10-25 02:15 Europe/Berlin");
    assert_reading(&short, "2026-10-25T02:15+01", "open for 15m");
}

#[test]
fn window_handles_half_hour_dst_shift() {
    let night = window("Sat 23:00-03:00", LORD_HOWE);
    assert_reading(&night, "2026-04-04T23:00+11", "open for 4h 30m");
    assert_reading(&night, "2026-10-03T23:00+10:30", "open for 3h 30m");
    let skipped = window("02:10-02:40", LORD_HOWE);
    assert_reading(
        &skipped,
        "2026-10-04T01:00+10:30",
        "1h until Sun 2026-10-04 02:30 Australia/Lord_Howe",
    );
}

#[test]
fn window_handles_skipped_midnight() {
    let sunday = window("Sun", "America/Sao_Paulo");
    assert_reading(
        &sunday,
        "2018-11-03T23:00-03",
        "1h until Sun 2018-11-04 01:00 America/Sao_Paulo",
    );
}

#[test]
fn closed_dates_are_local_and_cover_overnight_periods() {
    let nights = closed_on("2026-12-24..2026-12-26", window("22:00-02:00", BERLIN));
    assert_reading(&nights, "2026-12-23T23:00+01", "open for 1h");
    assert_reading(&nights, "2026-12-24T00:00+01", "94h until Sun 2026-12-27 22:00 Europe/Berlin");
    assert_reading(
        &closed_on("2028-02-29", Window::default()),
        "2028-02-29T12:00Z",
        "12h until Wed 2028-03-01 00:00 UTC",
    );
}

#[test]
fn biweekly_window_handles_53_week_year() {
    let sundays = every(2, "2026-12-14", window("Sun 23:00-01:00", "UTC"));
    assert_reading(&sundays, "2026-12-06T23:00Z", "336h until Sun 2026-12-20 23:00 UTC");
    assert_reading(&sundays, "2026-12-21T00:00Z", "open for 1h");
    assert_reading(&sundays, "2026-12-21T01:00Z", "334h until Sun 2027-01-03 23:00 UTC");
    assert_reading(&sundays, "2027-01-04T01:00Z", "334h until Sun 2027-01-17 23:00 UTC");
}

#[test]
fn window_that_never_opens_is_unreadable() {
    let never =
        "the window never opens in the next 3 years; correct `open`, `closed` or `starting`";
    assert_reading(
        &closed_on("2026-01-01..9999-12-31", window("Mon", BERLIN)),
        "2026-06-01T00:00Z",
        never,
    );
    assert_reading(&every(2, "2062-01-01", Window::default()), "2026-06-01T00:00Z", never);
    // Daylight saving skips this hour on every day on which the window would open.
    assert_reading(
        &every(52, "2026-03-29", window("Sun 02:00-03:00", BERLIN)),
        "2026-01-01T00:00Z",
        never,
    );
    assert!(matches!(
        read(&window("Mon", BERLIN), WallTime(u64::MAX)),
        WindowReading::Unreadable { .. }
    ));
}

#[test]
fn invalid_keys_are_reported_with_their_cause() {
    let assert_invalid = |window: Window, key, cause| {
        let actual = problems(&window);
        assert!(
            matches!(&actual[..], [it] if it.key == key && it.text.contains(cause)),
            "{window:?}: {actual:?}"
        );
    };
    for zone in ["Europe/Berlim", "CEST", "+01:00", "", "localtime", "Etc/Unknown", "Europe"] {
        assert_invalid(window("Mon", zone), "zone", "unknown time zone");
    }
    for open in ["Mo-Fr", "Mon–Fri", "Mon,", "Mon Tue", "daily 09:00-10:00"] {
        assert_invalid(window(open, BERLIN), "open", "is not a day");
    }
    for open in
        ["9-17", "09:00", "09:60-11:00", "24:00-01:00", "23:00-24:01", "9:0-10:00", "0 9 * * 1"]
    {
        assert_invalid(window(open, BERLIN), "open", "24-hour times");
    }
    for dates in ["2026-02-30", "24.12.2026", "2026-12-24T12:00", "2026-12-24.."] {
        assert_invalid(closed_on(dates, Window::default()), "closed", "is not a date");
    }
    assert_invalid(window(&["Mon"; 33].join(";"), BERLIN), "open", "more than 32");
    assert_invalid(window(" ", BERLIN), "open", "is empty");
    assert_invalid(window("Mon 09:00-09:00", BERLIN), "open", "never opens");
    assert_invalid(
        closed_on("2026-12-21..2026-01-03", Window::default()),
        "closed",
        "ends before it begins",
    );
    assert_invalid(every(0, "2026-01-05", Window::default()), "every_weeks", "1 to 52");
    assert_invalid(Window { every_weeks: Some(2), ..Window::default() }, "starting", "is required");
    assert_invalid(Window::default(), "open", "never closes");
}

#[test]
fn weekly_hours_describes_merged_periods() {
    for (open, expected) in [
        (
            "Mon-Thu 9:00-16:00;Fri 09:00-12:30",
            "Mon-Thu 09:00-16:00, Fri 09:00-12:30 in UTC (31h 30m a week)",
        ),
        ("Mon-Fri;09:00-17:00", "Mon-Fri all day, Sat-Sun 09:00-17:00 in UTC (136h a week)"),
        ("Sun 23:00-01:00;Mon 01:00-02:00", "Mon 00:00-02:00, Sun 23:00-24:00 in UTC (3h a week)"),
        ("22:00-02:00", "Mon-Sun 00:00-02:00 and 22:00-24:00 in UTC (28h a week)"),
    ] {
        assert_eq!(weekly_hours(&window(open, "UTC")).unwrap(), expected);
    }
    assert_eq!(
        weekly_hours(&closed_on("2027-05-01", every(2, "2027-01-04", window("Sat", BERLIN))))
            .unwrap(),
        "Sat all day in Europe/Berlin (24h a week), every 2 weeks from 2027-01-04, except on its closed dates"
    );
}

#[test]
fn likely_mistakes_get_a_warning_with_the_correction() {
    for (open, expected) in [
        (
            "Mon-Fri;09:00-17:00",
            "is open all day. Write days and hours in one entry: \"Mon-Fri 09:00-17:00\"",
        ),
        (
            "Mon-Fri 09:00-12:00;13:00-17:00",
            "week. Write days and hours in one entry: \"Mon-Fri 13:00-17:00\"",
        ),
        (
            "Mon-Fri 9:00-5:00",
            "open for 20h, until 05:00 on the next day. Did you mean 09:00-17:00?",
        ),
        ("12:30-1:30", "Did you mean 12:30-13:30?"),
        ("Mon 17:00-09:00", "Did you mean 09:00-17:00?"),
        ("Sun-Sat", "never closes"),
    ] {
        let actual = warnings(&window(open, BERLIN));
        assert!(matches!(&actual[..], [it] if it.contains(expected)), "{open}: {actual:?}");
    }
    for open in
        ["22:00-06:00", "Mon 08:00-00:00", "Sat,Sun;Mon-Sun 20:00-08:00", "17:00-24:00;00:00-09:00"]
    {
        assert_eq!(warnings(&window(open, BERLIN)), [""; 0], "{open}");
    }
    assert_eq!(warnings(&closed_on("2027-05-01", window("Mon-Sun", BERLIN))), [""; 0]);
}

#[test]
fn windows_are_disjoint_if_they_share_no_minute() {
    let night = window("Sun 23:00-01:00", BERLIN);
    assert!(are_disjoint(&night, &window("Mon 01:00-02:00", BERLIN)));
    assert!(!are_disjoint(&night, &window("Mon 00:59-02:00", BERLIN)));
    assert!(!are_disjoint(&night, &window("Sun 22:00-23:00", "UTC")));
}
