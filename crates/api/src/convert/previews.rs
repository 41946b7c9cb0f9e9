//! What a push would do.

use model::{
    HostId,
    fleet::EXIT_HALTED,
    planner::preview::{End, Forecast, Going, MigrationAhead, Start, Turn, Wave},
};

use super::{each, millis, rollouts::write_outcome, words::Word};
use crate::v1;

/// As it goes. Who answers, what stands against it and what hosts say is for the agent to add.
impl From<Forecast> for v1::PreviewPushResponse {
    fn from(ahead: Forecast) -> Self {
        let (start, other) = match ahead.start {
            Start::Now => (v1::PreviewStart::Now, None),
            Start::Joins { rollout } => (v1::PreviewStart::Joins, Some(rollout.0)),
            Start::Supersedes { rollout } => (v1::PreviewStart::Supersedes, Some(rollout.0)),
            Start::Waits { rollout } => (v1::PreviewStart::Waits, Some(rollout.0)),
        };
        let busy = ahead.busy.into_iter();
        let mut preview = Self {
            service: ahead.service.into(),
            release: Some(ahead.release.into()),
            start: start.into(),
            downtime: ahead.downtime,
            other,
            replaces: ahead.replaces.map(|rollout| rollout.0),
            max_unavailable: ahead.max_unavailable,
            out: reasons(ahead.out),
            busy: busy
                .map(|(host, phase)| v1::HostBusy { host: host.into(), phase: phase.write() })
                .collect(),
            there: each(ahead.there),
            fetch: each(ahead.fetch),
            migration: Some(ahead.migration.into()),
            waves: each(ahead.waves),
            left_out: reasons(ahead.left_out),
            ..Self::default()
        };
        preview.ends(&ahead.end);
        preview
    }
}

impl v1::PreviewPushResponse {
    /// How it would end, and what `push --dry-run` ends with: 0 when the push would go through, or 3 when it would wait and nothing that is known
    /// ends that by itself.
    pub fn ends(&mut self, end: &End) {
        let (word, exit_code, (outcome, superseded_by)) = match end {
            End::Over(outcome) => (v1::PreviewEnd::Over, outcome.exit_code(), write_outcome(outcome)),
            End::Held => (v1::PreviewEnd::Held, EXIT_HALTED, Default::default()),
            End::Cut => (v1::PreviewEnd::Cut, 0, Default::default()),
        };
        (self.end, self.exit_code) = (word.into(), exit_code.into());
        (self.outcome, self.superseded_by) = (outcome, superseded_by);
    }
}

impl From<MigrationAhead> for v1::MigrationAhead {
    fn from(ahead: MigrationAhead) -> Self {
        let word = |word: v1::MigrationAheadWord| Self { word: word.into(), ..Self::default() };
        match ahead {
            MigrationAhead::NotNeeded => word(v1::MigrationAheadWord::NotNeeded),
            MigrationAhead::Done => word(v1::MigrationAheadWord::Done),
            MigrationAhead::NotReached => word(v1::MigrationAheadWord::NotReached),
            MigrationAhead::Runs { per, hosts } => {
                Self { per: per.write(), hosts: each(hosts), ..word(v1::MigrationAheadWord::Runs) }
            }
        }
    }
}

impl From<Wave> for v1::WaveAhead {
    fn from(wave: Wave) -> Self {
        Self {
            number: wave.number,
            canary: wave.canary,
            turns: each(wave.turns),
            soak_ms: millis(wave.soak),
            waiting: each(wave.waiting),
        }
    }
}

impl From<Turn> for v1::TurnAhead {
    fn from(turn: Turn) -> Self {
        let going =
            |going: Going| v1::GoingAhead { host: going.host.into(), sick: going.sick, beside: going.beside };
        Self { hosts: turn.hosts.into_iter().map(going).collect(), out: turn.out }
    }
}

/// Hosts, each with a reason.
pub fn reasons(hosts: impl IntoIterator<Item = (HostId, String)>) -> Vec<v1::HostReason> {
    hosts.into_iter().map(|(host, reason)| v1::HostReason { host: host.into(), reason }).collect()
}
