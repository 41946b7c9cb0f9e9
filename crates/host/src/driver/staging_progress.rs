//! Passes staging progress from the store, which reports it often, to status reports, which are
//! sent less often.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use model::{ReleaseId, StageProgress, Timestamp};
use ports::store::Progress;
use tokio::sync::watch;

use crate::clock;

/// Minimum time between two published updates.
const MIN_INTERVAL: Duration = Duration::from_millis(250);

type Update = Option<(ReleaseId, StageProgress)>;

/// The progress of the release that is being staged.
#[derive(Debug, Clone)]
pub struct StagingProgress {
    last: Arc<watch::Sender<Update>>,
}

impl Default for StagingProgress {
    fn default() -> Self {
        Self { last: Arc::new(watch::Sender::new(None)) }
    }
}

impl StagingProgress {
    /// Returns the callback through which the store reports on this release. Only one release is
    /// staged at a time.
    pub(crate) fn begin(&self, release: &ReleaseId) -> Progress {
        let last = self.last.clone();
        let release = release.clone();
        let published_at: Mutex<Option<Timestamp>> = Mutex::new(None);
        Progress::new(move |so_far| {
            let now = clock::now();
            // A panic cannot leave the timestamp half-written.
            let mut published_at = published_at.lock().unwrap_or_else(PoisonError::into_inner);
            if published_at.is_none_or(|published_at| now.since(published_at) >= MIN_INTERVAL) {
                *published_at = Some(now);
                last.send_replace(Some((release.clone(), so_far)));
            }
        })
    }

    pub(crate) fn end(&self) {
        self.last.send_replace(None);
    }

    /// Returns a receiver that changes with each update.
    pub(super) fn subscribe(&self) -> watch::Receiver<Update> {
        self.last.subscribe()
    }

    /// The latest update, if it is for this release.
    pub(crate) fn of(&self, release: Option<&ReleaseId>) -> Option<StageProgress> {
        let last = self.last.borrow();
        last.as_ref().filter(|(id, _)| Some(id) == release).map(|(_, so_far)| *so_far)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_belongs_to_one_release_until_staging_ends() {
        let staging = StagingProgress::default();
        let one = "r1".parse().unwrap();
        let two = "r2".parse().unwrap();
        let mut listener = staging.subscribe();
        let so_far =
            |bytes_done| StageProgress { bytes_done, bytes: 9, ..StageProgress::default() };
        let progress = staging.begin(&one);
        progress.report(so_far(1));
        assert!(listener.has_changed().unwrap());
        listener.mark_unchanged();
        assert_eq!(
            (staging.of(Some(&one)), staging.of(Some(&two)), staging.of(None)),
            (Some(so_far(1)), None, None)
        );
        progress.report(so_far(2));
        assert!(!listener.has_changed().unwrap(), "updates are rate-limited");
        staging.end();
        assert_eq!(staging.of(Some(&one)), None);
    }
}
