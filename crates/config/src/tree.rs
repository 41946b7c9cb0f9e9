//! Merges TOML files into one tree that records the origin of each value.

use std::{collections::BTreeMap, rc::Rc};

use toml::{Table, Value, de::DeTable};

use crate::{
    lookalikes,
    problem::{Problem, Sink},
};

/// A key's value, with the file it came from.
#[derive(Debug, Clone)]
pub(crate) struct Node {
    pub(crate) file: Rc<str>,
    pub(crate) content: Content,
}

/// Tables are merged. All other values, including arrays, are replaced.
#[derive(Debug, Clone)]
pub(crate) enum Content {
    Table(BTreeMap<String, Node>),
    Value(Value),
}

impl Node {
    pub(crate) fn new(file: &Rc<str>, value: Value) -> Self {
        let content = match value {
            Value::Table(table) => Content::Table(
                table.into_iter().map(|(key, value)| (key, Self::new(file, value))).collect(),
            ),
            value => Content::Value(value),
        };
        Self { file: Rc::clone(file), content }
    }

    /// Adds all values below this node to `keys`, by their dotted names.
    pub(crate) fn flatten(&self, name: &str, keys: &mut BTreeMap<String, String>) {
        match &self.content {
            Content::Value(value) => drop(keys.insert(name.to_owned(), value.to_string())),
            Content::Table(table) => table.iter().for_each(|(key, node)| {
                node.flatten(
                    &if name.is_empty() { key.clone() } else { format!("{name}.{key}") },
                    keys,
                );
            }),
        }
    }

    fn merge(&mut self, later: Self) {
        match (&mut self.content, later.content) {
            (Content::Table(mine), Content::Table(theirs)) => {
                for (key, node) in theirs {
                    match mine.get_mut(&key) {
                        Some(existing) => existing.merge(node),
                        None => {
                            mine.insert(key, node);
                        }
                    }
                }
            }
            (_, content) => *self = Self { file: later.file, content },
        }
    }
}

/// Merges the sources in order. The root's file is `origin`, so missing keys are reported there.
pub(crate) fn merge(origin: &str, sources: &[(String, String)], sink: &Sink) -> Node {
    let mut root = Node { file: origin.into(), content: Content::Table(BTreeMap::new()) };
    for (file, text) in sources {
        if let Some(table) = read(file, text, sink) {
            root.merge(Node::new(&file.as_str().into(), Value::Table(table)));
        }
    }
    root
}

fn read(file: &str, text: &str, sink: &Sink) -> Option<Table> {
    let text = &model::text::fix_line_ends(text);
    if let Err(error) = tomldepth::check(text) {
        sink.add(Problem {
            file: file.to_owned(),
            line: Some(error.line),
            key: String::new(),
            text: lookalikes::explanations(text)
                .remove(&error.line)
                .unwrap_or_else(|| error.to_string()),
        });
        return None;
    }
    // The recovering parser finds multiple errors, but its output is unreliable, so only the errors
    // are used. One mistake can cause several of them, so report at most one per line.
    let (_, mut errors) = DeTable::parse_recoverable(text);
    let table = match (errors.is_empty(), toml::from_str(text)) {
        (true, Ok(table)) => return Some(table),
        (true, Err(error)) => {
            errors.push(error);
            None
        }
        (false, _) => None,
    };
    let explanations = lookalikes::explanations(text);
    let mut last = None;
    for error in errors {
        let line = error.span().map(|span| line_of(text, span.start));
        if line.is_none() || line != last {
            let explanation = line.and_then(|line| explanations.get(&line).cloned());
            let text = explanation.unwrap_or_else(|| error.message().replace('\n', ", "));
            sink.add(Problem { file: file.to_owned(), line, key: String::new(), text });
        }
        last = line;
    }
    table
}

pub(crate) fn line_of(text: &str, offset: usize) -> usize {
    1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count()
}
