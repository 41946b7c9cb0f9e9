//! Checks that user-facing strings do not mention internals: guarantee numbers, RPC names or paths
//! in the repository.

use std::{fs, path::Path};

use super::suggested_commands::{files, root};

/// Crates whose strings appear on a terminal or in a log.
const USER_FACING_CRATES: [&str; 17] = [
    "agent",
    "api",
    "adapters/aws",
    "adapters/channel",
    "cli",
    "config",
    "adapters/dirstore",
    "host",
    "manifest",
    "model",
    "adapters/nixstore",
    "ports",
    "adapters/probe",
    "provision",
    "raft",
    "supervisor",
    "util/httpclient",
];

/// Returns the string literals of a source file, excluding comments and tests.
fn literals(source: &str) -> Vec<String> {
    let source = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let mut found = Vec::new();
    let mut rest = source;
    while let Some(at) = rest.find(['"', '/', '\'']) {
        let token = &rest[at..];
        rest = if token.starts_with("//") {
            token.split_once('\n').map_or("", |(_, next)| next)
        } else if token.starts_with("'\"'") || token.starts_with("'/'") {
            &token[3..]
        } else if let Some(text) = token.strip_prefix('"') {
            let raw = rest[..at].ends_with('#');
            let end =
                if raw { text.find("\"#") } else { closing_quote(text) }.unwrap_or(text.len());
            found.push(text[..end].to_owned());
            text.get(end + 1..).unwrap_or_default()
        } else {
            &token[1..]
        };
    }
    found
}

/// Returns the offset of the closing quote.
fn closing_quote(text: &str) -> Option<usize> {
    let mut escaped = false;
    text.bytes().position(|byte| {
        let ends = byte == b'"' && !escaped;
        escaped = byte == b'\\' && !escaped;
        ends
    })
}

/// Returns the multi-word RPC names of the public API, such as `RemoveHost`.
fn calls() -> Vec<String> {
    let proto = fs::read_to_string(root().join("proto/deployinator/v1/deployinator.proto"))
        .expect("the API");
    let names =
        proto.lines().filter_map(|line| Some(line.trim().strip_prefix("rpc ")?.split_once('(')?.0));
    let is_multi_word = |name: &&str| name.chars().filter(char::is_ascii_uppercase).count() > 1;
    names.filter(is_multi_word).map(str::to_owned).collect()
}

fn internal_terms(text: &str, calls: &[String]) -> Vec<String> {
    let is_guarantee = |word: &str| {
        let number = word.strip_prefix('P').and_then(|number| number.parse::<u8>().ok());
        number.is_some_and(|number| (1..=12).contains(&number))
    };
    let words = text.split(|c: char| !c.is_ascii_alphanumeric());
    let private = words.filter(|word| is_guarantee(word) || calls.iter().any(|call| call == word));
    private.map(str::to_owned).collect()
}

fn is_product_code(path: &Path) -> bool {
    let parts: Vec<_> =
        path.components().map(|part| part.as_os_str().to_string_lossy().into_owned()).collect();
    !parts.iter().any(|part| {
        ["tests", "tests.rs", "fake", "fake.rs", "simulated", "internal_terms.rs"]
            .contains(&part.as_str())
    })
}

#[test]
fn user_facing_text_has_no_internal_terms() {
    let calls = calls();
    assert!(calls.contains(&"RemoveHost".to_owned()), "{calls:?}");
    let mut sources = Vec::new();
    let mut texts = 0;
    let mut found = Vec::new();
    for name in USER_FACING_CRATES {
        files(&root().join("crates").join(name).join("src"), "rs", &mut sources);
    }
    for path in sources.iter().filter(|path| is_product_code(path)) {
        let source = fs::read_to_string(path).expect("a source");
        for text in literals(&source) {
            texts += 1;
            let words = internal_terms(&text, &calls);
            if !words.is_empty() {
                found.push(format!("{}: {words:?} in {text:?}", path.display()));
            }
        }
    }
    assert!(texts > 1000, "only {texts} texts were found");
    assert!(found.is_empty(), "{}", found.join("\n"));
}

/// Advice must be usable on a machine that has no checkout of the repository.
#[test]
fn messages_do_not_refer_to_docs_paths() {
    let mut sources = Vec::new();
    for name in ["api", "cli", "config", "model", "provision"] {
        files(&root().join("crates").join(name).join("src"), "rs", &mut sources);
    }
    sources.retain(|path| {
        is_product_code(path)
            && !path.parent().is_some_and(|folder| folder.ends_with("args/checks"))
    });
    for path in sources {
        let source = fs::read_to_string(&path).expect("a source");
        let named: Vec<String> = literals(&source)
            .into_iter()
            .filter(|text| text.contains("docs/") && !text.starts_with("../"))
            .collect();
        assert!(named.is_empty(), "{}: {named:?}", path.display());
    }
}

#[test]
fn string_scan_skips_comments_and_code() {
    let source = "// \"P1\"\nlet a = \"one \\\" P2\"; // P3\nlet b = ('\"', r#\"P4 \"x\"#);\n#[cfg(test)]\nmod tests { \"P5\" }";
    assert_eq!(literals(source), ["one \\\" P2", "P4 \"x"]);
    assert_eq!(
        internal_terms("see P2: RemoveHost, P13 or IP1", &["RemoveHost".into()]),
        ["P2", "RemoveHost"]
    );
}
