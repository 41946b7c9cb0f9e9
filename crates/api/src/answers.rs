//! What is read off answers that is no field of theirs. Agents, the command line and tests read the generated types themselves.

use std::fmt;

use model::fleet::{Caller, Operator};
use model::{Fence, Policy, RolloutId, fleet::Provenance};
use serde::{Serialize, Serializer};

use crate::{
    exit::Exit,
    v1::{self, Outcome, RolloutKind, RolloutWord},
    words::word,
};

/// Why an answer may be old: no majority of voters is there.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Stale {
    /// Why, and who is missing, in words.
    pub reason: String,
    /// Voters that do not answer.
    pub missing: Vec<String>,
}

impl Stale {
    /// As answers have it: whether, why, and who is missing.
    #[must_use]
    pub fn fields(stale: Option<Self>) -> (bool, String, Vec<String>) {
        let is_stale = stale.is_some();
        let Self { reason, missing } = stale.unwrap_or_default();
        (is_stale, reason, missing)
    }
}

/// An answer that an agent without a majority gives as well.
pub trait Dated {
    /// Why it may be old, if it may be.
    fn why_stale(&self) -> Option<Stale>;
    /// Who answers.
    fn answered_by(&self) -> &str;
    /// Revision that it was made from.
    fn revision(&self) -> u64;
}

macro_rules! dated {
    ($($answer:ident $by:ident,)+) => {$(
        impl Dated for v1::$answer {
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

dated! {
    StatusResponse answered_by,
    HistoryResponse answered_by,
    ClusterShowResponse answered_by,
    ListBansResponse answered_by,
    Backup taken_by,
}

impl v1::StatusResponse {
    /// One of its services, or `@system`.
    #[must_use]
    pub fn service(&self, name: &str) -> Option<&v1::ServiceStatus> {
        self.with_system().find(|service| service.service == name)
    }

    /// Its services, followed by `@system`.
    pub fn with_system(&self) -> impl Iterator<Item = &v1::ServiceStatus> {
        self.services.iter().chain(&self.system)
    }
}

impl v1::ServiceStatus {
    /// Whether this is `@system`.
    #[must_use]
    pub fn is_system(&self) -> bool {
        self.service == crate::SYSTEM
    }

    /// One of its hosts.
    #[must_use]
    pub fn host(&self, name: &str) -> Option<&v1::HostStatus> {
        self.hosts.iter().find(|host| host.host == name)
    }

    /// Its policy. A key that the agent does not know has its default.
    #[must_use]
    pub fn whole_policy(&self) -> v1::Policy {
        let sent = self.policy.clone().unwrap_or_default();
        Policy::try_from(sent.clone()).map_or(sent, Into::into)
    }

    /// The next `bin/contract` on its database.
    #[must_use]
    pub fn contract(&self) -> Option<&v1::PendingContract> {
        self.database.as_ref()?.contract.as_ref()
    }
}

impl v1::Release {
    /// Its schema generation; 0 without `[schema]`.
    #[must_use]
    pub fn generation(&self) -> u32 {
        self.schema.unwrap_or_default().generation
    }
}

impl v1::MigrationState {
    /// Whether the program has failed, or its result is unknown.
    #[must_use]
    pub fn needs_verdict(&self) -> bool {
        matches!(self.word(), v1::MigrationWord::Failed | v1::MigrationWord::Unknown)
    }
}

impl v1::PendingContract {
    /// Whether it has failed, or its result is unknown.
    #[must_use]
    pub fn needs_verdict(&self) -> bool {
        self.state.as_ref().is_some_and(v1::MigrationState::needs_verdict)
    }
}

impl v1::MigrationLock {
    /// The program that runs under it. Older agents do not name it.
    #[must_use]
    pub fn program_name(&self) -> &str {
        if self.program.is_empty() { "bin/migrate" } else { &self.program }
    }
}

impl v1::HostStatus {
    /// How far its change is; none without one.
    #[must_use]
    pub fn phase(&self) -> Option<v1::HostPhase> {
        self.change.as_ref().map(v1::Change::phase)
    }
}

impl v1::Migration {
    /// In which state it is.
    #[must_use]
    pub fn word(&self) -> v1::MigrationWord {
        self.state.as_ref().map(v1::MigrationState::word).unwrap_or_default()
    }
}

impl v1::Health {
    /// How many of its instances are up.
    #[must_use]
    pub fn up(&self) -> usize {
        self.instances.iter().filter(|instance| instance.pid.is_some()).count()
    }
}

impl v1::ClusterShowResponse {
    /// What a host is to the log: leader, voter, learner or follower.
    #[must_use]
    pub fn role_of(&self, host: &str) -> &'static str {
        let among = |members: &[v1::Member]| members.iter().any(|member| member.host == host);
        if self.leader.as_deref() == Some(host) {
            "leader"
        } else if among(&self.voters) {
            "voter"
        } else if among(&self.learners) {
            "learner"
        } else {
            "follower"
        }
    }
}

impl v1::Rollout {
    /// Whether another rollout failed or was aborted, and this one takes it back.
    #[must_use]
    pub fn is_rollback(&self) -> bool {
        self.kind() == RolloutKind::RollbackOf
    }

    /// The rollout that a watch without a number follows while this one is under way: a roll back is the end of what it takes back.
    #[must_use]
    pub fn followed(&self) -> RolloutId {
        RolloutId(self.rollback_of.filter(|_| self.is_rollback()).unwrap_or(self.id))
    }

    /// Which phase it is in.
    #[must_use]
    pub fn phase_word(&self) -> RolloutWord {
        self.phase.as_ref().map(v1::RolloutPhase::word).unwrap_or_default()
    }

    /// How far it is, or how it ended, in words.
    #[must_use]
    pub fn state(&self) -> String {
        self.phase.as_ref().map(ToString::to_string).unwrap_or_default()
    }

    /// The exit code that goes with how it ended; none before that.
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
            RolloutWord::Ended => f.pad(&word::<Outcome>(self.outcome)),
            _ => f.pad(&word::<RolloutWord>(self.word)),
        }
    }
}

impl v1::Ended {
    /// What whoever waited for it ends with.
    #[must_use]
    pub fn exit(&self) -> u8 {
        exit_of(self.outcome, Some(self.exit_code))
    }
}

impl v1::PreviewPushResponse {
    /// What `push --wait` would end with.
    #[must_use]
    pub fn exit(&self) -> u8 {
        known_exit(self.exit_code)
    }
}

/// The exit code of an end. The agent says it, and may know outcomes that this version does not. Agents of the first release do not say it of
/// rollouts, and what is not said reads as 0: no success comes of that.
fn exit_of(outcome: i32, said: Option<u32>) -> u8 {
    let known = Outcome::try_from(outcome).ok();
    let by_outcome = match known {
        Some(Outcome::Completed) => Exit::Done,
        Some(Outcome::RollbackFailed) => Exit::RollbackFailed,
        Some(Outcome::Halted) => Exit::Halted,
        Some(Outcome::Superseded) => Exit::Superseded,
        _ => Exit::Failed,
    };
    let said = said.filter(|said| *said != 0 || known.is_none());
    said.map_or(by_outcome.code(), known_exit)
}

/// A code that this version does not know is a failure.
fn known_exit(code: u32) -> u8 {
    u8::try_from(code).ok().filter(|code| *code <= Exit::Superseded.code()).unwrap_or(Exit::Failed.code())
}

impl v1::Operator {
    /// The verified caller, followed by the typed name if that differs.
    #[must_use]
    pub fn attribution(&self) -> String {
        let caller = self.caller.as_ref().map(|it| Box::new(Caller::new(&it.known_by, &it.name)));
        Operator { caller, ..Operator::new(&self.name, "") }.attribution()
    }
}

/// `git 1a2b3c4 by ann, https://ci.example.com/12`.
impl fmt::Display for v1::Provenance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { git_rev, ci_run, author } = self.clone();
        Provenance { git_rev, ci_run, author }.fmt(f)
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

/// A release is known by its id.
impl Serialize for v1::Release {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// No list has so many words.
    const NEW: i32 = 99;

    #[test]
    fn the_end_of_a_watch_is_what_the_agent_says_its_exit_code_is() {
        let ended = |exit_code| v1::Ended { outcome: NEW, exit_code, ..v1::Ended::default() }.exit();
        assert_eq!([0, 1, 2, 3, 4].map(ended), [0, 1, 2, 3, 4]);
        assert_eq!([77, 256].map(ended), [1, 1], "what is not known to be a success is none");
        let silent = |outcome: Outcome| v1::Ended { outcome: outcome.into(), ..v1::Ended::default() }.exit();
        let outcomes = [Outcome::Unspecified, Outcome::Completed, Outcome::RolledBack, Outcome::Halted];
        assert_eq!(outcomes.map(silent), [1, 0, 1, 3], "a code that is not given is no success");
    }

    #[test]
    fn a_rollout_is_over_with_the_code_that_the_agent_says_or_that_its_word_has() {
        let over = |outcome, exit_code| {
            let word = RolloutWord::Ended.into();
            let phase = Some(v1::RolloutPhase { word, outcome, exit_code, ..Default::default() });
            v1::Rollout { phase, ..Default::default() }
        };
        assert_eq!(over(NEW, Some(0)).exit_code(), Some(0));
        assert_eq!(over(NEW, Some(2)).exit_code(), Some(2));
        assert_eq!(over(NEW, None).exit_code(), Some(1));
        assert_eq!(over(Outcome::Superseded.into(), None).exit_code(), Some(4));
        assert_eq!(over(Outcome::RolledBack.into(), None).state(), "rolled back");
        assert_eq!(over(NEW, None).state(), "99 (unknown to this version)");
        assert_eq!(v1::Rollout::default().exit_code(), None);
    }
}
