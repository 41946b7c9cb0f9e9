//! Converts the preview of a push.

use model::{
    HostId,
    fleet::EXIT_HALTED,
    planner::preview::{End, Forecast, MigrationForecast, Start, Turn, TurnHost, Wave},
};

use super::{convert_all, enums::ToWire, millis, rollouts::outcome_to_wire};
use crate::v1;

/// Fills in only the forecast. The agent adds its own name, any obstacles, and the hosts' reports.
///
/// The wire names are released API, and differ from the model's: the suffix `Ahead` marks a
/// forecast, and `there` lists the hosts that already run the release.
impl From<Forecast> for v1::PreviewPushResponse {
    fn from(forecast: Forecast) -> Self {
        let (start, other) = match forecast.start {
            Start::Now => (v1::PreviewStart::Now, None),
            Start::Joins { rollout } => (v1::PreviewStart::Joins, Some(rollout.0)),
            Start::Supersedes { rollout } => (v1::PreviewStart::Supersedes, Some(rollout.0)),
            Start::Waits { rollout } => (v1::PreviewStart::Waits, Some(rollout.0)),
        };
        let busy = forecast.busy.into_iter();
        let mut preview = Self {
            service: forecast.service.into(),
            release: Some(forecast.release.into()),
            start: start.into(),
            downtime: forecast.downtime,
            other,
            replaces: forecast.replaces.map(|rollout| rollout.0),
            max_unavailable: forecast.max_unavailable,
            out: reasons(forecast.unavailable),
            busy: busy
                .map(|(host, phase)| v1::HostBusy { host: host.into(), phase: phase.to_wire() })
                .collect(),
            there: convert_all(forecast.up_to_date),
            fetch: convert_all(forecast.fetch),
            migration: Some(forecast.migration.into()),
            waves: convert_all(forecast.waves),
            left_out: reasons(forecast.skipped),
            ..Self::default()
        };
        preview.fill_outcome(&forecast.end);
        preview
    }
}

impl v1::PreviewPushResponse {
    /// Sets the predicted outcome and the exit code of `push --dry-run`: 0 if the push would
    /// succeed, or 3 if it would block on a hold that does not clear by itself.
    pub fn fill_outcome(&mut self, end: &End) {
        let (kind, exit_code, (outcome, superseded_by)) = match end {
            End::Finished(outcome) => {
                (v1::PreviewEnd::Over, outcome.exit_code(), outcome_to_wire(outcome))
            }
            End::Held => (v1::PreviewEnd::Held, EXIT_HALTED, Default::default()),
            End::Truncated => (v1::PreviewEnd::Cut, 0, Default::default()),
            End::Unknown => {
                (v1::PreviewEnd::Cut, crate::Exit::Unavailable.code(), Default::default())
            }
        };
        (self.end, self.exit_code) = (kind.into(), exit_code.into());
        (self.outcome, self.superseded_by) = (outcome, superseded_by);
    }
}

impl From<MigrationForecast> for v1::MigrationAhead {
    fn from(forecast: MigrationForecast) -> Self {
        // In the protocol, `word` is the variant tag.
        let kind = |kind: v1::MigrationAheadWord| Self { word: kind.into(), ..Self::default() };
        match forecast {
            MigrationForecast::NotNeeded => kind(v1::MigrationAheadWord::NotNeeded),
            MigrationForecast::Done => kind(v1::MigrationAheadWord::Done),
            MigrationForecast::NotReached => kind(v1::MigrationAheadWord::NotReached),
            MigrationForecast::Runs { per, hosts } => Self {
                per: per.to_wire(),
                hosts: convert_all(hosts),
                ..kind(v1::MigrationAheadWord::Runs)
            },
        }
    }
}

impl From<Wave> for v1::WaveAhead {
    fn from(wave: Wave) -> Self {
        Self {
            number: wave.number,
            canary: wave.canary,
            turns: convert_all(wave.turns),
            soak_ms: millis(wave.soak),
            waiting: convert_all(wave.waiting),
        }
    }
}

impl From<Turn> for v1::TurnAhead {
    fn from(turn: Turn) -> Self {
        let turn_host = |turn_host: TurnHost| v1::GoingAhead {
            host: turn_host.host.into(),
            sick: turn_host.already_unavailable,
            beside: turn_host.beside,
        };
        Self { hosts: turn.hosts.into_iter().map(turn_host).collect(), out: turn.unavailable }
    }
}

pub fn reasons(hosts: impl IntoIterator<Item = (HostId, String)>) -> Vec<v1::HostReason> {
    hosts.into_iter().map(|(host, reason)| v1::HostReason { host: host.into(), reason }).collect()
}
