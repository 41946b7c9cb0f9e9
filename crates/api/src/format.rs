//! Human-readable formatting of ids, durations and lists.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Precedes each line of a program's output.
pub const GUTTER: char = '│';

/// Length of the hash in a store path's name.
const STORE_HASH: usize = 32;
/// The number of hash characters in a short id.
const SHORT_STORE_HASH: usize = 6;

/// Abbreviates a release id. For a store path, keeps the start of the hash and of the name.
#[must_use]
pub fn short(release: &str) -> String {
    if let Some((hash, name)) = release.split_once('-').filter(|(hash, _)| hash.len() == STORE_HASH)
    {
        let name = system_name(name).map_or_else(|| name.chars().take(20).collect(), str::to_owned);
        return format!("{}-{name}", hash.chars().take(SHORT_STORE_HASH).collect::<String>());
    }
    release.chars().take(12).collect()
}

/// Shortens the store name of a system release: drops the NixOS version from `nixos-system-*`, or
/// the extension from `deployinator-index.json`. `None` for other names.
fn system_name(name: &str) -> Option<&str> {
    if !name.starts_with("nixos-system-") {
        return name.strip_suffix(".json").filter(|stem| *stem == "deployinator-index");
    }
    // A NixOS host name has no dot, so the first dot belongs to the version, such as 25.05.
    let before_version = name.split_once('.').and_then(|(start, _)| start.rsplit_once('-'));
    Some(before_version.map_or(name, |(start, _)| start))
}

/// The part of a short id that is a prefix of the full id.
#[must_use]
pub fn prefix(short: &str) -> &str {
    short
        .split_once('-')
        .map(|(hash, _)| hash)
        .filter(|hash| hash.len() == SHORT_STORE_HASH)
        .unwrap_or(short)
}

/// Cuts the UUID at the end of a cluster's or node's id to its first eight digits.
#[must_use]
pub fn without_long_uuid(id: &str) -> &str {
    let ends_in = |lengths: &[usize]| {
        let mut groups = id.rsplit(|c: char| !c.is_ascii_hexdigit());
        lengths.iter().all(|length| groups.next().is_some_and(|group| group.len() == *length))
    };
    let dropped = [(&[12, 4, 4, 4, 8][..], 28), (&[32], 24)]
        .into_iter()
        .find(|(lengths, _)| ends_in(lengths));
    dropped.and_then(|(_, dropped)| id.get(..id.len() - dropped)).unwrap_or(id)
}

/// The short form of a word that is the id of a release or a cluster.
fn abbreviation(word: &str) -> Option<String> {
    let (first, rest) = word.split_once('-')?;
    let is_directory = ["dir", "img"].contains(&first)
        && rest.len() == 40
        && rest.bytes().all(|it| it.is_ascii_hexdigit());
    let is_base32 = |c: char| matches!(c, '0'..='9' | 'a'..='z') && !"eout".contains(c);
    if is_directory || (first.len() == STORE_HASH && first.chars().all(is_base32)) {
        return Some(short(word));
    }
    let is_cluster =
        first.strip_prefix(['c', 'r']).is_some_and(|round| round.parse::<u64>().is_ok());
    is_cluster.then(|| without_long_uuid(word).to_owned())
}

/// Abbreviates the ids in `text`, except in paths, quoted input and program output, or if the
/// result would be ambiguous.
#[must_use]
pub fn shortened(text: &str) -> String {
    let ends_word = |c: char| c.is_whitespace() || "`,:;()\x1b".contains(c);
    let id_len = |word: &str| word.trim_end_matches(ends_word).trim_end_matches('.').len();
    let mut ids: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    for id in text.split_inclusive(ends_word).map(|word| &word[..id_len(word)]) {
        if let Some(short) = abbreviation(id) {
            ids.entry(short).or_default().insert(id);
        }
    }
    let mut out = String::with_capacity(text.len());
    for line in text.split_inclusive('\n') {
        let (message, output) = line.split_at(line.find(GUTTER).unwrap_or(line.len()));
        for word in message.split_inclusive(ends_word) {
            let (id, end) = word.split_at(id_len(word));
            let short =
                abbreviation(id).filter(|short| ids.get(short).is_some_and(|ids| ids.len() == 1));
            out.push_str(short.as_deref().unwrap_or(id));
            out.push_str(end);
        }
        out.push_str(output);
    }
    out
}

/// Formats a duration: "9.5 s", "90 s", "3 min 20 s", "2 h 5 min".
#[must_use]
pub fn seconds(ms: u64) -> String {
    match ms / 1000 {
        0..=9 => format!("{:.1} s", Duration::from_millis(ms).as_secs_f64()),
        secs @ 10..=119 => format!("{secs} s"),
        secs @ 120..=7199 => format!("{} min {} s", secs / 60, secs % 60),
        secs => format!("{} h {} min", secs / 3600, secs / 60 % 60),
    }
}

/// Names a database program for people. The API says `bin/migrate` for any migration command.
#[must_use]
pub fn program(name: &str) -> &str {
    if name == "bin/migrate" { "the migration" } else { name }
}

/// Joins the first `shown` names, followed by "and N more" if there are others.
#[must_use]
pub fn join_truncated(names: &[impl AsRef<str>], shown: usize) -> String {
    let named: Vec<&str> = names.iter().take(shown).map(AsRef::as_ref).collect();
    let more = names.len().saturating_sub(shown);
    let more = if more == 0 { String::new() } else { format!(" and {more} more") };
    named.join(", ") + &more
}

/// Date and time of day in UTC: "2026-11-21 14:03:59".
#[must_use]
pub fn date(at_ms: u64) -> String {
    humantime::format_rfc3339_seconds(std::time::UNIX_EPOCH + Duration::from_millis(at_ms))
        .to_string()
        .replace('T', " ")
        .replace('Z', "")
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIR: &str = "dir-0123456789012345678901234567890123456789";
    const UUID: &str = "88dd8c7e-786f-4d77-a20c-e09a4f66a8b4";

    #[test]
    fn a_short_id_keeps_the_start_of_the_hash_and_the_name() {
        assert_eq!(short(DIR), "dir-01234567");
        assert_eq!(short("mxgjd2a4zyan9szh09sv6kyxp21zyv6h-web-1.2"), "mxgjd2-web-1.2");
        let long = format!("mxgjd2a4zyan9szh09sv6kyxp21zyv6h-{}", "n".repeat(40));
        assert_eq!(short(&long), format!("mxgjd2-{}", "n".repeat(20)));
        assert_eq!((prefix("mxgjd2-web-1.2"), prefix("dir-01234567")), ("mxgjd2", "dir-01234567"));
    }

    #[test]
    fn a_system_keeps_its_whole_host_name() {
        for (name, expected) in [
            ("nixos-system-database-2-25.05.20250601.abcdef0", "nixos-system-database-2"),
            ("nixos-system-database-2", "nixos-system-database-2"),
            ("deployinator-index.json", "deployinator-index"),
        ] {
            assert_eq!(
                short(&format!("mxgjd2a4zyan9szh09sv6kyxp21zyv6h-{name}")),
                format!("mxgjd2-{expected}")
            );
        }
    }

    #[test]
    fn ids_are_shortened_in_sentences_and_commands() {
        let text =
            format!("c1-{UUID} staged {DIR}.\nrun `deployinator rollback --to {DIR}` ({DIR})");
        let expected = "c1-88dd8c7e staged dir-01234567.\nrun `deployinator rollback --to dir-01234567` (dir-01234567)";
        assert_eq!(shortened(&text), expected);
        assert_eq!(shortened(&format!("r2-{}", UUID.replace('-', ""))), "r2-88dd8c7e");
    }

    #[test]
    fn paths_quotes_and_ambiguous_ids_are_not_shortened() {
        for text in [
            format!("/srv/{DIR} and {DIR}.tar.zst"),
            format!("no release matches {DIR:?}"),
            format!("  │ started {DIR}"),
            format!("{DIR}, {}f", &DIR[..43]),
            format!("request {UUID}"),
        ] {
            assert_eq!(shortened(&text), text);
        }
    }
}
