//! Parses OpenSSH's allowed signers file, to tell which names belong to one person. `ssh-keygen`
//! decides whether a signature is valid.

use std::collections::BTreeSet;

/// One line of the list.
pub(super) struct Line<'a> {
    pub(super) number: usize,
    text: &'a str,
    pub(super) names: Vec<&'a str>,
    /// The options and the key.
    pub(super) rest: &'a str,
}

impl Line<'_> {
    pub(super) fn is_authority(&self) -> bool {
        self.rest
            .split(" AAAA")
            .next()
            .is_some_and(|options| options.to_ascii_lowercase().contains("cert-authority"))
    }

    /// The key in base64. It starts with `AAAA`, because its first field is a small 32-bit length.
    fn key(&self) -> Option<&str> {
        self.rest.split_whitespace().find(|word| word.starts_with("AAAA"))
    }
}

pub(super) fn lines(text: &str) -> impl Iterator<Item = Line<'_>> {
    let lines = (1..).zip(text.lines().map(str::trim));
    lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')).map(|(number, line)| {
        let split = match line.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"'),
            None => line.split_once([' ', '\t']),
        };
        let (names, rest) = split.unwrap_or((line, ""));
        Line { number, text: line, names: names.split(',').collect(), rest: rest.trim_start() }
    })
}

/// Finds the lines that list one of `names`, and returns the later lines with the same keys. A
/// `cert-authority` line has patterns instead of names, so it is always treated as a match.
pub(super) fn repeats<'a>(text: &'a str, names: &[String]) -> Vec<&'a str> {
    let mut keys = BTreeSet::new();
    let mut repeats = Vec::new();
    for line in lines(text) {
        let Some(key) = line.key() else { continue };
        if keys.contains(key) {
            repeats.push(line.text);
        } else if line.is_authority()
            || names.iter().any(|name| line.names.contains(&name.as_str()))
        {
            keys.insert(key.to_owned());
        }
    }
    repeats
}

/// Names and keys that belong to one person.
pub(super) type Aliases = BTreeSet<String>;

/// The people in the list. Lines that share a name or a key are one person, transitively.
pub(super) fn people<'a>(lines: impl Iterator<Item = Line<'a>>) -> Vec<Aliases> {
    let aliases =
        |line: Line| line.names.iter().copied().chain(line.key()).map(str::to_owned).collect();
    merged(lines.filter(|line| !line.is_authority()).map(aliases))
}

/// Joins the sets that overlap.
pub(super) fn merged(sets: impl IntoIterator<Item = Aliases>) -> Vec<Aliases> {
    let mut people: Vec<Aliases> = Vec::new();
    for mut person in sets {
        let same: Vec<Aliases> =
            people.extract_if(.., |other| !other.is_disjoint(&person)).collect();
        person.extend(same.into_iter().flatten());
        people.push(person);
    }
    people
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_that_share_a_name_or_a_key_are_one_person() {
        let text = "home t AAAA1\nwork t AAAA2\n\"Bob B\" namespaces=\"git\" t AAAA3 x\nold,work\tt AAAA1\r\n* cert-authority t AAAA4";
        let people: Vec<String> =
            people(lines(text)).into_iter().map(|it| Vec::from_iter(it).join(",")).collect();
        assert_eq!(people, ["AAAA3,Bob B", "AAAA1,AAAA2,home,old,work"]);
    }
}
