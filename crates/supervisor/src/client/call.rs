//! One request over one connection.

use std::{
    io,
    path::{Path, PathBuf},
};

use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::UnixStream,
};

use crate::{
    protocol::{Hello, KeeperReply, KeeperRequest, LINE_LIMIT_BYTES, VERSION, Welcome},
    socket::SocketPath,
};

#[derive(Debug)]
pub(super) enum CallError {
    /// The keeper exited or was not running. A retry may succeed.
    Transient(io::Error),
    /// A retry cannot succeed.
    Permanent(io::Error),
}

/// Connects to the keeper that listens in `dir`.
pub(super) async fn connect(dir: &Path) -> io::Result<UnixStream> {
    let socket = SocketPath::new(dir)?;
    UnixStream::connect(socket.path()).await
}

/// Sends one request. Returns the path of the keeper's executable, and the reply.
pub(super) async fn exchange(
    stream: UnixStream,
    request: &KeeperRequest,
    log_limit_bytes: u64,
) -> Result<(PathBuf, KeeperReply), CallError> {
    let (read, mut write) = stream.into_split();
    let mut read = BufReader::new(read);
    let mut lines = encode_line(&Hello { version: VERSION, log_limit_bytes })?;
    lines.extend(encode_line(request)?);
    write.write_all(&lines).await.map_err(CallError::Transient)?;
    let program = match read_message(&mut read).await? {
        Welcome::Ready { program, .. } => program,
        Welcome::Refused { offered, supported } => {
            let problem =
                format!("the supervisor speaks version {supported}, this program speaks {offered}");
            return Err(CallError::Permanent(io::Error::new(io::ErrorKind::Unsupported, problem)));
        }
    };
    Ok((program, read_message(&mut read).await?))
}

fn encode_line(message: &impl serde::Serialize) -> Result<Vec<u8>, CallError> {
    let mut line = serde_json::to_vec(message).map_err(|e| CallError::Permanent(e.into()))?;
    line.push(b'\n');
    if line.len() as u64 > LINE_LIMIT_BYTES {
        return Err(CallError::Permanent(io::Error::new(
            io::ErrorKind::InvalidInput,
            "the request is too long",
        )));
    }
    Ok(line)
}

async fn read_message<T: serde::de::DeserializeOwned>(
    read: &mut (impl AsyncBufReadExt + Unpin),
) -> Result<T, CallError> {
    let mut line = Vec::new();
    read.take(LINE_LIMIT_BYTES).read_until(b'\n', &mut line).await.map_err(CallError::Transient)?;
    if !line.ends_with(b"\n") {
        return Err(CallError::Transient(io::Error::new(
            io::ErrorKind::UnexpectedEof,
            "the supervisor closed the connection",
        )));
    }
    serde_json::from_slice(&line).map_err(|e| CallError::Permanent(e.into()))
}
