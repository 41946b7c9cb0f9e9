//! Where archives of releases lie, to be read from any byte on.

use async_trait::async_trait;
pub use bytes::Bytes;

use crate::{Fault, FaultKind, channel::Address};

/// Where a reader goes on that was cut off.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resume {
    /// The first byte that it has not read.
    pub from: u64,
    /// What told the archive from whatever else may lie there by now, if the server has a word for that.
    pub tag: Option<String>,
}

/// What an answer says before it brings the first byte.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Head {
    /// The first byte that comes: 0 where the server cannot begin further on.
    pub from: u64,
    /// Bytes of the whole archive, if that is said.
    pub length: Option<u64>,
    /// What tells the archive from another one at the same address, if there is a word for that.
    pub tag: Option<String>,
}

/// An archive that is being read.
#[derive(Debug)]
pub struct Opened<B = Box<dyn Body>> {
    /// What was said of it.
    pub head: Head,
    /// Its bytes.
    pub body: B,
}

impl<B: Body> Opened<B> {
    /// Erases the type of the body.
    #[must_use]
    pub fn boxed(self) -> Opened {
        Opened { head: self.head, body: Box::new(self.body) }
    }
}

/// The bytes of an archive, as they arrive. Dropped, it is not read any further.
#[async_trait]
pub trait Body: Send + 'static {
    /// The next ones; nothing after the last.
    async fn next(&mut self) -> Result<Option<Bytes>, Fault>;
}

/// Reads archives.
#[async_trait]
pub trait Origin: Send + Sync + 'static {
    /// Opens what lies at `address`, and goes on where it was cut off. Answers within seconds, or fails.
    async fn open(&self, address: &Address, resume: Option<&Resume>) -> Result<Opened, Fault>;
}

/// What a reader is told whose archive was replaced.
const REPLACED: &str = "it was replaced by something else while it was read: push what is there now";

impl Resume {
    /// The header of HTTP that asks for the rest.
    #[must_use]
    pub fn range(&self) -> String {
        format!("bytes={}-", self.from)
    }
}

impl Head {
    /// Reads the head of an answer over HTTP.
    ///
    /// # Errors
    /// Why it brings no archive and what to do, with how that is classified.
    pub fn read<'a>(
        status: u16,
        header: impl Fn(&'static str) -> Option<&'a str>,
    ) -> Result<Self, (FaultKind, String)> {
        let number = |text: &str| text.trim().parse::<u64>().ok();
        let tag = header("etag").or_else(|| header("last-modified")).map(str::to_owned);
        let (kind, words) = match status {
            200 => {
                return Ok(Self { from: 0, length: header("content-length").and_then(number), tag });
            }
            206 => {
                let range = header("content-range").and_then(|range| range.trim().strip_prefix("bytes "));
                let parts = range.and_then(|range| range.split_once('/'));
                let from = parts.and_then(|(part, _)| number(part.split_once('-')?.0));
                if let (Some(from), Some((_, length))) = (from, parts) {
                    return Ok(Self { from, length: number(length), tag });
                }
                (FaultKind::Transient, "it answered a part of something, and not which".to_owned())
            }
            300..400 => {
                let words = format!("it answered {status}: push the address that it sends others to");
                (FaultKind::Permanent, words)
            }
            401 | 403 => {
                let words = format!("it answered {status}: let the hosts read it, or correct the address");
                (FaultKind::Permanent, words)
            }
            404 | 410 => {
                let words = format!("it answered {status}: upload the archive, or correct the address");
                (FaultKind::Permanent, words)
            }
            412 | 416 => (FaultKind::Permanent, REPLACED.to_owned()),
            429 => (FaultKind::Throttled, "it answered 429".to_owned()),
            400..500 => (FaultKind::Permanent, format!("it answered {status}")),
            status => (FaultKind::Transient, format!("it answered {status}")),
        };
        Err((kind, words))
    }

    /// Whether what is read on is what was begun.
    ///
    /// # Errors
    /// Something else lies there by now.
    pub fn continues(&self, before: &Resume) -> Result<(), &'static str> {
        let differs = matches!((&self.tag, &before.tag), (Some(now), Some(before)) if now != before);
        if differs || before.from < self.from { Err(REPLACED) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(status: u16, headers: &[(&str, &'static str)]) -> Result<Head, (FaultKind, String)> {
        Head::read(status, |name| headers.iter().find(|(known, _)| *known == name).map(|(_, value)| *value))
    }

    #[test]
    fn an_answer_says_where_it_begins_and_how_long_the_whole_is() {
        let whole = head(200, &[("content-length", "10"), ("etag", "\"a\"")]).unwrap();
        assert_eq!(whole, Head { from: 0, length: Some(10), tag: Some("\"a\"".into()) });
        assert_eq!(head(200, &[]).unwrap(), Head::default());
        let part = head(206, &[("content-range", "bytes 4-9/10"), ("content-length", "6")]).unwrap();
        assert_eq!(part, Head { from: 4, length: Some(10), tag: None });
        assert_eq!(head(206, &[("content-range", "bytes 4-9/*")]).unwrap().length, None);
        assert_eq!(head(206, &[]).unwrap_err().0, FaultKind::Transient);
    }

    #[test]
    fn an_answer_without_an_archive_says_what_to_do() {
        for (status, kind, words) in [
            (302, FaultKind::Permanent, "push the address that it sends others to"),
            (403, FaultKind::Permanent, "let the hosts read it"),
            (404, FaultKind::Permanent, "upload the archive"),
            (412, FaultKind::Permanent, "something else"),
            (429, FaultKind::Throttled, "429"),
            (503, FaultKind::Transient, "503"),
        ] {
            let (found, said) = head(status, &[]).unwrap_err();
            assert!(found == kind && said.contains(words), "{status}: {found:?}, {said}");
        }
    }

    #[test]
    fn what_was_replaced_is_not_read_on() {
        let before = Resume { from: 5, tag: Some("\"a\"".into()) };
        let now = |from, tag: Option<&str>| Head { from, length: None, tag: tag.map(str::to_owned) };
        assert_eq!(before.range(), "bytes=5-");
        for (now, continues) in [
            (now(5, Some("\"a\"")), true),
            (now(0, Some("\"a\"")), true),
            (now(5, None), true),
            (now(5, Some("\"b\"")), false),
            (now(6, Some("\"a\"")), false),
        ] {
            assert_eq!(now.continues(&before).is_ok(), continues, "{now:?}");
        }
    }
}
