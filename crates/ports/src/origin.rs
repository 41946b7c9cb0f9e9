//! Resumable downloads of release archives.

use async_trait::async_trait;
pub use bytes::Bytes;

use crate::{Fault, FaultKind, channel::Address};

/// The position at which to resume an interrupted download.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resume {
    /// The offset of the first unread byte.
    pub from: u64,
    /// The archive's version tag when the download began, if the server provided one.
    pub tag: Option<String>,
}

/// The metadata of a response.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Head {
    /// The offset of the body's first byte. 0 if the server does not support ranges.
    pub from: u64,
    /// The size of the whole archive in bytes, if reported.
    pub length: Option<u64>,
    /// The version tag that distinguishes archives at the same address, if the server provides
    /// one.
    pub tag: Option<String>,
    /// The `Content-Encoding` header. The body is never decoded, because servers also set this
    /// header on files that are stored compressed.
    pub encoding: Option<String>,
}

/// An archive that is being read.
#[derive(Debug)]
pub struct OpenArchive<B = Box<dyn Body>> {
    pub head: Head,
    pub body: B,
}

impl<B: Body> OpenArchive<B> {
    /// Erases the type of the body.
    #[must_use]
    pub fn boxed(self) -> OpenArchive {
        OpenArchive { head: self.head, body: Box::new(self.body) }
    }
}

/// The byte stream of an archive. Dropping it cancels the download.
#[async_trait]
pub trait Body: Send + 'static {
    /// The next chunk, or `None` at the end.
    async fn next(&mut self) -> Result<Option<Bytes>, Fault>;
}

/// Reads archives.
#[async_trait]
pub trait Origin: Send + Sync + 'static {
    /// Opens the archive at `address`, from `resume` if given. Returns or fails within a minute.
    async fn open(&self, address: &Address, resume: Option<&Resume>) -> Result<OpenArchive, Fault>;
}

/// The error for an archive that changed during its download.
pub const REPLACED: &str = "it was replaced during the download: push the current archive";

impl Resume {
    /// The value of the HTTP `Range` header that requests the rest.
    #[must_use]
    pub fn range(&self) -> String {
        format!("bytes={}-", self.from)
    }
}

impl Head {
    /// Parses the status and headers of an HTTP response.
    ///
    /// # Errors
    /// The response carries no archive. The error has the fault's kind, and a message with the
    /// cause and the fix.
    pub fn read<'a>(
        status: u16,
        header: impl Fn(&'static str) -> Option<&'a str>,
    ) -> Result<Self, (FaultKind, String)> {
        let number = |text: &str| text.trim().parse::<u64>().ok();
        let tag = header("etag").or_else(|| header("last-modified")).map(str::to_owned);
        let encoding = header("content-encoding")
            .filter(|encoding| *encoding != "identity")
            .map(str::to_owned);
        let (kind, message) = match status {
            200 => {
                return Ok(Self {
                    from: 0,
                    length: header("content-length").and_then(number),
                    tag,
                    encoding,
                });
            }
            206 => {
                let range =
                    header("content-range").and_then(|range| range.trim().strip_prefix("bytes "));
                let parts = range.and_then(|range| range.split_once('/'));
                let from = parts.and_then(|(part, _)| number(part.split_once('-')?.0));
                if let (Some(from), Some((_, length))) = (from, parts) {
                    return Ok(Self { from, length: number(length), tag, encoding });
                }
                (
                    FaultKind::Transient,
                    "it answered 206 without a valid Content-Range header".to_owned(),
                )
            }
            300..400 => {
                let message = format!(
                    "it answered {status}, a redirect that cannot be followed: correct the address"
                );
                (FaultKind::Permanent, message)
            }
            401 | 403 => {
                let message = format!(
                    "it answered {status}: give the hosts read access, or correct the address"
                );
                (FaultKind::Permanent, message)
            }
            404 | 410 => {
                let message =
                    format!("it answered {status}: upload the archive, or correct the address");
                (FaultKind::Permanent, message)
            }
            412 | 416 => (FaultKind::Permanent, REPLACED.to_owned()),
            429 => (FaultKind::Throttled, "it answered 429".to_owned()),
            400..500 => (FaultKind::Permanent, format!("it answered {status}")),
            status => (FaultKind::Transient, format!("it answered {status}")),
        };
        Err((kind, message))
    }

    /// Checks that this response can continue a download that began with `first`, after `read`
    /// bytes. Tags are not compared, because they differ between mirrors. The digest detects
    /// changed content.
    ///
    /// # Errors
    /// The archive has been replaced.
    pub fn continues(&self, first: &Self, read: u64) -> Result<(), &'static str> {
        let is_resized =
            self.length.zip(first.length).is_some_and(|(current, before)| current != before);
        if is_resized || read < self.from { Err(REPLACED) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(status: u16, headers: &[(&str, &'static str)]) -> Result<Head, (FaultKind, String)> {
        Head::read(status, |name| {
            headers.iter().find(|(known, _)| *known == name).map(|(_, value)| *value)
        })
    }

    #[test]
    fn response_gives_offset_and_total_length() {
        let whole = head(200, &[("content-length", "10"), ("etag", "\"a\"")]).unwrap();
        assert_eq!(
            whole,
            Head { from: 0, length: Some(10), tag: Some("\"a\"".into()), encoding: None }
        );
        assert_eq!(
            head(200, &[("content-encoding", "br")]).unwrap().encoding.as_deref(),
            Some("br")
        );
        assert_eq!(head(200, &[]).unwrap(), Head::default());
        let part =
            head(206, &[("content-range", "bytes 4-9/10"), ("content-length", "6")]).unwrap();
        assert_eq!(part, Head { from: 4, length: Some(10), ..Head::default() });
        assert_eq!(head(206, &[("content-range", "bytes 4-9/*")]).unwrap().length, None);
        assert_eq!(head(206, &[]).unwrap_err().0, FaultKind::Transient);
    }

    #[test]
    fn error_response_has_a_hint() {
        for (status, kind, message) in [
            (302, FaultKind::Permanent, "cannot be followed: correct the address"),
            (403, FaultKind::Permanent, "give the hosts read access"),
            (404, FaultKind::Permanent, "upload the archive"),
            (412, FaultKind::Permanent, "replaced"),
            (429, FaultKind::Throttled, "429"),
            (503, FaultKind::Transient, "503"),
        ] {
            let (found, text) = head(status, &[]).unwrap_err();
            assert!(found == kind && text.contains(message), "{status}: {found:?}, {text}");
        }
    }

    #[test]
    fn replaced_archive_is_not_resumed() {
        let head = |from, length, tag: &str| Head {
            from,
            length,
            tag: Some(tag.to_owned()),
            encoding: None,
        };
        assert_eq!(Resume { from: 5, tag: None }.range(), "bytes=5-");
        for (current, continues) in [
            (head(5, Some(9), "a"), true),
            (head(0, Some(9), "b"), true),
            (head(5, None, "a"), true),
            (head(0, Some(8), "b"), false),
            (head(6, Some(9), "a"), false),
        ] {
            assert_eq!(
                current.continues(&head(0, Some(9), "a"), 5).is_ok(),
                continues,
                "{current:?}"
            );
        }
    }
}
