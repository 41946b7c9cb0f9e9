//! The backup file format: three lines of JSON with a header, the replicated state, and a checksum
//! of both.
//!
//! Backups must stay readable by later versions: never rename a field, and make new fields
//! optional.

use std::net::SocketAddr;

use model::{
    ClusterId, HostId, Revision,
    fleet::{Fleet, SUPPORTED_LEVEL, since},
    time::WallTime,
};
use raft::{Checksum, NodeId};
use serde::{Deserialize, Serialize};

/// The format that this build writes, and the newest that it reads.
const FORMAT: u32 = 2;
/// The first format that ends with a checksum line.
const FIRST_FORMAT_WITH_TRAILER: u32 = 2;

/// The header: the first line of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BackupHeader {
    /// The version of the file format.
    pub(crate) format: u32,
    /// The cluster's name in the configuration.
    pub(crate) name: String,
    pub(crate) cluster: ClusterId,
    /// The last revision included.
    pub(crate) revision: Revision,
    /// For display only.
    pub(crate) taken_at: WallTime,
    /// The host whose agent took the backup.
    pub(crate) taken_by: HostId,
    pub(crate) voters: Vec<Voter>,
    /// The reason the backup may lack the latest changes.
    #[serde(default)]
    pub(crate) stale: Option<String>,
    /// Size of the second line, in bytes.
    pub(crate) state_bytes: usize,
    /// Checksum of the second line: 64-bit FNV-1a, in hexadecimal.
    pub(crate) state_checksum: String,
}

/// A voter at the time of the backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Voter {
    pub(crate) node: NodeId,
    pub(crate) address: SocketAddr,
}

/// A parsed backup.
#[derive(Debug)]
pub(crate) struct Backup {
    pub(crate) header: BackupHeader,
    /// The replicated state.
    pub(crate) fleet: Fleet,
}

impl Backup {
    /// A backup without any state. Its fleet level is high enough for the new cluster to adopt the
    /// hosts' services.
    pub(crate) fn empty(name: &str, cluster: ClusterId, taken_by: HostId) -> Self {
        let header = BackupHeader {
            format: FORMAT,
            name: name.to_owned(),
            cluster,
            revision: Revision::default(),
            taken_at: WallTime(0),
            taken_by,
            voters: Vec::new(),
            stale: None,
            state_bytes: 0,
            state_checksum: String::new(),
        };
        let mut fleet = Fleet::default();
        fleet.level = since::ADOPTION;
        Self { header, fleet }
    }
}

/// The last line.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Trailer {
    /// The checksum of the preceding lines.
    checksum: String,
}

/// The reason a file cannot be read as a backup.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error("read the backup: the file is empty")]
    Empty,
    #[error(
        "read the backup: the file has {bytes} bytes, but a backup has at most {limit}; check that it is the right file"
    )]
    TooLarge { bytes: usize, limit: usize },
    #[error("read the backup: its first line is not a backup header")]
    InvalidHeader(#[source] serde_json::Error),
    #[error(
        "read the backup: it has format {0}, but this agent supports up to {FORMAT}; use an agent of a newer version"
    )]
    NewerFormat(u32),
    #[error("read the backup: it is truncated after {0} bytes; use another copy")]
    Truncated(usize),
    #[error(
        "read the backup: it is corrupt: the checksum of its {part} is {sum}, expected {written}; use another copy"
    )]
    Corrupt {
        part: &'static str,
        /// The actual checksum.
        sum: String,
        /// The checksum recorded in the file.
        written: String,
    },
    #[error("read the backup: its last line is not a valid checksum; use another copy")]
    BadTrailer,
    /// The header and the state come from different backups.
    #[error(
        "read the backup: its header has revision {header}, but its state has revision {state}, so they come from different backups; use another copy"
    )]
    RevisionMismatch { header: Revision, state: Revision },
    /// The state contains data that this version cannot parse.
    #[error("parse the state in the backup (use the agent version that wrote it)")]
    State(#[source] serde_json::Error),
    /// The fleet level enables behaviour that this version lacks.
    #[error(
        "read the backup: its fleet level is {0}, but this agent supports up to {SUPPORTED_LEVEL}; use an agent of a newer version"
    )]
    Level(u32),
}

/// The reason a backup cannot be written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WriteError {
    /// [`read`] would reject the file.
    #[error(
        "back up the cluster: the backup would take {bytes} bytes, and a backup of more than {limit} cannot be restored"
    )]
    TooLarge { bytes: usize, limit: usize },
    /// Serialization failed, which no valid state causes.
    #[error("back up the cluster: serialize its state")]
    State(#[from] serde_json::Error),
}

/// Serializes a backup, filling in the header's format, state size and state checksum.
///
/// Fails if the file would be too large to restore.
pub(crate) fn write(header: &BackupHeader, fleet: &Fleet) -> Result<Vec<u8>, WriteError> {
    write_within(api::BACKUP_LIMIT_BYTES, header, fleet)
}

fn write_within(limit: usize, header: &BackupHeader, fleet: &Fleet) -> Result<Vec<u8>, WriteError> {
    let state = model::output::redact(&serde_json::to_string(fleet)?).into_owned().into_bytes();
    let state_checksum = Checksum::of(&state).to_string();
    let header =
        BackupHeader { format: FORMAT, state_bytes: state.len(), state_checksum, ..header.clone() };
    let mut file = serde_json::to_vec(&header)?;
    file.push(b'\n');
    file.extend(state);
    file.push(b'\n');
    let trailer = Trailer { checksum: Checksum::of(&file).to_string() };
    serde_json::to_writer(&mut file, &trailer)?;
    file.push(b'\n');
    if limit < file.len() {
        return Err(WriteError::TooLarge { bytes: file.len(), limit });
    }
    Ok(file)
}

/// Parses and verifies a backup.
pub(crate) fn read(file: &[u8]) -> Result<Backup, ReadError> {
    #[derive(Deserialize)]
    struct Format {
        format: u32,
    }
    let bytes = file.len();
    let limit = api::BACKUP_LIMIT_BYTES;
    if limit < bytes {
        return Err(ReadError::TooLarge { bytes, limit });
    }
    if file.trim_ascii().is_empty() {
        return Err(ReadError::Empty);
    }
    let (first, rest) = split_line(file);
    let (state, last) = split_line(rest);
    let trailer = serde_json::from_slice::<Trailer>(last);
    // Verify the checksum before trusting any field.
    if let Ok(Trailer { checksum: written }) = &trailer {
        verify_checksum("first two lines", &file[..bytes - last.len()], written)?;
    }
    let header_error = |error: serde_json::Error| {
        if error.is_eof() { ReadError::Truncated(bytes) } else { ReadError::InvalidHeader(error) }
    };
    let Format { format } = serde_json::from_slice(first).map_err(header_error)?;
    if format > FORMAT {
        return Err(ReadError::NewerFormat(format));
    }
    let header: BackupHeader = serde_json::from_slice(first).map_err(header_error)?;
    let state = state.trim_ascii();
    if state.len() < header.state_bytes {
        return Err(ReadError::Truncated(bytes));
    }
    verify_checksum("second line", state, &header.state_checksum)?;
    match trailer {
        Err(error) if format >= FIRST_FORMAT_WITH_TRAILER && error.is_eof() => {
            return Err(ReadError::Truncated(bytes));
        }
        Err(_) if format >= FIRST_FORMAT_WITH_TRAILER || !last.trim_ascii().is_empty() => {
            return Err(ReadError::BadTrailer);
        }
        Ok(_) | Err(_) => {}
    }
    let fleet: Fleet = serde_json::from_slice(state).map_err(ReadError::State)?;
    if header.revision != fleet.revision {
        return Err(ReadError::RevisionMismatch { header: header.revision, state: fleet.revision });
    }
    if fleet.level > SUPPORTED_LEVEL {
        return Err(ReadError::Level(fleet.level));
    }
    Ok(Backup { header, fleet })
}

/// Splits off the first line.
fn split_line(file: &[u8]) -> (&[u8], &[u8]) {
    let newline = file.iter().position(|&byte| byte == b'\n');
    newline.map_or((file, &[]), |at| (&file[..at], &file[at + 1..]))
}

fn verify_checksum(part: &'static str, bytes: &[u8], written: &str) -> Result<(), ReadError> {
    let sum = Checksum::of(bytes).to_string();
    if sum == written {
        Ok(())
    } else {
        Err(ReadError::Corrupt { part, sum, written: written.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A backup in format 1.
    const GOLDEN_V1: &str = include_str!("golden.backup");
    /// A backup in format 2, which adds the checksum line.
    const GOLDEN_V2: &str = include_str!("golden2.backup");

    #[test]
    fn every_format_is_readable_and_the_output_is_stable() {
        for golden in [GOLDEN_V1, GOLDEN_V2] {
            let Backup { header, fleet } = read(golden.as_bytes()).unwrap();
            assert_eq!(
                (header.cluster.as_str(), header.revision, header.voters.len()),
                ("c1-x", Revision(7), 1)
            );
            assert_eq!(write(&header, &fleet).unwrap(), GOLDEN_V2.as_bytes());
        }
    }

    #[track_caller]
    fn assert_rejected(file: &[u8], expected: &str) {
        let error = read(file).expect_err("the file must be rejected").to_string();
        assert!(error.contains(expected), "{expected:?} is not in {error:?}");
    }

    #[test]
    fn truncation_is_detected_at_every_length() {
        assert_rejected(b"", "the file is empty");
        for length in 1..GOLDEN_V2.len() - 1 {
            assert_rejected(
                &GOLDEN_V2.as_bytes()[..length],
                &format!("truncated after {length} bytes"),
            );
        }
        for length in 1..GOLDEN_V1.len() - 1 {
            assert_rejected(
                &GOLDEN_V1.as_bytes()[..length],
                &format!("truncated after {length} bytes"),
            );
        }
    }

    #[test]
    fn every_flipped_bit_is_detected() {
        for (at, bit) in (0..GOLDEN_V2.len()).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
            let mut file = GOLDEN_V2.as_bytes().to_vec();
            file[at] ^= 1 << bit;
            let read = read(&file);
            // Trailing whitespace is not significant.
            assert!(read.is_err() || at == GOLDEN_V2.len() - 1, "bit {bit} of byte {at}");
        }
        assert_rejected(
            GOLDEN_V2.replacen("\"h1\"", "\"h2\"", 1).as_bytes(),
            "the checksum of its first two lines is",
        );
        assert_rejected(
            GOLDEN_V1.replacen("\"services\":{}", "\"services\":[]", 1).as_bytes(),
            "of its second line is",
        );
        assert_rejected(
            GOLDEN_V2.replacen("checksum\":\"3", "checksum\";\"3", 1).as_bytes(),
            "its last line is not",
        );
    }

    #[test]
    fn foreign_newer_and_mixed_files_are_rejected() {
        assert_rejected(b"root:x:0:0::/root:/bin/sh\n", "its first line is not a backup header");
        assert_rejected(b"{\"format\":3,\"name\":\"demo\"}\n", "it has format 3");
        let Backup { header, fleet: mut later } = read(GOLDEN_V2.as_bytes()).unwrap();
        later.revision = Revision(9);
        assert_rejected(
            &write(&header, &later).unwrap(),
            "has revision 7, but its state has revision 9",
        );
        let later = write(&BackupHeader { revision: Revision(9), ..header }, &later).unwrap();
        let later = String::from_utf8(later).unwrap();
        let [old_lines, new_lines] =
            [GOLDEN_V2, &later].map(|file| file.lines().collect::<Vec<_>>());
        for mixed in [
            [old_lines[0], new_lines[1], new_lines[2]],
            [old_lines[0], new_lines[1], old_lines[2]],
            [new_lines[0], new_lines[1], old_lines[2]],
        ] {
            assert_rejected((mixed.join("\n") + "\n").as_bytes(), "it is corrupt");
        }
    }

    #[test]
    fn a_backup_too_large_to_restore_is_not_written() {
        let Backup { header, fleet } = read(GOLDEN_V2.as_bytes()).unwrap();
        let bytes = GOLDEN_V2.len();
        assert!(write_within(bytes, &header, &fleet).is_ok());
        let error = write_within(bytes - 1, &header, &fleet).unwrap_err().to_string();
        assert!(
            error.contains(&format!(
                "would take {bytes} bytes, and a backup of more than {}",
                bytes - 1
            )),
            "{error}"
        );
        let long = vec![b' '; api::BACKUP_LIMIT_BYTES + 1];
        assert_rejected(&long, "a backup has at most");
    }
}
