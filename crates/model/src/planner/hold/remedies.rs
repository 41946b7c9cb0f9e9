//! Describes how each hold clears, and the remedies that an operator can apply.

use super::{Hold, Why};
use crate::{
    HostId,
    advice::{Advice, Remedy, advice},
    fleet::{Obstacle, Verdict},
};

const EXCLUDE: &str = "exclude it";

impl Hold {
    fn obstacle_advice(&self, obstacle: &Obstacle) -> Advice {
        match obstacle {
            Obstacle::OldRelease { host, service, .. } => advice![
                format!(
                    "{host} is reachable, and {service} is updated or stopped there; excluding the host is not enough. If it is permanently gone, remove it: "
                ),
                Remedy::Remove(Some(host.clone()))
            ],
            Obstacle::BelowFloor { generation, .. } => advice![
                "you push a newer release; or restore the database, and then run: ",
                Remedy::SetSchema(*generation, self.service.clone())
            ],
            Obstacle::ContractPending { service, .. } => {
                advice![
                    "it has run; to run it now and give up the way back: ",
                    Remedy::Contract(service.clone())
                ]
            }
            Obstacle::NoBackupHost { service } => {
                self.or_abort(format!("such a host is back, or you push the release to {service} too"))
            }
            Obstacle::OtherService { service } => {
                self.or_abort(format!("the rollout or migration of {service} has moved on"))
            }
        }
    }

    fn restore_advice(&self, generation: Option<u32>, backup: Option<&str>) -> Advice {
        let (service, from) =
            (self.service.clone(), backup.map(|name| format!(" from {name}")).unwrap_or_default());
        match generation {
            Some(generation) => advice![
                format!("you push a fix; or restore the database{from}, and then run: "),
                Remedy::SetSchema(generation, service.clone()),
                " and roll back: ",
                Remedy::Abort(service)
            ],
            None => advice![
                format!("you push a fix; or check the database or restore it{from}, and then roll back: "),
                Remedy::Abort(service)
            ],
        }
    }

    /// Describes how the hold clears, including any remedies.
    #[must_use]
    pub fn ends_when(&self) -> Advice {
        let service_name = || self.service.clone();
        let (resume, abort) = (|| Remedy::Resume(service_name()), || Remedy::Abort(service_name()));
        let break_slot = |host: &HostId| Remedy::BreakSlot(host.clone(), service_name());
        let exclude = |host: Option<&HostId>| Remedy::Exclude(host.cloned(), Some(service_name()));
        let exclude_all = |host: Option<&HostId>| Remedy::Exclude(host.cloned(), None);
        let reachable_again =
            |host: &HostId| format!("{host} is reachable again: start the machine or its agent");
        match &self.why {
            Why::LeaderLearning => advice!["the hosts have had one interval to report"],
            Why::Staging { host, .. } => {
                let deadline = if self.rollout.is_some() { ", or the staging deadline passes" } else { "" };
                self.or_abort(format!("{host} has the release{deadline}"))
            }
            Why::Unsigned { release, .. } => {
                advice!["enough people have signed it: ", Remedy::Sign(release.clone(), service_name())]
            }
            Why::Migrating { .. } => advice!["bin/migrate exits or times out"],
            Why::RunningTask { task, .. } => advice![format!("{task} exits or times out")],
            Why::Gate { wait } => self.gate_advice(wait),
            Why::System { wait } => wait.ends_when(),
            Why::Blocked { obstacle } => self.obstacle_advice(obstacle),
            Why::NoWayBack { generation, backup, .. } => self.restore_advice(*generation, backup.as_deref()),
            Why::MigrationUnknown { release, .. } | Why::ContractFailed { release, .. } => {
                let resolve = Remedy::ResolveMigration(release.clone(), service_name(), None);
                advice!["you check what it did, and record the result: ", resolve]
            }
            Why::MigrationFailed { release, .. } => {
                let retry = Remedy::ResolveMigration(release.clone(), service_name(), Some(Verdict::Retry));
                advice!["you push another release, or fix the cause and retry: ", retry]
            }
            Why::Changing { .. } => advice!["the host finishes, or a step times out"],
            Why::Retiring { .. } => self.or_abort("the balancer's deregistration delay has passed".into()),
            Why::NoFreeSlot { drained, holders, .. } => match &drained[..] {
                [] => {
                    advice!["a host releases its slot; list the holders: ", Remedy::ListLocks(service_name())]
                }
                [host, ..] => {
                    let others = if drained.len() < holders.len() {
                        "another host releases its slot, or "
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
            Why::BudgetSpent { out, .. } => {
                let host = if let [(host, _)] = &out[..] { Some(host) } else { None };
                or_remove(
                    "a host is back in service, admitted or terminated",
                    host,
                    EXCLUDE,
                    exclude_all(host),
                )
            }
            Why::HostSilent { holds_slot: true, host } => {
                or_remove(&reachable_again(host), Some(host), "force-release its slot", break_slot(host))
            }
            Why::MigratorSilent { host } => or_remove(
                &reachable_again(host),
                Some(host),
                "force-release the lock",
                Remedy::BreakMigrationLock(service_name()),
            ),
            Why::HostSilent { host, .. } => {
                or_remove(&reachable_again(host), Some(host), EXCLUDE, exclude_all(Some(host)))
            }
            Why::HostStuck { host, .. } => advice![
                format!(
                    "{host} is healthy on its previous release; or force-release its slot, so that it \
                     can get the next release: "
                ),
                break_slot(host)
            ],
            Why::HostFailed { host, .. } => advice![
                "you push it again to retry, or push another release; or skip the host: ",
                exclude(Some(host))
            ],
            Why::RetryLater { .. } => self.or_abort("the retry delay has passed".into()),
            Why::WaveSoak { .. } => self.or_abort("wave_soak has passed".into()),
            Why::Paused { .. } => advice!["you resume it: ", resume()],
            // This is a rollback, or a queued rollout that `abort` would not apply to.
            Why::Halted { quarantined: Some(release), .. } if !self.abortable => advice![
                "you push a fix, or roll back further; or lift the quarantine: ",
                Remedy::ReleaseQuarantine(release.clone(), service_name()),
                " and then resume: ",
                resume()
            ],
            Why::Halted { .. } if !self.abortable => {
                advice!["you push a newer release, or fix the cause and resume: ", resume()]
            }
            Why::Halted { quarantined: None, .. } => {
                advice!["you roll back: ", abort(), "; or fix the cause and resume: ", resume()]
            }
            Why::Halted { quarantined: Some(release), .. } => advice![
                "you roll back: ",
                abort(),
                "; or lift the quarantine: ",
                Remedy::ReleaseQuarantine(release.clone(), service_name()),
                " and then resume: ",
                resume()
            ],
            Why::Queued { behind } => advice![format!("{behind} finishes")],
            Why::ConfigurationDiffers { values, .. } => advice![
                "they agree: fix the files and reload deployinatord there; or skip the host: ",
                exclude(sole_outlier(values))
            ],
            Why::NoHosts => self.or_abort("a host joins, or you admit or include one".into()),
        }
    }

    /// Advice for a hold that clears automatically. Also offers `abort` if that applies to the rollout.
    fn or_abort(&self, condition: String) -> Advice {
        if self.abortable {
            advice![condition, "; or abort the rollout: ", Remedy::Abort(self.service.clone())]
        } else {
            advice![condition]
        }
    }
}

/// Advice for an unavailable host: wait for it, remove it, or apply `remedy` if it will be down for long.
fn or_remove(condition: &str, host: Option<&HostId>, action: &str, remedy: Remedy) -> Advice {
    advice![
        format!("{condition}. If it is permanently gone, remove it: "),
        Remedy::Remove(host.cloned()),
        format!("; if it will be down for a long time, {action}: "),
        remedy
    ]
}

/// The host whose value no other host shares, if there is exactly one such host.
fn sole_outlier(values: &[(HostId, String)]) -> Option<&HostId> {
    let is_unique =
        |(_, value): &&(HostId, String)| values.iter().filter(|(_, other)| other == value).count() == 1;
    let mut outliers = values.iter().filter(is_unique);
    let (host, _) = outliers.next()?;
    outliers.next().is_none().then_some(host)
}
