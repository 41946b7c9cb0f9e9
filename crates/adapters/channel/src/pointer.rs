//! Parses a channel's content: a pointer to a release.

use std::collections::BTreeMap;

use model::{fleet::Provenance, text::DecodeError};
use ports::{channel::LIMIT_BYTES, format::hex};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use sha2::{Digest, Sha256};

/// The length limits are the same as for a push.
const SOURCE_LIMIT_BYTES: usize = 4096;
const PROVENANCE_LIMIT_BYTES: usize = 512;

/// The source and provenance of the release to deploy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pointer {
    /// The release's location, in the form that `push` accepts.
    pub source: String,
    pub provenance: Provenance,
}

/// The reason why a channel's content is not a valid pointer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidPointer {
    #[error("it is longer than {LIMIT_BYTES} bytes; it must name only one release")]
    TooLong,
    #[error("it is empty; put a store path in it, or JSON with \"path\"")]
    Empty,
    /// The text encoding is not recognised.
    #[error("it {0}")]
    Encoding(DecodeError),
    #[error(
        "it has more than one line and is not JSON; put one store path in it, or JSON with \"path\""
    )]
    MultipleLines,
    /// The JSON is malformed or has the wrong shape.
    #[error("its JSON cannot be read: {0}")]
    Json(String),
    #[error(
        "it looks like the output of `nix build --json`, but does not list exactly one package with an output \"out\""
    )]
    NotOnePackage,
    #[error("its path must be one line of at most {SOURCE_LIMIT_BYTES} bytes")]
    Path,
}

/// The JSON form. Only `path` is validated. The other fields are labels, and unknown keys are
/// ignored.
#[derive(Deserialize)]
struct JsonPointer {
    path: String,
    #[serde(default, deserialize_with = "label")]
    git_rev: String,
    #[serde(default, deserialize_with = "label")]
    run: String,
    #[serde(default, deserialize_with = "label")]
    author: String,
}

/// Converts any JSON value to one truncated line. Scripts write `null` for unknown values, and
/// numbers for run ids.
fn label<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    let mut text = match Value::deserialize(from)? {
        Value::Null => String::new(),
        Value::String(text) => text.replace(char::is_control, " ").trim().to_owned(),
        other => other.to_string().replace(char::is_control, " "),
    };
    text.truncate(text.floor_char_boundary(PROVENANCE_LIMIT_BYTES));
    Ok(text)
}

/// The relevant part of one package in the output of `nix build --json`.
#[derive(Deserialize)]
struct NixBuildResult {
    outputs: BTreeMap<String, String>,
}

impl Pointer {
    /// Parses a single path, a JSON pointer object, or the output of `nix build --json`.
    ///
    /// # Errors
    /// See [`InvalidPointer`].
    pub fn read(content: &[u8]) -> Result<Self, InvalidPointer> {
        if content.len() > LIMIT_BYTES {
            return Err(InvalidPointer::TooLong);
        }
        let text = model::text::decode(content).map_err(InvalidPointer::Encoding)?;
        let text = text.trim();
        if text.is_empty() {
            return Err(InvalidPointer::Empty);
        }
        let unreadable = |error: serde_json::Error| InvalidPointer::Json(error.to_string());
        let pointer = if text.starts_with('{') {
            let JsonPointer { path, git_rev, run, author } =
                serde_json::from_str(text).map_err(unreadable)?;
            Self {
                source: path,
                provenance: Provenance { git_rev, ci_run: run, author, subject: String::new() },
            }
        } else if text.starts_with('[') {
            let built: Vec<NixBuildResult> = serde_json::from_str(text).map_err(unreadable)?;
            let [NixBuildResult { outputs }] = built.as_slice() else {
                return Err(InvalidPointer::NotOnePackage);
            };
            let source = outputs.get("out").ok_or(InvalidPointer::NotOnePackage)?.clone();
            Self { source, provenance: Provenance::default() }
        } else if text.contains('\n') {
            return Err(InvalidPointer::MultipleLines);
        } else {
            Self { source: text.to_owned(), provenance: Provenance::default() }
        };
        if pointer.source.is_empty() {
            return Err(InvalidPointer::Empty);
        }
        if pointer.source.len() > SOURCE_LIMIT_BYTES || pointer.source.contains(char::is_control) {
            return Err(InvalidPointer::Path);
        }
        Ok(pointer)
    }
}

/// A fingerprint of a channel's content, ignoring leading and trailing whitespace.
#[must_use]
pub fn fingerprint(content: &[u8]) -> String {
    hex(&Sha256::digest(content.trim_ascii()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_path_is_rejected() {
        assert_eq!(Pointer::read(br#"{"path": ""}"#), Err(InvalidPointer::Empty));
    }

    #[test]
    fn fuzzed_pointers_are_rejected_or_within_limits() {
        let json =
            r#"{"path": "/nix/store/a-b", "git_rev": "ü\u001b", "run": [7], "author": null}"#;
        let utf16: Vec<u8> =
            "\u{feff}/srv/1\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        let seeds = [
            json.as_bytes(),
            b"s3://b/k.tar.zst\n",
            br#"[{"outputs": {"out": "/a"}}]"#,
            br#"{"path": "a"}"#,
            &utf16,
        ];
        ports::fuzz::Fuzzer::run(5000, |fuzzer| {
            let seed = fuzzer.pick(&seeds);
            let Ok(Pointer { source, provenance }) = Pointer::read(&fuzzer.mutate(seed)) else {
                return;
            };
            assert!((1..=SOURCE_LIMIT_BYTES).contains(&source.len()), "{source:?}");
            let labels = [provenance.git_rev, provenance.ci_run, provenance.author];
            assert!(labels.iter().all(|label| label.len() <= PROVENANCE_LIMIT_BYTES));
            assert!(!(source + &labels.concat()).contains(char::is_control));
        });
    }

    const PATH: &str = "/nix/store/mxgjd2a4zyan9szh09sv6kyxp21zyv6h-web-1.2";

    #[test]
    fn parses_plain_path() {
        for content in [PATH.to_owned(), format!("{PATH}\n"), format!("  {PATH}\r\n\n")] {
            let pointer = Pointer::read(content.as_bytes()).unwrap();
            assert_eq!(
                (pointer.source.as_str(), pointer.provenance.is_empty()),
                (PATH, true),
                "{content:?}"
            );
        }
    }

    #[test]
    fn parses_json_with_provenance() {
        let content = format!(
            r#"{{"path": "{PATH}", "git_rev": "1a2b", "run": "https://ci/7", "author": "ann"}}"#
        );
        let Pointer { source, provenance } = Pointer::read(content.as_bytes()).unwrap();
        assert_eq!(
            (source.as_str(), provenance.to_string().as_str()),
            (PATH, "git 1a2b by ann, https://ci/7")
        );
        let content = format!(r#"{{"path": "{PATH}"}}"#);
        assert!(Pointer::read(content.as_bytes()).unwrap().provenance.is_empty());
    }

    #[test]
    fn accepts_utf16_bom_and_crlf() {
        let content = format!("{{\"path\": \"{PATH}\",\r\n \"author\": null, \"run\": null}}\r\n");
        let with_bom = format!("\u{feff}{content}");
        let utf16: Vec<u8> = with_bom.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for content in [
            content.as_bytes(),
            with_bom.as_bytes(),
            &utf16,
            format!("\u{feff}{PATH}\n").as_bytes(),
        ] {
            let Pointer { source, provenance } = Pointer::read(content).unwrap();
            assert_eq!((source.as_str(), provenance.is_empty()), (PATH, true), "{content:x?}");
        }
    }

    #[test]
    fn parses_nix_build_json() {
        let content = format!(
            r#"[{{"drvPath": "/nix/store/x.drv", "outputs": {{"lib": "/l", "out": "{PATH}"}}}}]"#
        );
        assert_eq!(Pointer::read(content.as_bytes()).unwrap().source, PATH);
    }

    #[test]
    fn invalid_pointer_errors_name_the_cause() {
        let error_of = |content: &[u8]| Pointer::read(content).unwrap_err();
        assert_eq!(error_of(b""), InvalidPointer::Empty);
        assert_eq!(error_of(b" \n"), InvalidPointer::Empty);
        assert_eq!(error_of(b"/a\n/b\n"), InvalidPointer::MultipleLines);
        assert_eq!(error_of(b"\xff\xfe"), InvalidPointer::Empty, "a byte-order mark alone");
        assert!(error_of(b"/a\xff").to_string().contains("it must be UTF-8 text, but line 1"));
        assert_eq!(error_of(&vec![b'a'; LIMIT_BYTES + 1]), InvalidPointer::TooLong);
        for (content, expected) in [
            (r#"{"git_rev": "1"}"#, "missing field `path`"),
            (r#"{"path": "#, "EOF"),
            (r#"["/a"]"#, "invalid type"),
            ("[]", "one package"),
            (r#"[{"outputs": {"lib": "/a"}}]"#, "one package"),
        ] {
            assert!(
                error_of(content.as_bytes()).to_string().contains(expected),
                "{content}: {}",
                error_of(content.as_bytes())
            );
        }
        assert_eq!(error_of(br#"{"path": "/a\n/b"}"#), InvalidPointer::Path);
    }

    #[test]
    fn invalid_labels_are_sanitized() {
        let long = "é".repeat(300);
        let content = format!(
            r#"{{"path": "/a", "branch": "main", "author": "ann\tb\n", "run": 7, "git_rev": "{long}"}}"#
        );
        let Provenance { git_rev, ci_run, author, .. } =
            Pointer::read(content.as_bytes()).unwrap().provenance;
        assert_eq!((git_rev.len(), &*ci_run, &*author), (512, "7", "ann b"));
    }

    #[test]
    fn fingerprint_ignores_trailing_newline() {
        assert_eq!(fingerprint(b"/a\n"), fingerprint(b"/a"));
        assert_ne!(fingerprint(b"/a"), fingerprint(b"/b"));
        assert_eq!(fingerprint(b"").len(), 64);
    }
}
