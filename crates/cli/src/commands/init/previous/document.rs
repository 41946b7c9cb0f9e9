//! Another tool's file, from which `init` removes the settings that it carries over.

use std::{collections::BTreeSet, fmt, time::Duration};

use model::output::sanitize;
use serde_json::{Map, Value};

/// It has no message from the parser, which might quote a secret.
#[derive(Debug)]
pub(super) struct SyntaxError {
    pub(super) format: &'static str,
    pub(super) line: Option<usize>,
}

impl fmt::Display for SyntaxError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "it is not a valid {} table", self.format)?;
        self.line.map_or(Ok(()), |line| write!(formatter, "; see line {line}"))
    }
}

/// Settings are addressed by JSON pointers, such as `/proxy/healthcheck/path`.
#[derive(Debug)]
pub(super) struct Document {
    pub(super) file: &'static str,
    settings: Value,
    pub(super) notes: Vec<String>,
}

impl Document {
    pub(super) fn new(file: &'static str, settings: Map<String, Value>) -> Self {
        Self { file, settings: settings.into(), notes: Vec::new() }
    }

    pub(super) fn from_toml(file: &'static str, text: &str) -> Result<Self, SyntaxError> {
        let settings = toml::from_str(text).map_err(|error| {
            let before = error.span().and_then(|span| text.get(..span.start));
            SyntaxError { format: "TOML", line: before.map(|text| text.split('\n').count()) }
        })?;
        Ok(Self::new(file, settings))
    }

    pub(super) fn from_json(file: &'static str, text: &str) -> Result<Self, SyntaxError> {
        let settings = serde_json::from_str(text)
            .map_err(|error| SyntaxError { format: "JSON", line: Some(error.line()) })?;
        Ok(Self::new(file, settings))
    }

    pub(super) fn get(&self, pointer: &str) -> Option<&Value> {
        self.settings.pointer(pointer)
    }

    pub(super) fn get_mut(&mut self, pointer: &str) -> Option<&mut Value> {
        self.settings.pointer_mut(pointer)
    }

    pub(super) fn text(&self, pointer: &str) -> Option<&str> {
        self.get(pointer)?.as_str()
    }

    pub(super) fn number(&self, pointer: &str) -> Option<u64> {
        self.get(pointer)?.as_u64().or_else(|| self.text(pointer)?.parse().ok())
    }

    /// A number of seconds, or a text with a unit.
    pub(super) fn duration(&self, pointer: &str) -> Option<Duration> {
        let seconds = self.number(pointer).map(Duration::from_secs);
        seconds.or_else(|| humantime::parse_duration(self.text(pointer)?).ok())
    }

    /// The pointers to a list's items. Any other value counts as a list of one.
    pub(super) fn items(&self, pointer: &str) -> Vec<String> {
        match self.get(pointer) {
            Some(Value::Array(items)) => {
                (0..items.len()).map(|index| format!("{pointer}/{index}")).collect()
            }
            Some(_) => vec![pointer.to_owned()],
            None => Vec::new(),
        }
    }

    /// The pointers to a table's values.
    pub(super) fn entries(&self, pointer: &str) -> Vec<String> {
        let keys = self.get(pointer).and_then(Value::as_object).into_iter().flat_map(Map::keys);
        keys.map(|key| format!("{pointer}/{}", key.replace('~', "~0").replace('/', "~1"))).collect()
    }

    /// Removes a setting. It leaves a null behind, so that the pointers into a list stay valid.
    pub(super) fn take(&mut self, pointer: &str) -> Value {
        self.get_mut(pointer).map(Value::take).unwrap_or_default()
    }

    /// Names a setting that is not carried over in a note of its own, with what replaces it.
    pub(super) fn advise(&mut self, pointer: &str, advice: &str) {
        let name = pointer.trim_start_matches('/').replace('/', ".");
        if let Some(setting) = describe(&name, &self.take(pointer)) {
            self.notes.push(format!("left out {setting} of {}: {advice}", self.file));
        }
    }

    /// The notes, of which the last names all remaining settings.
    pub(super) fn into_notes(mut self) -> Vec<String> {
        let settings = self.settings.as_object().into_iter().flatten();
        let rest: Vec<String> = settings.filter_map(|(key, value)| describe(key, value)).collect();
        if !rest.is_empty() {
            self.notes.push(format!("left out these keys of {}: {}", self.file, rest.join(", ")));
        }
        self.notes
    }
}

/// The name of a setting, with the keys directly below it. `None` if nothing is left of it.
fn describe(name: &str, value: &Value) -> Option<String> {
    let tables = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    let entries = tables.iter().filter_map(Value::as_object).flatten();
    let keys: BTreeSet<&str> =
        entries.filter(|(_, value)| is_set(value)).map(|(key, _)| key.as_str()).collect();
    let text = match Vec::from_iter(keys).join(", ").as_str() {
        "" => name.to_owned(),
        keys => format!("{name} ({keys})"),
    };
    is_set(value).then(|| sanitize(&text).into_owned())
}

fn is_set(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Array(items) => items.iter().any(is_set),
        Value::Object(entries) => entries.values().any(is_set),
        _ => true,
    }
}
