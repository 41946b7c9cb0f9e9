//! The policies in a fleet file. They are applied to the log, key by key.

use std::{collections::BTreeMap, rc::Rc};

use api::{Failure, v1};
use model::{Policy, ServiceName};
use toml::{Table, Value};

use super::FleetFile;
use crate::{
    Session,
    record::{
        FleetRecord,
        files::{self, ConfigFiles},
    },
};

/// The lists whose tables have names.
pub(super) const NAMED: [&str; 2] = ["gate", "alarm"];
/// `setup` gives a new service other values than these defaults, so an export always states them.
pub(super) const PACE: &str = "after_canary = 'rolling'\nprobation = '0s'\nrollback_parallel = 1";

/// Copies the policies from the log.
pub(crate) fn observe(session: &Session, status: &v1::StatusResponse, record: &mut FleetRecord) {
    for (name, service) in record.services.iter_mut().filter(|(_, it)| !it.hosts.is_empty()) {
        if let Some(status) = status.service(name.as_str()) {
            service.policy = Some(session.frontend.policy_text(&status.effective_policy()));
        }
    }
}

pub(super) fn named_tables<'a>(
    policy: &'a Table,
    kind: &str,
) -> impl Iterator<Item = (&'a str, &'a Value)> + use<'a> {
    let tables = policy.get(kind).and_then(Value::as_array).into_iter().flatten();
    tables.map(|table| (table.get("name").and_then(Value::as_str).unwrap_or_default(), table))
}

/// A policy's values by their keys, such as `gate.review.approvals`.
pub(crate) fn keys(text: &str) -> BTreeMap<String, String> {
    let mut policy: Table =
        [PACE, text].into_iter().filter_map(files::parse).flat_map(Rc::unwrap_or_clone).collect();
    for kind in NAMED {
        let tables: Table =
            named_tables(&policy, kind).map(|(name, it)| (name.to_owned(), it.clone())).collect();
        policy.insert(kind.to_owned(), tables.into());
    }
    ConfigFiles::from_table(&policy).keys()
}

impl FleetFile {
    /// The service's policy with the file's keys, if it has any. `current` is a policy file.
    pub(crate) fn policy(
        &self,
        service: &ServiceName,
        current: &str,
    ) -> Result<Option<Policy>, Failure> {
        let Some(mut wanted) = self.services.get(service).and_then(|it| it.policy.clone()) else {
            return Ok(None);
        };
        let current = Rc::unwrap_or_clone(files::parse(current).unwrap_or_default());
        for kind in NAMED {
            let Some(Value::Array(added)) = wanted.get_mut(kind) else { continue };
            let mut tables = Vec::new();
            for (_, table) in named_tables(&current, kind) {
                tables.push(
                    match added.iter().position(|it| it.get("name") == table.get("name")) {
                        Some(index) => files::merge(table.clone(), added.remove(index)),
                        None => table.clone(),
                    },
                );
            }
            added.splice(..0, tables);
        }

        let merged = files::merge(current.into(), wanted.into());
        let text = merged.as_table().map(Table::to_string).unwrap_or_default();
        config::policy(&text, "").map(Some).map_err(|problems| {
            let config::Problem { key, text, .. } = &problems[0];
            let place: Vec<&str> = ["service", service.as_str(), "policy"]
                .into_iter()
                .chain(key.split(['.', '[']))
                .collect();
            self.refusal(&place, &format!("service.{service}.policy.{key}: {text}"))
        })
    }
}
