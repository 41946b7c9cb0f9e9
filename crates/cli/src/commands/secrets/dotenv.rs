//! Parses `.env` files, and JSON exports. No message quotes the input, apart from valid names.
//!
//! The usual library is not used, because it expands `$` in passwords, and its errors contain the
//! whole line.

use std::collections::{BTreeMap, BTreeSet};

use model::secrets;

/// The prefixes by which 1Password, vals and dotenvx mark a value that they have yet to resolve.
const REFERENCES: [&str; 5] = ["op://", "{{op://", "{{ op://", "ref+", "encrypted:"];

#[derive(Default)]
pub(super) struct Parsed {
    pub(super) values: BTreeMap<String, String>,
    pub(super) warnings: Vec<String>,
    /// A value may not be what its author meant.
    pub(super) is_ambiguous: bool,
}

/// A remark about one value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Note {
    Repeated,
    Comment,
    NewEscape,
    Reference,
    UnknownEscape,
    DoubleBackslash,
}

impl Note {
    fn is_ambiguous(self) -> bool {
        matches!(self, Self::Reference | Self::UnknownEscape | Self::DoubleBackslash)
    }

    fn text(self) -> &'static str {
        match self {
            Self::Repeated => "is set again, and this value counts",
            Self::Comment => "ends before its ` #`. To keep the rest, put it in quotes",
            Self::NewEscape => {
                "has a backslash before t, ! or a backtick. It is read as an escape, which version 0.4.0 did not do. If \
                 it belongs to the value, double it"
            }
            Self::Reference => {
                "looks like a reference, but is taken literally, because nothing is expanded. Resolve it first; or, if the \
                 text is the value, put it in single quotes"
            }
            Self::UnknownEscape => {
                "has an unknown escape, whose backslash is kept. Remove it, or double it if it belongs to the value"
            }
            Self::DoubleBackslash => {
                "keeps both backslashes of a pair in single quotes. `heroku config -s` writes those for one, so import \
                 `heroku config --json` instead"
            }
        }
    }
}

pub(super) fn parse(text: &str) -> Result<Parsed, String> {
    if text.trim_start().starts_with('{') {
        return parse_json(text);
    }
    if text.trim_start().starts_with("===") {
        return Err(
            "line 1: this is a listing; use `heroku config --json` or `dokku config:export`".into(),
        );
    }
    let text = text.replace("\r\n", "\n");
    let mut parsed = Parsed::default();
    let mut rest = text.trim_start();
    let mut line = 1;
    let mut counted = 0;
    while !rest.is_empty() {
        let position = text.len() - rest.len();
        let consumed = &text[counted..position];
        line += consumed.matches(['\n', '\r']).count();
        counted = position;
        let gap = &consumed[consumed.trim_end().len()..];
        if gap.contains('\r') && !gap.contains('\n') {
            parsed.warnings.push(format!(
                "line {line}: a carriage return starts it; 0.4.0 read it as part of the line before"
            ));
        }
        if rest.starts_with('#') {
            rest = split_line(rest).1;
        } else {
            let mut notes = BTreeSet::new();
            let (name, value, after) =
                variable(rest, &mut notes).map_err(|problem| format!("line {line}: {problem}"))?;
            notes.extend(parsed.values.insert(name.to_owned(), value).map(|_| Note::Repeated));
            parsed.is_ambiguous |= notes.iter().any(|note| note.is_ambiguous());
            parsed
                .warnings
                .extend(notes.iter().map(|note| format!("line {line}: {name} {}", note.text())));
            rest = after;
        }
        rest = rest.trim_start();
    }
    Ok(parsed)
}

fn parse_json(text: &str) -> Result<Parsed, String> {
    let values: BTreeMap<String, String> = serde_json::from_str(text).map_err(|error| {
        format!("line {}: JSON must be one object whose values are strings", error.line())
    })?;
    for (name, value) in &values {
        secrets::check_name(name)?;
        secrets::check_value(name, value)?;
    }
    Ok(Parsed { values, ..Parsed::default() })
}

fn split_line(text: &str) -> (&str, &str) {
    text.split_once(['\n', '\r']).unwrap_or((text, ""))
}

/// Returns the name, the value, and the text after the variable's last line.
fn variable<'t>(
    text: &'t str,
    notes: &mut BTreeSet<Note>,
) -> Result<(&'t str, String, &'t str), String> {
    let (name, _) = split_line(text)
        .0
        .split_once('=')
        .ok_or("it has no `=`. Write NAME=VALUE, and put a value of several lines in quotes")?;
    let raw = &text[name.len() + 1..];
    let name =
        name.strip_prefix("export").filter(|it| it.starts_with([' ', '\t'])).unwrap_or(name).trim();
    // The last line of unquoted base64 looks like `NAME=`. Accepting it would leak a part of the
    // secret, because variable names are not kept secret.
    let is_random = name.len() >= 12
        && !name.contains('_')
        && name != name.to_uppercase()
        && name != name.to_lowercase();
    let value = split_line(raw).0.trim();
    if value == "=" || (value.is_empty() && is_random) {
        return Err(
            "it looks like the end of a base64 value. Put a value of several lines in quotes"
                .into(),
        );
    }
    secrets::check_name(name)?;
    let start = raw.trim_start_matches([' ', '\t']);
    let (value, rest) = match start.chars().next() {
        Some(quote @ ('"' | '\'' | '`')) => {
            quoted(&start[1..], quote, notes).map_err(|problem| format!("{name} {problem}"))?
        }
        _ => {
            let (line, rest) = split_line(raw);
            let comment = [" #", "\t#"].into_iter().filter_map(|mark| line.find(mark)).min();
            let value = line[..comment.unwrap_or(line.len())].trim();
            if comment
                .is_some_and(|at| value.contains(['"', '\'']) || !line[at + 2..].starts_with(' '))
            {
                notes.insert(Note::Comment);
            }
            if value.match_indices('$').any(|(at, _)| is_expansion(&value[at + 1..])) {
                notes.insert(Note::Reference);
            }
            (value.to_owned(), rest)
        }
    };
    secrets::check_value(name, &value)?;
    if notes.contains(&Note::Reference)
        && [format!("${name}"), format!("${{{name}}}")].contains(&value)
    {
        return Err(format!(
            "{name} only refers to the variable of that name, and nothing is expanded. Write the value itself, as `kamal \
             secrets print` does; or, if the text is the value, put it in single quotes"
        ));
    }
    if !start.starts_with('\'') && REFERENCES.iter().any(|prefix| value.starts_with(prefix)) {
        notes.insert(Note::Reference);
    }
    Ok((name, value, rest))
}

/// Whether a shell or Compose would replace a `$` that precedes this text.
fn is_expansion(after: &str) -> bool {
    after.starts_with(|next: char| next.is_ascii_alphabetic() || "_{($".contains(next))
}

/// Returns the text after the current line, provided that the rest of the line is blank or a
/// comment.
fn next_lines(text: &str) -> Option<&str> {
    let (after, rest) = split_line(text);
    (after.trim().is_empty() || after.trim_start().starts_with('#')).then_some(rest)
}

/// `text` begins after the opening quote.
fn quoted<'t>(
    text: &'t str,
    quote: char,
    notes: &mut BTreeSet<Note>,
) -> Result<(String, &'t str), &'static str> {
    const UNCLOSED: &str = "has a quote that is not closed";
    let mut value = String::new();
    let mut characters = text.chars();
    loop {
        let character = characters.next().ok_or(UNCLOSED)?;
        let rest = characters.as_str();
        match (quote, character) {
            // Dokku writes a quote as a shell needs it: 'it'\''s'.
            ('\'', '\'') if let Some(rest) = rest.strip_prefix(r"\''") => {
                value.push('\'');
                characters = rest.chars();
            }
            // In Compose's 'it\'s', the backslash escapes the quote. In 'C:\' it does not, because
            // the line ends there.
            ('\'', '\'') if value.ends_with('\\') && next_lines(rest).is_none() => {
                value.pop();
                value.push('\'');
            }
            _ if character == quote => break,
            ('"', '\\') => unescape(characters.next().ok_or(UNCLOSED)?, &mut value, notes),
            _ => {
                notes.extend(match (quote, character) {
                    ('\'', '\\') if rest.starts_with('\\') => Some(Note::DoubleBackslash),
                    ('"' | '`', '$') if is_expansion(rest) => Some(Note::Reference),
                    _ => None,
                });
                value.push(character);
            }
        }
    }
    let rest = next_lines(characters.as_str());
    Ok((value, rest.ok_or("has text after its closing quote; put each variable on its own line, or use another kind of quote around the value")?))
}

fn unescape(escaped: char, value: &mut String, notes: &mut BTreeSet<Note>) {
    match escaped {
        'n' => value.push('\n'),
        'r' => value.push('\r'),
        '"' | '\\' | '$' => value.push(escaped),
        't' | '!' | '`' => {
            value.push(if escaped == 't' { '\t' } else { escaped });
            notes.insert(Note::NewEscape);
        }
        _ => {
            value.extend(['\\', escaped]);
            notes.insert(Note::UnknownEscape);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_common_dotenv_syntax() {
        let text = "# keys\r\n\r\nexport A = one two # note\r\nB='x\r\n$y\\n' # note\r\nC=\"p\\nq\\\"\\\\d\"\r\nD=\r\nE=a#b$1==\r\nexported=`'\"`\nF= # none";
        let parsed = parse(text).unwrap();
        let values: Vec<_> =
            parsed.values.iter().map(|(name, value)| format!("{name}:{value}")).collect();
        assert_eq!(
            values,
            ["A:one two", "B:x\n$y\\n", "C:p\nq\"\\d", "D:", "E:a#b$1==", "F:", "exported:'\""]
        );
        assert_eq!(parsed.warnings, [""; 0]);
        assert_eq!(parse("A=1\nA=${B}\n").unwrap().warnings.len(), 2);
        assert!(parse(r#"A={"a": "b #c"}"#).unwrap().warnings[0].contains("ends before"));
    }

    #[test]
    fn errors_name_the_line_and_never_the_value() {
        for (text, expected) in [
            ("A='1\n2'\nhunter2\n", "line 3: it has no `=`"),
            ("\nA=\"hunter2\n", "line 2: A has a quote"),
            ("A='hunter2'x", "line 1: A has text after"),
            ("hunter2/+x=", "line 1: a name must"),
            ("KEY=abc\nhunter2==", "line 2: it looks like"),
            ("KEY=abc\nhunter2AbCdEf0=", "line 2: it looks like"),
            ("KEY=$KEY", "line 1: KEY only refers"),
            ("KEY=\"${KEY}\"", "line 1: KEY only refers"),
            ("{\"A\": [\"hunter2\"]}", "line 1: JSON must"),
            ("PORT=hunter2", "line 1: PORT is set by"),
            ("A=hunter2\0", "line 1: the value of A contains a NUL"),
        ] {
            let error = parse(text).err().unwrap();
            assert!(error.starts_with(expected) && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn escapes_are_parsed_and_ambiguous_values_warn() {
        for (text, value, warning, is_ambiguous) in [
            (r#"A="wow\!\`\t""#, "wow!`\t", "0.4.0", false),
            (r"export A='it'\''s\'\'''", r"it's\'", "", false),
            (r"A='it\'s'", "it's", "", false),
            (r"A='C:\' # drive", r"C:\", "", false),
            ("# keys\rA=one\rB=two\r", "one", "0.4.0", false),
            ("A='$A'", "$A", "", false),
            (r#"A="\$A""#, "$A", "", false),
            (r#"{"A": "a\\b $A"}"#, r"a\b $A", "", false),
            ("A=$(cat key)", "$(cat key)", "reference", true),
            ("A=pg://u:$PASSWORD@db", "pg://u:$PASSWORD@db", "reference", true),
            ("A=op://prod/db", "op://prod/db", "reference", true),
            (r#"A="\d""#, r"\d", "unknown escape", true),
            (r"A='a\\b'", r"a\\b", "heroku", true),
        ] {
            let parsed = parse(text).unwrap();
            assert_eq!(parsed.values["A"], value, "{text}");
            assert_eq!(parsed.is_ambiguous, is_ambiguous, "{text}");
            assert_eq!(parsed.warnings.is_empty(), warning.is_empty(), "{text}");
            assert!(parsed.warnings.concat().contains(warning), "{text}");
        }
    }
}
