//! A channel in a local file.

use std::{
    io::{ErrorKind, Read},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use ports::{
    Channel, Fault, FaultKind,
    channel::{Content, LIMIT_BYTES, Poll},
};

/// A channel in a local file. Each poll reads the whole file, so no ETag is needed.
#[derive(Debug, Clone)]
pub struct File {
    path: PathBuf,
    /// Set during a read, so that reads do not pile up on a hung file system.
    reading: Arc<AtomicBool>,
}

impl File {
    #[must_use]
    pub fn new(path: &Path) -> Self {
        Self { path: path.to_owned(), reading: Arc::default() }
    }
}

/// Clears the `reading` flag on drop.
struct ReadGuard(Arc<AtomicBool>);

impl Drop for ReadGuard {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

#[ports::async_trait]
impl Channel for File {
    async fn poll(&self, _: Option<&str>) -> Result<Poll, Fault> {
        let path = self.path.clone();
        let attempted = format!("read {}", path.display());
        if self.reading.swap(true, Ordering::AcqRel) {
            let why = std::io::Error::other("the previous read has not finished");
            return Err(Fault::new(FaultKind::Transient, attempted, why));
        }
        let guard = ReadGuard(self.reading.clone());
        let read = tokio::task::spawn_blocking(move || {
            let _guard = guard;
            // Opening or reading a pipe or device can block forever.
            if !path.metadata()?.is_file() {
                return Err(std::io::Error::other("it is not a regular file"));
            }
            let mut bytes = Vec::new();
            std::fs::File::open(path)?.take(LIMIT_BYTES as u64 + 1).read_to_end(&mut bytes)?;
            Ok(bytes)
        });
        match read.await {
            Ok(Ok(bytes)) => Ok(Poll::Content(Content { bytes, tag: None })),
            Ok(Err(error)) if error.kind() == ErrorKind::NotFound => Ok(Poll::NotFound),
            Ok(Err(error)) => Err(Fault::new(FaultKind::Transient, attempted, error)),
            Err(join_error) => Err(Fault::new(FaultKind::Transient, attempted, join_error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn poll_returns_file_content() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("web");
        let channel = File::new(&path);
        assert_eq!(channel.poll(None).await.unwrap(), Poll::NotFound);
        std::fs::write(&path, "/a\n").unwrap();
        let content = |bytes: &[u8]| Poll::Content(Content { bytes: bytes.to_vec(), tag: None });
        assert_eq!(channel.poll(None).await.unwrap(), content(b"/a\n"));
        let long = vec![b'a'; LIMIT_BYTES + 10];
        std::fs::write(&path, &long).unwrap();
        assert_eq!(channel.poll(None).await.unwrap(), content(&long[..=LIMIT_BYTES]));
        assert!(File::new(folder.path()).poll(None).await.is_err(), "a directory is an error");
    }

    #[tokio::test]
    async fn poll_fails_while_previous_read_is_pending() {
        let channel = File::new(Path::new("/nonexistent"));
        channel.reading.store(true, Ordering::Release);
        let fault = channel.poll(None).await.unwrap_err();
        assert!(ports::fault::Chain(&fault).to_string().contains("has not finished"));
        channel.reading.store(false, Ordering::Release);
        assert_eq!(channel.poll(None).await.unwrap(), Poll::NotFound);
        assert_eq!(
            channel.poll(None).await.unwrap(),
            Poll::NotFound,
            "a finished read does not block the next"
        );
    }
}
