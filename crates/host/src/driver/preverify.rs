//! Verifies a release while its host drains. A large closure is slow to verify, and doing it after
//! the drain would keep the host out of service for that long.
//!
//! The cost: a change on disk between the beginning of the drain and the start goes unnoticed, for
//! at most 15 minutes.

use std::{
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use model::{ReleaseId, Timestamp};
use ports::{ReleaseStore, fault::Chain};
use tokio_util::task::AbortOnDropHandle;

/// The age after which a release is verified again. It exceeds a balancer's default drain time (300
/// s).
const MAX_AGE: Duration = Duration::from_secs(900);

/// The latest verification that was started ahead of its use.
#[derive(Debug, Default)]
pub struct PreVerification {
    last: Mutex<Option<Verification>>,
}

#[derive(Debug)]
struct Verification {
    release: ReleaseId,
    began: Timestamp,
    /// Yields the release's root if verification succeeded.
    task: AbortOnDropHandle<Option<PathBuf>>,
}

impl Verification {
    fn is_valid_for(&self, release: &ReleaseId, now: Timestamp) -> bool {
        self.release == *release && now.since(self.began) <= MAX_AGE
    }
}

impl PreVerification {
    /// Starts verifying the release, unless that has already begun: a host may be told to leave
    /// repeatedly.
    pub(super) fn begin(&self, store: Arc<dyn ReleaseStore>, release: &ReleaseId, now: Timestamp) {
        let mut last = self.lock();
        if last.as_ref().is_some_and(|last| last.is_valid_for(release, now)) {
            return;
        }
        let wanted = release.clone();
        let task = tokio::spawn(async move {
            let verified = store.verify(&wanted).await;
            // After a failure the release is verified again before the start, and that result
            // counts.
            verified
                .inspect_err(
                    |fault| tracing::warn!(release = %wanted, error = %Chain(fault), "verification during the drain failed"),
                )
                .ok()
        });
        let task = AbortOnDropHandle::new(task);
        *last = Some(Verification { release: release.clone(), began: now, task });
    }

    /// The release's root, if it was verified recently. Waits for a running verification. Each
    /// result is used for one start only.
    pub(super) async fn end(&self, release: &ReleaseId, now: Timestamp) -> Option<PathBuf> {
        let last = self.lock().take().filter(|last| last.is_valid_for(release, now))?;
        last.task.await.ok().flatten()
    }

    /// Cancels the verification, because the host keeps its release.
    pub(super) fn cancel(&self) {
        self.lock().take();
    }

    fn lock(&self) -> MutexGuard<'_, Option<Verification>> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use model::Release;
    use ports::store::{
        Progress,
        fake::{Call, FakeStore},
    };

    use super::*;

    const NOW: Timestamp = Timestamp(1_000_000);

    fn after(time: Duration) -> Timestamp {
        Timestamp(NOW.0 + u64::try_from(time.as_millis()).unwrap())
    }

    async fn store() -> (Arc<FakeStore>, [ReleaseId; 2]) {
        let store = FakeStore::new(3);
        let ids: [ReleaseId; 2] = ["a".parse().unwrap(), "b".parse().unwrap()];
        for id in &ids {
            let release = Release {
                id: id.clone(),
                source: id.to_string(),
                migrates: false,
                schema: None,
                definition: None,
                secrets: None,
            };
            store.offer(&release);
            store.stage(&release, &Progress::new(|_| ())).await.unwrap();
        }
        (Arc::new(store), ids)
    }

    #[tokio::test]
    async fn a_result_is_used_for_one_start_of_its_own_release() {
        let (store, [a, b]) = store().await;
        let preverification = PreVerification::default();
        preverification.begin(store.clone(), &a, NOW);
        assert_eq!(preverification.end(&a, NOW).await, Some(store.verify(&a).await.unwrap()));
        assert_eq!(preverification.end(&a, NOW).await, None, "the result was already used");
        preverification.begin(store.clone(), &a, NOW);
        assert_eq!(preverification.end(&b, NOW).await, None, "the result is for another release");
        preverification.begin(store.clone(), &a, NOW);
        preverification.cancel();
        assert_eq!(preverification.end(&a, NOW).await, None, "it was cancelled");
    }

    #[tokio::test]
    async fn an_old_or_failed_verification_is_not_used() {
        let (store, [a, _]) = store().await;
        let preverification = PreVerification::default();
        preverification.begin(store.clone(), &a, NOW);
        assert_eq!(preverification.end(&a, after(MAX_AGE + Duration::from_millis(1))).await, None);
        store.tamper(&a);
        preverification.begin(store.clone(), &a, NOW);
        assert_eq!(preverification.end(&a, NOW).await, None);
    }

    #[tokio::test]
    async fn repeated_begin_does_not_restart_verification() {
        let (store, [a, b]) = store().await;
        let preverification = PreVerification::default();
        let verified =
            || store.calls().iter().filter(|call| matches!(call, Call::Verify(_))).count();
        for ms in 0..3 {
            preverification.begin(store.clone(), &a, after(Duration::from_millis(ms)));
        }
        assert!(preverification.end(&a, NOW).await.is_some());
        assert_eq!(verified(), 1);
        preverification.begin(store.clone(), &a, NOW);
        preverification.begin(store.clone(), &b, NOW);
        assert!(preverification.end(&b, NOW).await.is_some(), "another release takes its place");
    }
}
