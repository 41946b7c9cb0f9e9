//! Checks that the guide has a section for each hold, with its message and its suggested commands.

use std::{collections::BTreeMap, fs};

use model::{
    HostId, RolloutId,
    fleet::{MissingSecrets, Obstacle, PhaseKind, Recovery, Restore, Task, WayBack},
    planner::{GateWait, Hold, SystemWait, Why},
    policy::AlarmAction,
};

use super::suggested_commands::{PROGRAM, quoted, root};

/// An example of every hold, with and without a rollout. The names match those in the guide.
pub(super) fn holds() -> Vec<Hold> {
    let host: HostId = "h2".parse().expect("valid name");
    let release = || "RELEASE".parse().expect("valid name");
    let reason = || "REASON".to_owned();
    let whys = vec![
        Why::LeaderLearning,
        Why::Staging { host: host.clone(), trouble: None },
        Why::Staging { host: host.clone(), trouble: Some(reason()) },
        Why::Unsigned { host: host.clone(), release: release(), signed: "1 of 2 people signed (ann)".into() },
        Why::Secrets { host: host.clone(), missing: MissingSecrets::Fetching },
        Why::Secrets { host: host.clone(), missing: MissingSecrets::Grant },
        Why::Secrets { host: host.clone(), missing: MissingSecrets::Trouble(reason()) },
        Why::Secrets { host: host.clone(), missing: MissingSecrets::Outdated },
        Why::Migrating { host: host.clone() },
        Why::MigrationUnknown { host: host.clone(), release: release() },
        Why::MigrationFailed { host: host.clone(), release: release() },
        Why::Changing { host: host.clone(), phase: PhaseKind::Granted },
        Why::Changing { host: host.clone(), phase: PhaseKind::Draining },
        Why::NoFreeSlot { limit: 1, holders: vec![(host.clone(), PhaseKind::Joining)], drained: vec![] },
        Why::NoFreeSlot {
            limit: 1,
            holders: vec![(host.clone(), PhaseKind::Parked)],
            drained: vec![host.clone()],
        },
        Why::BudgetSpent { out: vec![(host.clone(), reason())], limit: 1 },
        Why::BudgetSpent {
            out: vec![(host.clone(), reason()), ("h3".parse().expect("valid name"), reason())],
            limit: 1,
        },
        Why::HostSilent { host: host.clone(), holds_slot: true },
        Why::HostSilent { host: host.clone(), holds_slot: false },
        Why::MigratorSilent { host: host.clone() },
        Why::HostStuck { host: host.clone(), reason: reason() },
        Why::HostFailed { host: host.clone(), reason: reason() },
        Why::Retiring { host: host.clone(), release: release() },
        Why::RetryLater { host: host.clone(), reason: reason() },
        Why::WaveSoak { wave: 1 },
        Why::Paused { by: "ann".into() },
        Why::Halted { reason: reason(), quarantined: None, may_retry: false },
        Why::Halted { reason: reason(), quarantined: Some(release()), may_retry: false },
        Why::Halted { reason: reason(), quarantined: Some(release()), may_retry: true },
        Why::Queued { behind: RolloutId(3) },
        Why::ConfigurationDiffers {
            key: "port".into(),
            values: vec![("h1".parse().expect("valid name"), "8080".into()), (host, "8081".into())],
        },
        Why::NoHosts,
    ];
    let of = |why: Why| {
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
    whys.into_iter().chain(database_holds()).chain(system_holds()).chain(gate_holds()).flat_map(of).collect()
}

fn gate_holds() -> [Why; 9] {
    let alarm = || "errors".to_owned();
    [
        GateWait::Frozen { by: "ann".into(), reason: "REASON".into() },
        GateWait::Approval { gate: "review".into(), has: 0, needs: 1, other_than: Some("ci".into()) },
        GateWait::Closed { gate: "hours".into(), opens_at: "Mon 2027-01-04 09:00 Europe/Berlin".into() },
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
    .map(|wait| Why::Gate { wait })
}

fn system_holds() -> [Why; 6] {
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
    .map(|wait| Why::System { wait })
}

fn database_holds() -> Vec<Why> {
    let host = || "h2".parse().expect("valid name");
    let service = || "web".parse().expect("valid name");
    let release = || "RELEASE".parse().expect("valid name");
    let restore = || Recovery {
        services: vec![service()],
        way_back: Some(WayBack::Restore(Restore::default())),
        ..Recovery::default()
    };
    let job = || "cleanup".parse().expect("valid name");
    let blocked = |obstacle| Why::Blocked { obstacle };
    vec![
        blocked(Obstacle::OldRelease { host: host(), service: service(), release: release() }),
        Why::Misfit {
            obstacle: Obstacle::BelowFloor { release: release(), generation: 6, floor: 7 },
            recovery: restore().into(),
        },
        blocked(Obstacle::ContractPending { service: service(), generation: 7 }),
        blocked(Obstacle::ContractDue { service: service(), release: release(), generation: 7 }),
        blocked(Obstacle::NoBackupHost { service: service() }),
        blocked(Obstacle::OtherService { service: service() }),
        blocked(Obstacle::JobRunning { service: service(), job: job(), host: host(), run: "RUN".into() }),
        blocked(Obstacle::JobHostSilent { service: service(), job: job(), host: host() }),
        blocked(Obstacle::JobsUnreported { service: service(), host: host() }),
        Why::RunningTask { host: host(), task: Task::BackupForMigrate },
        Why::RunningTask { host: host(), task: Task::Contract },
        Why::ContractFailed { release: release(), reason: "failed: REASON".into() },
        Why::NoWayBack {
            reason: "REASON".into(),
            recovery: Recovery { retry: Some(release()), may_resume: true, may_abort: true, ..restore() }
                .into(),
        },
        Why::Misfit {
            obstacle: Obstacle::Restored { release: release() },
            recovery: Recovery { way_back: Some(WayBack::RollBack(release())), ..restore() }.into(),
        },
        Why::Stopped { by: "ann".into() },
    ]
}

/// Fails to compile when a hold is added. Add an example above and a section in the guide, then list it here.
fn has_an_example(why: &Why) -> bool {
    match why {
        Why::LeaderLearning
        | Why::Staging { .. }
        | Why::Unsigned { .. }
        | Why::Secrets { .. }
        | Why::Migrating { .. }
        | Why::MigrationUnknown { .. }
        | Why::MigrationFailed { .. }
        | Why::Changing { .. }
        | Why::NoFreeSlot { .. }
        | Why::BudgetSpent { .. }
        | Why::HostSilent { .. }
        | Why::MigratorSilent { .. }
        | Why::HostStuck { .. }
        | Why::HostFailed { .. }
        | Why::Retiring { .. }
        | Why::RetryLater { .. }
        | Why::WaveSoak { .. }
        | Why::Paused { .. }
        | Why::Halted { .. }
        | Why::Queued { .. }
        | Why::ConfigurationDiffers { .. }
        | Why::Blocked { .. }
        | Why::RunningTask { .. }
        | Why::ContractFailed { .. }
        | Why::NoWayBack { .. }
        | Why::Misfit { .. }
        | Why::Stopped { .. }
        | Why::System { .. }
        | Why::Gate { .. }
        | Why::NoHosts => true,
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
    let mut said: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for hold in holds().iter().filter(|hold| has_an_example(&hold.why)) {
        let texts = said.entry(hold.why.name()).or_default();
        let text = format!("`{}`", hold.why);
        if !texts.contains(&text) {
            texts.push(text);
        }
    }
    let line = |texts: &[String]| format!("**Says:** {}", texts.join(", or "));
    let is_documented =
        |name: &str, texts: &[String]| section(&page, name).lines().any(|said| said == line(texts));
    let differs = said.iter().filter(|(name, texts)| !is_documented(name, texts));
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
        for command in
            quoted(&api::advised(&hold.ends_when())).iter().filter(|said| said.starts_with(PROGRAM))
        {
            let verb: Vec<&str> = command.split(' ').take_while(|word| is_command_word(word)).collect();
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
    let arguments = ["h2", "errors", "freeze", "hours", "review", "retry", "succeeded|failed|retry"];
    word.chars().all(|c| c.is_ascii_lowercase()) && !arguments.contains(&word)
}

#[test]
fn guide_has_no_section_for_unknown_hold() {
    let names: Vec<&str> = holds().iter().map(|hold| hold.why.name()).collect();
    for heading in page().lines().filter_map(|line| line.strip_prefix("## ")) {
        assert!(names.contains(&heading) || heading.contains(' '), "no hold is called {heading}");
    }
}
