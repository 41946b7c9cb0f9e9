//! Lifecycle events of the demo service, one per line, in a file that all its processes share.
//!
//! Only the service writes them. Benchmarks subtract these times from a rollout's duration to get
//! the overhead.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::Path,
    str::FromStr,
    time::{Duration, SystemTime},
};

/// A lifecycle event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Moment {
    /// The process has started.
    Started,
    /// The service is listening.
    Listening,
    /// The service has received a stop signal.
    Signalled,
    /// Shutdown is complete, and the process is about to exit.
    Stopped,
}

/// The name of each event in the timeline file. "told" means that the service was told to stop.
const LABELS: [(Moment, &str); 4] = [
    (Moment::Started, "began"),
    (Moment::Listening, "listens"),
    (Moment::Signalled, "told"),
    (Moment::Stopped, "stopped"),
];

/// A timestamped event of one process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mark {
    pub at: SystemTime,
    pub host: String,
    pub moment: Moment,
}

impl Mark {
    /// Appends an event with the current time to `file`.
    pub fn write(file: &Path, host: &str, moment: Moment) -> io::Result<()> {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let label = LABELS.iter().find_map(|(known, label)| (*known == moment).then_some(*label));
        let line = format!("{} {host} {}\n", now.as_micros(), label.unwrap_or_default());
        // One write, so that lines of different processes do not mix.
        File::options().create(true).append(true).open(file)?.write_all(line.as_bytes())
    }

    /// Reads all events in the order in which they were written. A missing file has no events.
    pub fn read(file: &Path) -> io::Result<Vec<Self>> {
        match fs::read_to_string(file) {
            Ok(text) => text.lines().map(str::parse).collect(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }
}

impl FromStr for Mark {
    type Err = io::Error;

    fn from_str(line: &str) -> io::Result<Self> {
        let malformed = || {
            io::Error::new(io::ErrorKind::InvalidData, format!("invalid timeline event {line:?}"))
        };
        let mut fields = line.split(' ');
        let micros = fields.next().and_then(|field| field.parse().ok()).ok_or_else(malformed)?;
        let host = fields.next().ok_or_else(malformed)?.to_owned();
        let label = fields.next().ok_or_else(malformed)?;
        let moment = LABELS.iter().find_map(|(moment, known)| (*known == label).then_some(*moment));
        let at = SystemTime::UNIX_EPOCH + Duration::from_micros(micros);
        Ok(Self { at, host, moment: moment.ok_or_else(malformed)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_keeps_order_and_rejects_invalid_lines() {
        let dir = tempfile::TempDir::new().unwrap();
        let file = dir.path().join("timeline");
        assert_eq!(Mark::read(&file).unwrap(), []);
        for (moment, _) in LABELS {
            Mark::write(&file, "h1", moment).unwrap();
        }
        let marks = Mark::read(&file).unwrap();
        assert!(marks.iter().map(|mark| mark.moment).eq(LABELS.map(|(moment, _)| moment)));
        assert!(marks.is_sorted_by_key(|mark| mark.at));
        fs::write(&file, "1 h1 sleeps\n").unwrap();
        assert!(Mark::read(&file).is_err());
    }
}
