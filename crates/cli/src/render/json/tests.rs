//! Checks that the JSON output of events matches the model's own serialization.

use api::v1::event::Detail;
use model::{
    Fence, Incarnation, Revision,
    fleet::{
        Availability, Cause, ChangeOutcome, Event as ModelEvent, EventKind, Evidence, Failure,
        Halt, HaltedPhase, MigrationState, Operator, Outcome, PhaseKind, RolloutKind, RolloutPhase,
    },
    time::WallTime,
};

use super::*;

fn by() -> Operator {
    Operator::new("ada", "as told")
}

fn kinds() -> Vec<EventKind> {
    let id = || "abc-web-2".parse().unwrap();
    let host = || "h1".parse().unwrap();
    let reason = || "why".to_owned();
    let failure = Failure {
        phase: PhaseKind::Probing,
        cause: Cause::Release,
        reason: "exited with code 3".into(),
        tail: "line\nlast".into(),
    };
    let fence = Fence { incarnation: Incarnation(2), revision: Revision(17) };
    vec![
        EventKind::RolloutBegan { release: Some(id()), why: RolloutKind::Push, by: by() },
        EventKind::RolloutBegan {
            release: None,
            why: RolloutKind::RollbackOf { rollout: RolloutId(4), aborted: true },
            by: by(),
        },
        EventKind::RolloutBegan { release: Some(id()), why: RolloutKind::Restart, by: by() },
        EventKind::RolloutEnded { outcome: Outcome::Superseded { by: RolloutId(8) } },
        EventKind::RolloutEnded { outcome: Outcome::FailedInMigration },
        EventKind::Paused { by: by() },
        EventKind::Resumed { by: by() },
        EventKind::WaveStarted { wave: 0, hosts: vec![host()] },
        EventKind::WaveSoaked { wave: 3 },
        EventKind::Staged { release: id() },
        EventKind::NotStaged { release: id(), reason: reason() },
        EventKind::Dropped { reason: reason() },
        EventKind::Granted { fence, to: Some(id()) },
        EventKind::HostPhaseChanged {
            from: PhaseKind::Granted,
            to: PhaseKind::Draining,
            reason: Some(reason()),
        },
        EventKind::HostPhaseChanged {
            from: PhaseKind::Granted,
            to: PhaseKind::Draining,
            reason: None,
        },
        EventKind::HostFailed { release: Some(id()), failure },
        EventKind::HostSettled {
            release: None,
            end: ChangeOutcome::Abandoned { reason: reason() },
        },
        EventKind::HostSettled { release: Some(id()), end: ChangeOutcome::Parked },
        EventKind::Availability {
            availability: Availability::Unknown,
            reason: reason(),
            tail: "t".into(),
        },
        EventKind::Quarantined { release: id(), reason: reason() },
        EventKind::QuarantineReleased { release: id(), by: by() },
        EventKind::LockBroken { lock: "slot of h1".into(), by: by() },
        EventKind::OperatorAction { action: "drain".into(), by: by() },
        EventKind::Enrolled,
        EventKind::Departed { evidence: Evidence::Terminated },
        EventKind::Departed { evidence: Evidence::Removed(by()) },
        EventKind::Rebuilt { from: "c1-x".parse().unwrap(), last: Revision(40), by: by() },
        EventKind::ChannelRefused { channel: "s3://releases/web".into(), reason: reason() },
        EventKind::LevelRaised { level: 2 },
        EventKind::AlarmFired { alarm: "errors".into() },
        EventKind::Floor { generation: 7 },
    ]
}

fn states() -> Vec<EventKind> {
    let host = || "h1".parse().unwrap();
    let halted = |why| RolloutPhase::Halted { during: HaltedPhase::Staging, why };
    let phases = [
        RolloutPhase::Queued,
        RolloutPhase::Rolling,
        RolloutPhase::RollingBack { by: RolloutId(13) },
        halted(Halt::NotStaged { hosts: vec![(host(), "no space".into())] }),
        halted(Halt::MigrationUnknown { host: host() }),
        halted(Halt::Alarm { alarm: "errors".into() }),
        halted(Halt::Failed { host: host() }),
        halted(Halt::BackupFailed { host: host(), reason: "no space".into() }),
        halted(Halt::NoRevertPath { cause: "failed on h1".into() }),
        halted(Halt::Setback { host: host(), times: 5, reason: "too many open files".into() }),
        RolloutPhase::Ended { outcome: Outcome::RolledBack },
    ];
    let migrations = [
        MigrationState::Never,
        MigrationState::NotNeeded,
        MigrationState::Running { host: host(), started: true },
        MigrationState::Succeeded,
        MigrationState::Failed { reason: "exit code 3".into(), tail: "boom".into() },
        MigrationState::Unknown { host: host(), reason: "why".into(), tail: "t".into() },
    ];
    let release = || "abc-web-2".parse().unwrap();
    let moved = phases.map(|phase| EventKind::RolloutPhaseChanged { phase });
    let migrated = migrations.map(|state| EventKind::Migration { release: release(), state });
    moved.into_iter().chain(migrated).collect()
}

fn to_proto(kind: EventKind) -> Event {
    Event::from(&ModelEvent {
        revision: Revision(40),
        index: 2,
        at: WallTime(1_700_000_000_123),
        service: Some("web".parse().unwrap()),
        rollout: Some(RolloutId(12)),
        host: Some("h1".parse().unwrap()),
        kind,
    })
}

#[test]
fn event_json_has_recorded_fields() {
    for kind in kinds().into_iter().chain(states()) {
        let rendered = event(&to_proto(kind.clone()));
        assert_eq!(rendered["detail"], json!(kind));
        assert_eq!((&rendered["cursor"], &rendered["rollout"]), (&json!("40.2"), &json!("r12")));
    }
}

#[test]
fn unknown_event_kinds_and_values_are_preserved() {
    let newer =
        Event { kind: "moon_phase".into(), text: "the moon is full".into(), ..Event::default() };
    let rendered = event(&newer);
    assert_eq!((&rendered["kind"], &rendered["detail"]), (&json!("moon_phase"), &Value::Null));
    let moved = EventKind::HostPhaseChanged {
        from: PhaseKind::Granted,
        to: PhaseKind::Draining,
        reason: None,
    };
    let mut newer = to_proto(moved);
    if let Some(Detail::HostMoved(moved)) = &mut newer.detail {
        moved.to = 99;
    }
    assert_eq!(event(&newer)["detail"]["to"], "99");
}
