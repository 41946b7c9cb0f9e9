//! Reference documentation for a policy's `[[gate]]` and `[[alarm]]` tables, and a host's
//! `[alarms]`.

use model::policy::{AlarmAction, DEFAULT_LASTING, GatePoint};

use super::{DEFAULTS, Key, REQUIRED, code, key, quoted, time};

pub(super) fn host() -> Vec<Key> {
    vec![
        key(
            "alarms.allow",
            "list of URLs",
            "`[]`",
            "A policy's [alarms](guide/gates.md#alarms) may request these URLs and the paths below them. The leader reads \
             alarms, so configure all hosts alike. A reload applies all `alarms` keys.",
        ),
        key(
            "alarms.cloudwatch",
            "boolean",
            code(DEFAULTS.alarm_cloudwatch),
            "Whether a policy may use CloudWatch alarms.",
        ),
        key(
            "alarms.poll",
            "100ms to 5m",
            time(DEFAULTS.alarm_poll),
            "Pause between two readings of an alarm during a rollout.",
        ),
        key(
            "alarms.timeout",
            "100ms to 1m",
            time(DEFAULTS.alarm_timeout),
            "Time limit for a request to Prometheus or a URL.",
        ),
        key("alarms.headers", "list of tables", "`[]`", "Credentials for Prometheus and URLs."),
        key("alarms.headers[].url", "URL", REQUIRED, "Prefix of the URLs that get the headers."),
        key(
            "alarms.headers[].file",
            "absolute path",
            REQUIRED,
            "File with one `Name: value` per line. It is read for each request.",
        ),
        key(
            "alarms.program.NAME.command",
            "list of strings",
            REQUIRED,
            "Program and arguments for alarms with `program = \"NAME\"`, run without a shell.",
        ),
        key(
            "alarms.program.NAME.timeout",
            "100ms to 1m",
            "`alarms.timeout`",
            "Time limit for one run.",
        ),
    ]
}

pub(super) fn gate() -> Vec<Key> {
    vec![
        key(
            "gate[].name",
            "name",
            REQUIRED,
            "Name of a [gate](guide/gates.md), unique among gates and alarms.",
        ),
        key(
            "gate[].at",
            "`\"start\"`, `\"wave\"` or `\"done\"`",
            quoted(GatePoint::default().label()),
            "Whether it applies before the first change, before each later wave, or before the rollout completes.",
        ),
        key(
            "gate[].approvals",
            "0 to 10",
            code(0),
            "Number of people who must approve the rollout.",
        ),
        key(
            "gate[].self_approval",
            "boolean",
            code(false),
            "Whether the pusher's approval counts.",
        ),
        key(
            "gate[].open",
            "up to 32 strings",
            "always",
            "Days, hours or both: `\"Mon-Fri 09:00-17:00\"`, `\"Sat,Sun\"`, `\"22:00-02:00\"`. A period past midnight \
             belongs to the day on which it begins.",
        ),
        key(
            "gate[].closed",
            "up to 200 strings",
            "`[]`",
            "Dates or inclusive ranges, such as `\"2026-12-21..2027-01-03\"`. Closes these days, and the periods that \
             begin on them.",
        ),
        key(
            "gate[].zone",
            "IANA time zone",
            quoted("UTC"),
            "Zone of all times and dates. When the clocks change, a skipped time does not open the gate, and a \
             repeated time opens it twice.",
        ),
        key(
            "gate[].every_weeks",
            "1 to 52",
            code(1),
            "Opens in one of this many weeks. Needs `starting`.",
        ),
        key(
            "gate[].starting",
            "date",
            "none",
            "First day of the first open week. The gate is closed before it.",
        ),
    ]
}

pub(super) fn alarm() -> Vec<Key> {
    vec![
        key(
            "alarm[].name",
            "name",
            REQUIRED,
            "Name of an [alarm](guide/gates.md#alarms). It needs one of `prometheus`, `cloudwatch`, `url` and `program`.",
        ),
        key(
            "alarm[].prometheus",
            "URL",
            "none",
            "URL of a Prometheus server, with or without `/api/v1/query`.",
        ),
        key(
            "alarm[].query",
            "PromQL",
            "required with `prometheus`",
            "Must return one number: 0 is quiet, any other is firing. May use `$changed` and `$unchanged`.",
        ),
        key("alarm[].cloudwatch", "ARN", "none", "A metric, composite or log alarm in CloudWatch."),
        key("alarm[].url", "URL", "none", "Status 2xx is quiet, and 503 is firing."),
        key(
            "alarm[].program",
            "name",
            "none",
            "One of the hosts' `alarms.program`. Exit code 0 is quiet, and 1 is firing.",
        ),
        key(
            "alarm[].lasting",
            "0s to 1day",
            time(DEFAULT_LASTING),
            "How long it must fire before `then` applies, and how long it must be quiet after each wave.",
        ),
        key(
            "alarm[].then",
            "`\"halt\"` or `\"rollback\"`",
            quoted(AlarmAction::default().label()),
            "Reaction to an alarm that begins to fire during the rollout.",
        ),
    ]
}
