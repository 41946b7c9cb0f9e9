use std::{
    io::Write as _,
    os::unix::fs::FileExt as _,
    path::PathBuf,
    time::{Duration, Instant, UNIX_EPOCH},
};

use tempfile::TempDir;

use super::*;
use crate::logs::{Filter, Read, Reader, Tail, Writer, last_lines, trim};

const LIMIT_BYTES: u64 = 64 << 10;
const ALL: Tail = Tail::Lines(u64::MAX);

/// A log whose writes happen at chosen times.
struct Log {
    keeper: TempDir,
    path: PathBuf,
    file: File,
    recorder: Option<Recorder>,
}

impl Log {
    fn without_recorder() -> Self {
        let keeper = tempfile::tempdir().unwrap();
        fs::create_dir(keeper.path().join("logs")).unwrap();
        let path = keeper.path().join("logs/serve-1.1-0000000001.log");
        let file = File::options().append(true).create(true).open(&path).unwrap();
        file.set_modified(UNIX_EPOCH).unwrap();
        Self { keeper, path, file, recorder: None }
    }

    fn with_writes(writes: &[(u64, &str)]) -> Self {
        let mut log = Self::without_recorder();
        log.start_keeper();
        writes.iter().for_each(|(secs, text)| log.write(*secs, text));
        log
    }

    fn start_keeper(&mut self) {
        self.recorder = Some(Recorder::new(&self.path).unwrap());
    }

    fn write(&mut self, secs: u64, text: &str) {
        self.file.write_all(text.as_bytes()).unwrap();
        self.file.set_modified(UNIX_EPOCH + Duration::from_millis(secs * 1000 - 10)).unwrap();
        self.recorder.iter_mut().for_each(|recorder| recorder.record(LIMIT_BYTES));
    }

    fn times_path(&self) -> PathBuf {
        self.path.with_extension(EXTENSION)
    }

    /// Lines as "TEXT@SECONDS", with `~` for an estimate.
    fn read(&self, since_secs: u64, until_secs: u64, tail: Tail) -> Vec<String> {
        let range =
            TimeRange { since_ms: Some(since_secs * 1000), until_ms: Some(until_secs * 1000) };
        let filter = Filter { range, ..Filter::default() };
        let (writer, position) =
            last_lines(self.keeper.path(), &[Writer::Service], &filter, tail).unwrap()[0];
        let mut reader = Reader::new(self.keeper.path(), writer, filter, position, false).unwrap();
        let show = |line: Line| match line.at_ms {
            Some(at_ms) => {
                format!(
                    "{}{}{}",
                    line.text.trim(),
                    if line.estimated { '~' } else { '@' },
                    at_ms / 1000
                )
            }
            None => line.text,
        };
        let mut output = Vec::new();
        loop {
            match reader.read().unwrap() {
                Read::Lines { lines, .. } => output.extend(lines.into_iter().map(show)),
                Read::Gap(_) => output.push("gap".into()),
                Read::AtEnd => return output,
            }
        }
    }

    fn all(&self) -> Vec<String> {
        self.read(0, 1_000_000, ALL)
    }
}

#[test]
fn stored_format_does_not_change() {
    let mark = Mark { end: 0x0102, at_ms: 0x0003_0405, precision: Precision::Estimated };
    assert_eq!(mark.encode(), [2, 1, 0, 0, 0, 0, 5, 4, 3, 0, 0, 0, 2, 84, 97, 124]);
}

#[test]
fn lines_are_filtered_by_time_of_first_byte() {
    let log = Log::with_writes(&[(10, "a\nb"), (20, "b\nc\nd"), (30, "d\n"), (40, "e\n")]);
    assert_eq!(log.all(), ["a@10", "bb@10", "c@20", "dd@20", "e@40"]);
    assert_eq!(log.read(20, 20, ALL), ["c@20", "dd@20"]);
    assert_eq!(log.read(21, 39, ALL), [""; 0]);
    assert_eq!(log.read(0, 30, Tail::Lines(3)), ["bb@10", "c@20", "dd@20"]);
    assert_eq!(log.read(20, 99, Tail::Untimed(0)), ["c@20", "dd@20", "e@40"]);
    assert_eq!(fs::read_to_string(&log.path).unwrap(), "a\nbb\nc\ndd\ne\n");
}

#[test]
fn lines_on_both_sides_of_a_clock_step_are_found() {
    let log =
        Log::with_writes(&[(10, "a\n"), (20, "b\n"), (9000, "c\n"), (11, "d\n"), (21, "e\n")]);
    assert_eq!(log.read(15, 25, ALL), ["b@20", "e@21"]);
    assert_eq!(log.read(0, 15, Tail::Lines(2)), ["a@10", "d@11"]);
}

#[test]
fn times_are_estimated_without_a_keeper() {
    let mut log = Log::with_writes(&[(10, "a\n")]);
    log.recorder = None;
    log.write(20, "b\n");
    log.write(30, "c\n");
    assert_eq!(log.all(), ["a@10", "b~30", "c~30"]);
    log.start_keeper();
    log.write(40, "d\n");
    assert_eq!(log.read(15, 25, ALL), ["b~30", "c~30"]);
    assert_eq!(log.read(31, 99, ALL), ["d@40"]);
}

#[test]
fn untimed_lines_are_shown_unless_too_old() {
    let mut log = Log::without_recorder();
    log.write(20, "a\nb\n");
    assert_eq!(log.read(5, 6, ALL), ["a", "b"]);
    assert_eq!(log.read(21, 99, ALL), [""; 0]);
    log.start_keeper();
    log.write(30, "c\nd\n");
    assert_eq!(log.read(5, 99, Tail::Untimed(1)), ["b", "c@30", "d@30"]);
    assert_eq!(log.read(21, 99, ALL), ["c@30", "d@30"]);
}

#[test]
fn damaged_marks_affect_only_nearby_lines() {
    let mut log =
        Log::with_writes(&[(10, "a\n"), (20, "b\n"), (30, "c\n"), (40, "d\n"), (50, "e\n")]);
    let times = File::options().write(true).open(log.times_path()).unwrap();
    times.write_all_at(&[0xff], 2 * 16 + 7).unwrap();
    times.set_len(5 * 16 + 9).unwrap();
    log.start_keeper();
    log.write(60, "f\n");
    assert_eq!(log.all(), ["a@10", "b~30", "c~30", "d@40", "e~50", "f@60"]);
    fs::write(log.times_path(), [0; 5000]).unwrap();
    assert_eq!(log.all(), ["a", "b", "c", "d", "e", "f"]);
}

#[test]
fn recording_resumes_when_the_file_can_be_written_again() {
    let mut log = Log::without_recorder();
    fs::create_dir(log.times_path()).unwrap();
    log.start_keeper();
    log.write(10, "a\n");
    assert_eq!(log.all(), ["a"]);
    fs::remove_dir(log.times_path()).unwrap();
    let started = Instant::now();
    while !log.times_path().exists() {
        assert!(started.elapsed() < Duration::from_secs(30), "the recorder did not retry");
        std::thread::sleep(Duration::from_millis(20));
        log.write(10, "");
    }
    log.write(20, "b\n");
    assert_eq!(log.all(), ["a", "b@20"]);
}

#[test]
fn trimming_keeps_exact_times_and_gap_range() {
    let mut log = Log::with_writes(&[]);
    for secs in 1..=5000 {
        log.write(secs, &format!("{secs:99}\n"));
        trim::trim(&log.path, LIMIT_BYTES).unwrap();
    }
    let all = log.all();
    let kept = (5002 - all.len()..=5000).map(|secs| format!("{secs}@{secs}"));
    assert!(all.len() > 300);
    assert_eq!(all[1..], kept.collect::<Vec<_>>());
    assert_eq!(log.read(4999, 9999, ALL), ["4999@4999", "5000@5000"]);
    assert_eq!(log.read(100, 200, ALL), ["gap"]);
}

#[test]
fn timestamps_are_coarsened_to_fit_size_limit() {
    let mut log = Log::with_writes(&[]);
    for secs in 1..=5000 {
        log.write(secs, "\n");
        assert!(fs::metadata(log.times_path()).unwrap().len() <= LIMIT_BYTES / 4);
    }
    let all = log.all();
    assert_eq!(all.len(), 5000);
    for (written, line) in (1..).zip(all) {
        let allowed = if line.starts_with('~') { 8 } else { 1 };
        assert!(
            (written..=written + allowed).contains(&line[1..].parse::<u64>().unwrap()),
            "{written}: {line}"
        );
    }
}

#[test]
fn times_survive_log_copy_and_truncation() {
    let mut log = Log::with_writes(&[(10, "a\n"), (20, "b\n"), (30, "c\n"), (40, "d\n")]);
    trim::copy_tail(&log.path, &log.file, 5).unwrap();
    log.recorder.as_mut().unwrap().adjust_after_trim(LIMIT_BYTES);
    log.write(50, "e\n");
    assert_eq!(log.all(), ["c@30", "d@40", "e@50"]);
    log.file.set_len(0).unwrap();
    log.write(60, "f\n");
    assert_eq!(log.all(), ["f@60"]);
}
