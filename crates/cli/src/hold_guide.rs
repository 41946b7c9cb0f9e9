//! The guide's page on holds, embedded so that `explain` works offline.

use pulldown_cmark::{Event, Parser, Tag, TagEnd};

/// Has one section per hold, headed by the hold's name.
const PAGE: &str = include_str!("../../../docs/guide/holds.md");

/// The name and status message of every documented hold.
pub(crate) fn all() -> impl Iterator<Item = (&'static str, &'static str)> {
    sections().map(|(name, text)| {
        let message = text.lines().find_map(|line| line.strip_prefix("**Says:** `"));
        (name, message.and_then(|message| message.split('`').next()).unwrap_or_default())
    })
}

/// Returns a hold's name and its section, formatted for a terminal. Ignores case, and accepts `-`
/// or a space for `_`.
pub(crate) fn help_for(hold: &str) -> Option<(&'static str, String)> {
    let wanted = hold.trim().to_lowercase().replace(['-', ' '], "_");
    let (name, text) = sections().find(|(name, _)| *name == wanted)?;
    Some((name, plain_text(text)))
}

fn sections() -> impl Iterator<Item = (&'static str, &'static str)> {
    let sections = PAGE.split("\n## ").skip(1).filter_map(|section| section.split_once('\n'));
    sections.filter(|(name, _)| !name.contains(' '))
}

/// Converts Markdown to text, with one line for each paragraph or list item.
///
/// Commands keep their backticks, as in all messages, so that a terminal gets each on a line of its
/// own.
fn plain_text(markdown: &str) -> String {
    let mut text = String::new();
    // The next number of each open list, or `None` for bullets.
    let mut lists: Vec<Option<u64>> = Vec::new();
    for event in Parser::new(markdown) {
        match event {
            Event::Code(code) if code.starts_with("deployinator ") => {
                text.extend(["`", &code, "`"]);
            }
            Event::Text(content) | Event::Code(content) => text.push_str(&content),
            Event::SoftBreak => text.push(' '),
            Event::Start(Tag::List(first)) => lists.push(first),
            Event::Start(Tag::Item) => {
                if !text.is_empty() && !text.ends_with('\n') {
                    text.push('\n');
                }
                text.push_str(&"   ".repeat(lists.len() - 1));
                match lists.last_mut() {
                    Some(Some(number)) => {
                        text.extend([&number.to_string(), ". "]);
                        *number += 1;
                    }
                    _ => text.push_str("- "),
                }
            }
            Event::End(TagEnd::List(_)) => {
                lists.pop();
                if lists.is_empty() {
                    text.push_str("\n\n");
                }
            }
            Event::End(TagEnd::Paragraph) if lists.is_empty() => text.push_str("\n\n"),
            _ => (),
        }
    }
    text.trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hold_lookup_accepts_spelling_variants() {
        let (name, text) = help_for("Host-Silent").expect("missing section");
        assert_eq!(name, "host_silent");
        assert!(
            text.starts_with("Says: h2 is unreachable") && !text.contains("host_stuck"),
            "{text}"
        );
        assert_eq!(help_for("no_such_hold"), None);
    }

    #[test]
    fn every_hold_is_listed_with_description() {
        let all: Vec<_> = all().collect();
        assert!(all.len() > 15, "{all:?}");
        assert!(all.iter().all(|(_, message)| !message.is_empty()), "{all:?}");
    }

    #[test]
    fn no_section_prints_markdown() {
        for (name, _) in all() {
            let (_, text) = help_for(name).expect("missing section");
            assert!(!["**", "](", "\n#", "\n|"].iter().any(|mark| text.contains(mark)), "{text}");
        }
    }

    #[test]
    fn plain_text_keeps_lists_and_command_backticks() {
        let markdown = "See *the*\n[guide](a.md).\n\n1. Fix `port`:\n   - here\n2. Run `deployinator status`\n\nDone.";
        let text =
            "See the guide.\n\n1. Fix port:\n   - here\n2. Run `deployinator status`\n\nDone.";
        assert_eq!(plain_text(markdown), text);
    }
}
