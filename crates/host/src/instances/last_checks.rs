//! Keeps each instance's last check results for the status. The host machine sees only the worst
//! result of all instances.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use model::host::Instances;

/// The last results, by instance.
#[derive(Debug, Default)]
pub struct LastChecks(Mutex<BTreeMap<usize, Results>>);

#[derive(Debug, Default)]
struct Results {
    is_healthy: bool,
    is_in_balancer: bool,
}

impl LastChecks {
    pub(super) fn record_probe(&self, instance: usize, passed: bool) {
        self.lock().entry(instance).or_default().is_healthy = passed;
    }

    pub(super) fn record_balancer(&self, instance: usize, is_in_service: bool) {
        self.lock().entry(instance).or_default().is_in_balancer = is_in_service;
    }

    /// Counts the `running` instances that passed their checks. Discards the probe result of each
    /// instance that is not running, because the result says nothing about that instance's next
    /// process.
    pub(crate) fn count_serving(
        &self,
        running: &Instances,
        has_probe: bool,
        has_balancer: bool,
    ) -> u32 {
        let mut all = self.lock();
        for (instance, results) in all.iter_mut() {
            results.is_healthy &= running.iter().any(|it| *it as usize == *instance);
        }
        let serves = |instance: &u32| {
            let results = all.entry(*instance as usize).or_default();
            (results.is_healthy || !has_probe) && (results.is_in_balancer || !has_balancer)
        };
        running.iter().map(serves).map(u32::from).sum()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<usize, Results>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_count_only_for_current_process() {
        let checks = LastChecks::default();
        let all = Instances::from([0, 1, 2]);
        for instance in 0..3 {
            checks.record_probe(instance, instance != 1);
            checks.record_balancer(instance, instance != 2);
        }
        assert_eq!(checks.count_serving(&all, false, false), 3);
        assert_eq!(checks.count_serving(&all, true, false), 2);
        assert_eq!(checks.count_serving(&all, true, true), 1);
        assert_eq!(checks.count_serving(&[1, 2].into(), true, true), 0);
        assert_eq!(checks.count_serving(&all, true, true), 0, "the new process was not probed");
    }
}
