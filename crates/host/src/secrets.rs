//! Reads a service's secrets from AWS before each start, and caches them in a file in memory, never
//! on disk. Those that the fleet distributes are in [`store`].
//!
//! The keeper reads that file like any other environment file, so it can restart a program by
//! itself, even while AWS is unreachable. Without root the file is in `/dev/shm`, which systemd
//! empties at an ordinary user's last logout.
//!
//! Reading many secrets takes up to minutes, because the source limits its rate. So a background
//! task reads them and caches each value as it arrives. Callers only mark secrets as due, and wait
//! for as long as they can afford.

mod file;
pub(crate) mod old_logs;
mod schedule;
pub mod store;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use model::ServiceName;
use ports::{Fault, FaultKind, Secret, SecretSource, fault::Chain, supervisor::EnvironmentFile};
use rustix::process::geteuid;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, timeout_at},
};
use tokio_util::task::AbortOnDropHandle;
use tracing::{error, warn};

use self::{file::SecretsFile, schedule::Schedule};

/// Maximum age of the cache for the prestart checks. They run every few seconds while a service is
/// up, and AWS counts and bills each read.
const MAX_AGE: Duration = Duration::from_secs(300);
/// Maximum age after a process exits, possibly because a secret was rotated. It limits the calls
/// that a crash loop causes.
const MAX_AGE_AFTER_EXIT: Duration = Duration::from_secs(10);
/// How long a start waits for cached values to be refreshed. It is short, because the host may be
/// out of service.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for missing values.
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(10);
/// The minimum delay before a throttled read is retried. The source adds its own backoff.
const THROTTLED_DELAY: Duration = Duration::from_millis(100);
/// An outage fails every read, so failures are logged only this often.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The secrets of one service on this host. Dropping it stops the reads.
pub struct Secrets {
    reader: Arc<Reader>,
    task: OnceLock<AbortOnDropHandle<()>>,
}

struct Reader {
    service: ServiceName,
    source: Arc<dyn SecretSource>,
    cache: SecretsFile,
    /// Its lock also guards `cache`, so that the schedule and the cache agree on which values are
    /// missing.
    schedule: watch::Sender<Schedule>,
    wake: Notify,
}

impl Secrets {
    /// `state` is the agent's state directory. It separates the secrets of several agents on one
    /// machine.
    pub(crate) fn new(
        wanted: BTreeMap<String, Secret>,
        source: Arc<dyn SecretSource>,
        state: &Path,
        service: &ServiceName,
    ) -> Self {
        Self::with_cache(
            SecretsFile { wanted, root: runtime_dir(), file: file_of(state, service) },
            source,
            service,
        )
    }

    fn with_cache(
        cache: SecretsFile,
        source: Arc<dyn SecretSource>,
        service: &ServiceName,
    ) -> Self {
        let schedule =
            watch::Sender::new(Schedule::new(cache.wanted.values().map(Secret::without_key)));
        let reader =
            Reader { service: service.clone(), source, cache, schedule, wake: Notify::new() };
        Self { reader: Arc::new(reader), task: OnceLock::new() }
    }

    /// For the prestart checks: refreshes old values in the background, and waits only for missing
    /// ones.
    ///
    /// # Errors
    /// A secret has no cached value yet. Reading continues.
    pub(crate) async fn check(&self) -> Result<(), Fault> {
        self.request(MAX_AGE)?;
        self.wait(Instant::now() + FIRST_READ_TIMEOUT, Schedule::is_reading_missing).await;
        self.reader.schedule.borrow().ensure_complete()
    }

    /// Refreshes all values, and waits briefly for the refresh. Keeps waiting for missing values as
    /// long as reads make progress.
    ///
    /// # Errors
    /// A secret could not be read, and has no cached value.
    pub(crate) async fn before_start(&self) -> Result<(), Fault> {
        let began = Instant::now();
        self.reader
            .schedule
            .send_modify(|schedule| schedule.prioritize_until(began + REFRESH_TIMEOUT));
        self.request(Duration::ZERO)?;
        let missing = || self.reader.schedule.borrow().missing();
        loop {
            let before = missing();
            self.wait(Instant::now() + FIRST_READ_TIMEOUT, Schedule::is_reading_missing).await;
            if before <= missing() {
                break;
            }
        }
        self.wait(began + REFRESH_TIMEOUT, Schedule::is_reading).await;
        if self.reader.schedule.borrow().is_reading() {
            warn!(service = %self.reader.service, "not all secrets were refreshed in time: using cached values for the rest");
        }
        self.reader.schedule.borrow().ensure_complete()
    }

    /// Refreshes the values in the background.
    ///
    /// # Errors
    /// The cache's directory is unusable.
    pub(crate) fn after_exit(&self) -> Result<(), Fault> {
        self.request(MAX_AGE_AFTER_EXIT)
    }

    /// Marks the values that are missing or older than `max_age` as due.
    fn request(&self, max_age: Duration) -> Result<(), Fault> {
        let mut result = Ok(());
        self.reader.schedule.send_modify(|schedule| {
            result = self.reader.cache.missing().map(|missing| schedule.request(&missing, max_age));
        });
        self.task.get_or_init(|| AbortOnDropHandle::new(tokio::spawn(self.reader.clone().run())));
        self.reader.wake.notify_one();
        result
    }

    async fn wait(&self, deadline: Instant, is_busy: fn(&Schedule) -> bool) {
        let mut schedule = self.reader.schedule.subscribe();
        let _ = timeout_at(deadline, schedule.wait_for(|schedule| !is_busy(schedule))).await;
    }
}

impl Reader {
    async fn run(self: Arc<Self>) {
        let mut reads = FuturesUnordered::new();
        let mut next_log = Instant::now();
        loop {
            self.schedule.send_modify(|schedule| {
                let free_slots = schedule.concurrency().saturating_sub(reads.len());
                let due = std::iter::from_fn(|| schedule.begin_next()).take(free_slots);
                reads.extend(due.map(|secret| self.read(secret)));
            });
            tokio::select! {
                Some((secret, answer)) = reads.next() => {
                    if let Some(fault) = self.finish(&secret, answer) && next_log <= Instant::now() {
                        next_log = Instant::now() + LOG_INTERVAL;
                        self.log(&fault);
                    }
                }
                () = self.wake.notified() => (),
            }
        }
    }

    async fn read(&self, secret: Secret) -> (Secret, Result<String, Fault>) {
        let answer = self.source.read(&secret).await;
        if answer.as_ref().is_err_and(|fault| fault.kind == FaultKind::Throttled) {
            sleep(THROTTLED_DELAY).await;
        }
        (secret, answer)
    }

    /// Caches the response. Returns a fault only if an older cached value is used instead; callers
    /// report faults of missing values.
    fn finish(&self, secret: &Secret, answer: Result<String, Fault>) -> Option<Fault> {
        let mut fallback_fault = None;
        self.schedule.send_modify(|schedule| {
            let fault = answer.and_then(|text| self.cache.store(secret, &text)).err();
            // A fault does not imply a missing value: it may affect only a variable that is already
            // cached.
            let missing = fault.is_some()
                && self
                    .cache
                    .missing()
                    .map_or(schedule.is_missing(secret), |all| all.contains(secret));
            schedule.finish(secret, fault.as_ref(), missing);
            fallback_fault = fault.filter(|_| !schedule.is_missing(secret));
        });
        fallback_fault
    }

    fn log(&self, fault: &Fault) {
        if fault.kind == FaultKind::Permanent {
            error!(service = %self.service, error = %Chain(fault), "cannot read a secret: using its cached value until the next boot");
        } else {
            warn!(service = %self.service, error = %Chain(fault), "cannot read a secret for now: using its cached value");
        }
    }
}

pub(crate) fn file_of(state: &Path, service: &ServiceName) -> PathBuf {
    runtime_dir().join(state.strip_prefix("/").unwrap_or(state)).join(format!("{service}.env"))
}

/// The environment files of a service, followed by the one with its secrets.
pub fn environment_files(
    state: &Path,
    service: &ServiceName,
    configured: &config::Service,
) -> Vec<EnvironmentFile> {
    let secrets = (!configured.secrets.is_empty())
        .then(|| EnvironmentFile { path: file_of(state, service), optional: false });
    configured.programs.environment_files.iter().cloned().chain(secrets).collect()
}

/// A directory in memory, where secrets outlive the agent process.
fn runtime_dir() -> PathBuf {
    let user = geteuid();
    if user.is_root() {
        return "/run/deployinator".into();
    }
    format!("/dev/shm/deployinator-{}", user.as_raw()).into()
}
