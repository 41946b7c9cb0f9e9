//! Plans the staging phase. No host changes until all hosts have the release (P9).
//!
//! Limits: the rollout goes on without hosts that are silent at the staging deadline. A rollback
//! after a probation does not wait for silent hosts either.

use std::time::Duration;

use super::{HoldReason, ServicePlanner};
use crate::{
    HostId, Release,
    fleet::{Availability, Halt, MissingSecrets, PartState, Rollout, Step, Timer},
    signature,
};

/// How long the first wave waits for hosts to link the assets that they have already saved.
const ASSETS_DEADLINE: Duration = Duration::from_secs(30);

impl ServicePlanner<'_> {
    /// Ends staging when every host has the release, or at the deadline by dropping the silent
    /// hosts. `may_end` is false while the rollout waits behind another one.
    pub(super) fn stage(&mut self, rollout: &Rollout, may_end: bool) {
        let Some(target) = &rollout.target else { return };
        let participants =
            rollout.parts.iter().filter(|(_, part)| part.state != PartState::Dropped);
        let hosts: Vec<&HostId> = participants
            .map(|(host, _)| host)
            .filter(|host| self.host_service(host).is_some())
            .collect();
        if let Some(why) = self.wrong_system(&hosts, target) {
            return self.steps.push(Step::Halt { rollout: rollout.id, why });
        }

        let missing: Vec<&HostId> =
            hosts.iter().copied().filter(|host| !self.is_staged(host, target)).collect();
        let (silent, fetching): (Vec<&HostId>, Vec<&HostId>) =
            missing.iter().partition(|host| self.is_silent(host));
        let (unsigned, fetching): (Vec<&HostId>, Vec<&HostId>) =
            fetching.iter().partition(|host| {
                matches!(self.why_not_staged(host, target), HoldReason::Unsigned { .. })
            });
        for host in &unsigned {
            self.hold(Some(rollout), self.why_not_staged(host, target));
        }

        let may_end = may_end && unsigned.is_empty();
        if may_end && fetching.is_empty() && !self.may_start(rollout) {
            return;
        }
        // A host that is silent at the deadline is dropped even if it has the release, because it
        // may not return soon.
        let all_silent: Vec<&HostId> =
            hosts.iter().copied().filter(|host| self.is_silent(host)).collect();

        let elapsed = self.sightings.elapsed(self.name, rollout.id, Timer::Staging, self.now);
        let left = self.service.policy.deadlines.stage.saturating_sub(elapsed);
        for host in &fetching {
            self.hold_until(Some(rollout), self.why_not_staged(host, target), Some(left));
        }
        for host in &silent {
            self.hold_until(
                Some(rollout),
                HoldReason::HostSilent { host: (*host).clone(), holds_slot: false },
                Some(left),
            );
        }
        if hosts.is_empty() {
            self.hold_until(Some(rollout), HoldReason::NoHosts, Some(left));
        }

        // A half-finished edit of the configuration must not delay a rollback.
        let agrees = rollout.is_rollback() || self.configurations_agree(rollout);
        // No operator is there to exclude a lost host from the fleet's own rollback.
        let drops_silent = self.service.is_probation_rollback(rollout.id)
            && fetching.is_empty()
            && all_silent.len() < hosts.len();
        let expired = left.is_zero() || drops_silent;
        if expired && (!fetching.is_empty() || all_silent.len() == hosts.len()) {
            let why = |host: &&HostId| {
                let secrets = self.missing_secrets(host, target).map(|missing| missing.to_string());
                let error = self.staging_error(host, target).or(secrets);
                let silent = self.is_silent(host).then(|| "unreachable".to_owned());
                ((*host).clone(), error.or(silent).unwrap_or_else(|| "still fetching".to_owned()))
            };
            let hosts = missing.iter().map(why).collect::<Vec<_>>();
            self.steps.push(Step::Halt { rollout: rollout.id, why: Halt::NotStaged { hosts } });
        } else if may_end && agrees && !hosts.is_empty() && (missing.is_empty() || expired) {
            // A host may be dropped only after its silence is committed.
            let dropped = if expired { all_silent } else { Vec::new() };
            self.propose_end_of_staging(rollout, dropped);
        }
    }

    fn propose_end_of_staging(&mut self, rollout: &Rollout, dropped: Vec<&HostId>) {
        let is_silence_committed = dropped.iter().all(|host| {
            self.host_service(host)
                .is_some_and(|host_service| host_service.availability == Availability::Unknown)
        });
        let is_queued = self.service.next_id() == Some(rollout.id);
        if is_queued && let Err(obstacle) = self.view.check_joint_takeover(rollout) {
            self.hold(Some(rollout), HoldReason::Blocked { obstacle });
        } else if is_silence_committed {
            let dropped = dropped.into_iter().cloned().collect();
            self.steps.push(Step::EndStaging { rollout: rollout.id, dropped });
        }
    }

    /// Whether the first wave must wait for hosts to offer the new assets, which they may not do
    /// during staging. If so, records the holds.
    pub(super) fn awaits_assets(&mut self, rollout: &Rollout) -> bool {
        if rollout.waves > 0
            || self.service.is_exempt(rollout)
            || self.sightings.readings.is_preview
        {
            return false;
        }
        let mut missing = Vec::new();
        for host in rollout.parts.keys().filter(|host| rollout.has_host(host)) {
            if self.sightings.lacks_assets(rollout, host) && !self.is_silent(host) {
                missing.push(HoldReason::Staging { host: host.clone(), error: None });
            }
        }

        let since = missing.iter().filter_map(|why| self.sightings.held_since(rollout, why)).min();
        let left = (since.unwrap_or(self.now) + ASSETS_DEADLINE).since(self.now);
        if missing.is_empty() || left.is_zero() {
            return false;
        }
        for why in missing {
            self.hold_until(Some(rollout), why, Some(left));
        }
        true
    }

    /// Why the release does not count as staged on this host.
    pub(super) fn why_not_staged(&self, host: &HostId, release: &Release) -> HoldReason {
        let (host, error) = (host.clone(), self.staging_error(host, release));
        match error.as_deref().and_then(signature::shortfall) {
            Some(signed) => HoldReason::Unsigned {
                host,
                release: release.id.clone(),
                signed: signed.to_owned(),
            },
            None => match self.missing_secrets(&host, release) {
                Some(missing) if error.is_none() => HoldReason::Secrets { host, missing },
                _ => HoldReason::Staging { host, error },
            },
        }
    }

    fn missing_secrets(&self, host: &HostId, release: &Release) -> Option<MissingSecrets> {
        self.service.secrets.check(host, self.host_service(host)?, release).err()
    }

    /// Whether all hosts declare the same port, probe and balancer. Each mismatch is a
    /// configuration error, and gets a hold.
    fn configurations_agree(&mut self, rollout: &Rollout) -> bool {
        // Excluded hosts are not in the rollout, so their configuration is ignored.
        let included = self.members().filter(|(_, it)| it.excluded.is_none() && !it.stands_by);
        let declarations: Vec<_> =
            included.map(|(host, host_service)| (host, &host_service.declaration)).collect();
        if declarations.windows(2).all(|pair| pair[0].1 == pair[1].1) {
            return true;
        }
        let text = |value: &Option<String>| value.clone().unwrap_or_else(|| "none".to_owned());
        let mut agree = true;
        let keys: [(&str, Vec<(HostId, String)>); 3] = [
            (
                "port",
                declarations
                    .iter()
                    .map(|(host, it)| ((*host).clone(), it.port.to_string()))
                    .collect(),
            ),
            (
                "probe",
                declarations.iter().map(|(host, it)| ((*host).clone(), text(&it.probe))).collect(),
            ),
            (
                "balancer",
                declarations
                    .iter()
                    .map(|(host, it)| ((*host).clone(), text(&it.balancer)))
                    .collect(),
            ),
        ];

        for (key, values) in keys {
            if values.windows(2).any(|pair| pair[0].1 != pair[1].1) {
                self.hold(
                    Some(rollout),
                    HoldReason::ConfigurationDiffers { key: key.to_owned(), values },
                );
                agree = false;
            }
        }
        agree
    }
}
