//! Compares a command's exit code with the application's records.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};

use super::{
    Finished,
    application::{HOSTS, Records, SERVICES, Start},
};

/// A requested change. Each release and secret is requested only once, except by a rollback.
pub(super) enum Change {
    Push(String),
    BrokenPush(String),
    RollBackTo(String),
    RollBackFrom { release: String, service: &'static str },
    Secret(String),
    Restart,
}

impl Change {
    /// The pushed release.
    pub(super) fn release(&self) -> Option<&str> {
        match self {
            Self::Push(release) | Self::BrokenPush(release) => Some(release),
            _ => None,
        }
    }

    fn is_in(&self, start: &Start) -> bool {
        match self {
            Self::Push(release) | Self::BrokenPush(release) | Self::RollBackTo(release) => {
                start.release == *release
            }
            Self::RollBackFrom { release, .. } => start.release != *release,
            Self::Secret(value) => start.secret == *value,
            Self::Restart => true,
        }
    }
}

type Attempt = (Change, Finished);

/// The observations of one round.
pub(super) struct Evidence {
    pub(super) before: Records,
    /// The records once the fleet has settled.
    pub(super) after: Records,
    /// The patched hosts, each with the number of starts before it was back.
    pub(super) admitted: BTreeMap<usize, usize>,
    /// The host that had the fault.
    pub(super) victim: Option<usize>,
}

impl Evidence {
    /// Judges one operator's change, given the `other` operator's.
    pub(super) fn judge(&self, attempt: &Attempt, other: Option<&Attempt>) -> Result<()> {
        let Finished { command, code, output, records } = &attempt.1;
        self.check(attempt, other).with_context(|| {
            let starts = records.since(&self.before).iter().map(|start| format!("\n{start:?}"));
            format!("`{command}` exited with {code}: {output}{}", String::from_iter(starts))
        })
    }

    fn check(&self, attempt: &Attempt, other: Option<&Attempt>) -> Result<()> {
        let (change, finished) = attempt;
        let other_change = other.map(|(change, _)| change);
        match (finished.code, change, other_change) {
            // The command has said that its result is unknown.
            (69, ..) => Ok(()),
            (0, Change::BrokenPush(_), _) => bail!("the release cannot start"),
            (0, Change::RollBackFrom { service, .. }, _) => {
                let has_aborted = other.is_some_and(|(_, push)| push.code == 1);
                let named = [*service];
                self.check_left(attempt, if has_aborted { &SERVICES } else { &named })
            }
            (_, Change::RollBackFrom { .. }, _) => bail!("the earlier release works"),
            (0, ..) => self.check_applied(attempt, other),
            (1, Change::BrokenPush(_), _) => {
                self.check_undone(attempt)?;
                if other.is_none() { self.check_one_try() } else { Ok(()) }
            }
            (1, _, Some(Change::RollBackFrom { .. } | Change::RollBackTo(_))) => {
                self.check_undone(attempt)
            }
            (4, _, Some(_)) => Ok(()),
            (5, Change::RollBackTo(_), _) if self.before.common_release().is_none() => Ok(()),
            (5, Change::RollBackTo(_) | Change::Restart, Some(_)) => Ok(()),
            (5, _, Some(_)) => {
                let was_applied = self.after.starts.iter().any(|start| change.is_in(start));
                ensure!(!was_applied, "a rejected change was applied");
                Ok(())
            }
            _ => bail!("nothing explains that exit code"),
        }
    }

    /// Every host had started the change when the command exited, and it stays unless it is replaced.
    fn check_applied(&self, (change, finished): &Attempt, other: Option<&Attempt>) -> Result<()> {
        let services = match change {
            Change::Secret(_) | Change::Restart => &SERVICES[..1],
            _ => &SERVICES,
        };
        let mut starts = Vec::from_iter(finished.records.since(&self.before));
        if let Change::RollBackTo(_) = change {
            starts.extend(self.before.running());
        }
        for host in (0..HOSTS).filter(|host| !self.may_be_skipped(*host, finished)) {
            for service in services {
                let has_change =
                    starts.iter().any(|start| start.is_of(host, service) && change.is_in(start));
                ensure!(has_change, "{service} on h{} lacks the change", host + 1);
            }
        }

        let replacement = other.filter(|(other, finished)| {
            let keeps_release = matches!(other, Change::Secret(_) | Change::Restart);
            matches!(finished.code, 0 | 69) && !keeps_release
        });
        for start in self.after.running().filter(|start| services.contains(&&*start.service)) {
            let is_replaced = !matches!(change, Change::Secret(_))
                && replacement.is_some_and(|(other, _)| other.is_in(start));
            ensure!(change.is_in(start) || is_replaced, "the change did not last: {start:?}");
        }
        Ok(())
    }

    fn check_left(&self, (change, finished): &Attempt, services: &[&str]) -> Result<()> {
        for start in finished.records.running().chain(self.after.running()) {
            let is_covered = services.contains(&&*start.service);
            ensure!(!is_covered || change.is_in(start), "not rolled back: {start:?}");
        }
        Ok(())
    }

    fn check_undone(&self, (change, finished): &Attempt) -> Result<()> {
        let covered =
            finished.records.running().filter(|start| !self.may_be_skipped(start.host, finished));
        for start in covered.chain(self.after.running()) {
            ensure!(!change.is_in(start), "still running: {start:?}");
        }
        Ok(())
    }

    /// A broken release interrupts the good one once. A fault during that try can excuse it.
    fn check_one_try(&self) -> Result<()> {
        for old in self.before.running().filter(|start| start.service == "web") {
            let is_return =
                |start: &&Start| start.is_of(old.host, "web") && start.release == old.release;
            let returns = self.after.since(&self.before).iter().filter(is_return).count();
            let limit = 1
                + usize::from(self.victim == Some(old.host))
                + usize::from(self.admitted.contains_key(&old.host));
            ensure!(returns <= limit, "h{} was stopped {returns} times", old.host + 1);
        }
        Ok(())
    }

    /// Whether the host may have been drained or unreachable when the rollout ended. It was not, if
    /// a host that stayed in the rollout started a process after its return.
    fn may_be_skipped(&self, host: usize, finished: &Finished) -> bool {
        let Some(back_at) = self.admitted.get(&host) else { return false };
        let mut later = finished.records.starts.iter().skip(*back_at);
        self.victim == Some(host) || later.all(|start| self.admitted.contains_key(&start.host))
    }
}
