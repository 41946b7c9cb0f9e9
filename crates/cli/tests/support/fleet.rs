//! Fixtures: API responses for a fleet in the middle of a rollout.

use api::{
    Stale, failure_to_wire,
    v1::{
        self, Availability, Backup, Change, Channel, ClusterRecoverResponse, ClusterShowResponse,
        Fence, FleetHost, GoingAhead, HistoryResponse, Hold, HostPhase, HostReason, HostStatus,
        LogHost, LogLine, LogLines, LogPlace, LogStream, Member, MigratePer, Migration,
        MigrationAhead, MigrationAheadWord, MigrationLock, MigrationState, MigrationWord, Operator,
        Outcome, Part, PartState, PausedRollout, Policy, PreviewPushResponse, PreviewStart,
        Provenance, Quarantine, RecoveredVoter, Release, Remedy, Rollout, RolloutKind,
        RolloutPhase, RolloutWord, ServiceStatus, Slots, Staging, StatusResponse, TurnAhead,
        WaveAhead, logs_response::Item,
    },
};
use model::{
    HostId, Revision,
    fleet::{Cause, Failure, PhaseKind},
    planner::preview::End,
};

/// 2026-11-21 03:04:05 UTC.
pub(crate) const AT_MS: u64 = 1_795_230_245_000;

pub(crate) fn release(name: &str) -> Release {
    Release {
        id: name.into(),
        source: format!("/srv/releases/{name}"),
        migrates: true,
        schema: None,
        definition: None,
    }
}

fn fence(revision: u64) -> Option<Fence> {
    Some(Fence { incarnation: 1, revision })
}

pub(crate) fn by(name: &str, reason: &str) -> Option<Operator> {
    Some(Operator { name: name.into(), reason: reason.into(), caller: None })
}

pub(crate) fn failure() -> Failure {
    Failure {
        phase: PhaseKind::Probing,
        cause: Cause::Release,
        reason: "exited with code 3".into(),
        tail: "listening\nno such table: users\n".into(),
    }
}

pub(crate) fn failure_on_h1(release: Option<&str>) -> v1::HostFailure {
    let h1: HostId = "h1".parse().unwrap();
    failure_to_wire(&h1, release.map(|release| release.parse().unwrap()).as_ref(), &failure())
}

pub(crate) fn in_phase(kind: RolloutWord) -> Option<RolloutPhase> {
    Some(RolloutPhase { word: kind.into(), ..RolloutPhase::default() })
}

pub(crate) fn ended_phase(outcome: Outcome, exit_code: u32) -> Option<RolloutPhase> {
    let word = RolloutWord::Ended.into();
    let outcome = outcome.into();
    Some(RolloutPhase { word, outcome, exit_code: Some(exit_code), ..RolloutPhase::default() })
}

/// An active push: h1 is done, h2 went silent during its change, h3 is pending, and h4 is drained.
pub(crate) fn rollout() -> Rollout {
    let part = |host: &str, wave, state: PartState| Part {
        host: host.into(),
        wave: Some(wave),
        state: state.into(),
    };
    Rollout {
        id: 42,
        service: "web".into(),
        target: Some(release("dir-2222")),
        before: Some(release("dir-1111")),
        kind: RolloutKind::Push.into(),
        by: by("ci", "merge 12"),
        provenance: Some(Provenance {
            git_rev: "1a2b3c4".into(),
            ci_run: "https://ci.example.com/77".into(),
            author: "ann".into(),
            subject: String::new(),
        }),
        phase: in_phase(RolloutWord::Rolling),
        parts: vec![
            part("h1", 0, PartState::Changed),
            part("h2", 1, PartState::Changing),
            part("h3", 1, PartState::Pending),
        ],
        waves: 2,
        began_ms: AT_MS,
        ..Rollout::default()
    }
}

/// The previous rollout, which failed.
pub(crate) fn failed() -> Rollout {
    Rollout {
        id: 30,
        target: Some(release("dir-0bad")),
        phase: ended_phase(Outcome::RolledBack, 1),
        failures: vec![failure_on_h1(Some("dir-0bad"))],
        ended_ms: Some(AT_MS + 60_000),
        ..rollout()
    }
}

fn change(revision: u64, phase: HostPhase) -> Change {
    Change {
        beside: false,
        fence: fence(revision),
        to: Some(release("dir-2222")),
        from: Some(release("dir-1111")),
        phase: phase.into(),
        since_ms: 43_000,
        revert: false,
        rollout: Some(42),
        park: false,
        for_system: false,
        granted_at_ms: Some(AT_MS),
    }
}

fn host(name: &str, current: &str) -> HostStatus {
    HostStatus {
        host: name.into(),
        address: format!("10.0.0.{}:7100", &name[1..]),
        zone: Some("eu-1a".into()),
        current: Some(release(current)),
        availability: Availability::In.into(),
        counted: true,
        pid: Some(4711),
        restarts: Some(0),
        ..HostStatus::default()
    }
}

fn hosts() -> Vec<HostStatus> {
    let h1 = HostStatus {
        part: PartState::Changed.into(),
        last_failure: Some(failure_on_h1(Some("dir-0bad"))),
        ..host("h1", "dir-2222")
    };
    let h2 = HostStatus {
        part: PartState::Changing.into(),
        change: Some(change(44, HostPhase::Probing)),
        availability: Availability::Unknown.into(),
        silent_ms: Some(43_000),
        staged: vec!["dir-2222".into()],
        ..host("h2", "dir-1111")
    };
    let h3 = HostStatus {
        part: PartState::Pending.into(),
        excluded: by("ann", "broken fan"),
        staging: Some(Staging {
            release: "dir-2222".into(),
            paths_done: 12,
            paths: 40,
            bytes_done: 80_000_000,
            bytes: 200_000_000,
        }),
        ..host("h3", "dir-1111")
    };
    let park = Change { park: true, rollout: None, to: None, ..change(40, HostPhase::Parked) };
    let h4 = HostStatus {
        availability: Availability::Out.into(),
        change: Some(park),
        parked: by("ann", "new disk"),
        ..host("h4", "dir-1111")
    };
    vec![h1, h2, h3, h4]
}

pub(crate) fn service() -> ServiceStatus {
    let migration = |release: &str, kind: MigrationWord, state| Migration {
        release: release.into(),
        state: Some(MigrationState { word: kind.into(), ..state }),
        ..Migration::default()
    };
    let unknown = MigrationState {
        host: Some("h2".into()),
        reason: "its supervisor was killed".into(),
        tail: "adding a column\n".into(),
        ..MigrationState::default()
    };
    ServiceStatus {
        service: "web".into(),
        policy: Some(Policy::from(model::Policy::default())),
        active: Some(rollout()),
        next: None,
        stopped: None,
        last_good_push: 0,
        probation: None,
        rollback_advice: None,
        domains: Vec::new(),
        has_second_port: false,
        data_host: None,
        active_git_rev: None,
        rollback_target: None,
        rolled_back: Vec::new(),
        git_rev: None,
        completed: Some(release("dir-1111")),
        quarantine: vec![Quarantine {
            release: "dir-0bad".into(),
            reason: "failed on h1: exited with code 3".into(),
            rollout: Some(30),
            ..Quarantine::default()
        }],
        migrations: vec![
            migration("dir-1111", MigrationWord::Succeeded, MigrationState::default()),
            migration("dir-2222", MigrationWord::Unknown, unknown),
        ],
        holds: vec![Hold {
            name: "host_silent".into(),
            text: "h2 is unreachable and holds an upgrade lock".into(),
            ends_when: "h2 is back or terminated; or `deployinator hosts remove h2 --reason WHY`"
                .into(),
            lasted_ms: 43_500,
            host: Some("h2".into()),
            rollout: Some(42),
            remedies: vec![Remedy {
                call: "RemoveHost".into(),
                command: "deployinator hosts remove h2 --reason WHY".into(),
                service: Some("web".into()),
                host: Some("h2".into()),
                ..Remedy::default()
            }],
            ..Hold::default()
        }],
        hosts: hosts(),
        slots: Some(Slots { limit: 1, holders: vec!["h2".into(), "h4".into()] }),
        migration_lock: Some(MigrationLock {
            host: "h2".into(),
            fence: fence(41),
            release: Some(release("dir-2222")),
            granted_at_ms: Some(AT_MS),
            program: "bin/migrate".into(),
        }),
        mixed: false,
        jobs: Vec::new(),
        unreported_job_hosts: Vec::new(),
        database: None,
        channel: Some(Channel {
            url: "s3://releases/web".into(),
            release: Some("dir-2222".into()),
            refused: None,
            trouble: None,
            revision: Some(12),
            delayed: Some(false),
            source: Some("/srv/releases/2222".into()),
            git_rev: Some("1a2b3c4".into()),
        }),
    }
}

pub(crate) fn status() -> StatusResponse {
    StatusResponse {
        cluster: "c1".into(),
        leader: Some("h1".into()),
        revision: 45,
        answered_by: "h1".into(),
        services: vec![service()],
        cursor: Some(v1::Cursor::end_of(Revision(45))),
        ..StatusResponse::default()
    }
}

/// A loss of quorum with h2 missing.
pub(crate) fn without_h2(reason: &str) -> Stale {
    Stale { reason: reason.into(), missing: vec!["h2".into()] }
}

/// Marks a status as stale.
pub(crate) fn stale(status: StatusResponse, why: Stale) -> StatusResponse {
    let (stale, stale_reason, missing) = Stale::fields(Some(why));
    StatusResponse { stale, stale_reason, missing, ..status }
}

pub(crate) fn cluster() -> ClusterShowResponse {
    let address = |name: &str| format!("10.0.0.{}:7100", &name[1..]);
    let member = |name: &str| Member {
        host: name.into(),
        node: format!("{name}.5f1d"),
        address: address(name),
    };
    let host = |name: &str, quiet_ms| FleetHost {
        host: name.into(),
        address: address(name),
        zone: Some("eu-1a".into()),
        level: 1,
        quiet_ms: Some(quiet_ms),
    };
    ClusterShowResponse {
        cluster: "c1".into(),
        leader: Some("h1".into()),
        revision: 45,
        answered_by: "h1".into(),
        voters: vec![member("h1"), member("h2"), member("h3")],
        silent: vec!["h2".into()],
        hosts: vec![host("h1", 300), host("h2", 43_000), host("h3", 200), host("h4", 100)],
        fleet_level: 1,
        ..ClusterShowResponse::default()
    }
}

pub(crate) fn history() -> HistoryResponse {
    HistoryResponse {
        rollouts: vec![rollout(), failed()],
        answered_by: "h1".into(),
        revision: 45,
        ..HistoryResponse::default()
    }
}

pub(crate) fn preview() -> PreviewPushResponse {
    let reason = |host: &str, reason: &str| HostReason { host: host.into(), reason: reason.into() };
    let wave = |number, canary, host: &str| {
        let turn = TurnAhead {
            hosts: vec![GoingAhead { beside: false, host: host.into(), sick: false }],
            out: 1,
        };
        WaveAhead { number, canary, turns: vec![turn], ..WaveAhead::default() }
    };
    let mut preview = PreviewPushResponse {
        answered_by: "h1".into(),
        revision: 45,
        service: "web".into(),
        release: Some(release("dir-3333")),
        start: PreviewStart::Now.into(),
        max_unavailable: 1,
        out: vec![reason("h4", "parked")],
        fetch: vec!["h1".into(), "h2".into()],
        migration: Some(MigrationAhead {
            word: MigrationAheadWord::Runs.into(),
            per: MigratePer::Fleet.into(),
            hosts: vec!["h1".into()],
        }),
        waves: vec![wave(0, true, "h1"), wave(1, false, "h2")],
        left_out: vec![reason("h3", "excluded by ann")],
        holds: service().holds,
        troubles: vec![reason("h2", "the probe does not pass")],
        ..PreviewPushResponse::default()
    };
    preview.fill_outcome(&End::Finished(model::fleet::Outcome::Completed));
    preview
}

/// A batch of log lines from h1.
pub(crate) fn lines() -> Item {
    Item::Lines(LogLines {
        host: "h1".into(),
        stream: LogStream::Serve.into(),
        attempt: 3,
        fence: fence(40),
        release: Some("dir-2222".into()),
        lines: vec![LogLine {
            next: 10,
            text: "listening".into(),
            at_ms: Some(1_795_230_245_120),
            ..LogLine::default()
        }],
        ..LogLines::default()
    })
}

/// The log stream's notice that h1 is reachable, with its log position.
pub(crate) fn host_reached() -> Item {
    let stream = LogStream::Serve.into();
    let position = LogPlace { host: "h1".into(), stream, attempt: 3, ..LogPlace::default() };
    Item::Host(LogHost {
        host: "h1".into(),
        reached: true,
        places: vec![position],
        current: true,
        ..LogHost::default()
    })
}

/// The cluster id after a recovery.
pub(crate) const NEW_CLUSTER: &str = "r2-35292c5d7a394283b99b53ef01438008";

/// A backup's metadata and content.
pub(crate) fn backup() -> (Backup, Vec<u8>) {
    let metadata = Backup {
        cluster: "c1".into(),
        revision: 45,
        taken_at_ms: AT_MS,
        taken_by: "h1".into(),
        voters: cluster().voters,
        bytes: 4,
        ..Backup::default()
    };
    (metadata, b"file".to_vec())
}

/// The recovery of a cluster that lost two of its three voters.
pub(crate) fn recovery() -> ClusterRecoverResponse {
    let voter = |name: &str, revision: Option<u64>| RecoveredVoter {
        host: name.into(),
        address: format!("10.0.0.{}:7100", &name[1..]),
        answers: revision.is_some(),
        revision: revision.unwrap_or_default(),
    };
    ClusterRecoverResponse {
        lost_cluster: "c1".into(),
        cluster: NEW_CLUSTER.into(),
        host: "h1".into(),
        address: "10.0.0.1:7100".into(),
        revision: 46,
        acknowledged: 45,
        voters: vec![voter("h1", Some(46)), voter("h2", None), voter("h3", None)],
        paused: vec![PausedRollout { service: "web".into(), rollout: 42 }],
        ..ClusterRecoverResponse::default()
    }
}
