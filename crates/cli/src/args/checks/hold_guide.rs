//! Checks that the guide has a section for each hold, with its message and its suggested commands.

use std::{collections::BTreeMap, fs};

use model::{
    HostId, RolloutId,
    fleet::{MissingSecrets, Obstacle, PhaseKind, Recovery, Restore, RevertPath, Task},
    planner::{GateWait, Hold, HoldReason, SystemWait},
    policy::AlarmAction,
    time::WallTime,
};

use super::suggested_commands::{PROGRAM, quoted, root};

/// An example of every hold, with and without a rollout. The names match those in the guide.
pub(super) fn holds() -> Vec<Hold> {
    let host: HostId = "h2".parse().expect("valid name");
    let release = || "RELEASE".parse().expect("valid name");
    let reason = || "REASON".to_owned();
    let reasons = vec![
        HoldReason::LeaderLearning,
        HoldReason::Staging { host: host.clone(), error: None },
        HoldReason::Staging { host: host.clone(), error: Some(reason()) },
        HoldReason::Unsigned {
            host: host.clone(),
            release: release(),
            signed: "1 of 2 people signed (ann)".into(),
        },
        HoldReason::Secrets { host: host.clone(), missing: MissingSecrets::Fetching },
        HoldReason::Secrets { host: host.clone(), missing: MissingSecrets::Grant },
        HoldReason::Secrets { host: host.clone(), missing: MissingSecrets::FetchFailed(reason()) },
        HoldReason::Secrets { host: host.clone(), missing: MissingSecrets::Outdated },
        HoldReason::Migrating { host: host.clone() },
        HoldReason::MigrationUnknown { host: host.clone(), release: release(), partner: None },
        HoldReason::MigrationFailed { host: host.clone(), release: release() },
        HoldReason::Changing { host: host.clone(), phase: PhaseKind::Granted },
        HoldReason::Changing { host: host.clone(), phase: PhaseKind::Draining },
        HoldReason::NoFreeSlot {
            limit: 1,
            holders: vec![(host.clone(), PhaseKind::Joining)],
            drained: vec![],
        },
        HoldReason::NoFreeSlot {
            limit: 1,
            holders: vec![(host.clone(), PhaseKind::Parked)],
            drained: vec![host.clone()],
        },
        HoldReason::BudgetSpent { out: vec![(host.clone(), reason())], limit: 1 },
        HoldReason::BudgetSpent {
            out: vec![(host.clone(), reason()), ("h3".parse().expect("valid name"), reason())],
            limit: 1,
        },
        HoldReason::HostSilent { host: host.clone(), holds_slot: true },
        HoldReason::HostSilent { host: host.clone(), holds_slot: false },
        HoldReason::MigratorSilent { host: host.clone() },
        HoldReason::HostStuck { host: host.clone(), reason: reason() },
        HoldReason::HostFailed { host: host.clone(), reason: reason() },
        HoldReason::Retiring { host: host.clone(), release: release() },
        HoldReason::RetryLater { host: host.clone(), reason: reason() },
        HoldReason::WaveSoak { wave: 1 },
        HoldReason::Paused { by: "ann".into() },
        HoldReason::Halted { reason: reason(), quarantined: None, may_retry: false },
        HoldReason::Halted { reason: reason(), quarantined: Some(release()), may_retry: false },
        HoldReason::Halted { reason: reason(), quarantined: Some(release()), may_retry: true },
        HoldReason::Queued { behind: RolloutId(3) },
        HoldReason::ConfigurationDiffers {
            key: "port".into(),
            values: vec![("h1".parse().expect("valid name"), "8080".into()), (host, "8081".into())],
        },
        HoldReason::NoHosts,
    ];
    let holds_for = |why: HoldReason| {
        let hold = |rollout: Option<RolloutId>| {
            let service = "web".parse().expect("valid name");
            let abortable = rollout.is_some();
            Hold {
                service,
                rollout,
                abortable,
                restartable: !abortable,
                needs_person: false,
                why: why.clone(),
            }
        };
        [hold(Some(RolloutId(7))), hold(None)]
    };
    reasons
        .into_iter()
        .chain(database_holds())
        .chain(system_holds())
        .chain(gate_holds())
        .flat_map(holds_for)
        .collect()
}

fn gate_holds() -> [HoldReason; 9] {
    let alarm = || "errors".to_owned();
    [
        GateWait::Frozen { by: "ann".into(), reason: "REASON".into() },
        GateWait::Approval {
            gate: "review".into(),
            has: 0,
            needs: 1,
            other_than: Some("ci".into()),
        },
        GateWait::Closed {
            gate: "hours".into(),
            opens_at: "Mon 2027-01-04 09:00 Europe/Berlin".into(),
        },
        GateWait::Unreadable { gate: "hours".into(), reason: Some("REASON".into()) },
        GateWait::ContractWindow {
            gate: "hours".into(),
            opens_at: "Mon 2027-01-04 09:00 Europe/Berlin".into(),
        },
        GateWait::Firing { alarm: alarm(), then: Some(AlarmAction::Halt), is_lasting: false },
        GateWait::Firing { alarm: alarm(), then: None, is_lasting: true },
        GateWait::Unknown { alarm: alarm(), reason: "REASON".into(), is_lasting: true },
        GateWait::Watching { alarm: alarm() },
    ]
    .map(|wait| HoldReason::Gate { wait })
}

fn system_holds() -> [HoldReason; 6] {
    let host = || "h2".parse().expect("valid name");
    let service = || "web".parse().expect("valid name");
    [
        SystemWait::ServicesFirst(service()),
        SystemWait::ServiceCapacity { service: service(), out: vec![host()] },
        SystemWait::VoterNeeded(host()),
        SystemWait::Changing(host()),
        SystemWait::SystemFirst(host()),
        SystemWait::Away(host()),
    ]
    .map(|wait| HoldReason::System { wait })
}

fn database_holds() -> Vec<HoldReason> {
    let host = || "h2".parse().expect("valid name");
    let service = || "web".parse().expect("valid name");
    let release = || "RELEASE".parse().expect("valid name");
    let restore = || Recovery {
        services: vec![service()],
        revert_path: Some(RevertPath::Restore(Restore::default())),
        ..Recovery::default()
    };
    let job = || "cleanup".parse().expect("valid name");
    let blocked = |obstacle| HoldReason::Blocked { obstacle };
    vec![
        blocked(Obstacle::OldRelease { host: host(), service: service(), release: release() }),
        HoldReason::SchemaMismatch {
            obstacle: Obstacle::BelowFloor { release: release(), generation: 6, floor: 7 },
            recovery: restore().into(),
        },
        HoldReason::SchemaMismatch {
            obstacle: Obstacle::MayBeBroken { release: release() },
            recovery: Recovery {
                services: vec![service()],
                revert_path: Some(RevertPath::RollBack(release())),
                is_unproven: true,
                ..Recovery::default()
            }
            .into(),
        },
        HoldReason::DiskAhead {
            host: host(),
            on_disk: None,
            in_log: None,
            differences: "TOPICS".into(),
            changed_at: WallTime(0),
            has_log_moved_on: false,
        },
        blocked(Obstacle::DiskAhead { service: service(), host: host() }),
        blocked(Obstacle::ContractPending { service: service(), generation: 7 }),
        blocked(Obstacle::ContractDue { service: service(), release: release(), generation: 7 }),
        blocked(Obstacle::DataHostLost { host: host(), is_gone: false }),
        blocked(Obstacle::DataHostLost { host: host(), is_gone: true }),
        blocked(Obstacle::NoBackupHost { service: service() }),
        blocked(Obstacle::OtherService { service: service() }),
        blocked(Obstacle::JobRunning {
            service: service(),
            job: job(),
            host: host(),
            run: "RUN".into(),
        }),
        blocked(Obstacle::JobHostSilent { service: service(), job: job(), host: host() }),
        blocked(Obstacle::JobsUnreported { service: service(), host: host() }),
        blocked(Obstacle::Probation { service: service(), has_failed: true }),
        HoldReason::RunningTask { host: host(), task: Task::BackupForMigrate },
        HoldReason::RunningTask { host: host(), task: Task::Contract },
        HoldReason::ContractFailed { release: release(), reason: "failed: REASON".into() },
        HoldReason::NoRevertPath {
            reason: "REASON".into(),
            recovery: Recovery {
                retry: Some(release()),
                may_resume: true,
                may_abort: true,
                ..restore()
            }
            .into(),
        },
        HoldReason::SchemaMismatch {
            obstacle: Obstacle::Restored { release: release() },
            recovery: Recovery { revert_path: Some(RevertPath::RollBack(release())), ..restore() }
                .into(),
        },
        HoldReason::Stopped { by: "ann".into() },
    ]
}

/// Fails to compile when a hold is added. Add an example above and a section in the guide, then
/// list it here.
fn has_an_example(why: &HoldReason) -> bool {
    match why {
        HoldReason::LeaderLearning
        | HoldReason::Staging { .. }
        | HoldReason::Unsigned { .. }
        | HoldReason::Secrets { .. }
        | HoldReason::Migrating { .. }
        | HoldReason::MigrationUnknown { .. }
        | HoldReason::MigrationFailed { .. }
        | HoldReason::Changing { .. }
        | HoldReason::NoFreeSlot { .. }
        | HoldReason::BudgetSpent { .. }
        | HoldReason::HostSilent { .. }
        | HoldReason::MigratorSilent { .. }
        | HoldReason::HostStuck { .. }
        | HoldReason::HostFailed { .. }
        | HoldReason::Retiring { .. }
        | HoldReason::RetryLater { .. }
        | HoldReason::WaveSoak { .. }
        | HoldReason::Paused { .. }
        | HoldReason::Halted { .. }
        | HoldReason::Queued { .. }
        | HoldReason::ConfigurationDiffers { .. }
        | HoldReason::Blocked { .. }
        | HoldReason::RunningTask { .. }
        | HoldReason::ContractFailed { .. }
        | HoldReason::NoRevertPath { .. }
        | HoldReason::SchemaMismatch { .. }
        | HoldReason::Stopped { .. }
        | HoldReason::DiskAhead { .. }
        | HoldReason::System { .. }
        | HoldReason::Gate { .. }
        | HoldReason::NoHosts => true,
    }
}

fn page() -> String {
    fs::read_to_string(root().join("docs/guide/holds.md")).expect("read the hold guide")
}

/// Returns the guide's section for a hold.
fn section(page: &str, name: &str) -> String {
    let (_, after) =
        page.split_once(&format!("\n## {name}\n")).unwrap_or_else(|| panic!("no section {name}"));
    after.split("\n## ").next().unwrap_or_default().to_owned()
}

#[test]
fn guide_sections_match_hold_messages() {
    let page = page();
    let mut messages: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for hold in holds().iter().filter(|hold| has_an_example(&hold.why)) {
        let texts = messages.entry(hold.why.name()).or_default();
        let text = format!("`{}`", hold.why);
        if !texts.contains(&text) {
            texts.push(text);
        }
    }
    let line = |texts: &[String]| format!("**Says:** {}", texts.join(", or "));
    let is_documented = |name: &str, texts: &[String]| {
        section(&page, name).lines().any(|documented| documented == line(texts))
    };
    let differs = messages.iter().filter(|(name, texts)| !is_documented(name, texts));
    let differs: Vec<String> =
        differs.map(|(name, texts)| format!("{name} should have: {}", line(texts))).collect();
    assert!(differs.is_empty(), "{}", differs.join("\n"));
}

#[test]
fn guide_sections_include_suggested_commands() {
    let page = page();
    for hold in holds() {
        let name = hold.why.name();
        let section = section(&page, name).split_whitespace().collect::<Vec<_>>().join(" ");
        for command in quoted(&api::render_advice(&hold.ends_when()))
            .iter()
            .filter(|snippet| snippet.starts_with(PROGRAM))
        {
            let verb: Vec<&str> =
                command.split(' ').take_while(|word| is_command_word(word)).collect();
            // The CLI rewrites this alias when it prints advice.
            let verb = verb.join(" ").replace("quarantine release", "quarantine lift");
            assert!(
                section.contains(&format!("`{verb}")),
                "{name} does not name `{verb}`, which its hold does"
            );
        }
    }
}

/// Whether a word is part of a command's name, rather than an argument.
fn is_command_word(word: &str) -> bool {
    let arguments =
        ["h2", "errors", "freeze", "hours", "review", "retry", "succeeded|failed|retry"];
    word.chars().all(|c| c.is_ascii_lowercase()) && !arguments.contains(&word)
}

#[test]
fn guide_has_no_section_for_unknown_hold() {
    let names: Vec<&str> = holds().iter().map(|hold| hold.why.name()).collect();
    for heading in page().lines().filter_map(|line| line.strip_prefix("## ")) {
        assert!(names.contains(&heading) || heading.contains(' '), "no hold is called {heading}");
    }
}
