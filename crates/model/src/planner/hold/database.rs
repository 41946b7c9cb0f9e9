//! Advice for holds that concern the database.

use super::Hold;
use crate::{
    ReleaseId,
    advice::{Advice, Part::Then, Remedy, advice},
    fleet::{Obstacle, Recovery, RevertPath},
};

const EARLIER_BACKUP: &str = "a backup from before the first failed rollout";

impl Hold {
    pub(super) fn obstacle_advice(&self, obstacle: &Obstacle) -> Advice {
        match obstacle {
            Obstacle::OldRelease { host, service, .. } => {
                let condition = format!(
                    "{host} is reachable, and {service} is updated or stopped there; excluding the host is not enough"
                );
                let mut advice = self.with_abort(Advice::or_remove(&condition, Some(host)));
                // Separate pushes can each wait for the other service's hosts.
                if self.abortable && *service != self.service {
                    let both = vec![self.service.clone(), service.clone()];
                    advice +=
                        advice![" and then push to both services: ", Then(Remedy::PushFix(both))];
                }
                advice
            }
            Obstacle::DataHostLost { host, is_gone: false } => {
                let restore = Then(Remedy::RestoreData(self.service.clone()));
                let mut advice = Advice::or_remove(&format!("{host} is back"), Some(host));
                advice += advice![" and then restore a saved copy: ", restore];
                advice
            }
            Obstacle::DataHostLost { host, is_gone: true } => advice![
                format!(
                    "you add {host} to the service again (in a fleet from setup: recover USER@{host}). If it then stands by, save the folders that it or a former data host still has. Restore that copy, or else a backup: "
                ),
                Remedy::RestoreData(self.service.clone())
            ],
            Obstacle::Probation { has_failed: false, .. } => advice!["the probation has ended"],
            Obstacle::Probation { service, has_failed: true } => advice![
                "you roll back, or push a fix: ",
                Remedy::PushFix(vec![service.clone()]),
                "; if the release is good, run the contract and give up the way back: ",
                Remedy::Contract(self.service.clone())
            ],
            Obstacle::DiskAhead { service, .. } => {
                advice![format!("you have made the choice that {service} waits for")]
            }
            Obstacle::BelowFloor { .. }
            | Obstacle::MayBeBroken { .. }
            | Obstacle::Restored { .. } => self.push_fix(),
            Obstacle::ContractDue { service, generation, .. } => {
                let mut advice = self.or_abort(format!(
                    "a push or restart of schema version {generation} has completed for {service}"
                ));
                advice += advice![
                    "; or push that schema version: ",
                    Remedy::PushFix(vec![service.clone()])
                ];
                advice
            }
            Obstacle::ContractPending { service, .. } => self.with_abort(advice![
                // "The way back" is a rollback to the older schema version, which the contract
                // makes impossible.
                "it has run; to run it now and give up the way back: ",
                Remedy::Contract(service.clone())
            ]),
            // That service may already run the release, and pushing it again would do nothing.
            Obstacle::NoBackupHost { service }
                if self.rollout.is_none() && *service != self.service =>
            {
                let push = format!("you push a new release of this schema version to {service}: ");
                advice!["such a host is back, or ", push, Remedy::PushFix(vec![service.clone()])]
            }
            Obstacle::NoBackupHost { service } => self.or_abort(format!(
                "such a host is back, or you push the release to {service} too, \
                 with --downtime if this rollout has a downtime"
            )),
            Obstacle::JobRunning { service, run, .. } => self.with_abort(advice![
                "the job ends or times out; if it is safe to interrupt, stop it: ",
                Remedy::StopRun(run.clone(), service.clone())
            ]),
            Obstacle::JobHostSilent { service, job, host } => advice![
                format!(
                    "{host} is reachable. If you have checked that the job no longer runs there, free its lock: "
                ),
                Remedy::BreakJobLock(job.clone(), service.clone())
            ],
            Obstacle::JobsUnreported { host, .. } => {
                Advice::or_remove(&format!("{host} is reachable"), Some(host))
            }
            Obstacle::OtherService { service } => {
                self.or_abort(format!("the rollout or migration of {service} has moved on"))
            }
        }
    }

    /// Lists the choices that keep all data first, and the restore last.
    pub(super) fn recovery_advice(&self, recovery: &Recovery) -> Advice {
        let service = || self.service.clone();
        let roll_back_to = |to: &ReleaseId| Remedy::RollBack(to.clone(), vec![service()]);
        let is_suspended = recovery.is_stopped && self.rollout.is_some();
        let roll_back = match recovery.is_unproven {
            true => {
                "check that the earlier release works with the migrated database, and roll back: "
            }
            false => "roll back: ",
        };
        let mut advice = match &recovery.revert_path {
            _ if is_suspended => self.start_service_advice(),
            // The service was stopped for a restore outside a rollout, and only a rollback starts
            // it again.
            Some(RevertPath::RollBack(release)) if recovery.is_stopped => {
                return advice!["you ", roll_back, roll_back_to(release)];
            }
            _ => self.repair_advice(recovery),
        };
        match &recovery.revert_path {
            Some(RevertPath::RollBack(release)) if !is_suspended => {
                advice += advice!["; or ", roll_back, roll_back_to(release)];
            }
            Some(RevertPath::Restore(restore)) => {
                advice += advice!["; or "];
                advice += restore.advice(&self.service);
            }
            Some(RevertPath::Legacy { generation, backup }) => {
                let backup = backup.as_deref().unwrap_or(EARLIER_BACKUP);
                advice += advice![
                    format!("; or restore {backup}, and record that: "),
                    Remedy::SetSchema(*generation, Vec::new(), service())
                ];
                if self.rollout.is_some() {
                    advice += advice![" and roll back: ", Then(Remedy::Abort(service()))];
                }
            }
            None if recovery.may_abort => {
                advice += advice![format!("; if it does not, first restore {EARLIER_BACKUP}")];
            }
            Some(RevertPath::RollBack(_)) | None => (),
        }
        advice
    }

    fn repair_advice(&self, recovery: &Recovery) -> Advice {
        let service = || self.service.clone();
        let mut advice = advice!["you push a fix: ", Remedy::PushFix(recovery.services.clone())];
        if let Some(release) = &recovery.retry {
            advice += self.or_retry_migration(release);
        }
        if recovery.may_resume {
            advice += advice!["; or fix the cause and resume: ", Remedy::Resume(service())];
        }
        if recovery.may_abort {
            advice += advice![
                "; or, if you have checked that the previous release works with the database, roll back: ",
                Remedy::Abort(service())
            ];
        }
        advice
    }

    pub(super) fn or_retry_migration(&self, release: &ReleaseId) -> Advice {
        advice![
            "; or, if the cause was outside the release, retry: ",
            Remedy::RetryMigration(release.clone(), self.service.clone())
        ]
    }

    pub(super) fn start_service_advice(&self) -> Advice {
        advice![
            "you end the stop, unless a restore is in progress: ",
            Remedy::Start(self.service.clone())
        ]
    }
}
