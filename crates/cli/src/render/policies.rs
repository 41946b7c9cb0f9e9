//! Renders a policy as TOML, and the difference between two policies.

mod tables;

use std::{fmt::Write as _, time::Duration};

use api::{
    MaybeStale as _, Texts as _, enum_label,
    v1::{AfterCanary, HostOrder, MigratePer, OnFailure, Policy, StatusResponse},
};
use model::output;

use super::{Printer, json};

impl Printer {
    /// Prints the policies without wrapping lines or shortening ids, which would corrupt an alarm's
    /// query.
    pub(crate) fn policies(&mut self, status: &StatusResponse) {
        let text = if self.json {
            json::policies(status).to_string()
        } else {
            output::sanitize_lines(&files(status))
        };
        self.write(text.trim_end());
    }
}

/// Renders each policy below a comment with its service's name. `policy set` splits the text at
/// these comments.
fn files(status: &StatusResponse) -> String {
    let mut text = String::new();
    if let Some(stale) = status.why_stale() {
        let _ = writeln!(
            text,
            "# STALE (last known state of {}): {}",
            status.answered_by,
            output::sanitize(&stale.reason)
        );
    }
    // Print the system's policy only if there are no services. Otherwise the output for a fleet
    // with one service would have two policies, and would not be a valid policy file.
    for service in status.with_system().filter(|it| !it.is_system() || status.services.is_empty()) {
        let _ = writeln!(
            text,
            "# the policy of {}\n{}",
            service.service,
            file(&service.effective_policy())
        );
    }
    text
}

/// One line for each key that differs.
pub(crate) fn changes(before: &Policy, after: &Policy) -> Vec<String> {
    // A policy from a status is already sanitized, so sanitize both before comparing.
    let [before, after] = [before, after].map(|policy| {
        let mut policy = policy.clone();
        policy.sanitize();
        policy
    });
    let tables = tables::changes(&before, &after);
    let before = keys(&before);
    let after = keys(&after);
    let pairs = before.into_iter().zip(after).filter(|(before, after)| before != after);
    pairs
        .map(|((key, before), (_, after))| format!("{key}: {before} → {after}"))
        .chain(tables)
        .collect()
}

/// The policy's dotted keys and their TOML values.
fn keys(policy: &Policy) -> Vec<(String, String)> {
    let mut table = String::new();
    let mut keys = Vec::new();
    for line in fixed_keys(policy).lines() {
        if let Some(name) = line.strip_prefix('[') {
            table = name.replace(']', ".");
        } else if let Some((key, value)) = line.trim_start_matches("# ").split_once(" = ") {
            keys.push((format!("{table}{key}"), value.to_owned()));
        }
    }
    keys
}

/// The complete policy, in the format that `policy set` accepts.
pub(crate) fn file(policy: &Policy) -> String {
    fixed_keys(policy) + &tables::text(policy)
}

fn time(ms: Option<u64>) -> String {
    format!("\"{}\"", humantime::format_duration(Duration::from_millis(ms.unwrap_or_default())))
}

/// The keys that every policy has, one per line.
fn fixed_keys(policy: &Policy) -> String {
    // Agents always send every count except `wave`, so the default of 0 is never used.
    let count = Option::<u32>::unwrap_or_default;
    let hosts = |percent: Option<u32>, number: Option<u32>| {
        percent.map(|percent| format!("\"{percent}%\"")).or(number.map(|number| number.to_string()))
    };
    let on_failure = enum_label::<OnFailure>(policy.on_failure);
    let per = enum_label::<MigratePer>(policy.migrate_per);
    let mut text = String::new();
    let _ = writeln!(
        text,
        "max_unavailable = {}",
        hosts(policy.max_unavailable_percent, policy.max_unavailable).unwrap_or_default()
    );
    let _ = writeln!(text, "canary = {}", count(policy.canary));
    let _ = match hosts(policy.wave_percent, policy.wave) {
        Some(wave) => writeln!(text, "wave = {wave}"),
        None => writeln!(text, "# wave = all remaining hosts"),
    };
    let _ = writeln!(text, "soak = {}", time(policy.soak_ms));
    let _ = writeln!(text, "wave_soak = {}", time(policy.wave_soak_ms));
    let _ = writeln!(text, "failure_tolerance = {}", count(policy.failure_tolerance));
    let _ = writeln!(text, "on_failure = \"{on_failure}\"");
    let _ = writeln!(text, "rollback_parallel = {}", count(policy.rollback_parallel));
    let _ = writeln!(text, "settle = {}", time(policy.settle_ms));
    let _ = writeln!(text, "stop_grace = {}", time(policy.stop_grace_ms));
    // Older CLIs reject these keys, so they are commented out if they have the default value.
    text.push_str(if policy.beside == Some(false) {
        "beside = false\n"
    } else {
        "# beside = true\n"
    });
    text.push_str(if policy.order() == HostOrder::Zone {
        "order = \"zone\"\n"
    } else {
        "# order = \"name\"\n"
    });
    text.push_str(match policy.after_canary() {
        AfterCanary::Together => "after_canary = \"together\"\n",
        AfterCanary::Rolling | AfterCanary::Unspecified => "# after_canary = \"rolling\"\n",
    });
    let comment = if policy.probation_ms == 0 { "# " } else { "" };
    let _ = writeln!(text, "{comment}probation = {}", time(Some(policy.probation_ms)));
    text.push_str(if policy.downtime { "downtime = true\n" } else { "# downtime = false\n" });
    let is_default =
        policy.contract_after_ms == Policy::from(model::Policy::default()).contract_after_ms;
    let after = if policy.contract_manual {
        "\"manual\"".to_owned()
    } else {
        days(policy.contract_after_ms).unwrap_or_else(|| time(policy.contract_after_ms))
    };
    let _ = writeln!(text, "{}contract_after = {after}", if is_default { "# " } else { "" });
    let _ = match &policy.schema_of {
        Some(other) => writeln!(text, "schema_of = \"{other}\""),
        None => writeln!(text, "# schema_of = none"),
    };
    let _ = writeln!(text, "\n[migrate]\nper = \"{per}\"");
    let _ = writeln!(text, "\n[deadlines]\nstage = {}", time(policy.stage_deadline_ms));
    let _ = writeln!(text, "migrate = {}", time(policy.migrate_deadline_ms));
    let _ = writeln!(text, "drain = {}", time(policy.drain_deadline_ms));
    let _ = writeln!(text, "healthy = {}", time(policy.healthy_deadline_ms));
    let _ = writeln!(text, "join = {}", time(policy.join_deadline_ms));
    text
}

/// Formats a duration in days where possible. `humantime` would write 90 days in months of 30.44
/// days, with a remainder in seconds.
fn days(ms: Option<u64>) -> Option<String> {
    const DAY_MS: u64 = 24 * 3_600_000;
    ms.filter(|ms| *ms > DAY_MS && ms.is_multiple_of(DAY_MS))
        .map(|ms| format!("\"{}days\"", ms / DAY_MS))
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use model::policy::{MigratePer, OnFailure};

    use super::*;

    fn assert_round_trips(policy: &model::Policy) {
        let text = file(&policy.clone().into());
        assert_eq!(&config::policy(&text, "shown").unwrap(), policy, "{text}");
    }

    #[test]
    fn rendered_policy_round_trips() {
        assert_round_trips(&model::Policy::default());
        let changed = model::Policy {
            wave: NonZeroU32::new(3),
            soak: Duration::from_millis(61_500),
            on_failure: OnFailure::Pause,
            migrate: MigratePer::Host,
            beside: false,
            ..model::Policy::default()
        };
        assert_round_trips(&changed);
        for after in ["manual", "0s", "90days"] {
            let text = format!("downtime = true\nschema_of = 'web'\ncontract_after = '{after}'");
            assert_round_trips(&config::policy(&text, "typed").unwrap());
        }
    }

    #[test]
    fn policy_diff_lists_changed_keys() {
        let before = model::Policy::default();
        let mut after = model::Policy {
            wave: NonZeroU32::new(3),
            soak: Duration::from_millis(300),
            ..before.clone()
        };
        after.deadlines.healthy = Duration::from_secs(20);
        let soak = humantime::format_duration(before.soak);
        let rendered = changes(&before.clone().into(), &after.clone().into());
        assert_eq!(rendered[0], "wave: all remaining hosts → 3");
        assert_eq!(rendered[1], format!("soak: \"{soak}\" → \"300ms\""));
        assert!(
            rendered[2].starts_with("deadlines.healthy: ") && rendered.len() == 3,
            "{rendered:?}"
        );
        let after = after.into();
        assert!(changes(&after, &after).is_empty());
    }
}
