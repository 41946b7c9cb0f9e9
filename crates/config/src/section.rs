//! Reads a TOML table key by key, and reports the remaining keys as unknown.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use toml::Value;

use crate::{
    problem::{Location, Sink},
    tree::{Content, Node},
    values,
};

/// The result of reading a key. For `Invalid`, the problem has already been recorded.
#[derive(Debug)]
pub(crate) enum Field<T> {
    Absent(Location),
    Invalid,
    Present(T, Location),
}

impl<T> Field<T> {
    /// Returns the value, `default` if it is absent, or `None` if it is invalid.
    pub(crate) fn or(self, default: T) -> Option<T> {
        match self {
            Self::Absent(_) => Some(default),
            Self::Invalid => None,
            Self::Present(value, _) => Some(value),
        }
    }

    /// Returns `Some(None)` if the value is absent, and `None` if it is invalid.
    pub(crate) fn optional(self) -> Option<Option<T>> {
        match self {
            Self::Absent(_) => Some(None),
            Self::Invalid => None,
            Self::Present(value, _) => Some(Some(value)),
        }
    }

    /// Returns the value, and records a problem if it is absent.
    pub(crate) fn required(self, sink: &Sink) -> Option<T> {
        match self {
            Self::Absent(location) => {
                sink.at(&location, "is required");
                None
            }
            Self::Invalid => None,
            Self::Present(value, _) => Some(value),
        }
    }

    pub(crate) fn map<U>(self, convert: impl FnOnce(T) -> U) -> Field<U> {
        match self {
            Self::Absent(location) => Field::Absent(location),
            Self::Invalid => Field::Invalid,
            Self::Present(value, location) => Field::Present(convert(value), location),
        }
    }

    /// The value's location, if it is present and valid.
    pub(crate) fn location(&self) -> Option<&Location> {
        self.present().map(|(_, location)| location)
    }

    /// The value and its location, if it is present and valid.
    pub(crate) fn present(&self) -> Option<(&T, &Location)> {
        match self {
            Self::Present(value, location) => Some((value, location)),
            Self::Absent(_) | Self::Invalid => None,
        }
    }
}

/// A reader for one table.
pub(crate) struct Section<'a> {
    sink: &'a Sink,
    location: Location,
    entries: BTreeMap<String, Node>,
    known_keys: Vec<&'static str>,
}

impl<'a> Section<'a> {
    pub(crate) fn root(node: Node, sink: &'a Sink) -> Self {
        let location = Location { file: Rc::clone(&node.file), key: String::new() };
        Self::from_node(node, location, sink).unwrap_or_else(|location| Self::empty(location, sink))
    }

    fn from_node(node: Node, location: Location, sink: &'a Sink) -> Result<Self, Location> {
        match node.content {
            Content::Table(entries) => Ok(Self { sink, location, entries, known_keys: Vec::new() }),
            Content::Value(value) => {
                sink.at(&location, format!("must be a table, not {}", values::kind(&value)));
                Err(location)
            }
        }
    }

    fn empty(location: Location, sink: &'a Sink) -> Self {
        Self { sink, location, entries: BTreeMap::new(), known_keys: Vec::new() }
    }

    pub(crate) fn location(&self) -> &Location {
        &self.location
    }

    pub(crate) fn sink(&self) -> &'a Sink {
        self.sink
    }

    /// The keys that have not been read. The subtable `nested` is expanded into dotted keys, such
    /// as `limits.processes`.
    pub(crate) fn keys(&self, nested: &str) -> BTreeSet<String> {
        let names = |(key, node): (&String, &Node)| match &node.content {
            Content::Table(inner) if key == nested => {
                inner.keys().map(|name| key_name(key, name)).collect()
            }
            _ => vec![key.clone()],
        };
        self.entries.iter().flat_map(names).collect()
    }

    /// Whether `key` is a subtable that has not been read.
    pub(crate) fn has_table(&self, key: &str) -> bool {
        self.entries.get(key).is_some_and(|node| matches!(node.content, Content::Table(_)))
    }

    fn location_of(&self, key: &str, node: Option<&Node>) -> Location {
        let key = key_name(&self.location.key, key);
        Location { file: Rc::clone(node.map_or(&self.location.file, |node| &node.file)), key }
    }

    fn take(&mut self, key: &'static str) -> (Location, Option<Node>) {
        self.known_keys.push(key);
        let node = self.entries.remove(key);
        (self.location_of(key, node.as_ref()), node)
    }

    /// Reads a scalar or an array.
    pub(crate) fn read<T>(
        &mut self,
        key: &'static str,
        parse: impl FnOnce(&Value) -> Result<T, String>,
    ) -> Field<T> {
        let (location, node) = self.take(key);
        let Some(node) = node else { return Field::Absent(location) };
        let parsed = match &node.content {
            Content::Value(value) => parse(value),
            Content::Table(_) => parse(&Value::Table(toml::Table::new())),
        };
        match parsed {
            Ok(value) => Field::Present(value, location),
            Err(text) => {
                self.sink.at(&location, text);
                Field::Invalid
            }
        }
    }

    /// Returns a subtable, or an empty one if it is absent.
    pub(crate) fn section(&mut self, key: &'static str) -> Self {
        let (location, node) = self.take(key);
        match node.map(|node| Self::from_node(node, location.clone(), self.sink)) {
            Some(Ok(section)) => section,
            Some(Err(_)) | None => Self::empty(location, self.sink),
        }
    }

    /// Returns a subtable, distinguishing an absent one from an empty one.
    pub(crate) fn optional_section(&mut self, key: &'static str) -> Field<Self> {
        let (location, node) = self.take(key);
        let Some(node) = node else { return Field::Absent(location) };
        match Self::from_node(node, location.clone(), self.sink) {
            Ok(section) => Field::Present(section, location),
            Err(_) => Field::Invalid,
        }
    }

    /// Returns the subtables of `key`, which have user-defined names.
    pub(crate) fn named_sections(&mut self, key: &'static str) -> Vec<(String, Self)> {
        let mut parent = self.section(key);
        let entries = std::mem::take(&mut parent.entries);
        entries
            .into_iter()
            .filter_map(|(name, node)| {
                let location = parent.location_of(&name, Some(&node));
                if let Content::Value(value) = &node.content {
                    let kind = values::kind(value);
                    self.sink.at(
                        &location,
                        format!("must be a table, not {kind}; keys belong under [{key}.NAME]"),
                    );
                    return None;
                }
                Some((name, Self::from_node(node, location, self.sink).ok()?))
            })
            .collect()
    }

    /// Returns the strings in the table `key`, which have user-defined names.
    pub(crate) fn texts(&mut self, key: &'static str) -> Vec<(String, String, Location)> {
        let mut parent = self.section(key);
        let entries = std::mem::take(&mut parent.entries);
        let mut texts = Vec::new();
        for (name, node) in entries {
            let location = parent.location_of(&name, Some(&node));
            match node.content {
                Content::Value(Value::String(text)) => texts.push((name, text, location)),
                Content::Value(other) => {
                    self.sink.at(
                        &location,
                        format!("must be a quoted string, not {}", values::kind(&other)),
                    );
                }
                Content::Table(_) => {
                    self.sink.at(&location, "must be a quoted string, not a table");
                }
            }
        }
        texts
    }

    /// Returns the values in the table `key`, which have user-defined names.
    pub(crate) fn values(&mut self, key: &'static str) -> Field<Vec<(String, Value, Location)>> {
        let sink = self.sink;
        self.optional_section(key).map(|mut parent| {
            let entries = std::mem::take(&mut parent.entries);
            let with_location = |(name, node): (String, Node)| {
                let location = parent.location_of(&name, Some(&node));
                match node.content {
                    Content::Value(value) => Some((name, value, location)),
                    Content::Table(_) => {
                        sink.at(&location, "must not be a table");
                        None
                    }
                }
            };
            entries.into_iter().filter_map(with_location).collect()
        })
    }

    /// Reads an array of tables.
    pub(crate) fn list(&mut self, key: &'static str) -> Field<Vec<Self>> {
        let (location, node) = self.take(key);
        let Some(node) = node else { return Field::Absent(location) };
        let Content::Value(Value::Array(items)) = node.content else {
            self.sink.at(&location, "must be a list of tables, such as [{ host = \"h1\", … }]");
            return Field::Invalid;
        };
        let sections = items
            .into_iter()
            .enumerate()
            .filter_map(|(index, value)| {
                let location = Location {
                    file: Rc::clone(&node.file),
                    key: format!("{}[{index}]", location.key),
                };
                Self::from_node(Node::new(&node.file, value), location, self.sink).ok()
            })
            .collect();
        Field::Present(sections, location)
    }

    /// Reads each table of an optional array, continuing past invalid ones.
    pub(crate) fn tables<T>(
        &mut self,
        key: &'static str,
        read: impl FnMut(Self) -> Option<T>,
    ) -> Option<Vec<T>> {
        if self
            .entries
            .get(key)
            .is_some_and(|node| !matches!(node.content, Content::Value(Value::Array(_))))
        {
            let (location, _) = self.take(key);
            self.sink.at(
                &location,
                format!("must be a list of tables; begin each with [[{}]]", location.key),
            );
            return None;
        }
        let all: Vec<_> = self.list(key).or(Vec::new())?.into_iter().map(read).collect();
        all.into_iter().collect()
    }

    /// Records a problem for a key that was already read.
    pub(crate) fn report_key(&self, key: &str, text: impl Into<String>) {
        self.sink.at(&self.location_of(key, None), text);
    }

    /// Reports every unread key as unknown. `hint` can supply a more specific message.
    pub(crate) fn finish(self, hint: impl Fn(&str) -> Option<String>) {
        for (key, node) in &self.entries {
            let location = self.location_of(key, Some(node));
            let text = hint(key).unwrap_or_else(|| match closest_key(key, &self.known_keys) {
                Some(suggestion) => format!("unknown key; did you mean {suggestion:?}?"),
                None => format!("unknown key; valid keys: {}", self.known_keys.join(", ")),
            });
            self.sink.at(&location, text);
        }
    }
}

/// The dotted name of `key` in the table `parent`.
pub(crate) fn key_name(parent: &str, key: &str) -> String {
    let bare = !key.is_empty()
        && key.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'));
    let key = if bare { key.to_owned() } else { format!("{key:?}") };
    if parent.is_empty() { key } else { format!("{parent}.{key}") }
}

/// Returns the closest known key within an edit distance of 1, or of 2 if the first letter matches.
fn closest_key<'k>(key: &str, known: &[&'k str]) -> Option<&'k str> {
    known
        .iter()
        .map(|candidate| (edit_distance(key, candidate), *candidate))
        .filter(|(distance, candidate)| {
            *distance <= 1 || (*distance == 2 && key.chars().next() == candidate.chars().next())
        })
        .min()
        .map(|(_, candidate)| candidate)
}

/// The Levenshtein distance between `a` and `b`.
fn edit_distance(a: &str, b: &str) -> usize {
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.bytes().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, y) in b.bytes().enumerate() {
            let replaced = diagonal + usize::from(x != y);
            diagonal = row[j + 1];
            row[j + 1] = replaced.min(row[j] + 1).min(diagonal + 1);
        }
    }
    row[b.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closest_key_matches_only_typos() {
        let known = ["listen", "log", "log_format"];
        assert_eq!(closest_key("lisen", &known), Some("listen"));
        assert_eq!(closest_key("log-format", &known), Some("log_format"));
        assert_eq!(closest_key("lgo", &known), Some("log"));
        assert_eq!(closest_key("port", &known), None);
        assert_eq!(closest_key("", &known), None);
    }
}
