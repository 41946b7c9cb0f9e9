//! Pins the texts that `Fleet::apply` stores in the replicated state. If a text changed, voters
//! that run different agent versions would store different states. Add cases to these tests, but
//! never edit an existing one.

use std::time::Duration;

use serde::de::DeserializeOwned;

use super::*;
use crate::{
    fleet::stored_text::{backup_failure_text, ban_text, verdict_text},
    key::KeyId,
    policy::{Alarm, AlarmAction, AlarmSource, Gate, Window},
    signature::Signature,
};

/// Each line has a refusal as JSON, and its text.
const REFUSALS: &str = include_str!("stored_text.golden");

/// The serialized names of an enum's variants, parsed from serde's "unknown variant" error.
fn variant_names<T: DeserializeOwned>() -> Vec<String> {
    let error = serde_json::from_str::<T>("\"?\"").err().unwrap().to_string();
    let (_, names) = error.split_once("expected").unwrap();
    names.split('`').skip(1).step_by(2).map(str::to_owned).collect()
}

fn unit_variants<T: DeserializeOwned>() -> impl Iterator<Item = T> {
    variant_names::<T>().into_iter().filter_map(|name| serde_json::from_value(name.into()).ok())
}

/// Checks each label against the variant's serialized name, which never changes either.
#[track_caller]
fn assert_labels_match_names<T: DeserializeOwned + Serialize>(label: impl Fn(&T) -> &'static str) {
    for value in unit_variants::<T>() {
        let name = serde_json::to_value(&value).unwrap();
        assert_eq!(label(&value), name.as_str().unwrap().replace('_', " "));
    }
}

#[test]
fn refusals_keep_their_wording() {
    for line in REFUSALS.lines() {
        let (json, text) = line.split_once(" => ").unwrap();
        let refusal: Refusal = serde_json::from_str(json).unwrap();
        assert_eq!(refusal.recorded_text().as_deref(), Some(text));
    }
}

#[test]
fn every_rejection_is_pinned() {
    for (parent, names) in [
        ("rejected", variant_names::<Rejection>()),
        ("blocked", variant_names::<Obstacle>()),
        ("ambiguous_quarantine", variant_names::<Ambiguity>()),
    ] {
        let pinned = REFUSALS.replace('{', "");
        for name in names {
            assert!(
                pinned.contains(&format!("\"{parent}\":\"{name}\"")),
                "add {name} to stored_text.golden"
            );
        }
    }
}

#[test]
fn states_keep_their_labels() {
    assert_labels_match_names(|phase: &PhaseKind| phase.as_str());
    assert_labels_match_names(|state: &PartState| state.label());
    assert_labels_match_names(|verdict: &Verdict| verdict_text(*verdict));
    assert_labels_match_names(RolloutPhase::label);
    assert_labels_match_names(Outcome::label);
    assert_labels_match_names(MigrationState::label);

    let host: HostId = "h1".parse().unwrap();
    let why = Halt::Failed { host: host.clone() };
    assert_eq!(RolloutPhase::Halted { during: HaltedPhase::Rolling, why }.label(), "halted");
    assert_eq!(RolloutPhase::RollingBack { by: RolloutId(1) }.label(), "rolling back");
    assert_eq!(Outcome::Superseded { by: RolloutId(1) }.label(), "superseded");
    assert_eq!(MigrationState::Running { host: host.clone(), started: true }.label(), "running");
    assert_eq!(MigrationState::Failed { reason: String::new(), tail: "".into() }.label(), "failed");
    assert_eq!(
        MigrationState::Unknown { host, reason: String::new(), tail: "".into() }.label(),
        "unknown"
    );

    // These `Debug` names appear in the stored refusal of an out-of-turn grant.
    let parts: Vec<PartState> = unit_variants().collect();
    assert_eq!(format!("{parts:?}"), "[Pending, Changing, Changed, Failed, Dropped]");
}

#[test]
fn reasons_and_names_keep_their_wording() {
    let host: HostId = "h1".parse().unwrap();
    assert_eq!(HostService::SILENT_REASON, "silent");
    assert_eq!(
        backup_failure_text(&host, "exit code 1"),
        "before_migrate failed on h1: exit code 1"
    );
    assert_eq!(ban_text(&Ban::Person("ann".into())), "person ann");
    assert_eq!(ban_text(&Ban::Host(host.clone())), "host h1");
    assert_eq!(ban_text(&Ban::Key(KeyId([0xab; 32]))), format!("key {}", "ab".repeat(32)));
    for (caller, text) in [
        (Caller::agent(&host), "the agent of h1 (as ann)"),
        (Caller::loopback(&host), "a user on h1 (as ann)"),
        (Caller::new("certificate", "ann"), "ann"),
    ] {
        let by = Operator { caller: Some(caller.into()), ..Operator::new("ann", "") };
        assert_eq!(by.attribution(), text);
    }
}

#[test]
fn signature_problems_keep_their_wording() {
    for (content, length, text) in [
        ("", 1, "the content must be a digest: one word of at most 255 characters"),
        ("digest", 4097, "a signature must be at most 4096 bytes long"),
        ("digest", 1, "a signature must be the output of `ssh-keygen -Y sign`"),
    ] {
        let signature = Signature { content: content.into(), armored: "x".repeat(length).into() };
        assert_eq!(signature.check_form(), Err(text));
    }
}

#[test]
fn policy_problems_keep_their_wording() {
    let gate = |name: &str, approvals| Gate { name: name.into(), approvals, ..Gate::default() };
    let alarm = |name: &str, url: &str| Alarm {
        name: name.into(),
        source: AlarmSource::Url { url: url.into() },
        lasting: Duration::MAX,
        then: AlarmAction::Halt,
    };
    let window = Window { open: vec!["x".repeat(8193)], ..Window::default() };
    let policy = Policy {
        wave_percent: Some(0),
        gates: vec![
            gate("freeze", 0),
            gate("-", 11),
            Gate { self_approval: true, window: Some(Window::default()), ..gate("a", 0) },
            Gate { window: Some(window), ..gate("a", 1) },
        ],
        alarms: vec![alarm("b", ""), alarm("c", "url")],
        ..Policy::default()
    };
    let problems: Vec<String> =
        policy.problems().iter().map(|(key, text)| format!("{key}: {text}")).collect();
    let expected = [
        "wave: must be between 1% and 100%",
        "gate.freeze: this name is reserved; choose another",
        "gate.freeze: it has no condition; set approvals, open or closed",
        "gate.-: the name must have 1 to 64 letters, digits, '_', '.' or '-', and begin with a letter or digit",
        "gate.-: approvals must be at most 10",
        "gate.a: self_approval needs approvals",
        "gate.a: another gate or alarm has this name",
        "gate.a: its window must be at most 8192 bytes long",
        "alarm.b: url must not be empty or longer than 8192 bytes",
        "alarm.c: lasting must be at most 24h",
    ];
    assert_eq!(problems, expected);

    let too_many_gates = Policy { gates: vec![gate("a", 1); 99], ..Policy::default() };
    assert_eq!(too_many_gates.problems()[0].1, "at most 16 are allowed, not 99");
}
