//! What a channel says: a release, and where it comes from.

use std::{collections::BTreeMap, fmt::Write as _};

use model::{fleet::Provenance, text::NotText};
use ports::channel::LIMIT_BYTES;
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use sha2::{Digest, Sha256};

/// Longest source, and longest part of where it comes from, in bytes: as with a push.
const SOURCE_LIMIT_BYTES: usize = 4096;
const PROVENANCE_LIMIT_BYTES: usize = 512;

/// A release, and where it comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pointer {
    /// As a push names it: a store path, or a directory.
    pub source: String,
    /// Where it comes from.
    pub provenance: Provenance,
}

/// Why what a channel says is no pointer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unfit {
    /// Too long.
    #[error("it is longer than {LIMIT_BYTES} bytes; it must name only one release")]
    TooLong,
    /// There is nothing in it.
    #[error("it is empty; put a store path in it, or JSON with \"path\"")]
    Empty,
    /// In an encoding that cannot be known.
    #[error("it {0}")]
    NoText(NotText),
    /// More than one line, and no JSON.
    #[error("it has more than one line and is not JSON; put one store path in it, or JSON with \"path\"")]
    ManyLines,
    /// JSON, but not ours.
    #[error("its JSON cannot be read: {0}")]
    Json(String),
    /// Other than one package with an output `out`.
    #[error(
        "it looks like the output of `nix build --json`, but does not list exactly one package with an output \"out\""
    )]
    NotOneBuilt,
    /// The path is too long, or has more than one line.
    #[error("its path must be one line of at most {SOURCE_LIMIT_BYTES} bytes")]
    Path,
}

/// The JSON form. Only `path` can stop a release: the rest are labels, and unknown keys are ignored.
#[derive(Deserialize)]
struct Written {
    path: String,
    #[serde(default, deserialize_with = "label")]
    git_rev: String,
    #[serde(default, deserialize_with = "label")]
    run: String,
    #[serde(default, deserialize_with = "label")]
    author: String,
}

/// One line within the limit. Scripts write `null` for what they do not know, and numbers for runs.
fn label<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    let mut text = match Value::deserialize(from)? {
        Value::Null => String::new(),
        Value::String(text) => text.replace(char::is_control, " ").trim().to_owned(),
        other => other.to_string().replace(char::is_control, " "),
    };
    text.truncate(text.floor_char_boundary(PROVENANCE_LIMIT_BYTES));
    Ok(text)
}

/// What `nix build --json` prints of one package; there is more in it.
#[derive(Deserialize)]
struct Built {
    outputs: BTreeMap<String, String>,
}

impl Pointer {
    /// Reads what a channel says: one line with the path, JSON of ours, or what `nix build --json` prints.
    ///
    /// # Errors
    /// See [`Unfit`].
    pub fn read(said: &[u8]) -> Result<Self, Unfit> {
        if LIMIT_BYTES < said.len() {
            return Err(Unfit::TooLong);
        }
        let text = model::text::decode(said).map_err(Unfit::NoText)?;
        let text = text.trim();
        if text.is_empty() {
            return Err(Unfit::Empty);
        }
        let unreadable = |error: serde_json::Error| Unfit::Json(error.to_string());
        let pointer = if text.starts_with('{') {
            let Written { path, git_rev, run, author } = serde_json::from_str(text).map_err(unreadable)?;
            Self { source: path, provenance: Provenance { git_rev, ci_run: run, author } }
        } else if text.starts_with('[') {
            let built: Vec<Built> = serde_json::from_str(text).map_err(unreadable)?;
            let [Built { outputs }] = built.as_slice() else { return Err(Unfit::NotOneBuilt) };
            let source = outputs.get("out").ok_or(Unfit::NotOneBuilt)?.clone();
            Self { source, provenance: Provenance::default() }
        } else if text.contains('\n') {
            return Err(Unfit::ManyLines);
        } else {
            Self { source: text.to_owned(), provenance: Provenance::default() }
        };
        if pointer.source.is_empty() {
            return Err(Unfit::Empty);
        }
        if SOURCE_LIMIT_BYTES < pointer.source.len() || pointer.source.contains(char::is_control) {
            return Err(Unfit::Path);
        }
        Ok(pointer)
    }
}

/// Stands for all that a channel says: white space around it is no part of it.
#[must_use]
pub fn mark(said: &[u8]) -> String {
    let digest = Sha256::digest(said.trim_ascii());
    digest.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_path_is_no_pointer() {
        assert_eq!(Pointer::read(br#"{"path": ""}"#), Err(Unfit::Empty));
    }

    #[test]
    fn fuzzed_pointers_are_refused_or_are_one_bounded_line() {
        let json = r#"{"path": "/nix/store/a-b", "git_rev": "ü\u001b", "run": [7], "author": null}"#;
        let utf16: Vec<u8> = "\u{feff}/srv/1\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        let seeds = [
            json.as_bytes(),
            b"s3://b/k.tar.zst\n",
            br#"[{"outputs": {"out": "/a"}}]"#,
            br#"{"path": "a"}"#,
            &utf16,
        ];
        ports::fuzz::Fuzzer::run(5000, |fuzzer| {
            let seed = fuzzer.pick(&seeds);
            let Ok(Pointer { source, provenance }) = Pointer::read(&fuzzer.mutate(seed)) else { return };
            assert!((1..=SOURCE_LIMIT_BYTES).contains(&source.len()), "{source:?}");
            let labels = [provenance.git_rev, provenance.ci_run, provenance.author];
            assert!(labels.iter().all(|label| label.len() <= PROVENANCE_LIMIT_BYTES));
            assert!(!(source + &labels.concat()).contains(char::is_control));
        });
    }

    const PATH: &str = "/nix/store/mxgjd2a4zyan9szh09sv6kyxp21zyv6h-web-1.2";

    #[test]
    fn a_path_alone_is_enough() {
        for said in [PATH.to_owned(), format!("{PATH}\n"), format!("  {PATH}\r\n\n")] {
            let pointer = Pointer::read(said.as_bytes()).unwrap();
            assert_eq!((pointer.source.as_str(), pointer.provenance.is_empty()), (PATH, true), "{said:?}");
        }
    }

    #[test]
    fn json_says_where_it_comes_from() {
        let said =
            format!(r#"{{"path": "{PATH}", "git_rev": "1a2b", "run": "https://ci/7", "author": "ann"}}"#);
        let Pointer { source, provenance } = Pointer::read(said.as_bytes()).unwrap();
        assert_eq!(
            (source.as_str(), provenance.to_string().as_str()),
            (PATH, "git 1a2b by ann, https://ci/7")
        );
        let said = format!(r#"{{"path": "{PATH}"}}"#);
        assert!(Pointer::read(said.as_bytes()).unwrap().provenance.is_empty());
    }

    #[test]
    fn a_pointer_is_the_same_however_it_was_saved() {
        let said = format!("{{\"path\": \"{PATH}\",\r\n \"author\": null, \"run\": null}}\r\n");
        let marked = format!("\u{feff}{said}");
        let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for said in [said.as_bytes(), marked.as_bytes(), &utf16, format!("\u{feff}{PATH}\n").as_bytes()] {
            let Pointer { source, provenance } = Pointer::read(said).unwrap();
            assert_eq!((source.as_str(), provenance.is_empty()), (PATH, true), "{said:x?}");
        }
    }

    #[test]
    fn what_nix_build_prints_is_enough() {
        let said =
            format!(r#"[{{"drvPath": "/nix/store/x.drv", "outputs": {{"lib": "/l", "out": "{PATH}"}}}}]"#);
        assert_eq!(Pointer::read(said.as_bytes()).unwrap().source, PATH);
    }

    #[test]
    fn what_is_no_pointer_says_why() {
        let why = |said: &[u8]| Pointer::read(said).unwrap_err();
        assert_eq!(why(b""), Unfit::Empty);
        assert_eq!(why(b" \n"), Unfit::Empty);
        assert_eq!(why(b"/a\n/b\n"), Unfit::ManyLines);
        assert_eq!(why(b"\xff\xfe"), Unfit::Empty, "a byte-order mark alone");
        assert!(why(b"/a\xff").to_string().contains("it must be UTF-8 text, but line 1"));
        assert_eq!(why(&vec![b'a'; LIMIT_BYTES + 1]), Unfit::TooLong);
        for (said, words) in [
            (r#"{"git_rev": "1"}"#, "missing field `path`"),
            (r#"{"path": "#, "EOF"),
            (r#"["/a"]"#, "invalid type"),
            ("[]", "one package"),
            (r#"[{"outputs": {"lib": "/a"}}]"#, "one package"),
        ] {
            assert!(why(said.as_bytes()).to_string().contains(words), "{said}: {}", why(said.as_bytes()));
        }
        assert_eq!(why(br#"{"path": "/a\n/b"}"#), Unfit::Path);
    }

    #[test]
    fn a_label_never_stops_a_release() {
        let long = "é".repeat(300);
        let said = format!(
            r#"{{"path": "/a", "branch": "main", "author": "ann\tb\n", "run": 7, "git_rev": "{long}"}}"#
        );
        let Provenance { git_rev, ci_run, author } = Pointer::read(said.as_bytes()).unwrap().provenance;
        assert_eq!((git_rev.len(), &*ci_run, &*author), (512, "7", "ann b"));
    }

    #[test]
    fn what_says_the_same_has_the_same_mark() {
        assert_eq!(mark(b"/a\n"), mark(b"/a"));
        assert_ne!(mark(b"/a"), mark(b"/b"));
        assert_eq!(mark(b"").len(), 64);
    }
}
