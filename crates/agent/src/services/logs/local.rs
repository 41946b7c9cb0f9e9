//! Reads service logs from this host's files.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::PathBuf,
    time::Duration,
};

use api::{
    LogKey,
    v1::{
        LogGap, LogHost, LogLine, LogLines, LogPlace, LogStream, LogsRequest, logs_response::Item,
    },
};
use model::{Fence, HostId, ServiceName};
use ports::supervisor::EnvironmentFile;
use supervisor::logs::{
    Attempt, Filter, Gap, Line, Position, Read, Reader, Tail, TimeRange, Writer, last_lines,
};
use tonic::Status;

use super::{
    Disconnected, Sender,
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
    logs: LocalLogs,
    writers: Vec<Writer>,
    wanted: Filter,
    follow: bool,
    instances: BTreeSet<u32>,
    all: Vec<(u32, Reader)>,
    /// Lines that were read, and wait for older lines of other readers.
    buffered: BTreeMap<LogKey, (AttemptOrder, LogLines)>,
}

/// Orders lines with equal or missing timestamps by their attempt, which is one start of a program.
type AttemptOrder = (Option<Fence>, u64);

/// A caller's position, by instance and program.
type Positions = BTreeMap<(u32, LogStream), Position>;

impl LocalLogs {
    pub(crate) fn of(context: &Context, service: &ServiceName) -> Self {
        let settings = context.configuration.settings();
        let files = settings.services.get(service).map(|configured| {
            let stored = secrets::store::Store::of(&settings.agent.state_dir, service).files();
            [secrets::environment_files(&settings.agent.state_dir, service, configured), stored]
                .concat()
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
    pub(crate) async fn send(self, request: LogsRequest, sender: Sender) {
        let opened = blocking(move || Readers::open(self, &request)).await;
        let result = match opened {
            Ok(readers) => readers.run(&sender).await,
            Err(error) => Ok(Err(error)),
        };
        if let Ok(Err(error)) = result {
            // The caller may have disconnected.
            let _ = sender.send(Err(Status::internal(format!("read the logs: {error}")))).await;
        }
    }
}

/// Runs file I/O on a blocking thread: it may be slow, and the runtime has few workers.
async fn blocking<T: Send + 'static>(
    read: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(read).await.map_err(io::Error::other)?
}

impl Readers {
    fn open(logs: LocalLogs, request: &LogsRequest) -> io::Result<Self> {
        let stream = request.stream();
        let is_wanted =
            |writer: &Writer| stream == LogStream::Unspecified || stream == stream_of(*writer);
        let local_positions =
            request.after.iter().filter(|position| position.host == logs.host.as_str());
        let position =
            |position: &LogPlace| Position { attempt: position.attempt, offset: position.offset };
        let after: Positions = local_positions
            .map(|entry| ((entry.instance, entry.stream()), position(entry)))
            .collect();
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
            buffered: BTreeMap::new(),
            logs,
        };
        let tail = if request.whole_range { Tail::Untimed } else { Tail::Lines };
        let lines = after.is_empty().then_some(tail(request.tail_lines.into()));
        readers.open_new(lines, &after)?;
        Ok(readers)
    }

    /// Opens a reader for each log of the instances that have none yet. Readers start at the tail
    /// that `lines` selects, or else at the caller's position in `after`. Returns whether there
    /// was a new instance.
    fn open_new(&mut self, lines: Option<Tail>, after: &Positions) -> io::Result<bool> {
        let mut keepers = instances::dirs_in(&self.logs.service);
        let beside = instances::beside_dir(&self.logs.service);
        if beside.is_dir() {
            keepers.extend(
                instances::dirs_in(&beside)
                    .into_iter()
                    .map(|(number, dir)| (LogKey::SECOND_PORT_INSTANCE + number, dir)),
            );
        }
        keepers.retain(|instance, _| !self.instances.contains(instance));
        for (&instance, keeper) in &keepers {
            let positions = match lines {
                Some(lines) => last_lines(keeper, &self.writers, &self.wanted, lines)?,
                None => {
                    let known = |writer| after.get(&(instance, stream_of(writer))).copied();
                    let position =
                        |writer: &Writer| (*writer, known(*writer).unwrap_or(Position::START));
                    self.writers.iter().map(position).collect()
                }
            };
            for (writer, position) in positions {
                let reader =
                    Reader::new(keeper, writer, self.wanted.clone(), position, self.follow)?;
                self.all.push((instance, reader));
            }
            self.instances.insert(instance);
        }
        Ok(!keepers.is_empty())
    }

    async fn run(mut self, sender: &Sender) -> Result<io::Result<()>, Disconnected> {
        let mut is_caught_up = false;
        send(sender, self.host_status(is_caught_up)).await?;
        loop {
            let round = blocking(move || {
                // An instance that starts during a follow is read from its beginning. Its start
                // position is sent before reading, because a caller that gets a
                // later position discards the earlier lines as already seen.
                let announcement =
                    self.open_new(None, &Positions::new())?.then(|| self.host_status(is_caught_up));
                let items = self.read_batches(is_caught_up)?;
                Ok((self, items, announcement))
            });
            let (items, announcement);
            (self, items, announcement) = match round.await {
                Ok(done) => done,
                Err(error) => return Ok(Err(error)),
            };
            let is_idle = items.is_empty();
            if let Some(announcement) = announcement {
                send(sender, announcement).await?;
            }
            for item in items {
                send(sender, item).await?;
            }
            if is_idle && !is_caught_up {
                is_caught_up = true;
                send(sender, self.host_status(is_caught_up)).await?;
            }
            if is_idle && !self.follow {
                return Ok(Ok(()));
            }
            if is_idle {
                tokio::select! {
                    () = sender.closed() => return Err(Disconnected),
                    () = tokio::time::sleep(POLL_INTERVAL) => (),
                }
            }
        }
    }

    fn host_status(&self, is_caught_up: bool) -> Item {
        let host = self.logs.host.to_string();
        let positions = self.positions();
        Item::Host(LogHost {
            host,
            reached: true,
            reason: String::new(),
            places: positions,
            current: is_caught_up,
        })
    }

    /// Reads one batch from each reader that has one, and merges their lines by time.
    fn read_batches(&mut self, is_caught_up: bool) -> io::Result<Vec<Item>> {
        let mut items = Vec::new();
        for index in 0..self.all.len() {
            let log_key = self.log_key(index);
            while !self.buffered.contains_key(&log_key) {
                match self.all[index].1.read()? {
                    Read::AtEnd => break,
                    Read::Gap(gap) => items.push(Item::Gap(encode_gap(&log_key, gap))),
                    Read::Lines { attempt, lines } => self.buffer(&log_key, attempt, lines),
                }
            }
        }
        while let Some(lines) = self.take_oldest() {
            let is_used_up = !self.buffered.contains_key(&lines.log_key());
            items.push(Item::Lines(lines));
            // While catching up, read this reader's next batch first: it may be older than the
            // other buffered lines.
            if is_used_up && !is_caught_up {
                break;
            }
        }
        Ok(items)
    }

    fn buffer(&mut self, log_key: &LogKey, attempt: Attempt, lines: Vec<Line>) {
        // The two sides of a blue-green service number their attempts independently, so order by
        // fence instead.
        let has_sides = self.instances.contains(&LogKey::SECOND_PORT_INSTANCE);
        let attempt_order =
            if has_sides { (Some(attempt.fence), 0) } else { (None, attempt.number) };
        let batch = LogLines {
            host: log_key.host.clone(),
            instance: log_key.instance,
            stream: log_key.stream,
            attempt: attempt.number,
            fence: Some(attempt.fence.into()),
            release: attempt.release.map(Into::into),
            restored: attempt.restored,
            task: attempt.task,
            lines: encode_lines(lines, &self.logs.masks.add_files(&self.logs.environment_files)),
        };
        self.buffered.insert(log_key.clone(), (attempt_order, batch));
    }

    /// Removes the oldest buffered line, with the following lines of its batch up to the first line
    /// of any other batch.
    fn take_oldest(&mut self) -> Option<LogLines> {
        let order =
            |(attempt_order, batch): &(AttemptOrder, LogLines)| (first_time(batch), *attempt_order);
        let log_key = self.buffered.iter().min_by_key(|(_, buffered)| order(buffered))?.0.clone();
        let (attempt_order, mut batch) = self.buffered.remove(&log_key)?;
        let next = self.buffered.values().map(order).min();
        let oldest =
            split_front(&mut batch, |time| next.is_none_or(|next| (time, attempt_order) <= next));
        if !batch.lines.is_empty() {
            self.buffered.insert(log_key, (attempt_order, batch));
        }
        Some(oldest)
    }

    fn log_key(&self, index: usize) -> LogKey {
        let (instance, reader) = &self.all[index];
        let stream = stream_of(reader.writer()).into();
        LogKey { host: self.logs.host.to_string(), instance: *instance, stream }
    }

    fn positions(&self) -> Vec<LogPlace> {
        let position = |index: usize| {
            let log_key = self.log_key(index);
            let buffered = self.buffered.get(&log_key).and_then(|(_, batch)| {
                Some(Position { attempt: batch.attempt, offset: batch.lines.first()?.offset })
            });
            encode_position(&log_key, buffered.unwrap_or(self.all[index].1.position()))
        };
        (0..self.all.len()).map(position).collect()
    }
}

fn stream_of(writer: Writer) -> LogStream {
    match writer {
        Writer::Service => LogStream::Serve,
        Writer::Migration => LogStream::Migrate,
    }
}

fn encode_position(log_key: &LogKey, position: Position) -> LogPlace {
    LogPlace::at(log_key, position.attempt, position.offset)
}

fn encode_gap(log_key: &LogKey, gap: Gap) -> LogGap {
    let position = |position| Some(encode_position(log_key, position));
    LogGap { from: position(gap.from), to: position(gap.to), lost_bytes: gap.lost_bytes }
}

fn encode_lines(lines: Vec<Line>, mask: &Mask) -> Vec<LogLine> {
    let write = |Line { offset, next, text, truncated: cut, continued, at_ms, estimated }| {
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
        LogsRequest {
            service: "web".into(),
            stream,
            tail_lines: 10,
            follow: true,
            ..Default::default()
        }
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
        let attempts = items.filter_map(|item| {
            if let Item::Lines(batch) = item { Some(batch.attempt) } else { None }
        });
        assert_eq!(attempts.collect::<Vec<_>>(), [1, 2, 3, 4, 5]);
    }

    #[tokio::test]
    async fn follow_includes_new_instance_from_first_line() {
        let service = tempfile::tempdir().unwrap();
        write_log(&service, 0, "one\n");
        let local_logs = logs_in(&service);
        let (sender, mut items) = mpsc::channel(1);
        let sending = tokio::spawn(local_logs.send(request(), sender));
        let mut positions = BTreeMap::new();
        let mut lines = Vec::new();
        let all = async {
            while lines.len() < 3 {
                match items.recv().await.expect("the stream should stay open").unwrap() {
                    // Like a real caller, start an unknown log at the announced position.
                    Item::Host(host) => {
                        for position in host.places {
                            positions
                                .entry(position.log_key())
                                .or_insert((position.attempt, position.offset));
                        }
                        if host.current && lines.len() == 1 {
                            write_log(&service, 1, "two\nthree\n");
                        }
                    }
                    Item::Lines(batch) => {
                        let known = positions[&batch.log_key()];
                        let attempt = batch.attempt;
                        let new =
                            batch.lines.into_iter().filter(|line| known < (attempt, line.next));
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
