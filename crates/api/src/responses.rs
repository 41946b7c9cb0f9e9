//! Helper methods and formatting for the generated response types.

use std::fmt;

use model::{
    Fence, Policy, RolloutId,
    fleet::{Caller, Operator, Provenance, since},
};
use serde::{Serialize, Serializer};

use crate::{
    enum_names::enum_label,
    exit::Exit,
    v1::{self, Outcome, RolloutKind, RolloutWord},
};

/// The reason that a response may be out of date: no majority of the voters is reachable.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Stale {
    /// A human-readable explanation.
    pub reason: String,
    /// The unreachable voters.
    pub missing: Vec<String>,
}

impl Stale {
    /// The suggested next step.
    #[must_use]
    pub fn hint(&self) -> String {
        if let Some(hint) = self.renewal_hint() {
            return hint.to_owned();
        }
        if self.is_election() && !self.missing.is_empty() {
            return format!(
                "retry in a few seconds: a majority of the voters responds. If this lasts, start the agents on {}, \
                 and check that the voters reach each other",
                self.missing.join(", ")
            );
        }
        let (Some(ahead), [voter]) = (self.host_ahead(), &self.missing[..]) else {
            return crate::refusal::no_quorum_hint(&self.missing);
        };
        format!(
            "if {voter} was restored from an older disk, it may be serving old releases; continue with the log of {ahead}: \
             `deployinator cluster recover --lost {voter} --reason WHY`. To keep the log of {voter} \
             instead, or if you distrust {ahead}, use `--lost {ahead}`. Both hosts stay in the fleet"
        )
    }

    /// Converts to the response fields `stale`, `stale_reason` and `missing`.
    #[must_use]
    pub fn fields(stale: Option<Self>) -> (bool, String, Vec<String>) {
        let is_stale = stale.is_some();
        let Self { reason, missing } = stale.unwrap_or_default();
        (is_stale, reason, missing)
    }
}

impl v1::ClusterRecoverResponse {
    /// Whether no host is lost, and the recovery chooses between the logs of an outdated voter and
    /// its peer.
    #[must_use]
    pub fn chooses_log(&self) -> bool {
        matches!(&self.voters[..], [voter] if voter.answers && voter.revision > 0)
    }
}

/// A response that an agent can also serve without a quorum.
pub trait MaybeStale {
    /// Returns `None` if the response is current.
    fn why_stale(&self) -> Option<Stale>;
    /// The host that built the response.
    fn answered_by(&self) -> &str;
    /// The revision that the response was built from.
    fn revision(&self) -> u64;

    /// Whether the agent reaches a majority. Without a replica, it cannot tell that voters have lost
    /// their logs.
    fn reaches_majority(&self) -> bool {
        self.why_stale().is_none_or(|stale| stale.is_election() && self.revision() > 0)
    }
}

macro_rules! impl_maybe_stale {
    ($($response:ident $by:ident,)+) => {$(
        impl MaybeStale for v1::$response {
            fn why_stale(&self) -> Option<Stale> {
                let stale = || Stale { reason: self.stale_reason.clone(), missing: self.missing.clone() };
                self.stale.then(stale)
            }

            fn answered_by(&self) -> &str {
                &self.$by
            }

            fn revision(&self) -> u64 {
                self.revision
            }
        }
    )+};
}

impl_maybe_stale! {
    StatusResponse answered_by,
    HistoryResponse answered_by,
    ClusterShowResponse answered_by,
    ListBansResponse answered_by,
    ListSecretsResponse answered_by,
    Backup taken_by,
}

impl v1::StatusResponse {
    /// Finds a service, or `@system`, by name.
    #[must_use]
    pub fn service(&self, name: &str) -> Option<&v1::ServiceStatus> {
        self.with_system().find(|service| service.service == name)
    }

    /// The precondition for a change of the service's policy. `None` below fleet level 7.
    #[must_use]
    pub fn expected_policy(&self, service: &str) -> Option<v1::Policy> {
        if self.fleet_level < since::POLICY_PRECONDITIONS {
            return None;
        }
        Some(self.service(service)?.effective_policy())
    }

    /// All services, followed by `@system`.
    pub fn with_system(&self) -> impl Iterator<Item = &v1::ServiceStatus> {
        self.services.iter().chain(&self.system)
    }
}

impl v1::ServiceStatus {
    /// The commit of the completed release, formatted for display.
    #[must_use]
    pub fn commit(&self) -> Option<String> {
        self.git_rev.as_deref().map(Provenance::describe_revision)
    }

    /// Whether this is `@system`.
    #[must_use]
    pub fn is_system(&self) -> bool {
        self.service == crate::SYSTEM
    }

    #[must_use]
    pub fn host(&self, name: &str) -> Option<&v1::HostStatus> {
        self.hosts.iter().find(|host| host.host == name)
    }

    /// The service's policy, with defaults for any keys that an older agent omits.
    #[must_use]
    pub fn effective_policy(&self) -> v1::Policy {
        let sent = self.policy.clone().unwrap_or_default();
        Policy::try_from(sent.clone()).map_or(sent, Into::into)
    }
}

impl v1::HostStatus {
    /// The service's memory, such as "84 MiB". `None` if it is unknown, or the host's last report
    /// is out of date.
    #[must_use]
    pub fn memory(&self) -> Option<String> {
        let bytes = self.health.as_ref()?.memory_bytes.filter(|_| self.silent_ms.is_none())?;
        let mebibytes = bytes.div_ceil(1 << 20);
        if mebibytes < 1024 {
            return Some(format!("{mebibytes} MiB"));
        }
        let tenths = (mebibytes * 10 + 512) / 1024;
        Some(format!("{}.{} GiB", tenths / 10, tenths % 10))
    }

    /// The phase of the change in progress, if any.
    #[must_use]
    pub fn phase(&self) -> Option<v1::HostPhase> {
        self.change.as_ref().map(v1::Change::phase)
    }
}

impl v1::Health {
    /// The automatic restarts of all instances since the service was last started.
    #[must_use]
    pub fn restarts(&self) -> u64 {
        self.instances.iter().map(|instance| u64::from(instance.restarts)).sum()
    }

    /// The number of running instances.
    #[must_use]
    pub fn up(&self) -> usize {
        self.instances.iter().filter(|instance| instance.pid.is_some()).count()
    }
}

impl v1::ClusterShowResponse {
    /// A host's role in the cluster: leader, voter, learner or follower.
    #[must_use]
    pub fn role_of(&self, host: &str) -> &'static str {
        let is_among = |members: &[v1::Member]| members.iter().any(|member| member.host == host);
        if self.leader.as_deref() == Some(host) {
            "leader"
        } else if is_among(&self.voters) {
            "voter"
        } else if is_among(&self.learners) {
            "learner"
        } else {
            "follower"
        }
    }
}

impl v1::Rollout {
    /// Whether this rollout reverts another one that failed or was aborted.
    #[must_use]
    pub fn is_undo(&self) -> bool {
        self.kind() == RolloutKind::RollbackOf
    }

    /// Whether this is a rollback, automatic or requested.
    #[must_use]
    pub fn is_rollback(&self) -> bool {
        self.is_undo() || self.kind() == RolloutKind::Rollback
    }

    /// The rollout that a watch without an id follows while this one is active. For a rollback,
    /// that is the reverted rollout.
    #[must_use]
    pub fn watched_id(&self) -> RolloutId {
        RolloutId(self.rollback_of.filter(|_| self.is_undo()).unwrap_or(self.id))
    }

    /// The phase, without its details.
    #[must_use]
    pub fn phase_kind(&self) -> RolloutWord {
        self.phase.as_ref().map(v1::RolloutPhase::word).unwrap_or_default()
    }

    /// The display name of the phase, or of the outcome once the rollout has ended.
    #[must_use]
    pub fn state(&self) -> String {
        self.phase.as_ref().map(ToString::to_string).unwrap_or_default()
    }

    /// The exit code for the outcome; `None` until the rollout has ended.
    #[must_use]
    pub fn exit_code(&self) -> Option<u8> {
        let phase = self
            .phase
            .as_ref()
            .filter(|phase| self.ended_ms.is_some() || phase.word() == RolloutWord::Ended)?;
        Some(exit_of(phase.outcome, phase.exit_code))
    }
}

impl fmt::Display for v1::RolloutPhase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.word() {
            RolloutWord::Ended => f.pad(&enum_label::<Outcome>(self.outcome)),
            _ => f.pad(&enum_label::<RolloutWord>(self.word)),
        }
    }
}

impl v1::GateStatus {
    /// An alarm's last reading and its age, formatted for display.
    #[must_use]
    pub fn reading(&self) -> Option<String> {
        let value =
            self.value.as_ref().map(|value| format!(", last value {value}")).unwrap_or_default();
        Some(format!(
            "{} for {}{value}",
            enum_label::<v1::GateState>(self.state),
            crate::format::seconds(self.lasted_ms?)
        ))
    }
}

impl v1::Ended {
    /// The exit code for a command that waited for the rollout.
    #[must_use]
    pub fn exit(&self) -> u8 {
        exit_of(self.outcome, Some(self.exit_code))
    }
}

impl v1::PreviewPushResponse {
    /// The exit code that `push --wait` would return.
    #[must_use]
    pub fn exit(&self) -> u8 {
        known_exit(self.exit_code)
    }
}

/// The exit code for an outcome. The code that the agent reports is preferred, because a newer
/// agent may have more outcomes. Agents of 0.1.0 omit it for rollouts, and an absent field decodes
/// as 0, which must not count as success.
fn exit_of(outcome: i32, reported: Option<u32>) -> u8 {
    let known = Outcome::try_from(outcome).ok();
    let by_outcome = match known {
        Some(Outcome::Completed) => Exit::Done,
        Some(Outcome::RollbackFailed) => Exit::RollbackFailed,
        Some(Outcome::Halted) => Exit::Halted,
        Some(Outcome::Superseded) => Exit::Superseded,
        _ => Exit::Failed,
    };
    let reported = reported.filter(|reported| *reported != 0 || known.is_none());
    reported.map_or(by_outcome.code(), known_exit)
}

/// Maps unknown codes to [`Exit::Failed`].
fn known_exit(code: u32) -> u8 {
    u8::try_from(code)
        .ok()
        .filter(|code| *code <= Exit::Superseded.code())
        .unwrap_or(Exit::Failed.code())
}

impl v1::Operator {
    /// The verified caller, followed by the self-reported name if that differs.
    #[must_use]
    pub fn attribution(&self) -> String {
        let caller = self.caller.as_ref().map(|it| Box::new(Caller::new(&it.known_by, &it.name)));
        Operator { caller, ..Operator::new(&self.name, "") }.attribution()
    }
}

/// Formats as `git 1a2b3c4 by ann, https://ci.example.com/12`.
impl fmt::Display for v1::Provenance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { git_rev, ci_run, author, subject } = self.clone();
        // Backticks would mark a command as our suggestion.
        f.write_str(&Provenance { git_rev, ci_run, author, subject }.to_string().replace('`', "'"))
    }
}

impl fmt::Display for v1::Fence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Fence::from(*self).fmt(f)
    }
}

impl Serialize for v1::Fence {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl Serialize for v1::Cursor {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// Serializes only the id.
impl Serialize for v1::Release {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An enum value that this version does not define.
    const UNKNOWN_VALUE: i32 = 99;

    #[test]
    fn a_rollback_in_progress_does_not_block_a_channel() {
        use model::fleet::{Refusal, Rejection};

        let refused =
            Some(Refusal::from(Rejection::RollingBack { rollout: RolloutId(7) }).to_string());
        assert!(
            !v1::Channel { release: Some("dir-2222".into()), refused, ..Default::default() }
                .is_blocked()
        );
    }

    #[test]
    fn watch_uses_exit_code_from_agent() {
        let ended = |exit_code| {
            v1::Ended { outcome: UNKNOWN_VALUE, exit_code, ..v1::Ended::default() }.exit()
        };
        assert_eq!([0, 1, 2, 3, 4].map(ended), [0, 1, 2, 3, 4]);
        assert_eq!([77, 256].map(ended), [1, 1], "unknown codes are failures");
        let without_code =
            |outcome: Outcome| v1::Ended { outcome: outcome.into(), ..v1::Ended::default() }.exit();
        let outcomes =
            [Outcome::Unspecified, Outcome::Completed, Outcome::RolledBack, Outcome::Halted];
        assert_eq!(
            outcomes.map(without_code),
            [1, 0, 1, 3],
            "a missing code does not imply success"
        );
    }

    #[test]
    fn rollout_exit_code_falls_back_to_state() {
        let ended_with = |outcome, exit_code| {
            let word = RolloutWord::Ended.into();
            let phase = Some(v1::RolloutPhase { word, outcome, exit_code, ..Default::default() });
            v1::Rollout { phase, ..Default::default() }
        };
        assert_eq!(ended_with(UNKNOWN_VALUE, Some(0)).exit_code(), Some(0));
        assert_eq!(ended_with(UNKNOWN_VALUE, Some(2)).exit_code(), Some(2));
        assert_eq!(ended_with(UNKNOWN_VALUE, None).exit_code(), Some(1));
        assert_eq!(ended_with(Outcome::Superseded.into(), None).exit_code(), Some(4));
        assert_eq!(ended_with(Outcome::RolledBack.into(), None).state(), "rolled back");
        assert_eq!(ended_with(UNKNOWN_VALUE, None).state(), "99 (unknown to this version)");
        assert_eq!(v1::Rollout::default().exit_code(), None);
    }
}
