//! What would end a wait, with what somebody can do about it.

use super::{Hold, Why};
use crate::{
    HostId,
    advice::{Advice, Remedy, advice},
    fleet::{Obstacle, Verdict},
};

const EXCLUDE: &str = "exclude it";

impl Hold {
    fn obstacle_ends(&self, obstacle: &Obstacle) -> Advice {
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

    fn way_out(&self, generation: Option<u32>, backup: Option<&str>) -> Advice {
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

    /// What would end it, with the remedy where there is one.
    #[must_use]
    pub fn ends_when(&self) -> Advice {
        let of = || self.service.clone();
        let (resume, abort) = (|| Remedy::Resume(of()), || Remedy::Abort(of()));
        let breaks = |host: &HostId| Remedy::BreakSlot(host.clone(), of());
        let excludes = |host: Option<&HostId>| Remedy::Exclude(host.cloned(), Some(of()));
        let exclude_all = |host: Option<&HostId>| Remedy::Exclude(host.cloned(), None);
        let back = |host: &HostId| format!("{host} is reachable again: start the machine or its agent");
        match &self.why {
            Why::LeaderLearning => advice!["the hosts have had one interval to report"],
            Why::Staging { host, .. } => {
                let deadline = if self.rollout.is_some() { ", or the staging deadline passes" } else { "" };
                self.or_abort(format!("{host} has the release{deadline}"))
            }
            Why::Unsigned { release, .. } => {
                advice!["enough people have signed it: ", Remedy::Sign(release.clone(), of())]
            }
            Why::Migrating { .. } => advice!["bin/migrate exits or times out"],
            Why::RunningTask { task, .. } => advice![format!("{task} exits or times out")],
            Why::Gate { wait } => self.gate_ends(wait),
            Why::System { wait } => wait.ends_when(),
            Why::Blocked { obstacle } => self.obstacle_ends(obstacle),
            Why::NoWayBack { generation, backup, .. } => self.way_out(*generation, backup.as_deref()),
            Why::MigrationUnknown { release, .. } | Why::ContractFailed { release, .. } => {
                let resolve = Remedy::ResolveMigration(release.clone(), of(), None);
                advice!["you check what it did, and record the result: ", resolve]
            }
            Why::MigrationFailed { release, .. } => {
                let retry = Remedy::ResolveMigration(release.clone(), of(), Some(Verdict::Retry));
                advice!["you push another release, or fix the cause and retry: ", retry]
            }
            Why::Changing { .. } => advice!["the host finishes, or a step times out"],
            Why::Retiring { .. } => self.or_abort("the balancer's deregistration delay has passed".into()),
            Why::NoFreeSlot { drained, holders, .. } => match &drained[..] {
                [] => advice!["a host releases its slot; list the holders: ", Remedy::ListLocks(of())],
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
                or_remove(&back(host), Some(host), "force-release its slot", breaks(host))
            }
            Why::MigratorSilent { host } => {
                or_remove(&back(host), Some(host), "force-release the lock", Remedy::BreakMigrationLock(of()))
            }
            Why::HostSilent { host, .. } => {
                or_remove(&back(host), Some(host), EXCLUDE, exclude_all(Some(host)))
            }
            Why::HostStuck { host, .. } => advice![
                format!(
                    "{host} is healthy on its previous release; or force-release its slot, so that it \
                     can get the next release: "
                ),
                breaks(host)
            ],
            Why::HostFailed { host, .. } => advice![
                "you push it again to retry, or push another release; or skip the host: ",
                excludes(Some(host))
            ],
            Why::RetryLater { .. } => self.or_abort("the retry delay has passed".into()),
            Why::WaveSoak { .. } => self.or_abort("wave_soak has passed".into()),
            Why::Paused { .. } => advice!["you resume it: ", resume()],
            // `abort` would be about the rollout under way, behind which this one waits.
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
                Remedy::ReleaseQuarantine(release.clone(), of()),
                " and then resume: ",
                resume()
            ],
            Why::Queued { behind } => advice![format!("{behind} finishes")],
            Why::ConfigurationDiffers { values, .. } => advice![
                "they agree: fix the files and restart deployinatord there; or skip the host: ",
                excludes(odd_one(values))
            ],
            Why::NoHosts => self.or_abort("a host joins, or you admit or include one".into()),
        }
    }

    /// It ends by itself; before that, the rollout can be given up where `abort` is about it.
    fn or_abort(&self, by_itself: String) -> Advice {
        if self.abortable {
            advice![by_itself, "; or abort the rollout: ", Remedy::Abort(self.service.clone())]
        } else {
            advice![by_itself]
        }
    }
}

/// The wait ends when the host returns, when it is removed, or with a remedy for a long absence.
fn or_remove(by_itself: &str, host: Option<&HostId>, action: &str, remedy: Remedy) -> Advice {
    advice![
        format!("{by_itself}. If it is permanently gone, remove it: "),
        Remedy::Remove(host.cloned()),
        format!("; if it will be down for a long time, {action}: "),
        remedy
    ]
}

/// The only host that has a value of its own, if there is one. Of two that differ, each has.
fn odd_one(values: &[(HostId, String)]) -> Option<&HostId> {
    let alone =
        |(_, value): &&(HostId, String)| values.iter().filter(|(_, other)| other == value).count() == 1;
    let mut odd = values.iter().filter(alone);
    let (host, _) = odd.next()?;
    odd.next().is_none().then_some(host)
}
