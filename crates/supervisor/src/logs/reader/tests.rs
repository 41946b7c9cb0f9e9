use std::{fs::OpenOptions, io::Write as _};

use model::{Fence, Incarnation, ReleaseId, Revision};
use tempfile::TempDir;

use super::*;
use crate::logs::{Logs, Tail, last_lines};

fn fence(revision: u64) -> Fence {
    Fence { incarnation: Incarnation(1), revision: Revision(revision) }
}

/// A temporary keeper directory with logs.
struct Fixture {
    dir: TempDir,
    logs: Logs,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let logs = Logs::open(dir.path()).unwrap();
        Self { dir, logs }
    }

    fn create_log(&self, writer: Writer, revision: u64, number: u64, release: &str) -> File {
        let release: ReleaseId = release.parse().unwrap();
        self.logs.create(writer, fence(revision), number, &release, None).unwrap()
    }

    fn write_service_log(&self, number: u64, text: &str) -> File {
        let mut file = self.create_log(Writer::Service, 1, number, "a");
        file.write_all(text.as_bytes()).unwrap();
        file
    }

    fn reader(&self, position: Position, follows: bool) -> Reader {
        Reader::new(self.dir.path(), Writer::Service, Filter::default(), position, follows).unwrap()
    }

    fn follow(&self) -> Reader {
        self.reader(Position::START, true)
    }

    fn tail_positions(&self, lines: u64) -> Vec<(Writer, Position)> {
        last_lines(self.dir.path(), &Writer::ALL, &Filter::default(), Tail::Lines(lines)).unwrap()
    }
}

/// Reads to the end, and formats each gap and each line with its attempt number.
fn read_all(reader: &mut Reader) -> Vec<String> {
    let mut output = Vec::new();
    loop {
        match reader.read().unwrap() {
            Read::Lines { attempt, lines } => output.extend(lines.iter().map(|line| {
                let marks = [(line.truncated, " cut"), (line.continued, " continued")];
                let marks: String =
                    marks.iter().filter(|(is_set, _)| *is_set).map(|(_, mark)| *mark).collect();
                format!("{}: {}{marks}", attempt.number, line.text)
            })),
            Read::Gap(gap) => output.push(format!("gap {:?}", gap.lost_bytes)),
            Read::AtEnd => return output,
        }
    }
}

#[test]
fn reader_follows_attempts_in_order() {
    let fixture = Fixture::new();
    let mut reader = fixture.follow();
    assert_eq!(read_all(&mut reader), [""; 0]);
    let mut first = fixture.write_service_log(1, "one\n");
    assert_eq!(read_all(&mut reader), ["1: one"]);
    first.write_all(b"two\nthr").unwrap();
    assert_eq!(read_all(&mut reader), ["1: two"]);
    first.write_all(b"ee\nlast words").unwrap();
    drop(fixture.create_log(Writer::Migration, 2, 2, "b"));
    assert_eq!(read_all(&mut reader), ["1: three"]);
    fixture.write_service_log(3, "four\n");
    assert_eq!(read_all(&mut reader), ["1: last words", "3: four"]);
    assert_eq!(
        read_all(&mut fixture.reader(Position::START, false)),
        ["1: one", "1: two", "1: three", "1: last words", "3: four"]
    );
}

#[test]
fn reader_resumes_from_any_position() {
    let fixture = Fixture::new();
    let long = "x".repeat(LINE_LIMIT_BYTES + 100);
    fixture.write_service_log(1, &format!("one\n{long}\ntwo\n"));
    fixture.write_service_log(4, "");
    fixture.write_service_log(5, "three\nfour\n");
    let mut reader = fixture.follow();
    let mut next = vec![Position::START];
    loop {
        match reader.read().unwrap() {
            Read::Lines { attempt, lines } => {
                next.extend(
                    lines
                        .iter()
                        .map(|line| Position { attempt: attempt.number, offset: line.next }),
                );
            }
            Read::Gap(gap) => panic!("{gap:?}"),
            Read::AtEnd => break,
        }
    }
    let all_lines = read_all(&mut fixture.follow());
    assert_eq!(all_lines.len(), 5);
    for (read, position) in next.into_iter().enumerate() {
        assert_eq!(
            read_all(&mut fixture.reader(position, true)),
            all_lines[read..],
            "from {position:?}"
        );
    }
}

#[test]
fn labels_record_release_and_rollback() {
    let fixture = Fixture::new();
    let old = fixture.dir.path().join("logs/serve-1.1-0000000001.log");
    std::fs::write(old, "before labels\n").unwrap();
    for (number, revision, release) in
        [(2, 7, "old"), (3, 9, "new"), (4, 9, "new"), (5, 9, "old"), (6, 9, "old"), (7, 11, "old")]
    {
        fixture.create_log(Writer::Service, revision, number, release).write_all(b"x\n").unwrap();
    }
    let mut reader = fixture.follow();
    let mut attempts = Vec::new();
    while let Read::Lines { attempt, .. } = reader.read().unwrap() {
        assert_eq!(attempt.writer, Writer::Service);
        attempts.push((
            attempt.number,
            attempt.fence,
            attempt.release.map(String::from),
            attempt.restored,
        ));
    }
    let row = |number, revision, release: &str, restored| {
        (
            number,
            fence(revision),
            Some(release.to_owned()).filter(|release| !release.is_empty()),
            restored,
        )
    };
    assert_eq!(
        attempts,
        [
            row(1, 1, "", false),
            row(2, 7, "old", false),
            row(3, 9, "new", false),
            row(4, 9, "new", false),
            row(5, 9, "old", true),
            row(6, 9, "old", true),
            row(7, 11, "old", false),
        ]
    );
    // The `restored` flag survives the pruning of the failed attempt.
    for number in 8..30 {
        drop(fixture.create_log(Writer::Service, 11, number, "old"));
    }
    for number in 30..50 {
        drop(fixture.create_log(
            Writer::Service,
            12,
            number,
            if number == 30 { "newer" } else { "old" },
        ));
    }
    let files = files(&fixture.dir.path().join("logs")).unwrap();
    assert!(files.iter().all(|file| file.attempt().restored), "{files:?}");
    let remaining = std::fs::read_dir(fixture.dir.path().join("logs")).unwrap().count();
    assert_eq!(remaining, 2 * files.len(), "labels should be pruned with their logs");
}

#[test]
fn filter_selects_release_and_attempt() {
    let fixture = Fixture::new();
    for (number, release) in [(1, "dir-aa"), (2, "dir-ab"), (3, "dir-b")] {
        fixture.create_log(Writer::Service, number, number, release).write_all(b"x\n").unwrap();
    }
    let read = |release: Option<&str>, attempt| {
        let filter = Filter { release: release.map(str::to_owned), attempt, ..Filter::default() };
        let mut reader =
            Reader::new(fixture.dir.path(), Writer::Service, filter, Position::START, false)
                .unwrap();
        read_all(&mut reader)
    };
    assert_eq!(read(Some("dir-a"), None), ["1: x", "2: x"]);
    assert_eq!(read(None, Some(2)), ["2: x"]);
    assert_eq!(read(Some("dir-b"), Some(2)), [""; 0]);
}

#[test]
fn trimmed_output_is_a_gap_of_known_size() {
    let fixture = Fixture::new();
    let mut file = fixture.write_service_log(1, "");
    let mut reader = fixture.follow();
    let lines = |range: std::ops::Range<u32>| -> String {
        range.map(|n| format!("line {n:095}\n")).collect()
    };
    file.write_all(lines(0..10).as_bytes()).unwrap();
    assert_eq!(read_all(&mut reader).len(), 10);
    let position = reader.position();
    file.write_all(lines(10..2000).as_bytes()).unwrap();
    let kept_bytes = fixture.logs.trim(100_000).unwrap();
    assert!((50_000..55_000).contains(&kept_bytes), "{kept_bytes}");
    let mut resumed = fixture.reader(position, true);
    let output = read_all(&mut reader);
    assert_eq!(output, read_all(&mut resumed), "another reader sees the same");
    assert_eq!(output[0], format!("gap Some({})", 202_000 - kept_bytes - 1010));
    assert_eq!(output.last().unwrap(), &format!("1: line {:095}", 1999));
    let first: u32 = output[1].trim_start_matches("1: line ").parse().unwrap();
    assert_eq!(output.len() - 1, (2000 - first) as usize, "nothing is missing after the gap");
    assert_eq!(
        u64::from(first),
        (202_000 - kept_bytes) / 101 + 1,
        "output should resume at the first complete line"
    );
    // A tail reports the gap only if it reaches into the trimmed part.
    let last = fixture.tail_positions(3);
    assert_eq!(last[0].1, Position { attempt: 1, offset: 101 * 1997 });
    let mut full_reader = fixture.reader(fixture.tail_positions(5000)[0].1, false);
    assert_eq!(read_all(&mut full_reader)[0], format!("gap Some({})", 202_000 - kept_bytes));
}

#[test]
fn slow_reader_sees_each_line_once_or_a_gap() {
    let fixture = Fixture::new();
    let mut file = fixture.write_service_log(1, "");
    let mut reader = fixture.follow();
    let mut read = 0;
    let mut lost = 0;
    let mut last = None;
    let mut gaps = 0;
    for round in 0..200_u64 {
        let text: String =
            (0..100).map(|n| format!("{:07} {:080}\n", round * 100 + n, 0)).collect();
        file.write_all(text.as_bytes()).unwrap();
        fixture.logs.trim(100_000).unwrap();
        // Read more slowly than the writer writes, except for occasional bursts and the last round.
        let reads = match round % 36 {
            _ if round == 199 => usize::MAX,
            0 => 8,
            turn if turn % 9 == 0 => 1,
            _ => 0,
        };
        for _ in 0..reads {
            match reader.read().unwrap() {
                Read::Lines { lines, .. } => {
                    for line in lines {
                        let number: u64 = line.text[..7].parse().unwrap();
                        assert!(last.is_none_or(|last| last < number), "{number} after {last:?}");
                        assert_eq!(line.offset, number * 89);
                        last = Some(number);
                        read += 1;
                    }
                }
                Read::Gap(gap) => {
                    lost += gap.lost_bytes.unwrap();
                    gaps += 1;
                }
                Read::AtEnd => break,
            }
        }
    }
    assert!(gaps > 3 && read > 1000, "{gaps} gaps, {read} lines");
    assert_eq!(last, Some(19_999));
    // A gap ends mid-line, and the rest of that line is skipped.
    let missing = (20_000 - read) * 89;
    assert!((lost..lost + gaps * 89).contains(&missing), "{missing} bytes of lines, {lost} bytes");
}

#[test]
fn trim_by_copy_is_a_gap_of_unknown_size() {
    let fixture = Fixture::new();
    let mut file = fixture.write_service_log(1, "");
    let mut reader = fixture.follow();
    let text: String = (0..1000).map(|n| format!("{n:099}\n")).collect();
    file.write_all(text.as_bytes()).unwrap();
    assert_eq!(read_all(&mut reader).len(), 1000);
    let path = fixture.dir.path().join("logs/serve-1.1-0000000001.log");
    let open = OpenOptions::new().read(true).write(true).open(&path).unwrap();
    trim::copy_tail(&path, &open, 950).unwrap();
    file.write_all(b"on\n").unwrap();
    let output = read_all(&mut reader);
    assert_eq!((output[0].as_str(), output.len()), ("gap None", 11));
    assert_eq!(output[1], format!("1: {:099}", 991));
    assert_eq!(output[10], "1: on");
}

#[test]
fn pruned_attempts_are_a_gap() {
    let fixture = Fixture::new();
    fixture.write_service_log(1, "one\ntwo\n");
    let position = Position { attempt: 1, offset: 4 };
    let mut live = fixture.follow();
    assert_eq!(read_all(&mut live).len(), 2);
    for number in 2..20 {
        fixture.write_service_log(number, &format!("attempt {number}\n"));
    }
    let rest: Vec<String> = std::iter::once("gap None".to_owned())
        .chain((12..20).map(|number| format!("{number}: attempt {number}")))
        .collect();
    assert_eq!(read_all(&mut live), rest, "live reader");
    assert_eq!(read_all(&mut fixture.reader(position, true)), rest, "resumed reader");
    assert_eq!(read_all(&mut fixture.follow()), rest[1..], "a new reader sees no gap");
}

#[test]
fn partial_line_is_emitted_after_idle_polls() {
    let fixture = Fixture::new();
    let mut file = fixture.write_service_log(1, "prompt> ");
    let mut reader = fixture.follow();
    for _ in 1..PARTIAL_LINE_POLLS {
        assert_eq!(read_all(&mut reader), [""; 0]);
    }
    assert_eq!(read_all(&mut reader), ["1: prompt> "]);
    let position = reader.position();
    file.write_all(b"yes\nnext\n").unwrap();
    assert_eq!(read_all(&mut reader), ["1: yes continued", "1: next"]);
    assert_eq!(read_all(&mut fixture.reader(position, true)), ["1: yes continued", "1: next"]);
    // A partial line is held back while it keeps growing.
    file.write_all(b"a").unwrap();
    for _ in 0..3 * PARTIAL_LINE_POLLS {
        assert_eq!(read_all(&mut reader), [""; 0]);
        file.write_all(b"a").unwrap();
    }
    // A reader that is not following returns the partial line immediately.
    let output = read_all(&mut fixture.reader(Position::START, false));
    assert_eq!(
        output.last().unwrap(),
        &format!("1: {}", "a".repeat(1 + 3 * PARTIAL_LINE_POLLS as usize))
    );
}

#[test]
fn long_lines_are_cut_and_invalid_utf8_replaced() {
    let fixture = Fixture::new();
    let mut file = fixture.write_service_log(1, "");
    let mut reader = fixture.follow();
    file.write_all(&[b'x'; 100_000]).unwrap();
    let cut = format!("1: {} cut", "x".repeat(LINE_LIMIT_BYTES));
    assert_eq!(
        read_all(&mut reader),
        std::slice::from_ref(&cut),
        "long line should be emitted before its newline"
    );
    file.write_all(b"xx\nfine \xff\n").unwrap();
    assert_eq!(read_all(&mut reader), ["1: fine \u{fffd}"]);
    assert_eq!(
        read_all(&mut fixture.reader(Position::START, false)),
        [cut, "1: fine \u{fffd}".to_owned()]
    );
}

#[test]
fn non_following_reader_stops_at_initial_end() {
    let fixture = Fixture::new();
    let mut file = fixture.write_service_log(1, "one\n");
    let mut reader = fixture.reader(Position::START, false);
    file.write_all(b"two\n").unwrap();
    fixture.write_service_log(2, "three\n");
    assert_eq!(read_all(&mut reader), ["1: one"]);
    let empty = Fixture::new();
    let mut reader = empty.reader(Position::START, false);
    empty.write_service_log(1, "one\n");
    assert_eq!(read_all(&mut reader), [""; 0]);
}

#[test]
fn last_lines_spans_attempts_newest_first() {
    let fixture = Fixture::new();
    assert_eq!(
        fixture.tail_positions(10),
        [(Writer::Service, Position::START), (Writer::Migration, Position::START)]
    );
    fixture.write_service_log(1, "1\n2\n3\n");
    fixture.create_log(Writer::Migration, 2, 2, "b").write_all(b"m1\nm2\n").unwrap();
    fixture.write_service_log(3, "4\n\n6");
    let at = |attempt, offset| Position { attempt, offset };
    for (lines, service_position, migration_position) in [
        (0, at(3, 4), at(2, 6)),
        (1, at(3, 3), at(2, 6)),
        (2, at(3, 2), at(2, 6)),
        (3, at(3, 0), at(2, 6)),
        (4, at(3, 0), at(2, 3)),
        (5, at(3, 0), at(2, 0)),
        (6, at(1, 4), at(2, 0)),
        (9, at(1, 0), at(2, 0)),
    ] {
        let expected =
            [(Writer::Service, service_position), (Writer::Migration, migration_position)];
        assert_eq!(fixture.tail_positions(lines), expected, "{lines} lines");
    }
    let one = last_lines(
        fixture.dir.path(),
        &[Writer::Service],
        &Filter { attempt: Some(1), ..Filter::default() },
        Tail::Lines(2),
    );
    assert_eq!(one.unwrap(), [(Writer::Service, at(1, 2))]);
}
