//! Names lookalike characters, such as typographic quotes pasted from a web page.

use std::collections::BTreeMap;

use toml::de::DeTable;

use crate::tree::line_of;

/// Explains TOML syntax errors, by line number: a Markdown fence, and each line that becomes valid
/// once its lookalikes are replaced.
#[must_use]
pub fn explanations(text: &str) -> BTreeMap<usize, String> {
    let mut plain = String::new();
    for c in text.chars() {
        match lookalike(c) {
            Some((replacement, ..)) => plain.push_str(replacement),
            None => plain.push(c),
        }
    }
    if tomldepth::check(&plain).is_err() {
        return BTreeMap::new();
    }
    let explain = |(number, line)| Some((number, describe_first(line, |_| true)?));
    let mut messages: BTreeMap<_, _> = (1..).zip(text.lines()).filter_map(explain).collect();
    for span in DeTable::parse_recoverable(&plain).1.iter().filter_map(toml::de::Error::span) {
        messages.remove(&line_of(&plain, span.start));
    }

    for (number, _) in (1..).zip(text.lines()).filter(|(_, line)| line.starts_with("```")) {
        messages.insert(number, "it is a Markdown code fence; delete it".to_owned());
    }
    messages
}

/// Describes the first special space or invisible character outside `#` comments. It is for formats
/// in which those are valid, but make a pattern match nothing.
#[must_use]
pub fn odd_space(text: &str) -> Option<String> {
    let mut lines = (1..).zip(text.lines()).filter(|(_, line)| !line.trim_start().starts_with('#'));
    lines.find_map(|(number, line)| {
        Some(format!("line {number}: {}", describe_first(line, |plain| plain.trim().is_empty())?))
    })
}

/// Describes the first lookalike whose plain form is selected.
fn describe_first(line: &str, is_selected: fn(&str) -> bool) -> Option<String> {
    (1..).zip(line.chars()).find_map(|(column, c)| {
        let (_, name, fix) = lookalike(c).filter(|(plain, ..)| is_selected(plain))?;
        Some(format!("column {column} has {name} (U+{:04X}); {fix}", u32::from(c)))
    })
}

/// The character's plain form, its name, and the fix.
fn lookalike(c: char) -> Option<(&'static str, &'static str, &'static str)> {
    const USE_SPACE: &str = "replace it with an ordinary space";
    Some(match c {
        '\u{a0}' | '\u{2007}' | '\u{202f}' => (" ", "a no-break space", USE_SPACE),
        '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' | '\u{ad}' => {
            ("", "an invisible character", "delete it")
        }
        '\u{201c}'..='\u{201e}' => ("\"", "a typographic quote", "use \" instead"),
        '\u{2018}'..='\u{201a}' => ("'", "a typographic quote", "use ' instead"),
        '\u{2010}'..='\u{2014}' | '\u{2212}' => ("-", "a typographic dash", "use - instead"),
        c if c.is_whitespace() && !c.is_ascii() => (" ", "a special space", USE_SPACE),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    fn problem(text: &str) -> String {
        crate::parse("dir", &[("a.toml".into(), text.into())]).unwrap_err()[0].to_string()
    }

    #[test]
    fn lookalike_is_reported_only_if_it_causes_the_error() {
        for (text, expected) in [
            (
                "[agent]\nhost =\u{a0}\"h1\"",
                "a.toml:2: column 7 has a no-break space (U+00A0); replace it",
            ),
            ("\u{a0} [agent]", "a.toml:1: column 1 has a no-break space"),
            ("agent.host = \u{201c}h1\u{201d}", "a.toml:1: column 14 has a typographic quote"),
            ("agent.host\u{200b} = 'h1'", "a.toml:1: column 11 has an invisible character"),
        ] {
            assert!(problem(text).starts_with(expected), "{}", problem(text));
        }
        assert_eq!(problem("agent.host = h1 # Ann\u{2019}s"), problem("agent.host = h1 # Ann's"));
    }
}
