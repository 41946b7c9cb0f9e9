//! Parses a rollout policy file.

mod gates;
pub(crate) mod windows;

use std::{num::NonZeroU32, ops::RangeInclusive, time::Duration};

use model::{
    Policy,
    policy::{
        AfterCanary, CONTRACT_LIMIT, ContractAfter, DEFAULTS, Deadlines, GRACE_LIMIT, HOSTS_LIMIT,
        HostOrder, MigratePer, OnFailure, WAIT_LIMIT,
    },
};
use toml::Value;

use crate::{
    problem::{Problem, Sink},
    section::Section,
    tree,
    values::{boolean, duration, name, number, one_of},
};

/// The top-level policy keys, used to give a specific hint when one is misplaced.
pub(crate) const POLICY_KEYS: [&str; 21] = [
    "max_unavailable",
    "canary",
    "wave",
    "soak",
    "wave_soak",
    "failure_tolerance",
    "on_failure",
    "rollback_parallel",
    "settle",
    "stop_grace",
    "beside",
    "downtime",
    "contract_after",
    "schema_of",
    "migrate",
    "deadlines",
    "order",
    "after_canary",
    "probation",
    "gate",
    "alarm",
];

/// The allowed range of a step's deadline.
pub(crate) const DEADLINES: RangeInclusive<Duration> = Duration::from_secs(1)..=WAIT_LIMIT;

/// Parses a policy. `file` is the name to use in errors. Missing keys default to
/// [`model::policy::DEFAULTS`].
///
/// # Errors
/// Returns all problems found.
pub fn policy(text: &str, file: &str) -> Result<Policy, Vec<Problem>> {
    let sink = Sink::default();
    let root = tree::merge(file, &[(file.to_owned(), text.to_owned())], &sink);
    if !sink.is_empty() {
        return sink.into_result(None);
    }
    let policy = read(Section::root(root, &sink));
    // Validate only if parsing succeeded, or a misspelled key would also be reported as a gate
    // without a condition.
    if let Some(policy) = policy.as_ref().filter(|_| sink.is_empty()) {
        for (key, text) in policy.problems() {
            sink.add(Problem { file: file.to_owned(), line: None, key, text });
        }
    }
    sink.into_result(policy)
}

fn read(mut root: Section<'_>) -> Option<Policy> {
    let wait = || reject_sub_millisecond(duration(Duration::ZERO..=WAIT_LIMIT));
    let max_unavailable = root.read("max_unavailable", share).or(Share::default());
    let canary = root.read("canary", hosts).or(DEFAULTS.canary);
    let wave = root.read("wave", share).or(Share::default());
    let soak = root.read("soak", wait()).or(DEFAULTS.soak);
    let wave_soak = root.read("wave_soak", wait()).or(DEFAULTS.wave_soak);
    let failure_tolerance =
        root.read("failure_tolerance", number(0..=HOSTS_LIMIT)).or(DEFAULTS.failure_tolerance);
    let reactions = one_of([("rollback", OnFailure::Rollback), ("pause", OnFailure::Pause)]);
    let on_failure = root.read("on_failure", reactions).or(DEFAULTS.on_failure);
    let rollback_parallel = root.read("rollback_parallel", hosts).or(DEFAULTS.rollback_parallel);
    let settle = root.read("settle", wait()).or(DEFAULTS.settle);
    let stop_grace = root
        .read("stop_grace", reject_sub_millisecond(duration(Duration::ZERO..=GRACE_LIMIT)))
        .or(DEFAULTS.stop_grace);
    let beside = root.read("beside", boolean).or(DEFAULTS.beside);
    let downtime = root.read("downtime", boolean).or(DEFAULTS.downtime);
    let contract_after = root.read("contract_after", contract_after).or(DEFAULTS.contract_after);
    let schema_of = root.read("schema_of", name).optional();
    let migrate = migrate(root.section("migrate"));
    let deadlines = deadlines(root.section("deadlines"));
    let order = root
        .read("order", one_of([("name", HostOrder::Name), ("zone", HostOrder::Zone)]))
        .or(DEFAULTS.order);
    let modes = one_of([("rolling", AfterCanary::Rolling), ("together", AfterCanary::Together)]);
    let after_canary = root.read("after_canary", modes).or(DEFAULTS.after_canary);
    let probation = root.read("probation", wait()).or(DEFAULTS.probation);
    let gates = root.tables("gate", gates::gate);
    let alarms = root.tables("alarm", gates::alarm);
    root.finish(|_| None);
    Some(Policy {
        max_unavailable: max_unavailable?.count.unwrap_or(DEFAULTS.max_unavailable),
        max_unavailable_percent: max_unavailable?.percent,
        canary: canary?,
        wave: wave?.count.or(DEFAULTS.wave),
        wave_percent: wave?.percent,
        soak: soak?,
        wave_soak: wave_soak?,
        failure_tolerance: failure_tolerance?,
        on_failure: on_failure?,
        migrate: migrate?,
        rollback_parallel: rollback_parallel?,
        deadlines: deadlines?,
        settle: settle?,
        stop_grace: stop_grace?,
        beside: beside?,
        downtime: downtime?,
        contract_after: contract_after?,
        schema_of: schema_of?,
        order: order?,
        after_canary: after_canary?,
        probation: probation?,
        gates: gates?,
        alarms: alarms?,
    })
}

/// Rejects a non-zero duration below one millisecond, which the fleet would store as zero.
fn reject_sub_millisecond(
    read: impl FnOnce(&Value) -> Result<Duration, String>,
) -> impl FnOnce(&Value) -> Result<Duration, String> {
    |value| match read(value)? {
        duration if duration.as_millis() == 0 && !duration.is_zero() => {
            Err("is less than a millisecond; use \"0s\" or at least \"1ms\"".into())
        }
        duration => Ok(duration),
    }
}

fn contract_after(value: &Value) -> Result<ContractAfter, String> {
    one_of([("manual", ContractAfter::Manual)])(value)
        .or_else(|_| {
            reject_sub_millisecond(duration(Duration::ZERO..=CONTRACT_LIMIT))(value)
                .map(ContractAfter::Wait)
        })
        .map_err(|_| "must be \"manual\", or a duration from \"0s\" to \"90days\"".into())
}

/// A number or a percentage of hosts. [`Policy`] stores this as a pair of fields, such as `wave`
/// and `wave_percent`.
#[derive(Clone, Copy, Default)]
struct Share {
    count: Option<NonZeroU32>,
    percent: Option<u32>,
}

fn share(value: &Value) -> Result<Share, String> {
    let Value::String(text) = value else {
        return Ok(Share { count: Some(hosts(value)?), percent: None });
    };
    match text.trim().strip_suffix('%').and_then(|number| number.trim_end().parse().ok()) {
        percent @ Some(1..=100) => Ok(Share { count: None, percent }),
        _ => {
            Err("must be a number without quotes, or a whole percentage from \"1%\" to \"100%\""
                .into())
        }
    }
}

fn hosts(value: &Value) -> Result<NonZeroU32, String> {
    let count = number(1..=HOSTS_LIMIT)(value)?;
    NonZeroU32::new(count).ok_or_else(|| "must be at least 1".into())
}

fn migrate(mut section: Section<'_>) -> Option<MigratePer> {
    let per =
        section.read("per", one_of([("fleet", MigratePer::Fleet), ("host", MigratePer::Host)]));
    section.finish(|_| None);
    per.or(DEFAULTS.migrate)
}

fn deadlines(mut section: Section<'_>) -> Option<Deadlines> {
    let defaults = DEFAULTS.deadlines;
    let mut read = |key, default| section.read(key, duration(DEADLINES)).or(default);
    let stage = read("stage", defaults.stage);
    let migrate = read("migrate", defaults.migrate);
    let drain = read("drain", defaults.drain);
    let healthy = read("healthy", defaults.healthy);
    let join = read("join", defaults.join);
    section.finish(|_| None);
    Some(Deadlines {
        stage: stage?,
        migrate: migrate?,
        drain: drain?,
        healthy: healthy?,
        join: join?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problems(text: &str) -> String {
        let problems = policy(text, "p.toml").expect_err("expected problems");
        problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn empty_file_gives_defaults() {
        assert_eq!(policy("", "p.toml"), Ok(DEFAULTS));
    }

    #[test]
    fn sub_millisecond_durations_are_rejected() {
        assert!(
            problems("soak = \"0.0001s\"").starts_with("p.toml: soak: is less than a millisecond")
        );
        assert!(problems("stop_grace = \"10us\"").contains("stop_grace"));
        assert_eq!(policy("soak = \"0s\"", "p.toml").unwrap().soak, Duration::ZERO);
        assert_eq!(policy("soak = \"0.001s\"", "p.toml").unwrap().soak, Duration::from_millis(1));
    }

    #[test]
    fn contract_after_is_limited_to_90_days() {
        for (value, is_valid) in [
            ("'0s'", true),
            ("'90days'", true),
            ("'91days'", false),
            ("'never'", false),
            ("1", false),
        ] {
            assert_eq!(
                policy(&format!("contract_after = {value}"), "p.toml").is_ok(),
                is_valid,
                "{value}"
            );
        }
    }

    #[test]
    fn keywords_ignore_case_and_spaces() {
        let input = policy("on_failure = \"Pause \"\n[migrate]\nper = \"HOST\"", "p.toml").unwrap();
        assert_eq!((input.on_failure, input.migrate), (OnFailure::Pause, MigratePer::Host));
    }

    #[test]
    fn every_key_is_read() {
        let text = r#"
            max_unavailable = 2
            canary = 3
            wave = 4
            soak = "1m 30s"
            wave_soak = "5m"
            failure_tolerance = 5
            on_failure = "pause"
            rollback_parallel = 6
            settle = "500ms"
            stop_grace = "20s"
            downtime = true
            contract_after = "manual"
            schema_of = "web"
            [migrate]
            per = "host"
            [deadlines]
            stage = "1s"
            migrate = "2s"
            drain = "3s"
            healthy = "4s"
            join = "1day"
        "#;
        let count = |count| NonZeroU32::new(count).expect("the count should be nonzero");
        let expected = Policy {
            beside: true,
            downtime: true,
            contract_after: ContractAfter::Manual,
            schema_of: "web".parse().ok(),
            max_unavailable: count(2),
            canary: count(3),
            wave: Some(count(4)),
            soak: Duration::from_secs(90),
            wave_soak: Duration::from_secs(300),
            failure_tolerance: 5,
            on_failure: OnFailure::Pause,
            migrate: MigratePer::Host,
            rollback_parallel: count(6),
            deadlines: Deadlines {
                stage: Duration::from_secs(1),
                migrate: Duration::from_secs(2),
                drain: Duration::from_secs(3),
                healthy: Duration::from_secs(4),
                join: Duration::from_secs(86_400),
            },
            settle: Duration::from_millis(500),
            stop_grace: Duration::from_secs(20),
            ..DEFAULTS
        };
        assert_eq!(policy(text, "p.toml"), Ok(expected));
    }

    #[test]
    fn key_list_matches_parser() {
        let text: String = POLICY_KEYS.iter().map(|key| format!("{key} = 2020-01-01\n")).collect();
        let report = problems(&text);
        assert_eq!(report.lines().count(), POLICY_KEYS.len(), "{report}");
        assert!(!report.contains("unknown key"), "{report}");
    }

    #[test]
    fn every_problem_is_reported() {
        let text = r#"
            max_unavailable = 0
            canary = 10001
            wave = -1
            soak = 5
            wave_soak = "25h"
            failure_tolerance = "none"
            on_failure = "panic"
            rollback_parallel = 1.5
            settle = "5"
            stop_grace = "2h"
            speed = "fast"
            migrate = "fleet"
            [deadlines]
            stage = "0s"
            jion = "5s"
        "#;
        assert_eq!(
            problems(text),
            "p.toml: max_unavailable: must be 1 to 10000\n\
             p.toml: canary: must be 1 to 10000\n\
             p.toml: wave: must be 1 to 10000\n\
             p.toml: soak: must be a string with a unit, such as \"5s\", not a whole number\n\
             p.toml: wave_soak: must be 0s to 1day\n\
             p.toml: failure_tolerance: must be a whole number, 0 to 10000, not a string\n\
             p.toml: on_failure: must be \"rollback\" or \"pause\"\n\
             p.toml: rollback_parallel: must be a whole number, 1 to 10000, not a decimal number\n\
             p.toml: settle: \"5\" is not a duration; use a value such as \"500ms\", \"5s\" or \"1m 30s\"\n\
             p.toml: stop_grace: must be 0s to 1h\n\
             p.toml: migrate: must be a table, not a string\n\
             p.toml: deadlines.stage: must be 1s to 1day\n\
             p.toml: deadlines.jion: unknown key; did you mean \"join\"?\n\
             p.toml: speed: unknown key; valid keys: max_unavailable, canary, wave, soak, wave_soak, \
             failure_tolerance, on_failure, rollback_parallel, settle, stop_grace, beside, downtime, \
             contract_after, schema_of, migrate, deadlines, order, after_canary, probation, gate, alarm"
        );
    }

    #[test]
    fn invalid_toml_is_reported_with_lines() {
        let report = problems("canary = 1\nwave = \nsoak = \"5s\n");
        assert!(report.starts_with("p.toml:2: "), "{report}");
        assert!(report.contains("\np.toml:3: "), "{report}");
    }
}
