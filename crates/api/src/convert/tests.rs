//! Tests of request conversion and validation.

use std::time::Duration;

use model::{
    Policy, Release, Schema,
    fleet::{Mutation, PhaseKind, Verdict},
    policy::{ContractAfter, MigratePer, OnFailure},
};

use super::{FromWire as _, Push, enums::ToWire};
use crate::v1;

#[test]
fn oversized_value_error_names_field() {
    let long = "x".repeat(5 << 20);
    let push =
        || v1::PushRequest { service: "web".into(), source: "/r".into(), ..Default::default() };
    let by = |name: &str, reason: &str| {
        Some(v1::Operator { name: name.into(), reason: reason.into(), caller: None })
    };
    let provenance = |run: &str| Some(v1::Provenance { ci_run: run.into(), ..Default::default() });
    let policy = |policy| v1::PushRequest { policy: Some(policy), ..push() };
    let year_ms = Some(365 * 24 * 3_600_000);
    for (wire, expected) in [
        (v1::PushRequest { service: long.clone(), ..push() }, "service: "),
        (
            v1::PushRequest { source: long.clone(), ..push() },
            "source: must be at most 4096 bytes long, but is 5242880",
        ),
        (
            v1::PushRequest { by: by(&long, ""), ..push() },
            "by.name: must be at most 256 bytes long",
        ),
        (
            v1::PushRequest { by: by("", &long), ..push() },
            "by.reason: must be at most 2048 bytes long",
        ),
        (
            v1::PushRequest { provenance: provenance(&long), ..push() },
            "provenance.ci_run: must be at most 512 bytes long",
        ),
        (
            v1::PushRequest { provenance: provenance("a\nb"), ..push() },
            "provenance.ci_run: must be one line",
        ),
        (
            policy(v1::Policy { max_unavailable: Some(u32::MAX), ..Default::default() }),
            "policy.max_unavailable: ",
        ),
        (
            policy(v1::Policy { wave: Some(10_001), ..Default::default() }),
            "policy.wave: must be at most 10000",
        ),
        (
            policy(v1::Policy { failure_tolerance: Some(10_001), ..Default::default() }),
            "policy.failure_tolerance: ",
        ),
        (
            policy(v1::Policy { soak_ms: Some(u64::MAX), ..Default::default() }),
            "policy.soak_ms: must be at most 86400000",
        ),
        (v1::PushRequest { also: vec!["a b".into()], ..push() }, "also: "),
        (v1::PushRequest { also: vec!["a".into(); 32], ..push() }, "also: must name at most"),
        (
            policy(v1::Policy { contract_after_ms: year_ms, ..Default::default() }),
            "policy.contract_after_ms: ",
        ),
        (
            policy(v1::Policy { stop_grace_ms: year_ms, ..Default::default() }),
            "policy.stop_grace_ms: ",
        ),
        (
            policy(v1::Policy { join_deadline_ms: year_ms, ..Default::default() }),
            "policy.join_deadline_ms: ",
        ),
    ] {
        let message = Push::try_from(wire).unwrap_err().to_string();
        assert!(message.starts_with(expected) && message.len() < 400, "{expected:?}: {message}");
    }
    let largest = v1::PushRequest {
        source: format!("/{}", "x".repeat(4095)),
        by: by(&"n".repeat(256), &"r".repeat(2048)),
        provenance: provenance(&"c".repeat(512)),
        ..push()
    };
    assert!(Push::try_from(largest).is_ok());
}

#[test]
fn push_requires_source_and_known_enum_values() {
    let wire = v1::PushRequest { service: "web".into(), ..v1::PushRequest::default() };
    assert_eq!(Push::try_from(wire).unwrap_err().field, "source");
    let request = v1::Policy { on_failure: 99, ..v1::Policy::default() };
    let refused = Policy::try_from(request).unwrap_err().to_string();
    assert_eq!(refused, "on_failure: 99 is not known to this version");
}

#[test]
fn missing_policy_fields_use_defaults() {
    let policy = Policy {
        beside: false,
        downtime: true,
        contract_after: ContractAfter::Manual,
        schema_of: "web".parse().ok(),
        max_unavailable: 3.try_into().unwrap(),
        wave: Some(2.try_into().unwrap()),
        soak: Duration::from_millis(1500),
        failure_tolerance: 1,
        on_failure: OnFailure::Pause,
        migrate: MigratePer::Host,
        ..Policy::default()
    };
    assert_eq!(Policy::try_from(v1::Policy::default()).unwrap(), Policy::default());
    assert_eq!(Policy::try_from(v1::Policy::from(policy.clone())).unwrap(), policy);
    let zero = v1::Policy { canary: Some(0), ..v1::Policy::default() };
    assert_eq!(Policy::try_from(zero).unwrap_err().to_string(), "canary: must be at least 1");
}

#[test]
fn enum_names_match_between_wire_and_model() {
    for phase in PhaseKind::ALL {
        assert_eq!(crate::enum_label::<v1::HostPhase>(phase.to_wire()), phase.as_str());
    }
    assert_eq!(Verdict::from_wire("verdict", Verdict::Retry.to_wire()), Ok(Verdict::Retry));
    assert!(Verdict::from_wire("verdict", 0).unwrap_err().to_string().contains("is required"));
}

#[test]
fn a_release_keeps_its_schema_on_the_wire() {
    for schema in [
        None,
        Some(Schema::default()),
        Some(Schema { generation: 7, tolerates: 6, contracts: true, ..Default::default() }),
    ] {
        let release = Release {
            id: "r1".parse().unwrap(),
            source: "/r".into(),
            migrates: true,
            schema,
            definition: None,
            secrets: None,
        };
        let bytes = prost::Message::encode_to_vec(&v1::Release::from(release.clone()));
        let wire: v1::Release = prost::Message::decode(&*bytes).unwrap();
        assert_eq!(Release::try_from(wire), Ok(release));
    }
}

#[test]
fn a_missing_generation_does_not_set_the_floor_to_zero() {
    let request = v1::SetSchemaRequest { service: "web".into(), ..Default::default() };
    assert_eq!(
        Mutation::try_from(crate::Operation::SetSchema(request)).unwrap_err().field,
        "generation"
    );
}

#[test]
fn gates_and_alarms_round_trip_and_are_validated() {
    let text = || Some("a\nb".to_owned());
    let alarm = |name: &str| v1::Alarm {
        name: name.into(),
        lasting_ms: Some(5),
        then: v1::AlarmAction::Rollback.into(),
        ..Default::default()
    };
    let window =
        v1::Window { open: vec!["Mon".into()], every_weeks: Some(2), ..Default::default() };
    let at = v1::GatePoint::Done.into();
    let wire = v1::Policy {
        max_unavailable_percent: Some(25),
        wave_percent: Some(50),
        order: v1::HostOrder::Zone.into(),
        after_canary: v1::AfterCanary::Together.into(),
        probation_ms: 300_000,
        gates: vec![v1::Gate {
            name: "g".into(),
            at,
            approvals: 2,
            self_approval: true,
            window: Some(window),
        }],
        alarms: vec![
            v1::Alarm { prometheus: Some("http://p".into()), query: text(), ..alarm("a") },
            v1::Alarm { cloudwatch: text(), ..alarm("b") },
            v1::Alarm { url: text(), ..alarm("c") },
            v1::Alarm { program: text(), ..alarm("d") },
        ],
        ..Policy::default().into()
    };
    assert_eq!(Policy::try_from(wire.clone()).map(v1::Policy::from), Ok(wire.clone()));
    let invalid_field = |edit: fn(&mut v1::Policy)| {
        let mut wire = wire.clone();
        edit(&mut wire);
        Policy::try_from(wire).unwrap_err().field
    };
    assert_eq!(invalid_field(|it| it.gates[0].at = 9), "gates[0].at");
    assert_eq!(invalid_field(|it| it.alarms[0].query = None), "alarms[0].source");
    assert_eq!(invalid_field(|it| it.alarms[1].url = Some("u".into())), "alarms[1].source");
    assert_eq!(invalid_field(|it| it.alarms[2].name = "g".into()), "alarm.g");
    assert_eq!(invalid_field(|it| it.wave_percent = Some(0)), "wave");
}
