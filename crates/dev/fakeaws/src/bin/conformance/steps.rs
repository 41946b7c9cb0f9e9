//! Loads the calls and the expected differences from `conformance/`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, bail, ensure};
use serde::Deserialize;

use crate::facts::Mismatch;

/// One step of `calls.toml`: an action that changes both accounts, or a call whose responses are
/// compared.
#[derive(Debug)]
pub(crate) enum Step {
    Action(String),
    Call(Box<Call>),
}

/// A call, and the parts of its response to compare.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) name: String,
    pub(crate) service: String,
    pub(crate) spec: RequestSpec,
    pub(crate) is_signed: bool,
    /// Repeat the call to fakeaws until the target has this state.
    pub(crate) until_state: Option<String>,
    /// The elements whose texts are compared.
    pub(crate) compare: Vec<String>,
    /// The elements whose numbers of occurrences are compared.
    pub(crate) count: Vec<String>,
    /// The element whose text later calls can use as `$kept`.
    pub(crate) capture: Option<String>,
    /// The `Key` whose `Value` is compared.
    pub(crate) attribute: Option<String>,
    pub(crate) compare_body: bool,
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
        let value =
            |values: &BTreeMap<String, String>, fact| values.get(fact).cloned().unwrap_or_default();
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
    step: Vec<RawStep>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawStep {
    #[serde(rename = "act")]
    action: Option<String>,
    name: Option<String>,
    service: Option<String>,
    form: Option<String>,
    request: Option<String>,
    #[serde(default)]
    unsigned: bool,
    #[serde(rename = "until")]
    until_state: Option<String>,
    #[serde(default)]
    #[serde(rename = "tell")]
    compare: Vec<String>,
    #[serde(default)]
    count: Vec<String>,
    #[serde(rename = "keep")]
    capture: Option<String>,
    #[serde(rename = "pair")]
    attribute: Option<String>,
    #[serde(default)]
    #[serde(rename = "whole")]
    compare_body: bool,
}

#[derive(Deserialize)]
struct Differences {
    #[serde(default)]
    difference: Vec<Difference>,
}

/// The list of steps.
pub(crate) fn steps() -> Result<Vec<Step>> {
    let parsed: Steps = toml::from_str(include_str!("../../../conformance/calls.toml"))
        .context("read calls.toml")?;
    parsed.step.into_iter().map(parse_step).collect()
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

fn parse_step(raw: RawStep) -> Result<Step> {
    let RawStep {
        action,
        name,
        service,
        form,
        request,
        unsigned,
        until_state,
        compare,
        count,
        capture,
        attribute,
        compare_body,
    } = raw;
    if let Some(action) = action {
        return Ok(Step::Action(action));
    }
    let name = name.context("step has no name")?;
    let service = service.with_context(|| format!("{name}: no service"))?;
    let spec = match (form, request.as_deref().and_then(|request| request.split_once(' '))) {
        (Some(form), None) => RequestSpec::Form(form),
        (None, Some((method, path))) => {
            RequestSpec::Request { method: method.to_owned(), path: path.to_owned() }
        }
        _ => bail!("{name}: either a form or a request"),
    };
    let is_signed = !unsigned && service != "imds";
    Ok(Step::Call(Box::new(Call {
        name,
        service,
        spec,
        is_signed,
        until_state,
        compare,
        count,
        capture,
        attribute,
        compare_body,
    })))
}
