//! Sends a packed release in chunks, and resumes after a lost connection.

use std::{
    fmt,
    fs::File,
    io,
    os::unix::fs::FileExt as _,
    time::{Duration, Instant},
};

use api::{Client, ClientError, v1::UploadRequest};
use model::StageProgress;
use sha2::{Digest as _, Sha256};
use tokio::time::sleep;

use super::local::scratch_failure;
use crate::{failure::Failure, render::ProgressMeter};

const MIN_CHUNK_BYTES: u64 = 16 << 10;
const MAX_CHUNK_BYTES: u64 = 2 << 20;
/// The chunk size grows until sending one takes this long. Larger chunks would delay the
/// connection's keepalives.
const CHUNK_TIME: Duration = Duration::from_millis(400);
/// How long to wait for a receiving host that is down while other agents answer.
const HOST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait while no agent answers.
const NETWORK_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

pub(super) enum SendError {
    /// The receiving host is unreachable. The caller may retry with another host.
    Unreachable(Failure),
    Final(Failure),
}

impl From<io::Error> for SendError {
    fn from(error: io::Error) -> Self {
        Self::Final(scratch_failure(error))
    }
}

/// The size of a finished upload.
pub(super) struct UploadSummary {
    bytes: u64,
    /// Bytes that the host already had from an earlier attempt.
    resumed_at: u64,
    /// The services in the request's `also` have the release too.
    pub(super) is_shared: bool,
}

impl fmt::Display for UploadSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let size = |bytes: u64| match bytes {
            ..1_000_000 => format!("{:.1} kB", bytes as f64 / 1e3),
            _ => format!("{:.1} MB", bytes as f64 / 1e6),
        };
        f.write_str(&size(self.bytes))?;
        match self.resumed_at {
            0 => Ok(()),
            at if at == self.bytes => f.write_str(", already on the host"),
            at => write!(f, ", resumed at {}", size(at)),
        }
    }
}

/// Returns when the host has verified the release. `request` names the service, release and host.
/// With `replicate`, other hosts fetch the chunks while they arrive.
pub(super) async fn send(
    client: &Client,
    parcel: &File,
    mut request: UploadRequest,
    replicate: bool,
) -> Result<UploadSummary, SendError> {
    let bytes = parcel.metadata()?.len();
    let (sha256, piece_hashes) = hash(parcel, bytes).await?;
    (request.bytes, request.sha256) = (bytes, sha256);
    let mut meter = ProgressMeter::begin();
    let mut last_response_at = Instant::now();
    // The first call has no data. It finds the offset to resume at, and measures the round trip.
    let mut chunk_bytes = 0;
    let mut round_trip = Duration::MAX;
    let mut resumed_at = None;

    loop {
        request.data = read(parcel, request.offset, chunk_bytes.min(bytes - request.offset))?;
        let send_hashes = replicate && chunk_bytes == 0;
        request.piece_hashes = if send_hashes { piece_hashes.clone() } else { Vec::new() };
        let began = Instant::now();
        let response = match client.upload(&request).await {
            Ok(response) => response,
            Err(error) => {
                meter.show_message("the upload was interrupted; reconnecting");
                wait_to_retry(client, error, last_response_at.elapsed()).await?;
                chunk_bytes = 0;
                continue;
            }
        };

        (last_response_at, request.offset) = (Instant::now(), response.offset.min(bytes));
        let resumed_at = *resumed_at.get_or_insert(request.offset);
        if response.complete {
            return Ok(UploadSummary { bytes, resumed_at, is_shared: response.shared });
        }
        round_trip = round_trip.min(began.elapsed());
        chunk_bytes = next_chunk_bytes(chunk_bytes, began.elapsed() - round_trip);
        if request.offset < bytes {
            meter.show(
                "uploaded",
                StageProgress { bytes_done: request.offset, bytes, ..Default::default() },
            );
        } else {
            meter.show_message(&format!("{} is unpacking the release", request.host));
        }
    }
}

async fn wait_to_retry(
    client: &Client,
    error: ClientError,
    down_for: Duration,
) -> Result<(), SendError> {
    if matches!(error, ClientError::Refused { .. }) {
        return Err(SendError::Final(error.into()));
    }
    let failure = Failure {
        next: Some("nothing was pushed: push again to resume the upload".into()),
        ..error.into()
    };
    if down_for > HOST_TIMEOUT && client.who_am_i().await.is_ok() {
        return Err(SendError::Unreachable(failure));
    }
    if down_for > NETWORK_TIMEOUT {
        return Err(SendError::Final(failure));
    }
    sleep(RETRY_PAUSE).await;
    Ok(())
}

fn next_chunk_bytes(last: u64, took: Duration) -> u64 {
    let next = match took {
        _ if took < CHUNK_TIME => last * 2,
        _ if took < 2 * CHUNK_TIME => last,
        _ => last / 2,
    };
    next.clamp(MIN_CHUNK_BYTES, MAX_CHUNK_BYTES)
}

fn read(file: &File, offset: u64, bytes: u64) -> io::Result<Vec<u8>> {
    let mut data = vec![0; bytes as usize];
    file.read_exact_at(&mut data, offset).map(|()| data)
}

/// Returns the SHA-256 of the file, and those of its pieces.
async fn hash(file: &File, bytes: u64) -> io::Result<(Vec<u8>, Vec<u8>)> {
    let mut whole = Sha256::new();
    let mut pieces = Vec::new();
    let piece_bytes = api::limits::piece_bytes(bytes);
    for offset in (0..bytes).step_by(piece_bytes as usize) {
        let piece = read(file, offset, piece_bytes.min(bytes - offset))?;
        whole.update(&piece);
        pieces.extend(Sha256::digest(&piece));
        // Lets the connection answer keepalives.
        tokio::task::yield_now().await;
    }
    Ok((whole.finalize().to_vec(), pieces))
}
