use model::policy::{
    AlarmAction, AlarmSource, DEFAULT_LASTING, Gate, GatePoint, HostOrder, Window,
};

use super::*;

#[track_caller]
fn assert_rejected(text: &str, expected: &str) {
    let problems = policy(text, "p.toml").expect_err(text);
    assert!(
        matches!(&problems[..], [it] if it.to_string().contains(expected)),
        "{text}: {problems:?}"
    );
}

#[test]
fn gates_and_alarms_are_read() {
    let text = r#"
        order = "zone"
        gate = [
            { name = "a", open = ["Mon"], closed = [2027-05-01], zone = "Asia/Tokyo", every_weeks = 2, starting = 2027-01-04 },
            { name = "b", at = "wave", approvals = 2, self_approval = true },
        ]
        alarm = [
            { name = "c", prometheus = "http://p:9090", query = "up", lasting = "5s", then = "rollback" },
            { name = "d", cloudwatch = "arn:aws:cloudwatch:eu-west-1:123456789012:alarm:web: p99" },
        ]
    "#;
    let parsed = policy(text, "p.toml").unwrap();
    let window = Window {
        open: vec!["Mon".into()],
        closed: vec!["2027-05-01".into()],
        zone: Some("Asia/Tokyo".into()),
        every_weeks: Some(2),
        starting: Some("2027-01-04".into()),
    };
    let approval = Gate {
        name: "b".into(),
        at: GatePoint::Wave,
        approvals: 2,
        self_approval: true,
        window: None,
    };
    assert_eq!(
        parsed.gates,
        [Gate { name: "a".into(), window: Some(window), ..Gate::default() }, approval]
    );
    let reactions: Vec<_> = parsed.alarms.iter().map(|it| (it.lasting, it.then)).collect();
    assert_eq!(
        reactions,
        [(Duration::from_secs(5), AlarmAction::Rollback), (DEFAULT_LASTING, AlarmAction::Halt)]
    );
    assert_eq!(parsed.order, HostOrder::Zone);
}

#[test]
fn a_percentage_is_a_whole_number_up_to_100() {
    let parsed = policy("max_unavailable = '25%'\nwave = '100 %'", "p.toml").unwrap();
    let expected = model::Policy {
        max_unavailable_percent: Some(25),
        wave_percent: Some(100),
        ..model::policy::DEFAULTS
    };
    assert_eq!(parsed, expected);
    for value in ["0%", "101%", "12.5%", "-1%", "25", "%"] {
        assert_rejected(&format!("wave = '{value}'"), "from \"1%\" to \"100%\"");
    }
}

#[test]
fn an_invalid_gate_is_refused() {
    for (keys, expected) in [
        ("open = ['Mon']\nzone = 'Berlin'", "gate[0].zone: unknown time zone \"Berlin\""),
        ("open = []", "gate[0].open: is empty, so the window never opens"),
        ("every_weeks = 2", "gate[0].starting: is required"),
        ("approvals = 1\ncanary = 2", "gate[0].canary: belongs to the whole policy"),
        ("approval = 1", "did you mean \"approvals\"?"),
        ("", "approvals"),
        ("approvals = 1\n[[alarm]]\nname = 'a'\nprogram = 'p'", "name"),
    ] {
        assert_rejected(&format!("[[gate]]\nname = 'a'\n{keys}"), expected);
    }
    assert_rejected("[gate]\nname = 'a'", "begin each with [[gate]]");
}

#[test]
fn an_invalid_alarm_is_refused() {
    for (keys, expected) in [
        ("", "alarm[0]: needs exactly one of"),
        ("url = 'http://h'\nprogram = 'p'", "alarm[0]: needs exactly one of"),
        ("prometheus = 'http://h'", "query: is required"),
        ("url = 'http://h'\nquery = 'up'", "query: needs prometheus"),
        ("prometheus = 'h:9090'\nquery = 'up'", "must be an http:// or https:// URL"),
        ("prometheus = 'http://h/other?'\nquery = 'up'", "without `?`"),
        ("url = 'https://ann:secret@h/'", "without a user"),
        ("url = 'https://h/?token=secret'", "use alarms.headers"),
        ("cloudwatch = 'web-p99'", "must be an alarm's ARN"),
        ("cloudwatch = 'arn:aws:cloudwatch:other.example/:1:alarm:a'", "must be an alarm's ARN"),
        ("program = '/bin/check'", "not a command"),
    ] {
        assert_rejected(&format!("[[alarm]]\nname = 'a'\n{keys}"), expected);
    }
}

#[test]
fn only_urls_under_a_listed_prefix_are_allowed() {
    let extra = "alarms.allow = ['http://p.example', 'https://s.example/web/']";
    let alarms = read(&[("10.toml", EXAMPLE), ("20.toml", extra)]).unwrap().alarms;
    for (url, is_allowed) in [
        ("http://p.example", true),
        ("https://s.example/web/errors", true),
        ("http://p.example:81/", false),
        ("http://p.example.other.example/", false),
        ("http://p.example@other.example/", false),
        ("http://s.example/web/", false),
        ("https://s.example/web-admin", false),
        ("https://s.example/web/../admin", false),
        ("https://s.example/web/%2E%2e/admin", false),
    ] {
        let prometheus = AlarmSource::Prometheus { url: url.into(), query: "up".into() };
        for source in [prometheus, AlarmSource::Url { url: url.into() }] {
            assert_eq!(alarms.allowed(&source).is_ok(), is_allowed, "{source:?}");
        }
    }
}

#[test]
fn an_alarms_url_may_end_in_the_query_path() {
    let extra =
        "alarms.allow = ['http://p/prom', 'http://q/api/v1/query', 'http://r/api/v1/query/below']";
    let alarms = read(&[("10.toml", EXAMPLE), ("20.toml", extra)]).unwrap().alarms;
    for (url, expected) in [
        ("http://p/prom", Some("http://p/prom/api/v1/query")),
        ("http://p/prom/api/v1/query", Some("http://p/prom/api/v1/query")),
        ("http://q/api/v1/query/", Some("http://q/api/v1/query")),
        ("http://p/api/v1/query", None),
        ("http://r/api/v1/query", None),
    ] {
        let source = AlarmSource::Prometheus { url: url.into(), query: "up".into() };
        let expected = expected
            .map(|it| crate::AllowedSource::Prometheus { endpoint: it.into(), query: "up" });
        assert_eq!(alarms.allowed(&source).ok(), expected, "{url}");
    }
}

#[test]
fn short_lasting_on_metrics_alarm_warns() {
    let text = "alarm = [
        { name = 'short', prometheus = 'http://p', query = 'up', lasting = '30s' },
        { name = 'default', prometheus = 'http://p', query = 'up' },
        { name = 'direct', url = 'http://p', lasting = '0s' },
    ]";
    let warnings: Vec<_> = crate::lasting_warnings(&policy(text, "p.toml").unwrap()).collect();
    assert!(
        matches!(&warnings[..], [it] if it.starts_with("alarm short has lasting = \"30s\"")),
        "{warnings:?}"
    );
}

#[test]
fn invalid_alarms_table_reports_all_problems() {
    assert_problems(
        "[alarms]\nallow = ['http://']\npoll = '0s'\nprogram.a.timeout = '1s'",
        "20.toml: alarms.allow: entry 1 must be an http:// or https:// URL without a user, spaces or `#`
         20.toml: alarms.poll: must be 100ms to 5m
         20.toml: alarms.program.a.command: is required",
    );
}
