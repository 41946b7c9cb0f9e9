//! Describes how each hold clears, and the remedies that an operator can apply.
//!
//! Guarantees:
//! - P21: following the advice of `status` never runs code on data that does not fit it, never
//!   skips a contract, and never restores a damaged backup when a good one exists.
//! - P22: once the faults stop, following that advice brings the service back in a bounded number
//!   of steps.
//!
//! Limits:
//! - Both assume that each release's `[schema]` is true, and that the fleet keeps its log.
//! - Below fleet level 5, pushes can wait for each other. See "The order of pushes" in
//!   `docs/architecture/databases.md`.

use super::{Hold, HoldReason};
use crate::{
    HostId, ReleaseId, ServiceName,
    advice::{
        Advice,
        Part::{Then, Time},
        Remedy, advice,
    },
    fleet::{MissingSecrets, Verdict, stored_reason::StoredReason},
};

const EXCLUDE: &str = "exclude it";

fn verdict_advice(release: &ReleaseId, service: &ServiceName) -> Advice {
    let resolve = Remedy::ResolveMigration(release.clone(), service.clone(), None);
    advice!["you check what it did, and record the result: ", resolve]
}

impl Hold {
    /// Describes how the hold clears, including any remedies.
    #[must_use]
    pub fn ends_when(&self) -> Advice {
        let service_name = || self.service.clone();

        let break_slot = |host: &HostId| Remedy::BreakSlot(host.clone(), service_name());
        let exclude = |host: Option<&HostId>| Remedy::Exclude(host.cloned(), Some(service_name()));
        let exclude_all = |host: Option<&HostId>| Remedy::Exclude(host.cloned(), None);
        let reachable_again =
            |host: &HostId| format!("{host} is reachable again: start the machine or its agent");
        match &self.why {
            HoldReason::LeaderLearning => advice!["the hosts have had one interval to report"],
            HoldReason::Staging { host, error: Some(error) }
                if StoredReason(error).lacks_program() =>
            {
                let mut advice = advice![format!("you install the program on {host}")];
                if self.abortable {
                    let abort = Remedy::Abort(service_name());
                    advice += advice!["; or abort, and then push a corrected release: ", abort];
                }
                advice
            }
            HoldReason::Staging { host, .. } => {
                let deadline =
                    if self.rollout.is_some() { ", or the staging deadline passes" } else { "" };
                self.or_abort(format!("{host} has the release{deadline}"))
            }
            HoldReason::Unsigned { release, .. } => {
                advice![
                    "enough people have signed it: ",
                    Remedy::Sign(release.clone(), service_name())
                ]
            }
            HoldReason::Secrets { host, missing } => self.secrets_advice(host, missing),
            HoldReason::DiskAhead { host, changed_at, has_log_moved_on: true, .. } => advice![
                "you keep the log, and discard the host's changes: ",
                Remedy::Choose(None),
                "; or undo the log's later changes, and go back to the host's state of ",
                Time(*changed_at),
                ": ",
                Remedy::Choose(Some(host.clone()))
            ],
            HoldReason::DiskAhead { host, changed_at, .. } => advice![
                "you keep its state of ",
                Time(*changed_at),
                ": ",
                Remedy::Choose(Some(host.clone())),
                "; or discard those changes, with any newer secrets: ",
                Remedy::Choose(None),
                "; or, if you do not trust the host, discard only its changes: ",
                exclude_all(Some(host))
            ],
            HoldReason::Migrating { .. } => advice!["the migration exits or times out"],
            HoldReason::RunningTask { task, .. } => advice![format!("{task} exits or times out")],
            HoldReason::Gate { wait } => self.gate_advice(wait),
            HoldReason::System { wait } => wait.ends_when(),
            HoldReason::Blocked { obstacle } => self.obstacle_advice(obstacle),
            HoldReason::NoRevertPath { recovery, .. }
            | HoldReason::SchemaMismatch { recovery, .. } => self.recovery_advice(recovery),
            HoldReason::Stopped { .. } => self.start_service_advice(),
            HoldReason::MigrationUnknown { release, partner, .. } => {
                verdict_advice(release, partner.as_ref().unwrap_or(&self.service))
            }
            HoldReason::ContractFailed { release, .. } => verdict_advice(release, &self.service),
            HoldReason::MigrationFailed { release, .. } => {
                let retry =
                    Remedy::ResolveMigration(release.clone(), service_name(), Some(Verdict::Retry));
                let mut advice = self.push_fix();
                advice += advice!["; or fix the cause and retry: ", retry];
                advice
            }
            HoldReason::Changing { .. } => advice!["the host finishes, or a step times out"],
            HoldReason::Retiring { .. } => {
                self.or_abort("the balancer's deregistration delay has passed".into())
            }
            HoldReason::NoFreeSlot { drained, holders, .. } => match &drained[..] {
                [] => {
                    advice![
                        "one of these hosts finishes; list their locks: ",
                        Remedy::ListLocks(service_name())
                    ]
                }
                [host, ..] => {
                    let others = if drained.len() < holders.len() {
                        "another host finishes, or "
                    } else {
                        ""
                    };
                    advice![
                        format!("{others}you end the maintenance: "),
                        Remedy::Admit(host.clone()),
                        "; or, to update the other hosts first, exclude it: ",
                        exclude_all(Some(host))
                    ]
                }
            },
            // The hosts are only taking their turns, so nobody should remove them.
            HoldReason::BudgetSpent { .. } if !self.needs_person => {
                advice!["a host is back in service"]
            }
            HoldReason::BudgetSpent { out, .. } => {
                let host = if let [(host, _)] = &out[..] { Some(host) } else { None };
                or_remove(
                    "a host is back in service, admitted or terminated",
                    host,
                    EXCLUDE,
                    exclude_all(host),
                )
            }
            HoldReason::HostSilent { holds_slot: true, host } => or_remove(
                &reachable_again(host),
                Some(host),
                "force-release its lock",
                break_slot(host),
            ),
            HoldReason::MigratorSilent { host } => or_remove(
                &reachable_again(host),
                Some(host),
                "force-release the lock",
                Remedy::BreakMigrationLock(service_name()),
            ),
            HoldReason::HostSilent { host, .. } => {
                or_remove(&reachable_again(host), Some(host), EXCLUDE, exclude_all(Some(host)))
            }
            HoldReason::HostStuck { host, .. } => self.host_advice(
                &format!("{host} is healthy again, or "),
                "force-release its lock",
                break_slot(host),
            ),
            HoldReason::HostFailed { host, .. } => {
                self.host_advice("", "skip the host", exclude(Some(host)))
            }
            HoldReason::RetryLater { .. } => self.or_abort("the retry delay has passed".into()),
            HoldReason::WaveSoak { .. } => self.or_abort("wave_soak has passed".into()),
            HoldReason::Paused { .. } => advice!["you resume it: ", Remedy::Resume(service_name())],
            HoldReason::Halted { quarantined, may_retry, .. } => {
                self.halt_advice(quarantined.as_ref(), *may_retry)
            }
            HoldReason::Queued { behind } => advice![format!("{behind} finishes")],
            HoldReason::ConfigurationDiffers { values, .. } => advice![
                "they agree: fix the files and reload deployinatord there; or skip the host: ",
                exclude(sole_outlier(values))
            ],
            HoldReason::NoHosts => {
                self.or_abort("a host joins, or you admit or include one".into())
            }
        }
    }

    fn secrets_advice(&self, host: &HostId, missing: &MissingSecrets) -> Advice {
        let service = || self.service.clone();
        // A change of secrets is refused until the rollout has ended.
        let set_again = |condition: &str| match self.abortable {
            true => advice![
                condition,
                "abort: ",
                Remedy::Abort(service()),
                ", and then set all again: ",
                Then(Remedy::ImportSecrets(service()))
            ],
            false => advice![
                condition,
                "set all again: ",
                Remedy::ImportSecrets(service()),
                "; if the release is too faulty to restart, stop the service first"
            ],
        };
        match missing {
            MissingSecrets::Fetching => self.or_abort(format!("{host} has the secrets")),
            MissingSecrets::Grant => advice![
                "you grant them, if you trust that host: ",
                Remedy::GrantSecrets(host.clone(), service()),
                "; or skip the host: ",
                Remedy::Exclude(Some(host.clone()), Some(service()))
            ],
            MissingSecrets::FetchFailed(_) => set_again("you fix that. If the values are lost, "),
            MissingSecrets::Outdated => set_again("you "),
        }
    }

    pub(super) fn push_fix(&self) -> Advice {
        advice!["you push a fix: ", Remedy::PushFix(vec![self.service.clone()])]
    }

    /// Advice for a host on which a release has failed. `remedy` is the last resort.
    fn host_advice(&self, condition: &str, action: &str, remedy: Remedy) -> Advice {
        let mut advice = advice![condition];
        advice += self.push_fix();
        if self.restartable {
            advice +=
                advice!["; or fix the cause and restart: ", Remedy::Restart(self.service.clone())];
        }
        advice += advice![format!("; or {action}: "), remedy];
        advice
    }

    fn halt_advice(&self, quarantined: Option<&ReleaseId>, may_retry: bool) -> Advice {
        let service = || self.service.clone();
        // `abort` applies neither to a rollback nor to a queued rollout.
        let mut advice = if self.abortable {
            advice!["you roll back: ", Remedy::Abort(service())]
        } else {
            self.push_fix()
        };
        let Some(release) = quarantined else {
            advice += advice!["; or fix the cause and resume: ", Remedy::Resume(service())];
            return advice;
        };
        advice += advice![if self.abortable { "" } else { "; or roll back further" }];
        if may_retry {
            advice += self.or_retry_migration(release);
            return advice;
        }
        advice += advice![
            "; or lift the quarantine: ",
            Remedy::ReleaseQuarantine(release.clone(), service()),
            " and then resume: ",
            Then(Remedy::Resume(service()))
        ];
        advice
    }

    /// Advice for a hold that clears automatically. Also offers `abort` if that applies to the
    /// rollout.
    pub(super) fn or_abort(&self, condition: String) -> Advice {
        self.with_abort(advice![condition])
    }

    pub(super) fn with_abort(&self, mut advice: Advice) -> Advice {
        if self.abortable {
            advice += advice!["; or abort the rollout: ", Remedy::Abort(self.service.clone())];
        }
        advice
    }
}

/// Advice for an unavailable host: wait for it, remove it, or apply `remedy` if it will be down for
/// long.
fn or_remove(condition: &str, host: Option<&HostId>, action: &str, remedy: Remedy) -> Advice {
    let mut advice = Advice::or_remove(condition, host);
    advice += advice![format!("; if it will be down for a long time, {action}: "), remedy];
    advice
}

/// The host whose value no other host shares, if there is exactly one such host.
fn sole_outlier(values: &[(HostId, String)]) -> Option<&HostId> {
    let is_unique = |(_, value): &&(HostId, String)| {
        values.iter().filter(|(_, other)| other == value).count() == 1
    };
    let mut outliers = values.iter().filter(is_unique);
    let (host, _) = outliers.next()?;
    outliers.next().is_none().then_some(host)
}
