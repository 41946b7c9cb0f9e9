//! Enforces the log size limit, and records when output is written.
//!
//! Programs write directly to their log files, so the keeper polls and trims them. The faster a log
//! grows, the more often it is polled. For an idle program, the keeper waits on inotify instead.

use std::{
    fs::File,
    io,
    mem::MaybeUninit,
    os::fd::{AsRawFd as _, OwnedFd},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use tokio::{
    io::{Interest, unix::AsyncFd},
    sync::mpsc,
    task::JoinHandle,
};

use super::state::{Event, Keeper};
use crate::logs::{self, Recorder, Writer};

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The maximum poll interval while a log is growing.
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A program that has not written for this long counts as idle.
const IDLE_AFTER: Duration = Duration::from_millis(16);
/// The poll interval for an idle program, in case inotify misses a write.
const WATCHED_POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The poll interval for an idle program if inotify is unavailable.
const UNWATCHED_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The number of polls in the time that a log takes to reach its limit at the current rate.
const POLLS_PER_LIMIT: u32 = 4;
/// The interval at which a growing log's length is sampled. It determines the precision of
/// timestamps.
const RECORD_INTERVAL: Duration = Duration::from_millis(20);
/// The size limit of the keeper's own log.
const KEEPER_LOG_LIMIT_BYTES: u64 = 256 << 10;

/// Adapts the poll interval to the growth rate of the logs.
#[derive(Debug)]
pub(super) struct PollSchedule {
    bytes: u64,
    polled_at: Instant,
    interval: Duration,
}

impl PollSchedule {
    pub(super) fn new(now: Instant) -> Self {
        Self { bytes: 0, polled_at: now, interval: MIN_POLL_INTERVAL }
    }

    /// Resets to the shortest interval after an idle period, because the rate is unknown. Returns
    /// the time of the next poll.
    fn wake(&mut self, now: Instant) -> Instant {
        (self.polled_at, self.interval) = (now, MIN_POLL_INTERVAL);
        now + MIN_POLL_INTERVAL
    }

    /// Whether the size has changed since the last poll.
    fn has_changed(&self, bytes: u64) -> bool {
        bytes != self.bytes
    }

    /// Returns the delay until the next poll, or `None` if the logs are idle.
    fn next(&mut self, bytes: u64, limit_bytes: u64, now: Instant) -> Option<Duration> {
        let last = std::mem::replace(&mut self.bytes, bytes);
        let elapsed = now.duration_since(std::mem::replace(&mut self.polled_at, now));
        if bytes == last && self.interval >= IDLE_AFTER {
            return None;
        }
        self.interval = match bytes.checked_sub(last) {
            // The log reached its limit before this poll, and was trimmed.
            None => self.interval / 2,
            Some(0) => self.interval * 2,
            Some(grown) => {
                let ratio = (limit_bytes / u64::from(POLLS_PER_LIMIT)) as f64 / grown as f64;
                Duration::try_from_secs_f64(elapsed.as_secs_f64() * ratio)
                    .unwrap_or(MAX_POLL_INTERVAL)
                    .min(self.interval * 2)
            }
        };
        self.interval = self.interval.clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL);
        Some(self.interval)
    }
}

/// An inotify watcher that wakes the keeper on the next log write, and when the control socket is
/// removed.
#[derive(Debug)]
pub(super) struct LogWatcher {
    inotify_fd: Arc<AsyncFd<OwnedFd>>,
    dir: PathBuf,
    task: JoinHandle<()>,
}

impl Drop for LogWatcher {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl LogWatcher {
    /// Creates a watcher that is not armed yet.
    pub(super) fn new(dir: &Path, events: &mpsc::Sender<Event>) -> io::Result<Self> {
        let inotify_fd = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?;
        let inotify_fd = Arc::new(super::watch_fd(inotify_fd, Interest::READABLE)?);
        let task = tokio::spawn(listen(Arc::clone(&inotify_fd), events.clone()));
        Ok(Self { inotify_fd, dir: dir.to_owned(), task })
    }

    /// Adds one-shot watches for the directory and for `files`, which may have been moved out of
    /// it.
    fn arm<'f>(&self, files: impl Iterator<Item = &'f File>) -> io::Result<()> {
        for file in files {
            inotify::add_watch(
                self.inotify_fd.get_ref(),
                path_of(file),
                WatchFlags::MODIFY | WatchFlags::ONESHOT,
            )?;
        }
        let once = WatchFlags::MODIFY | WatchFlags::ONESHOT | WatchFlags::ONLYDIR;
        inotify::add_watch(self.inotify_fd.get_ref(), &self.dir, once)?;
        Ok(())
    }
}

/// A path to an open file that stays valid if the file is renamed or deleted.
fn path_of(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// The events that report the removal of a file, even an open one.
const REMOVED: WatchFlags = WatchFlags::ATTRIB.union(WatchFlags::MOVE_SELF);

async fn listen(inotify_fd: Arc<AsyncFd<OwnedFd>>, events: mpsc::Sender<Event>) {
    while let Ok(mut ready) = inotify_fd.readable().await {
        let mut space = [MaybeUninit::uninit(); 4096];
        let mut reader = inotify::Reader::new(inotify_fd.get_ref(), &mut space);
        // Discard the events; only the wakeup matters.
        while reader.next().is_ok() {}
        ready.clear_ready();
        if events.send(Event::LogWritten).await.is_err() {
            return;
        }
    }
}

impl Keeper {
    /// Wakes the keeper when `file` is removed. Without inotify, the next loop iteration detects
    /// the removal.
    pub(super) fn watch_removal(&self, file: &Path) {
        let watched = self
            .log_watcher
            .as_ref()
            .map(|log_watcher| inotify::add_watch(log_watcher.inotify_fd.get_ref(), file, REMOVED));
        if let Some(Err(error)) = watched {
            tracing::warn!(%error, "failed to watch the socket");
        }
    }

    /// Resumes fast polling after an idle period.
    pub(super) fn on_log_write(&mut self) {
        self.next_log_poll_at = self.log_poll_schedule.wake(Instant::now());
        self.record_timestamps();
    }

    /// Starts recording timestamps for the newest log of a program that is started or adopted.
    pub(super) fn start_recording(&mut self, writer: Writer) {
        let recorder = self.logs.newest_path(writer).map(|log| Recorder::new(&log)).transpose();
        self.slot_mut(writer).timestamps = recorder.unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to open a log; its lines get no times");
            None
        });
    }

    /// Records the time of new output. This is much cheaper than a full poll, so it runs more
    /// often.
    pub(super) fn record_timestamps(&mut self) {
        let limit = self.log_limit_bytes();
        for slot in [&mut self.service, &mut self.migration] {
            slot.timestamps.iter_mut().for_each(|times| times.record(limit));
        }
        self.next_timestamp_at = Some(Instant::now() + RECORD_INTERVAL);
    }

    /// Trims oversized logs, and schedules the next poll.
    pub(super) fn poll_logs(&mut self) {
        let limit = self.log_limit_bytes();
        // Record first, because trimming and preallocating both change a log's modification time.
        self.record_timestamps();
        let trimmed = self.logs.trim(limit).map(|bytes| bytes + self.trim_open_files(limit));
        let _ = logs::trim(&self.dir.join(logs::KEEPER_LOG), KEEPER_LOG_LIMIT_BYTES);
        if trimmed.as_ref().is_ok_and(|bytes| self.log_poll_schedule.has_changed(*bytes)) {
            // Skip idle logs, because preallocating would look like a write.
            Writer::ALL
                .into_iter()
                .filter(|writer| self.slot(*writer).alive)
                .for_each(|writer| self.reserve_log_space(writer));
        }
        for slot in [&mut self.service, &mut self.migration] {
            slot.timestamps.iter_mut().for_each(|times| times.adjust_after_trim(limit));
            if !slot.is_busy() {
                slot.timestamps = None;
            }
        }
        let now = Instant::now();
        let interval = match trimmed {
            Ok(bytes) => {
                self.log_poll_schedule.next(bytes, limit, now).unwrap_or_else(|| self.arm_watcher())
            }
            Err(error) => {
                tracing::warn!(%error, "failed to enforce the log size limit");
                UNWATCHED_POLL_INTERVAL
            }
        };
        self.next_log_poll_at = now + interval;
    }

    /// Trims the logs of running programs, even if they were renamed or deleted. Returns their
    /// total size.
    fn trim_open_files(&self, limit: u64) -> u64 {
        self.open_files().map(|file| logs::trim(&path_of(file), limit).unwrap_or_default()).sum()
    }

    fn open_files(&self) -> impl Iterator<Item = &File> {
        let slots = Writer::ALL.into_iter().map(|writer| self.slot(writer));
        slots.filter(|slot| slot.alive).filter_map(|slot| slot.output.as_ref())
    }

    /// Arms the watcher, and returns the delay until the next poll.
    fn arm_watcher(&mut self) -> Duration {
        let armed = self.log_watcher.as_ref().map(|log_watcher| log_watcher.arm(self.open_files()));
        // Catch any write that happened before the watcher was armed.
        self.record_timestamps();
        self.next_timestamp_at = None;
        match armed {
            Some(Ok(())) => WATCHED_POLL_INTERVAL,
            // The system may have run out of inotify watches.
            Some(Err(_)) | None => UNWATCHED_POLL_INTERVAL,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// The poll intervals in milliseconds for a log that grows by `per_ms` bytes per millisecond
    /// and is never trimmed.
    fn intervals(per_ms: u64, limit_bytes: u64, polls: usize) -> Vec<Option<u128>> {
        let mut now = Instant::now();
        let mut schedule = PollSchedule::new(now);
        let mut bytes = 0;
        let mut due = schedule.wake(now);
        let mut millis = Vec::new();
        for _ in 0..polls {
            bytes += per_ms * u64::try_from(due.duration_since(now).as_millis()).unwrap();
            now = due;
            let interval = schedule.next(bytes, limit_bytes, now);
            millis.push(interval.map(|interval| interval.as_millis()));
            due = now + interval.unwrap_or(WATCHED_POLL_INTERVAL);
        }
        millis
    }

    #[test]
    fn polling_stops_for_idle_writer() {
        assert_eq!(intervals(0, MIB, 5), [Some(4), Some(8), Some(16), None, None]);
    }

    #[test]
    fn polling_backs_off_for_slow_writer() {
        let expected = [4, 8, 16, 32, 64, 128, 250, 250].map(Some);
        assert_eq!(intervals(1, MIB, 8), expected);
    }

    #[test]
    fn fast_writer_is_polled_before_reaching_limit() {
        // A gigabyte a second fills a quarter of 16 MiB in 4 ms.
        assert_eq!(intervals(MIB, 16 * MIB, 5), [Some(4); 5]);
        assert_eq!(intervals(100 * MIB, MIB, 3), [Some(2); 3]);
    }

    #[test]
    fn trimming_shortens_poll_interval() {
        let now = Instant::now();
        let mut schedule = PollSchedule { bytes: MIB, polled_at: now, interval: MAX_POLL_INTERVAL };
        let later = |ms| now + Duration::from_millis(ms);
        assert_eq!(schedule.next(MIB / 2, MIB, later(250)), Some(MAX_POLL_INTERVAL / 2));
        assert_eq!(schedule.next(MIB / 4, MIB, later(375)), Some(MAX_POLL_INTERVAL / 4));
    }
}
