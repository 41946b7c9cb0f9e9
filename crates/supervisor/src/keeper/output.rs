//! Enforces the log size limit, and records when output is written.
//!
//! Programs write directly to their log files, so the keeper polls and trims them. The faster a log grows, the more
//! often it is polled. For an idle program, the keeper waits on inotify instead.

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

const LEAST: Duration = Duration::from_millis(2);
/// The maximum poll interval while a log is growing.
const MOST: Duration = Duration::from_millis(250);
/// A program that has not written for this long counts as idle.
const QUIET_AFTER: Duration = Duration::from_millis(16);
/// The poll interval for an idle program, in case inotify misses a write.
const WATCHED: Duration = Duration::from_secs(10);
/// The poll interval for an idle program if inotify is unavailable.
const UNWATCHED: Duration = Duration::from_millis(250);
/// The number of polls in the time that a log takes to reach its limit at the current rate.
const PART: u32 = 4;
/// The interval at which a growing log's length is sampled. It determines the precision of timestamps.
const RECORD_INTERVAL: Duration = Duration::from_millis(20);
/// The size limit of the keeper's own log.
const OWN_LOG_LIMIT_BYTES: u64 = 256 << 10;

/// Adapts the poll interval to the growth rate of the logs.
#[derive(Debug)]
pub(super) struct Growth {
    bytes: u64,
    looked: Instant,
    pause: Duration,
}

impl Growth {
    pub(super) fn new(now: Instant) -> Self {
        Self { bytes: 0, looked: now, pause: LEAST }
    }

    /// Resets to the shortest interval after an idle period, because the rate is unknown. Returns the time of the next poll.
    fn wake(&mut self, now: Instant) -> Instant {
        (self.looked, self.pause) = (now, LEAST);
        now + LEAST
    }

    /// Whether the size has changed since the last poll.
    fn is_new(&self, bytes: u64) -> bool {
        bytes != self.bytes
    }

    /// Returns the delay until the next poll, or `None` if the logs are idle.
    fn next(&mut self, bytes: u64, limit_bytes: u64, now: Instant) -> Option<Duration> {
        let last = std::mem::replace(&mut self.bytes, bytes);
        let took = now.duration_since(std::mem::replace(&mut self.looked, now));
        if bytes == last && QUIET_AFTER <= self.pause {
            return None;
        }
        self.pause = match bytes.checked_sub(last) {
            // The log reached its limit before this poll, and was trimmed.
            None => self.pause / 2,
            Some(0) => self.pause * 2,
            Some(grown) => {
                let part = (limit_bytes / u64::from(PART)) as f64 / grown as f64;
                Duration::try_from_secs_f64(took.as_secs_f64() * part).unwrap_or(MOST).min(self.pause * 2)
            }
        };
        self.pause = self.pause.clamp(LEAST, MOST);
        Some(self.pause)
    }
}

/// An inotify watcher that wakes the keeper on the next log write, and when the control socket is removed.
#[derive(Debug)]
pub(super) struct Alarm {
    notices: Arc<AsyncFd<OwnedFd>>,
    dir: PathBuf,
    task: JoinHandle<()>,
}

impl Drop for Alarm {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Alarm {
    /// Creates a watcher that is not armed yet.
    pub(super) fn new(dir: &Path, events: &mpsc::Sender<Event>) -> io::Result<Self> {
        let notices = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?;
        let notices = Arc::new(super::watch_fd(notices, Interest::READABLE)?);
        let task = tokio::spawn(listen(Arc::clone(&notices), events.clone()));
        Ok(Self { notices, dir: dir.to_owned(), task })
    }

    /// Adds one-shot watches for the directory and for `files`, which may have been moved out of it.
    fn arm<'f>(&self, files: impl Iterator<Item = &'f File>) -> io::Result<()> {
        for file in files {
            inotify::add_watch(
                self.notices.get_ref(),
                path_of(file),
                WatchFlags::MODIFY | WatchFlags::ONESHOT,
            )?;
        }
        let once = WatchFlags::MODIFY | WatchFlags::ONESHOT | WatchFlags::ONLYDIR;
        inotify::add_watch(self.notices.get_ref(), &self.dir, once)?;
        Ok(())
    }
}

/// A path to an open file that stays valid if the file is renamed or deleted.
fn path_of(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// The events that report the removal of a file, even an open one.
const REMOVED: WatchFlags = WatchFlags::ATTRIB.union(WatchFlags::MOVE_SELF);

async fn listen(notices: Arc<AsyncFd<OwnedFd>>, events: mpsc::Sender<Event>) {
    while let Ok(mut ready) = notices.readable().await {
        let mut space = [MaybeUninit::uninit(); 4096];
        let mut reader = inotify::Reader::new(notices.get_ref(), &mut space);
        // Discard the events; only the wakeup matters.
        while reader.next().is_ok() {}
        ready.clear_ready();
        if events.send(Event::Wrote).await.is_err() {
            return;
        }
    }
}

impl Keeper {
    /// Wakes the keeper when `file` is removed. Without inotify, the next loop iteration detects the removal.
    pub(super) fn mind(&self, file: &Path) {
        let minded =
            self.alarm.as_ref().map(|alarm| inotify::add_watch(alarm.notices.get_ref(), file, REMOVED));
        if let Some(Err(error)) = minded {
            tracing::warn!(%error, "failed to watch the socket");
        }
    }

    /// Resumes fast polling after an idle period.
    pub(super) fn wrote(&mut self) {
        self.logs_due = self.growth.wake(Instant::now());
        self.record_times();
    }

    /// Starts recording times for the newest log of a program that is started or adopted.
    pub(super) fn start_recording(&mut self, writer: Writer) {
        let recorder = self.logs.newest_path(writer).map(|log| Recorder::new(&log)).transpose();
        self.lane_mut(writer).times = recorder.unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to open a log; its lines get no times");
            None
        });
    }

    /// Records the time of new output. This is much cheaper than a full poll, so it runs more often.
    pub(super) fn record_times(&mut self) {
        let limit = self.log_limit_bytes();
        for lane in [&mut self.service, &mut self.migration] {
            lane.times.iter_mut().for_each(|times| times.record(limit));
        }
        self.times_due = Some(Instant::now() + RECORD_INTERVAL);
    }

    /// Trims oversized logs, and schedules the next poll.
    pub(super) fn look_at_logs(&mut self) {
        let limit = self.log_limit_bytes();
        // Record first, because trimming and preallocating both change a log's modification time.
        self.record_times();
        let bounded = self.logs.bound(limit).map(|bytes| bytes + self.bound_open_files(limit));
        let _ = logs::bound(&self.dir.join(logs::OWN), OWN_LOG_LIMIT_BYTES);
        if bounded.as_ref().is_ok_and(|bytes| self.growth.is_new(*bytes)) {
            // Skip idle logs, because preallocating would look like a write.
            Writer::ALL
                .into_iter()
                .filter(|writer| self.lane(*writer).alive)
                .for_each(|each| self.keep_room(each));
        }
        for lane in [&mut self.service, &mut self.migration] {
            lane.times.iter_mut().for_each(|times| times.follow_cut(limit));
            if !lane.is_busy() {
                lane.times = None;
            }
        }
        let now = Instant::now();
        let pause = match bounded {
            Ok(bytes) => self.growth.next(bytes, limit, now).unwrap_or_else(|| self.quiet()),
            Err(error) => {
                tracing::warn!(%error, "failed to enforce the log size limit");
                UNWATCHED
            }
        };
        self.logs_due = now + pause;
    }

    /// Trims the logs of running programs, even if they were renamed or deleted. Returns their total size.
    fn bound_open_files(&self, limit: u64) -> u64 {
        self.open_files().map(|file| logs::bound(&path_of(file), limit).unwrap_or_default()).sum()
    }

    fn open_files(&self) -> impl Iterator<Item = &File> {
        let lanes = Writer::ALL.into_iter().map(|writer| self.lane(writer));
        lanes.filter(|lane| lane.alive).filter_map(|lane| lane.output.as_ref())
    }

    /// Arms the watcher, and returns the delay until the next poll.
    fn quiet(&mut self) -> Duration {
        let armed = self.alarm.as_ref().map(|alarm| alarm.arm(self.open_files()));
        // Catch any write that happened before the watcher was armed.
        self.record_times();
        self.times_due = None;
        match armed {
            Some(Ok(())) => WATCHED,
            // The system may have run out of inotify watches.
            Some(Err(_)) | None => UNWATCHED,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// The poll intervals in milliseconds for a log that grows by `per_ms` bytes per millisecond and is never trimmed.
    fn pauses(per_ms: u64, limit_bytes: u64, looks: usize) -> Vec<Option<u128>> {
        let mut now = Instant::now();
        let mut growth = Growth::new(now);
        let mut bytes = 0;
        let mut due = growth.wake(now);
        let mut found = Vec::new();
        for _ in 0..looks {
            bytes += per_ms * u64::try_from(due.duration_since(now).as_millis()).unwrap();
            now = due;
            let pause = growth.next(bytes, limit_bytes, now);
            found.push(pause.map(|pause| pause.as_millis()));
            due = now + pause.unwrap_or(WATCHED);
        }
        found
    }

    #[test]
    fn who_writes_nothing_more_is_quiet_soon() {
        assert_eq!(pauses(0, MIB, 5), [Some(4), Some(8), Some(16), None, None]);
    }

    #[test]
    fn who_writes_little_is_looked_at_ever_more_rarely() {
        let some = [4, 8, 16, 32, 64, 128, 250, 250].map(Some);
        assert_eq!(pauses(1, MIB, 8), some);
    }

    #[test]
    fn who_writes_fast_is_looked_at_before_it_has_filled_its_room() {
        // A gigabyte a second fills a quarter of 16 MiB in 4 ms.
        assert_eq!(pauses(MIB, 16 * MIB, 5), [Some(4); 5]);
        assert_eq!(pauses(100 * MIB, MIB, 3), [Some(2); 3]);
    }

    #[test]
    fn what_had_to_be_cut_is_looked_at_sooner() {
        let now = Instant::now();
        let mut growth = Growth { bytes: MIB, looked: now, pause: MOST };
        let later = |ms| now + Duration::from_millis(ms);
        assert_eq!(growth.next(MIB / 2, MIB, later(250)), Some(MOST / 2));
        assert_eq!(growth.next(MIB / 4, MIB, later(375)), Some(MOST / 4));
    }
}
