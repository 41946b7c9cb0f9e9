//! Extracts comparable facts from responses, and finds their differences.

use std::collections::{BTreeMap, BTreeSet};

use crate::{Names, steps::Call};

#[derive(Debug)]
pub(crate) struct RawResponse {
    pub(crate) status: u16,
    pub(crate) body: String,
}

impl RawResponse {
    /// The texts of all leaf elements with this name.
    pub(crate) fn texts(&self, element: &str) -> Vec<&str> {
        let open = format!("<{element}>");
        let close = format!("</{element}>");
        let parts = self
            .body
            .split(open.as_str())
            .skip(1)
            .filter_map(|part| part.split(close.as_str()).next());
        parts.map(str::trim).filter(|text| !text.contains('<')).collect()
    }

    /// The names of all elements.
    fn elements(&self) -> BTreeSet<String> {
        let starts =
            self.body.split('<').skip(1).filter(|tag| tag.starts_with(char::is_alphabetic));
        let names = starts.filter_map(|tag| tag.split(['>', ' ', '/']).next());
        names.map(str::to_owned).collect()
    }
}

/// The parts of a response that are compared.
#[derive(Debug, Default)]
pub(crate) struct Facts {
    fields: BTreeMap<String, String>,
    elements: BTreeSet<String>,
}

/// A fact on which fakeaws and moto differ.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Mismatch {
    pub(crate) call: String,
    pub(crate) fact: String,
    pub(crate) fakeaws: String,
    pub(crate) moto: String,
}

impl Facts {
    pub(crate) fn extract(raw: &RawResponse, call: &Call, names: &Names) -> Self {
        let mut fields = BTreeMap::from([("status".to_owned(), raw.status.to_string())]);
        let mut record = |fact: &str, text: String| fields.insert(fact.to_owned(), text);
        let with_placeholders = |text: &str| with_placeholders(text.to_owned(), names);
        if raw.status >= 400 {
            record("error", raw.texts("Code").join(", "));
        } else {
            for element in &call.compare {
                record(element, join_sorted(&raw.texts(element), names));
            }
            for element in &call.count {
                record(&format!("number of {element}"), raw.texts(element).len().to_string());
            }
            if let Some(key) = &call.attribute {
                let values = raw.texts("Key").into_iter().zip(raw.texts("Value"));
                let value = values.filter(|(known, _)| known == key).map(|(_, value)| value).next();
                record(key, with_placeholders(value.unwrap_or_default()));
            }
            if call.compare_body {
                record("body", with_placeholders(&raw.body));
            }
        }
        let elements =
            if raw.body.trim_start().starts_with('<') { raw.elements() } else { BTreeSet::new() };
        Self { fields, elements }
    }
}

/// Replaces ids with names, then sorts. The APIs guarantee no order, and random ids would sort
/// differently.
fn join_sorted(texts: &[&str], names: &Names) -> String {
    let mut texts: Vec<String> =
        texts.iter().map(|&text| with_placeholders(text.to_owned(), names)).collect();
    texts.sort_unstable();
    texts.join(", ")
}

/// Replaces known values with their `$name` placeholders. Skips `$kept`, the text captured from an
/// earlier response.
fn with_placeholders(text: String, names: &Names) -> String {
    names.iter().filter(|(name, _)| *name != "kept").fold(text, |text, (name, value)| {
        if value.len() < 3 { text } else { text.replace(value.as_str(), &format!("${name}")) }
    })
}

/// The differences between two responses to a call.
pub(crate) fn compare(call: &str, ours: &Facts, theirs: &Facts) -> Vec<Mismatch> {
    let mismatch = |fact: &str, fakeaws: &str, moto: &str| Mismatch {
        call: call.to_owned(),
        fact: fact.to_owned(),
        fakeaws: fakeaws.to_owned(),
        moto: moto.to_owned(),
    };
    let empty = String::new();
    let facts: BTreeSet<&String> = ours.fields.keys().chain(theirs.fields.keys()).collect();
    let mismatches = facts.into_iter().filter_map(|fact| {
        let our_value = ours.fields.get(fact).unwrap_or(&empty);
        let their_value = theirs.fields.get(fact).unwrap_or(&empty);
        (our_value != their_value).then(|| mismatch(fact, our_value, their_value))
    });
    let mut all: Vec<Mismatch> = mismatches.collect();
    // An error document is not comparable with a successful one.
    let comparable =
        !theirs.elements.is_empty() && ours.fields.get("status") == theirs.fields.get("status");
    let only_ours: Vec<&str> =
        ours.elements.difference(&theirs.elements).map(String::as_str).collect();
    if comparable && !only_ours.is_empty() {
        all.push(mismatch("elements", &only_ours.join(", "), ""));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comparison_ignores_the_order_of_ids() {
        let sorted = |one: &str, two: &str| {
            let names = Names::from([
                ("one".to_owned(), one.to_owned()),
                ("two".to_owned(), two.to_owned()),
            ]);
            join_sorted(&[one, two], &names)
        };
        assert_eq!(sorted("i-aaa", "i-bbb"), "$one, $two");
        assert_eq!(sorted("i-bbb", "i-aaa"), "$one, $two");
    }
}
