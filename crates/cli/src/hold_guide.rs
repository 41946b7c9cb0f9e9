//! The guide's page on holds, embedded so that `explain` works offline.

/// Has one section per hold, headed by the hold's name.
const PAGE: &str = include_str!("../../../docs/guide/holds.md");

/// The name and status message of every documented hold.
pub(crate) fn all() -> impl Iterator<Item = (&'static str, &'static str)> {
    sections().map(|(name, text)| {
        let message = text.lines().find_map(|line| line.strip_prefix("**Says:** `"));
        (name, message.and_then(|message| message.split('`').next()).unwrap_or_default())
    })
}

/// Returns a hold's name and its section, formatted for a terminal. Ignores case, and accepts `-` or a space for `_`.
pub(crate) fn help_for(hold: &str) -> Option<(&'static str, String)> {
    let wanted = hold.trim().to_lowercase().replace(['-', ' '], "_");
    let (name, text) = sections().find(|(name, _)| *name == wanted)?;
    Some((name, without_links(text.trim())))
}

fn sections() -> impl Iterator<Item = (&'static str, &'static str)> {
    let sections = PAGE.split("\n## ").skip(1).filter_map(|section| section.split_once('\n'));
    sections.filter(|(name, _)| !name.contains(' '))
}

/// Replaces Markdown links with their labels.
fn without_links(text: &str) -> String {
    let Some((before, after)) = text.split_once("](") else { return text.to_owned() };
    let (Some((plain, label)), Some((_, rest))) = (before.rsplit_once('['), after.split_once(')')) else {
        return text.to_owned();
    };
    format!("{plain}{label}{}", without_links(rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hold_is_found_however_it_is_typed_and_nothing_else_is() {
        let (name, text) = help_for("Host-Silent").expect("a section");
        assert_eq!(name, "host_silent");
        assert!(text.starts_with("**Says:** ") && !text.contains("\n## ") && !text.contains("]("), "{text}");
        assert_eq!(help_for("no_such_hold"), None);
    }

    #[test]
    fn every_hold_is_listed_with_its_words() {
        let all: Vec<_> = all().collect();
        assert!(15 < all.len(), "{all:?}");
        assert!(all.iter().all(|(_, message)| !message.is_empty()), "{all:?}");
    }

    #[test]
    fn links_lose_where_they_lead() {
        assert_eq!(without_links("see [AWS](aws.md#x) and [Nix](nix.md)."), "see AWS and Nix.");
        assert_eq!(without_links("a list [1, 2]"), "a list [1, 2]");
    }
}
