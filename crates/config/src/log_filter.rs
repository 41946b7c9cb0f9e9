//! Parses `agent.log`: a level, or levels per module.
//!
//! Guarantees: a misspelled level never silences the agent. An unknown word is treated as a module
//! name, which alone would disable all other logging, so the default level is added.

use toml::Value;

use crate::{DEFAULTS, values::text};

const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

/// Level names that other programs use, with their equivalents.
const ALIASES: [(&str, &str); 12] = [
    ("warning", "warn"),
    ("warnings", "warn"),
    ("err", "error"),
    ("errors", "error"),
    ("critical", "error"),
    ("fatal", "error"),
    ("notice", "info"),
    ("information", "info"),
    ("informational", "info"),
    ("verbose", "debug"),
    ("all", "trace"),
    ("none", "off"),
];

/// Parses and normalizes a log filter.
pub(crate) fn filter(value: &Value) -> Result<String, String> {
    let input = text(value)?;
    // Span filters can contain commas, so pass them through unchanged.
    if input.contains('[') {
        return Ok(input);
    }
    let parts = input.split(',').map(str::trim).filter(|part| !part.is_empty());
    let mut parts: Vec<String> = parts.map(directive).collect();
    let is_module_name = |part: &String| !part.contains('=') && !LEVELS.contains(&part.as_str());
    if parts.iter().all(is_module_name) {
        parts.insert(0, DEFAULTS.log.to_owned());
    }
    Ok(parts.join(","))
}

/// Returns the words in a filter that are not valid levels. The names in `modules` may appear
/// without a level.
#[must_use]
pub fn unknown_levels<'f>(filter: &'f str, modules: &[&str]) -> Vec<&'f str> {
    let word = |directive: &'f str| match directive.rsplit_once('=') {
        Some((_, level)) => Some(level),
        None => Some(directive).filter(|name| !name.contains("::") && !modules.contains(name)),
    };
    let words = filter.split(',').filter(|_| !filter.contains('[')).filter_map(word);
    // The numbers 0 to 5 are also valid levels.
    words
        .filter(|word| {
            !LEVELS.contains(word) && !word.parse::<u8>().is_ok_and(|number| number <= 5)
        })
        .collect()
}

fn directive(part: &str) -> String {
    match part.rsplit_once('=') {
        Some((name, word)) => {
            format!("{}={}", name.trim(), level(word.trim()).unwrap_or(word.trim()))
        }
        None => level(part).unwrap_or(part).to_owned(),
    }
}

fn level(word: &str) -> Option<&'static str> {
    let known = LEVELS.into_iter().find(|level| level.eq_ignore_ascii_case(word));
    let alias = || ALIASES.into_iter().find(|(alias, _)| alias.eq_ignore_ascii_case(word));
    known.or_else(|| alias().map(|(_, level)| level))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_levels_and_targets_are_reported() {
        assert_eq!(
            unknown_levels("info,loud,raft,agent::feed,raft=lound,tls=3", &["raft"]),
            ["loud", "lound"]
        );
    }

    #[test]
    fn level_names_never_silence_the_agent() {
        for (input, expected) in [
            ("info", "info"),
            ("WARN", "warn"),
            ("warning", "warn"),
            ("Verbose", "debug"),
            ("info,raft=debug", "info,raft=debug"),
            (" info , raft = Warning ,", "info,raft=warn"),
            ("raft=debug", "raft=debug"),
            ("loud", "info,loud"),
            ("raft", "info,raft"),
            (",", "info"),
            ("warn,agent[step{host=h1,try=2}]=debug", "warn,agent[step{host=h1,try=2}]=debug"),
        ] {
            assert_eq!(filter(&Value::String(input.into())).as_deref(), Ok(expected), "{input:?}");
        }
        assert!(filter(&Value::Integer(3)).is_err());
    }
}
