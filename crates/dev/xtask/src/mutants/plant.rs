//! Rewrites source text so that a runtime switch selects the original code or a planted bug.

use std::ops::Range;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

/// One text replacement.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Edit {
    /// The path relative to the sources of `model`.
    pub(super) file: String,
    /// The text to replace.
    find: String,
    /// Start the search after the first occurrence of this text.
    after: Option<String>,
    /// The occurrence to replace, counted from 1.
    nth: Option<usize>,
    /// The code to run when the bug is enabled.
    plant: Option<String>,
    /// An unconditional replacement, which contains its own switch.
    text: Option<String>,
}

/// A bug's name, and one of its edits.
type Bug<'a> = (&'a str, &'a Edit);

/// Plants the bugs in `text`. Bugs with the same range become alternatives; any other overlap is an
/// error.
pub(super) fn plant(text: &str, edits: &[Bug<'_>]) -> Result<String> {
    let mut ranges: Vec<(Range<usize>, Vec<Bug<'_>>)> = Vec::new();
    for (name, edit) in edits {
        let range = locate(text, edit).with_context(|| format!("locate the edit for {name}"))?;
        match ranges.iter_mut().find(|(other, _)| *other == range) {
            Some((_, bugs)) => bugs.push((name, edit)),
            None => ranges.push((range, vec![(name, edit)])),
        }
    }
    ranges.sort_by_key(|(range, _)| range.start);
    for pair in ranges.windows(2) {
        let one = pair[0].1[0].0;
        let other = pair[1].1[0].0;
        ensure!(
            pair[0].0.end <= pair[1].0.start,
            "{one} and {other} overlap, and are not at the same place"
        );
    }
    let mut planted = String::new();
    let mut copied_to = 0;
    for (range, bugs) in ranges {
        planted.push_str(&text[copied_to..range.start]);
        planted.push_str(&with_switch(&text[range.clone()], &bugs)?);
        copied_to = range.end;
    }
    planted.push_str(&text[copied_to..]);
    Ok(planted)
}

/// The module with the switch, which reads the name of the bug that is on from the environment.
pub(super) fn switch(variable: &str) -> String {
    format!(
        r#"//! Which planted bug is on.

use std::sync::LazyLock;

static ON: LazyLock<String> = LazyLock::new(|| std::env::var("{variable}").unwrap_or_default());

pub fn is(name: &str) -> bool {{
    *ON == name
}}

pub fn quarantine_forgotten_in_snapshot<T>(_: &T) -> bool {{
    is("quarantine-forgotten-in-snapshot")
}}
"#
    )
}

fn locate(text: &str, edit: &Edit) -> Result<Range<usize>> {
    let from = match &edit.after {
        None => 0,
        Some(after) => {
            text.find(after).with_context(|| format!("there is no `{after}`"))? + after.len()
        }
    };
    // Stop at the next function, where a match would be unrelated.
    let until = edit
        .after
        .as_ref()
        .and_then(|_| next_function(&text[from..]))
        .map_or(text.len(), |end| from + end);
    let mut found = text[from..until].match_indices(&edit.find);
    let nth = edit.nth.unwrap_or(1);
    let (at, matched) = found
        .nth(nth.checked_sub(1).context("nth counts from 1")?)
        .with_context(|| format!("there is no `{}`", edit.find))?;
    let is_unique = edit.nth.is_some() || found.next().is_none();
    ensure!(is_unique, "there is more than one `{}`: set `after` or `nth`", edit.find);
    Ok(from + at..from + at + matched.len())
}

/// Where the next function begins.
fn next_function(text: &str) -> Option<usize> {
    let is_function = |line: &str| {
        let line = line.trim_start();
        line.starts_with("fn ") || line.starts_with("pub") && line.contains(" fn ")
    };
    let lines = text.split_inclusive('\n').scan(0, |at, line| {
        let begin = *at;
        *at += line.len();
        Some((begin, line))
    });
    lines.skip(1).find(|(_, line)| is_function(line)).map(|(begin, _)| begin)
}

fn with_switch(original: &str, bugs: &[Bug<'_>]) -> Result<String> {
    if let [(_, Edit { text: Some(text), plant: None, .. })] = bugs {
        return Ok(text.clone());
    }
    let mut code = String::new();
    for (name, edit) in bugs {
        let replacement = edit.plant.as_ref().filter(|_| edit.text.is_none());
        let replacement = replacement.with_context(|| {
            format!("{name} must set `plant`, or set `text` and be the only edit here")
        })?;
        code += &format!("if crate::planted::is({name:?}) {{ {replacement} }} else ");
    }
    code += &format!("{{ {original} }}");
    Ok(if original.ends_with(';') { code } else { format!("({code})") })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edit(find: &str, plant: &str) -> Edit {
        let find = find.to_owned();
        let plant = Some(plant.to_owned());
        Edit { file: "a.rs".to_owned(), find, after: None, nth: None, plant, text: None }
    }

    #[test]
    fn an_expression_and_a_statement_get_a_switch() {
        let text = "fn a() { b(1 < 2); c(); }";
        let one = edit("1 < 2", "true");
        let other = edit("c();", "d();");
        let planted = plant(text, &[("x", &one), ("y", &other)]).unwrap();
        assert_eq!(
            planted,
            "fn a() { b((if crate::planted::is(\"x\") { true } else { 1 < 2 })); \
             if crate::planted::is(\"y\") { d(); } else { c(); } }"
        );
    }

    #[test]
    fn bugs_with_same_range_become_alternatives() {
        let one = edit("1 < 2", "true");
        let other = edit("1 < 2", "false");
        let planted = plant("a(1 < 2)", &[("x", &one), ("y", &other)]).unwrap();
        assert_eq!(
            planted,
            "a((if crate::planted::is(\"x\") { true } else if crate::planted::is(\"y\") { false } else { 1 < 2 }))"
        );
    }

    #[test]
    fn missing_or_ambiguous_match_is_rejected() {
        let error_for =
            |text: &str, edit: &Edit| format!("{:#}", plant(text, &[("x", edit)]).unwrap_err());
        assert!(error_for("a", &edit("b", "c")).contains("there is no `b`"));
        assert!(error_for("b b", &edit("b", "c")).contains("more than one `b`"));
        let after = Edit { after: Some("2".to_owned()), ..edit("b", "c") };
        assert!(error_for("2\nfn other() { b }", &after).contains("there is no `b`"));
        assert!(plant("b 2 b", &[("x", &after)]).unwrap().starts_with("b 2 (if"));
        let second = Edit { nth: Some(2), ..edit("b", "c") };
        assert!(plant("b 2 b", &[("x", &second)]).unwrap().starts_with("b 2 (if"));
    }

    #[test]
    fn overlapping_edits_are_rejected() {
        let one = edit("1 < 2", "true");
        let other = edit("2 < 3", "true");
        let error = plant("1 < 2 < 3", &[("x", &one), ("y", &other)]).unwrap_err();
        assert!(format!("{error:#}").contains("x and y overlap"), "{error:#}");
    }
}
