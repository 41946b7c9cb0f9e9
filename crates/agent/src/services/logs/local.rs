//! Reads service logs from this host's files.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::PathBuf,
    time::Duration,
};

use api::{
    LogKey,
    v1::{LogGap, LogHost, LogLine, LogLines, LogPlace, LogStream, LogsRequest, logs_response::Item},
};
use model::{Fence, HostId, ServiceName};
use ports::supervisor::EnvironmentFile;
use supervisor::logs::{
    Attempt, Filter, Gap, Line, Position, Read, Reader, Tail, TimeRange, Writer, last_lines,
};
use tonic::Status;

use super::{
    Gone, Sender,
    merge::{first_time, split_front},
    send,
};
use crate::context::Context;
use host::{
    instances,
    masking::{Mask, Masks},
    secrets,
};

/// Time between checks for new output.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The logs of a service on this host.
#[derive(Debug, Clone)]
pub(crate) struct LocalLogs {
    pub(crate) host: HostId,
    /// The service's directory, which contains those of its instances.
    pub(crate) service: PathBuf,
    /// The known secret values, which are masked in the output.
    pub(crate) masks: Masks,
    /// The files with the service's current environment.
    pub(crate) environment_files: Vec<EnvironmentFile>,
}

/// The readers of all programs and instances.
struct Readers {
    own: LocalLogs,
    writers: Vec<Writer>,
    wanted: Filter,
    follow: bool,
    instances: BTreeSet<u32>,
    all: Vec<(u32, Reader)>,
    /// Lines that were read, and wait for older lines of other readers.
    held: BTreeMap<LogKey, (Age, LogLines)>,
}

/// The order of attempts, for lines with the same time or none.
type Age = (Option<Fence>, u64);

/// A caller's position, by instance and program.
type Positions = BTreeMap<(u32, LogStream), Position>;

impl LocalLogs {
    pub(crate) fn of(context: &Context, service: &ServiceName) -> Self {
        let settings = context.configuration.settings();
        let files = settings.services.get(service).map(|configured| {
            let stored = secrets::store::Store::of(&settings.agent.state_dir, service).files();
            [secrets::environment_files(&settings.agent.state_dir, service, configured), stored].concat()
        });
        Self {
            host: settings.agent.host.clone(),
            service: context.state.service_path(service),
            // A caller may name any service, so cache masks only for those configured on this host.
            masks: files.as_ref().map(|_| context.masks.of(service)).unwrap_or_default(),
            environment_files: files.unwrap_or_default(),
        }
    }

    /// Sends the requested logs, until they end or the caller disconnects.
    pub(crate) async fn send(self, request: LogsRequest, to: Sender) {
        let opened = blocking(move || Readers::open(self, &request)).await;
        let result = match opened {
            Ok(readers) => readers.run(&to).await,
            Err(error) => Ok(Err(error)),
        };
        if let Ok(Err(error)) = result {
            // The caller may have disconnected.
            let _ = to.send(Err(Status::internal(format!("read the logs: {error}")))).await;
        }
    }
}

/// Runs file I/O on a blocking thread: it may be slow, and the runtime has few workers.
async fn blocking<T: Send + 'static>(read: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(read).await.map_err(io::Error::other)?
}

impl Readers {
    fn open(own: LocalLogs, request: &LogsRequest) -> io::Result<Self> {
        let stream = request.stream();
        let is_wanted = |writer: &Writer| stream == LogStream::Unspecified || stream == stream_of(*writer);
        let here = request.after.iter().filter(|place| place.host == own.host.as_str());
        let place = |place: &LogPlace| Position { attempt: place.attempt, offset: place.offset };
        let after: Positions = here.map(|at| ((at.instance, at.stream()), place(at))).collect();
        let mut readers = Self {
            writers: Writer::ALL.into_iter().filter(is_wanted).collect(),
            wanted: Filter {
                release: request.release.clone(),
                attempt: request.attempt,
                range: TimeRange { since_ms: request.since_ms, until_ms: request.until_ms },
            },
            follow: request.follow,
            instances: BTreeSet::new(),
            all: Vec::new(),
            held: BTreeMap::new(),
            own,
        };
        let tail = if request.whole_range { Tail::Untimed } else { Tail::Lines };
        let lines = after.is_empty().then_some(tail(request.tail_lines.into()));
        readers.open_new(lines, &after)?;
        Ok(readers)
    }

    /// Opens readers for new instances, at their last `lines` lines or else at the caller's position. Returns whether there
    /// were any.
    fn open_new(&mut self, lines: Option<Tail>, after: &Positions) -> io::Result<bool> {
        let mut keepers = instances::dirs_in(&self.own.service);
        let beside = instances::beside_dir(&self.own.service);
        if beside.is_dir() {
            keepers.extend(
                instances::dirs_in(&beside).into_iter().map(|(number, dir)| (LogKey::BESIDE + number, dir)),
            );
        }
        keepers.retain(|instance, _| !self.instances.contains(instance));
        for (&instance, keeper) in &keepers {
            let places = match lines {
                Some(lines) => last_lines(keeper, &self.writers, &self.wanted, lines)?,
                None => {
                    let known = |writer| after.get(&(instance, stream_of(writer))).copied();
                    let place = |writer: &Writer| (*writer, known(*writer).unwrap_or(Position::START));
                    self.writers.iter().map(place).collect()
                }
            };
            for (writer, place) in places {
                let reader = Reader::new(keeper, writer, self.wanted.clone(), place, self.follow)?;
                self.all.push((instance, reader));
            }
            self.instances.insert(instance);
        }
        Ok(!keepers.is_empty())
    }

    async fn run(mut self, to: &Sender) -> Result<io::Result<()>, Gone> {
        let mut current = false;
        send(to, self.host_status(current)).await?;
        loop {
            let round = blocking(move || {
                // An instance that starts during a follow is read from its beginning. Its start position is sent before
                // reading, because a caller that gets a later position discards the earlier lines as already seen.
                let announcement = self.open_new(None, &Positions::new())?.then(|| self.host_status(current));
                let items = self.read_batches(current)?;
                Ok((self, items, announcement))
            });
            let (items, announcement);
            (self, items, announcement) = match round.await {
                Ok(done) => done,
                Err(error) => return Ok(Err(error)),
            };
            let is_idle = items.is_empty();
            if let Some(announcement) = announcement {
                send(to, announcement).await?;
            }
            for item in items {
                send(to, item).await?;
            }
            if is_idle && !current {
                current = true;
                send(to, self.host_status(current)).await?;
            }
            if is_idle && !self.follow {
                return Ok(Ok(()));
            }
            if is_idle {
                tokio::select! {
                    () = to.closed() => return Err(Gone),
                    () = tokio::time::sleep(POLL_INTERVAL) => (),
                }
            }
        }
    }

    fn host_status(&self, current: bool) -> Item {
        let (host, places) = (self.own.host.to_string(), self.places());
        Item::Host(LogHost { host, reached: true, reason: String::new(), places, current })
    }

    /// Reads one batch from each reader that has one, and merges their lines by time.
    fn read_batches(&mut self, current: bool) -> io::Result<Vec<Item>> {
        let mut items = Vec::new();
        for at in 0..self.all.len() {
            let log_key = self.log_key(at);
            while !self.held.contains_key(&log_key) {
                match self.all[at].1.read()? {
                    Read::AtEnd => break,
                    Read::Gap(gap) => items.push(Item::Gap(write_gap(&log_key, gap))),
                    Read::Lines { of, lines } => self.hold(&log_key, of, lines),
                }
            }
        }
        while let Some(lines) = self.take_oldest() {
            let is_used_up = !self.held.contains_key(&lines.log_key());
            items.push(Item::Lines(lines));
            // In a backlog, this reader's next batch may be older than the lines that are held.
            if is_used_up && !current {
                break;
            }
        }
        Ok(items)
    }

    fn hold(&mut self, log_key: &LogKey, of: Attempt, lines: Vec<Line>) {
        // Each side numbers its own attempts, so only the grants' fences order attempts across sides.
        let has_sides = self.instances.contains(&LogKey::BESIDE);
        let age = if has_sides { (Some(of.fence), 0) } else { (None, of.number) };
        let batch = LogLines {
            host: log_key.host.clone(),
            instance: log_key.instance,
            stream: log_key.stream,
            attempt: of.number,
            fence: Some(of.fence.into()),
            release: of.release.map(Into::into),
            restored: of.restored,
            task: of.task,
            lines: write_lines(lines, &self.own.masks.with(&self.own.environment_files)),
        };
        self.held.insert(log_key.clone(), (age, batch));
    }

    /// Removes and returns the oldest held line, with the following lines of its batch up to the first line of any other batch.
    fn take_oldest(&mut self) -> Option<LogLines> {
        let order = |(age, batch): &(Age, LogLines)| (first_time(batch), *age);
        let log_key = self.held.iter().min_by_key(|(_, held)| order(held))?.0.clone();
        let (age, mut batch) = self.held.remove(&log_key)?;
        let next = self.held.values().map(order).min();
        let oldest = split_front(&mut batch, |time| next.is_none_or(|next| (time, age) <= next));
        if !batch.lines.is_empty() {
            self.held.insert(log_key, (age, batch));
        }
        Some(oldest)
    }

    fn log_key(&self, at: usize) -> LogKey {
        let (instance, reader) = &self.all[at];
        let stream = stream_of(reader.writer()).into();
        LogKey { host: self.own.host.to_string(), instance: *instance, stream }
    }

    fn places(&self) -> Vec<LogPlace> {
        let place = |at: usize| {
            let log_key = self.log_key(at);
            let held = self.held.get(&log_key).and_then(|(_, batch)| {
                Some(Position { attempt: batch.attempt, offset: batch.lines.first()?.offset })
            });
            write_place(&log_key, held.unwrap_or(self.all[at].1.place()))
        };
        (0..self.all.len()).map(place).collect()
    }
}

fn stream_of(writer: Writer) -> LogStream {
    match writer {
        Writer::Service => LogStream::Serve,
        Writer::Migration => LogStream::Migrate,
    }
}

fn write_place(log_key: &LogKey, place: Position) -> LogPlace {
    LogPlace::at(log_key, place.attempt, place.offset)
}

fn write_gap(log_key: &LogKey, gap: Gap) -> LogGap {
    let place = |place| Some(write_place(log_key, place));
    LogGap { from: place(gap.from), to: place(gap.to), lost_bytes: gap.lost_bytes }
}

fn write_lines(lines: Vec<Line>, mask: &Mask) -> Vec<LogLine> {
    let write = |Line { offset, next, text, cut, continued, at_ms, estimated }| {
        let is_unfinished = next - offset <= text.len() as u64;
        let text = mask.apply(&text, cut || continued || is_unfinished);
        LogLine { offset, next, text, cut, continued, at_ms, estimated }
    };
    lines.into_iter().map(write).collect()
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;
    use tokio::{sync::mpsc, time::timeout};

    use super::*;

    /// Writes a log file as a keeper would.
    fn write_log(service: &TempDir, instance: usize, text: &str) {
        let logs = instances::dir_of(service.path(), instance).join("logs");
        std::fs::create_dir_all(&logs).unwrap();
        std::fs::write(logs.join("serve-1.1-0000000001.log"), text).unwrap();
    }

    fn logs_in(service: &TempDir) -> LocalLogs {
        LocalLogs {
            host: "h1".parse().unwrap(),
            service: service.path().to_owned(),
            masks: Masks::default(),
            environment_files: Vec::new(),
        }
    }

    fn request() -> LogsRequest {
        let stream = LogStream::Serve.into();
        LogsRequest { service: "web".into(), stream, tail_lines: 10, follow: true, ..Default::default() }
    }

    #[test]
    fn past_attempts_of_both_programs_are_read_in_order() {
        let service = tempfile::tempdir().unwrap();
        write_log(&service, 0, "line\n");
        for (program, attempt) in [("migrate", 2), ("migrate", 3), ("migrate", 4), ("serve", 5)] {
            let name = format!("logs/{program}-1.{attempt}-{attempt:010}.log");
            std::fs::write(instances::dir_of(service.path(), 0).join(name), "line\n").unwrap();
        }
        let request = LogsRequest { tail_lines: 10, ..Default::default() };
        let mut readers = Readers::open(logs_in(&service), &request).unwrap();
        let items = (0..10).flat_map(|_| readers.read_batches(false).unwrap());
        let attempts =
            items.filter_map(|item| if let Item::Lines(batch) = item { Some(batch.attempt) } else { None });
        assert_eq!(attempts.collect::<Vec<_>>(), [1, 2, 3, 4, 5]);
    }

    #[tokio::test]
    async fn follow_includes_new_instance_from_first_line() {
        let service = tempfile::tempdir().unwrap();
        write_log(&service, 0, "one\n");
        let local_logs = logs_in(&service);
        let (to, mut items) = mpsc::channel(1);
        let sending = tokio::spawn(local_logs.send(request(), to));
        let mut places = BTreeMap::new();
        let mut lines = Vec::new();
        let all = async {
            while lines.len() < 3 {
                match items.recv().await.expect("the stream should stay open").unwrap() {
                    // Like a real caller, start an unknown log at the announced position.
                    Item::Host(host) => {
                        for place in host.places {
                            places.entry(place.log_key()).or_insert((place.attempt, place.offset));
                        }
                        if host.current && lines.len() == 1 {
                            write_log(&service, 1, "two\nthree\n");
                        }
                    }
                    Item::Lines(batch) => {
                        let known = places[&batch.log_key()];
                        let attempt = batch.attempt;
                        let new = batch.lines.into_iter().filter(|line| known < (attempt, line.next));
                        lines.extend(new.map(|line| line.text));
                    }
                    Item::Gap(gap) => panic!("{gap:?}"),
                }
            }
        };
        timeout(Duration::from_secs(30), all).await.expect("all three lines should arrive");
        assert_eq!(lines, ["one", "two", "three"]);
        sending.abort();
    }
}
