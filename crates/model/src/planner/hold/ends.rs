//! What would end a wait, with what somebody can do about it.

use super::{Hold, Why};
use crate::{
    HostId,
    advice::{Advice, Remedy, advice},
    fleet::Verdict,
};

impl Hold {
    /// What would end it, with the remedy where there is one.
    #[must_use]
    pub fn ends_when(&self) -> Advice {
        let of = || self.service.clone();
        let (resume, abort) = (|| Remedy::Resume(of()), || Remedy::Abort(of()));
        let breaks = |host: &HostId| Remedy::BreakSlot(host.clone(), of());
        let excludes = |host: Option<&HostId>| Remedy::Exclude(host.cloned(), Some(of()));
        match &self.why {
            Why::LeaderLearning => advice!["the new leader has heard from the hosts for one interval"],
            Why::Staging { host, .. } => {
                let deadline = if self.rollout.is_some() { ", or the staging deadline passes" } else { "" };
                self.or_abort(format!("{host} has the release{deadline}"))
            }
            Why::Unsigned { release, .. } => {
                advice!["enough people have signed: ", Remedy::Sign(release.clone(), of())]
            }
            Why::Migrating { .. } => advice!["bin/migrate ends, or its deadline passes"],
            Why::MigrationUnknown { release, .. } => {
                let resolve = Remedy::ResolveMigration(release.clone(), of(), None);
                advice!["an operator says how it ended: ", resolve]
            }
            Why::MigrationFailed { release, .. } => {
                let retry = Remedy::ResolveMigration(release.clone(), of(), Some(Verdict::Retry));
                advice![retry, ", or another release is pushed"]
            }
            Why::Changing { .. } => advice!["its steps end; each has a deadline"],
            Why::Retiring { .. } => self.or_abort("the balancer's deregistration delay is over".into()),
            Why::NoFreeSlot { drained, holders, .. } => match &drained[..] {
                [] => advice!["a holder is done; ", Remedy::ListLocks(of()), " shows them"],
                [host, ..] => {
                    let others =
                        if drained.len() < holders.len() { "another holder is done, or " } else { "" };
                    advice![
                        format!("{others}the maintenance is over: "),
                        Remedy::Admit(host.clone()),
                        "; until then ",
                        Remedy::Exclude(Some(host.clone()), None),
                        " takes it out of the sum"
                    ]
                }
            },
            Why::BudgetSpent { out, .. } => {
                let host = if let [(host, _)] = &out[..] { Some(host) } else { None };
                leaves(
                    "a host is back in service, admitted or terminated, or you take one out of the sum: "
                        .into(),
                    host,
                )
            }
            Why::HostSilent { holds_slot: true, host } => advice![
                format!("{host} is back or terminated; or your word replaces that: "),
                Remedy::Remove(Some(host.clone())),
                " if it is gone, else ",
                breaks(host)
            ],
            Why::MigratorSilent { host } => advice![
                format!("{host} is back or terminated; or your word replaces that: "),
                Remedy::Remove(Some(host.clone())),
                " if it is gone, else ",
                Remedy::BreakMigrationLock(of())
            ],
            Why::HostSilent { host, .. } => {
                leaves(format!("{host} is back or terminated, or you take it out of the sum: "), Some(host))
            }
            Why::HostStuck { host, .. } => advice![
                format!(
                    "{host} is healthy again on what it had; or its slot is broken, so that the next release can be started on it: "
                ),
                breaks(host)
            ],
            Why::HostFailed { host, .. } => advice![
                "it is pushed again, which tries it once more, or another release is; or ",
                excludes(Some(host))
            ],
            Why::RetryLater { .. } => self.or_abort("the pause before the next attempt is over".into()),
            Why::WaveSoak { .. } => self.or_abort("the wave has been in service for wave_soak".into()),
            Why::Paused { .. } => advice![resume()],
            // `abort` would be about the rollout under way, behind which this one waits.
            Why::Halted { .. } if !self.abortable => {
                advice![resume(), " once its cause is gone, or a newer push takes its place"]
            }
            Why::Halted { quarantined: None, .. } => {
                advice![abort(), ", or ", resume(), " once its cause is gone"]
            }
            Why::Halted { quarantined: Some(release), .. } => advice![
                abort(),
                "; or, to go on with it, ",
                Remedy::ReleaseQuarantine(release.clone(), of()),
                " and ",
                resume()
            ],
            Why::Queued { behind } => advice![format!("{behind} ends")],
            Why::ConfigurationDiffers { values, .. } => advice![
                "the hosts' configurations agree: mend the files, and start deployinatord there again; or ",
                excludes(odd_one(values))
            ],
            Why::NoHosts => self.or_abort("a host joins, is admitted or included".into()),
        }
    }

    /// It ends by itself; before that, the rollout can be given up where `abort` is about it.
    fn or_abort(&self, by_itself: String) -> Advice {
        if self.abortable {
            advice![by_itself, "; ", Remedy::Abort(self.service.clone()), " gives up"]
        } else {
            advice![by_itself]
        }
    }
}

fn leaves(by_itself: String, host: Option<&HostId>) -> Advice {
    advice![
        by_itself,
        Remedy::Remove(host.cloned()),
        " if it is gone, else ",
        Remedy::Exclude(host.cloned(), None)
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
