//! Loads the calls and the expected differences from `conformance/`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, bail, ensure};
use serde::Deserialize;

use crate::facts::Mismatch;

/// One step of the list.
#[derive(Debug)]
pub(crate) enum Step {
    Act(String),
    Call(Box<Call>),
}

/// A call, and the parts of its response to compare.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) name: String,
    pub(crate) service: String,
    pub(crate) ask: RequestSpec,
    pub(crate) is_signed: bool,
    pub(crate) until: Option<String>,
    pub(crate) tell: Vec<String>,
    pub(crate) count: Vec<String>,
    pub(crate) keep: Option<String>,
    pub(crate) pair: Option<String>,
    pub(crate) whole: bool,
}

#[derive(Debug)]
pub(crate) enum RequestSpec {
    Form(String),
    Request { method: String, path: String },
}

/// An expected difference between the responses to one call.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Difference {
    pub(crate) call: String,
    /// The values from fakeaws, by fact.
    pub(crate) fakeaws: BTreeMap<String, String>,
    /// The values from moto, by fact.
    pub(crate) moto: BTreeMap<String, String>,
    /// The title and the relevant statement of the authoritative AWS document.
    pub(crate) document: String,
}

impl Difference {
    /// One entry per differing fact.
    pub(crate) fn facts(&self) -> impl Iterator<Item = Mismatch> {
        let facts: BTreeSet<&String> = self.fakeaws.keys().chain(self.moto.keys()).collect();
        let value = |by: &BTreeMap<String, String>, fact| by.get(fact).cloned().unwrap_or_default();
        facts.into_iter().map(move |fact| Mismatch {
            call: self.call.clone(),
            fact: fact.clone(),
            fakeaws: value(&self.fakeaws, fact),
            moto: value(&self.moto, fact),
        })
    }
}

#[derive(Deserialize)]
struct Steps {
    step: Vec<Fragment>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fragment {
    act: Option<String>,
    name: Option<String>,
    service: Option<String>,
    form: Option<String>,
    request: Option<String>,
    #[serde(default)]
    unsigned: bool,
    until: Option<String>,
    #[serde(default)]
    tell: Vec<String>,
    #[serde(default)]
    count: Vec<String>,
    keep: Option<String>,
    pair: Option<String>,
    #[serde(default)]
    whole: bool,
}

#[derive(Deserialize)]
struct Differences {
    #[serde(default)]
    difference: Vec<Difference>,
}

/// The list of steps.
pub(crate) fn steps() -> Result<Vec<Step>> {
    let read: Steps =
        toml::from_str(include_str!("../../../conformance/calls.toml")).context("read calls.toml")?;
    read.step.into_iter().map(step).collect()
}

/// The table of differences.
pub(crate) fn differences() -> Result<Vec<Difference>> {
    let text = include_str!("../../../conformance/differences.toml");
    let Differences { difference } = toml::from_str(text).context("read differences.toml")?;
    let undocumented = difference.iter().find(|difference| difference.document.is_empty());
    ensure!(
        undocumented.is_none(),
        "no AWS document is cited for {:?}",
        undocumented.map(|difference| &difference.call)
    );
    Ok(difference)
}

fn step(fragment: Fragment) -> Result<Step> {
    let Fragment { act, name, service, form, request, unsigned, until, tell, count, keep, pair, whole } =
        fragment;
    if let Some(act) = act {
        return Ok(Step::Act(act));
    }
    let name = name.context("step has no name")?;
    let service = service.with_context(|| format!("{name}: no service"))?;
    let ask = match (form, request.as_deref().and_then(|request| request.split_once(' '))) {
        (Some(form), None) => RequestSpec::Form(form),
        (None, Some((method, path))) => {
            RequestSpec::Request { method: method.to_owned(), path: path.to_owned() }
        }
        _ => bail!("{name}: either a form or a request"),
    };
    let is_signed = !unsigned && service != "imds";
    Ok(Step::Call(Box::new(Call { name, service, ask, is_signed, until, tell, count, keep, pair, whole })))
}
