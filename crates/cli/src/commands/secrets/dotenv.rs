//! Parses `.env` files. No message quotes the input, apart from valid names.
//!
//! The usual library is not used, because it expands `$` in passwords, and its errors contain the whole line.

use std::collections::BTreeMap;

use model::secrets;

#[derive(Default)]
pub(super) struct Parsed {
    pub(super) values: BTreeMap<String, String>,
    pub(super) warnings: Vec<String>,
}

pub(super) fn parse(text: &str) -> Result<Parsed, String> {
    let text = text.replace("\r\n", "\n");
    let (mut rest, mut parsed) = (text.trim_start(), Parsed::default());
    let (mut line, mut counted) = (1, 0);
    while !rest.is_empty() {
        let position = text.len() - rest.len();
        (line, counted) = (line + text[counted..position].matches('\n').count(), position);
        if rest.starts_with('#') {
            rest = split_line(rest).1;
        } else {
            let mut warn = |warning: String| parsed.warnings.push(format!("line {line}: {warning}"));
            let (name, value, after) =
                variable(rest, &mut warn).map_err(|problem| format!("line {line}: {problem}"))?;
            if parsed.values.insert(name.to_owned(), value).is_some() {
                warn(format!("{name} is set again, and this value counts"));
            }
            rest = after;
        }
        rest = rest.trim_start();
    }
    Ok(parsed)
}

fn split_line(text: &str) -> (&str, &str) {
    text.split_once('\n').unwrap_or((text, ""))
}

/// Returns the name, the value, and the text after the variable's last line.
fn variable<'t>(text: &'t str, warn: &mut impl FnMut(String)) -> Result<(&'t str, String, &'t str), String> {
    let (name, _) = split_line(text)
        .0
        .split_once('=')
        .ok_or("it has no `=`. Write NAME=VALUE, and put a value of several lines in quotes")?;
    let raw = &text[name.len() + 1..];
    let name = name.strip_prefix("export").filter(|it| it.starts_with([' ', '\t'])).unwrap_or(name).trim();
    // The last line of unquoted base64 looks like a variable, and names are not kept secret.
    let is_random =
        12 <= name.len() && !name.contains('_') && name != name.to_uppercase() && name != name.to_lowercase();
    let value = split_line(raw).0.trim();
    if value == "=" || (value.is_empty() && is_random) {
        return Err("it looks like the end of a base64 value. Put a value of several lines in quotes".into());
    }
    secrets::check_name(name)?;
    let start = raw.trim_start_matches([' ', '\t']);
    let (value, rest) = match start.chars().next() {
        Some(quote @ ('"' | '\'' | '`')) => {
            quoted(&start[1..], quote).map_err(|problem| format!("{name} {problem}"))?
        }
        _ => {
            let (line, rest) = split_line(raw);
            let comment = [" #", "\t#"].into_iter().filter_map(|mark| line.find(mark)).min();
            let value = line[..comment.unwrap_or(line.len())].trim();
            if comment.is_some() && value.contains(['"', '\'']) {
                warn(format!("the value of {name} ends before its ` #`. To keep the rest, put it in quotes"));
            }
            (value.to_owned(), rest)
        }
    };
    secrets::check_value(name, &value)?;
    if !start.starts_with('\'') && (value.contains("${") || value.contains("$(")) {
        warn(format!("the value of {name} is taken literally, because `$` is never expanded"));
    }
    Ok((name, value, rest))
}

/// `text` begins after the opening quote. Only double quotes have escapes.
fn quoted(text: &str, quote: char) -> Result<(String, &str), &'static str> {
    const UNCLOSED: &str = "has a quote that is not closed";
    let (mut value, mut characters) = (String::new(), text.chars());
    loop {
        match characters.next().ok_or(UNCLOSED)? {
            end if end == quote => break,
            '\\' if quote == '"' => match characters.next().ok_or(UNCLOSED)? {
                'n' => value.push('\n'),
                'r' => value.push('\r'),
                escaped @ ('"' | '\\' | '$') => value.push(escaped),
                other => value.extend(['\\', other]),
            },
            other => value.push(other),
        }
    }
    let (after, rest) = split_line(characters.as_str());
    if after.trim().is_empty() || after.trim_start().starts_with('#') {
        return Ok((value, rest));
    }
    Err("has text after its closing quote; use another kind of quote around the value")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_read_as_people_write_them() {
        let text = "# keys\r\n\r\nexport A = one two # note\r\nB='x\r\n$y\\n' # note\r\nC=\"p\\nq\\\"\\d\"\r\nD=\r\nE=a#b$c==\r\nexported=`'\"`\nF= # none";
        let parsed = parse(text).unwrap();
        let values: Vec<_> = parsed.values.iter().map(|(name, value)| format!("{name}:{value}")).collect();
        assert_eq!(
            values,
            ["A:one two", "B:x\n$y\\n", "C:p\nq\"\\d", "D:", "E:a#b$c==", "F:", "exported:'\""]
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
            ("PORT=hunter2", "line 1: PORT is set by"),
            ("A=hunter2\0", "line 1: the value of A contains a NUL"),
        ] {
            let error = parse(text).err().unwrap();
            assert!(error.starts_with(expected) && !error.contains("hunter2"), "{error}");
        }
    }
}
