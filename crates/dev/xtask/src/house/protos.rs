//! Every declaration in a proto file needs a comment.

use super::tree::Tree;
use crate::verify::Problem;

/// Statements that look like declarations but are not.
const IGNORED_KEYWORDS: [&str; 6] =
    ["syntax", "package", "import", "option", "reserved", "extensions"];

/// Declarations that start with a keyword.
const DECLARATION_KEYWORDS: [&str; 5] = ["message", "enum", "service", "rpc", "oneof"];

pub(super) fn check(tree: &Tree) -> Vec<Problem> {
    let files = tree.with_extension("proto");
    let found = files.flat_map(|(path, text)| {
        let undocumented = undocumented(text).into_iter();
        undocumented.map(move |(line, declaration)| {
            Problem::at(
                path,
                line,
                format!("{declaration} has no comment; say on the line above what it means"),
            )
        })
    });
    found.collect()
}

/// Declarations without a leading or trailing comment, with their line numbers.
fn undocumented(text: &str) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    let mut after_comment = false;
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if line.starts_with("//") {
            after_comment = true;
            continue;
        }
        if let Some(declaration) = parse_declaration(line)
            && !after_comment
            && !line.contains("//")
        {
            found.push((number, declaration));
        }
        after_comment = false;
    }
    found
}

/// Describes the declaration on a line, if there is one.
fn parse_declaration(line: &str) -> Option<String> {
    let code = line.split("//").next()?.trim();
    let words: Vec<_> =
        code.split(|c: char| c.is_whitespace() || matches!(c, '(' | '{' | ';')).collect();
    let first = *words.first()?;
    if IGNORED_KEYWORDS.contains(&first) {
        return None;
    }
    if DECLARATION_KEYWORDS.contains(&first) && words.len() > 1 && !code.contains('=') {
        return Some(format!("{first} {}", words[1]));
    }
    let (before, after) = code.split_once('=')?;
    let is_numbered = after.trim_start().starts_with(|c: char| c.is_ascii_digit());
    let name = before.split_whitespace().last().filter(|_| is_numbered)?;
    let is_value = before.split_whitespace().count() == 1;
    // An enum's zero value means "unspecified", which its name already says.
    if is_value && name.ends_with("_UNSPECIFIED") {
        return None;
    }
    Some(if is_value { format!("value {name}") } else { format!("field {name}") })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fully_commented_file_passes() {
        let text = r#"
syntax = "proto3";
package a.v1;
import "b.proto";
// A.
service A {
  // Asks.
  rpc Ask(Question) returns (stream Answer) {
    option deprecated = true;
  }
}
// Q.
message Question {
  reserved 3, 4;
  // Which.
  repeated string name = 1;
  map<string, uint32> ages = 2; // In years.
  // How.
  oneof how {
    // So.
    bool so = 5 [deprecated = true];
  }
}
// What.
enum Kind {
  KIND_UNSPECIFIED = 0;
  // One.
  KIND_ONE = 1;
}
"#;
        assert_eq!(undocumented(text), []);
    }

    #[test]
    fn uncommented_declarations_are_reported() {
        for (line, declaration) in [
            ("service A {", "service A"),
            ("rpc Ask(Question) returns (Answer);", "rpc Ask"),
            ("rpc Ask (Question)", "rpc Ask"),
            ("message M {}", "message M"),
            ("enum E {", "enum E"),
            ("oneof how {", "oneof how"),
            ("string name = 1;", "field name"),
            ("optional message.Type message = 12;", "field message"),
            ("map<string, uint32> ages=2;", "field ages"),
            ("KIND_ONE = 1;", "value KIND_ONE"),
        ] {
            assert_eq!(
                undocumented(&format!("\n{line}\n")),
                [(2, declaration.to_owned())],
                "{line}"
            );
            assert_eq!(undocumented(&format!("// About it.\n{line}\n")), [], "{line}");
            assert_eq!(
                undocumented(&format!("// About something else.\n\n{line}\n")).len(),
                1,
                "{line}"
            );
        }
    }

    #[test]
    fn problem_includes_location_and_fix() {
        let found = check(&Tree::from_files(&[
            ("proto/a.proto", "message M {}\n"),
            ("a.rs", "message M {}\n"),
        ]));
        let found: Vec<_> = found.iter().map(Problem::to_string).collect();
        assert_eq!(
            found,
            ["proto/a.proto:1: message M has no comment; say on the line above what it means"]
        );
    }
}
