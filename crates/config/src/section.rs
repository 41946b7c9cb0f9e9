//! Reads a TOML table key by key, and reports the remaining keys as unknown.

use std::{collections::BTreeMap, rc::Rc};

use toml::Value;

use crate::{
    problem::{Place, Sink},
    tree::{Content, Node},
    values,
};

/// The result of reading a key. For `Bad`, the problem has already been recorded.
#[derive(Debug)]
pub(crate) enum Field<T> {
    Absent(Place),
    Bad,
    Given(T, Place),
}

impl<T> Field<T> {
    /// Returns the value, `default` if it is absent, or `None` if it is invalid.
    pub(crate) fn or(self, default: T) -> Option<T> {
        match self {
            Self::Absent(_) => Some(default),
            Self::Bad => None,
            Self::Given(value, _) => Some(value),
        }
    }

    /// Returns `Some(None)` if the value is absent, and `None` if it is invalid.
    pub(crate) fn optional(self) -> Option<Option<T>> {
        match self {
            Self::Absent(_) => Some(None),
            Self::Bad => None,
            Self::Given(value, _) => Some(Some(value)),
        }
    }

    /// Returns the value, and records a problem if it is absent.
    pub(crate) fn required(self, sink: &Sink) -> Option<T> {
        match self {
            Self::Absent(place) => {
                sink.at(&place, "is required");
                None
            }
            Self::Bad => None,
            Self::Given(value, _) => Some(value),
        }
    }

    pub(crate) fn map<U>(self, with: impl FnOnce(T) -> U) -> Field<U> {
        match self {
            Self::Absent(place) => Field::Absent(place),
            Self::Bad => Field::Bad,
            Self::Given(value, place) => Field::Given(with(value), place),
        }
    }

    /// The value's location, if it is present and valid.
    pub(crate) fn place(&self) -> Option<&Place> {
        self.given().map(|(_, place)| place)
    }

    /// The value and its location, if it is present and valid.
    pub(crate) fn given(&self) -> Option<(&T, &Place)> {
        match self {
            Self::Given(value, place) => Some((value, place)),
            Self::Absent(_) | Self::Bad => None,
        }
    }
}

/// A reader for one table.
pub(crate) struct Section<'a> {
    sink: &'a Sink,
    place: Place,
    entries: BTreeMap<String, Node>,
    asked: Vec<&'static str>,
}

impl<'a> Section<'a> {
    pub(crate) fn root(node: Node, sink: &'a Sink) -> Self {
        let place = Place { file: Rc::clone(&node.file), key: String::new() };
        Self::of(node, place, sink).unwrap_or_else(|place| Self::empty(place, sink))
    }

    fn of(node: Node, place: Place, sink: &'a Sink) -> Result<Self, Place> {
        match node.content {
            Content::Table(entries) => Ok(Self { sink, place, entries, asked: Vec::new() }),
            Content::Value(value) => {
                sink.at(&place, format!("must be a table, not {}", values::kind(&value)));
                Err(place)
            }
        }
    }

    fn empty(place: Place, sink: &'a Sink) -> Self {
        Self { sink, place, entries: BTreeMap::new(), asked: Vec::new() }
    }

    pub(crate) fn place(&self) -> &Place {
        &self.place
    }

    pub(crate) fn sink(&self) -> &'a Sink {
        self.sink
    }

    fn place_of(&self, key: &str, node: Option<&Node>) -> Place {
        let bare = !key.is_empty()
            && key.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'));
        let key = if bare { key.to_owned() } else { format!("{key:?}") };
        let key = if self.place.key.is_empty() { key } else { format!("{}.{key}", self.place.key) };
        Place { file: Rc::clone(node.map_or(&self.place.file, |node| &node.file)), key }
    }

    fn take(&mut self, key: &'static str) -> (Place, Option<Node>) {
        self.asked.push(key);
        let node = self.entries.remove(key);
        (self.place_of(key, node.as_ref()), node)
    }

    /// Reads a scalar or an array.
    pub(crate) fn read<T>(
        &mut self,
        key: &'static str,
        parse: impl FnOnce(&Value) -> Result<T, String>,
    ) -> Field<T> {
        let (place, node) = self.take(key);
        let Some(node) = node else { return Field::Absent(place) };
        let parsed = match &node.content {
            Content::Value(value) => parse(value),
            Content::Table(_) => parse(&Value::Table(toml::Table::new())),
        };
        match parsed {
            Ok(value) => Field::Given(value, place),
            Err(text) => {
                self.sink.at(&place, text);
                Field::Bad
            }
        }
    }

    /// Returns a subtable, or an empty one if it is absent.
    pub(crate) fn section(&mut self, key: &'static str) -> Self {
        let (place, node) = self.take(key);
        match node.map(|node| Self::of(node, place.clone(), self.sink)) {
            Some(Ok(section)) => section,
            Some(Err(_)) | None => Self::empty(place, self.sink),
        }
    }

    /// Returns a subtable, distinguishing an absent one from an empty one.
    pub(crate) fn optional_section(&mut self, key: &'static str) -> Field<Self> {
        let (place, node) = self.take(key);
        let Some(node) = node else { return Field::Absent(place) };
        match Self::of(node, place.clone(), self.sink) {
            Ok(section) => Field::Given(section, place),
            Err(_) => Field::Bad,
        }
    }

    /// Returns the subtables of `key`, which have user-defined names.
    pub(crate) fn named_sections(&mut self, key: &'static str) -> Vec<(String, Self)> {
        let mut parent = self.section(key);
        let entries = std::mem::take(&mut parent.entries);
        entries
            .into_iter()
            .filter_map(|(name, node)| {
                let place = parent.place_of(&name, Some(&node));
                if let Content::Value(value) = &node.content {
                    let kind = values::kind(value);
                    self.sink
                        .at(&place, format!("must be a table, not {kind}; keys belong under [{key}.NAME]"));
                    return None;
                }
                Some((name, Self::of(node, place, self.sink).ok()?))
            })
            .collect()
    }

    /// Returns the strings in the table `key`, which have user-defined names.
    pub(crate) fn texts(&mut self, key: &'static str) -> Vec<(String, String, Place)> {
        let mut parent = self.section(key);
        let entries = std::mem::take(&mut parent.entries);
        let mut texts = Vec::new();
        for (name, node) in entries {
            let place = parent.place_of(&name, Some(&node));
            match node.content {
                Content::Value(Value::String(text)) => texts.push((name, text, place)),
                Content::Value(other) => {
                    self.sink.at(&place, format!("must be a quoted string, not {}", values::kind(&other)));
                }
                Content::Table(_) => self.sink.at(&place, "must be a quoted string, not a table"),
            }
        }
        texts
    }

    /// Returns the values in the table `key`, which have user-defined names.
    pub(crate) fn values(&mut self, key: &'static str) -> Field<Vec<(String, Value, Place)>> {
        let sink = self.sink;
        self.optional_section(key).map(|mut parent| {
            let entries = std::mem::take(&mut parent.entries);
            let placed = |(name, node): (String, Node)| {
                let place = parent.place_of(&name, Some(&node));
                match node.content {
                    Content::Value(value) => Some((name, value, place)),
                    Content::Table(_) => {
                        sink.at(&place, "must not be a table");
                        None
                    }
                }
            };
            entries.into_iter().filter_map(placed).collect()
        })
    }

    /// Reads an array of tables.
    pub(crate) fn list(&mut self, key: &'static str) -> Field<Vec<Self>> {
        let (place, node) = self.take(key);
        let Some(node) = node else { return Field::Absent(place) };
        let Content::Value(Value::Array(items)) = node.content else {
            self.sink.at(&place, "must be a list of tables, such as [{ host = \"h1\", … }]");
            return Field::Bad;
        };
        let sections = items
            .into_iter()
            .enumerate()
            .filter_map(|(index, value)| {
                let place = Place { file: Rc::clone(&node.file), key: format!("{}[{index}]", place.key) };
                Self::of(Node::new(&node.file, value), place, self.sink).ok()
            })
            .collect();
        Field::Given(sections, place)
    }

    /// Reads each table of an optional array, continuing past invalid ones.
    pub(crate) fn tables<T>(
        &mut self,
        key: &'static str,
        read: impl FnMut(Self) -> Option<T>,
    ) -> Option<Vec<T>> {
        if self.entries.get(key).is_some_and(|node| !matches!(node.content, Content::Value(Value::Array(_))))
        {
            let (place, _) = self.take(key);
            self.sink.at(&place, format!("must be a list of tables; begin each with [[{}]]", place.key));
            return None;
        }
        let all: Vec<_> = self.list(key).or(Vec::new())?.into_iter().map(read).collect();
        all.into_iter().collect()
    }

    /// Records a problem for a key that was already read.
    pub(crate) fn refuse(&self, key: &str, text: impl Into<String>) {
        self.sink.at(&self.place_of(key, None), text);
    }

    /// Reports every unread key as unknown. `hint` can supply a more specific message.
    pub(crate) fn finish(self, hint: impl Fn(&str) -> Option<String>) {
        for (key, node) in &self.entries {
            let place = self.place_of(key, Some(node));
            let text = hint(key).unwrap_or_else(|| match nearest(key, &self.asked) {
                Some(near) => format!("unknown key; did you mean {near:?}?"),
                None => format!("unknown key; valid keys: {}", self.asked.join(", ")),
            });
            self.sink.at(&place, text);
        }
    }
}

/// Returns the closest known key within an edit distance of 1, or of 2 if the first letter matches.
fn nearest<'k>(key: &str, known: &[&'k str]) -> Option<&'k str> {
    known
        .iter()
        .map(|candidate| (distance(key, candidate), *candidate))
        .filter(|(distance, candidate)| {
            *distance <= 1 || (*distance == 2 && key.chars().next() == candidate.chars().next())
        })
        .min()
        .map(|(_, candidate)| candidate)
}

/// The Levenshtein distance between `a` and `b`.
fn distance(a: &str, b: &str) -> usize {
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
    fn a_slip_of_the_pen_is_told_from_another_word() {
        let known = ["listen", "log", "log_format"];
        assert_eq!(nearest("lisen", &known), Some("listen"));
        assert_eq!(nearest("log-format", &known), Some("log_format"));
        assert_eq!(nearest("lgo", &known), Some("log"));
        assert_eq!(nearest("port", &known), None);
        assert_eq!(nearest("", &known), None);
    }
}
