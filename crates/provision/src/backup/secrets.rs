//! Copies the values of secrets from and to a host's disk. Only root's SSH can: no API call returns
//! them.

use std::{collections::BTreeMap, fs};

use api::Failure;
use model::{
    ServiceName,
    fleet::{Fleet, Service},
    secrets::BatchId,
};
use serde_json::{Value, json};

use super::{Folder, SECRETS_FILE};
use crate::{
    Request, Session,
    inspect::facts::{Host, decode_hex},
    local::failed,
};

/// Values by batch and name, as in a host's `values.json`.
type Values = BTreeMap<BatchId, BTreeMap<String, String>>;

/// The services that have secrets.
pub fn users(state: &Fleet) -> impl Iterator<Item = (&ServiceName, &Service)> {
    state.listed_services().filter(|(_, service)| !wanted(service).is_empty())
}

/// The current and the staged values, and those of an open rollout.
fn wanted(service: &Service) -> Vec<(BatchId, String)> {
    let secrets = &service.secrets;
    let versions =
        service.wanted_releases().into_iter().map(|it| it.secrets).chain([secrets.current()]);
    let staged = secrets.staged().iter().filter_map(|(name, it)| Some((name.clone(), it.clone()?)));
    let entries = versions.flat_map(|version| secrets.entries(version)).chain(staged);
    entries.map(|(name, entry)| (entry.batch, name)).collect()
}

/// Returns the content of [`SECRETS_FILE`].
pub fn collect(session: &Session, hosts: &[Host], state: &Fleet) -> Result<String, Failure> {
    let mut all = BTreeMap::new();
    for (name, service) in users(state) {
        let mut missing = wanted(service);
        let mut found = Values::new();
        let mut granted = hosts.iter().filter(|it| service.secrets.is_granted(&it.name()));
        while let Some((_, secret)) = missing.first() {
            let Some(host) = granted.next() else {
                let text = format!("no reachable host has the secret {secret} of {name}");
                let next = format!("see where it is: `deployinator secrets list --service {name}`");
                return Err(Failure::failed(text, &next));
            };
            let stored = read(session, host, name)?;
            missing.retain(|(batch, secret)| {
                let Some(value) = stored.get(batch).and_then(|it| it.get(secret)) else {
                    return true;
                };
                found.entry(batch.clone()).or_default().insert(secret.clone(), value.clone());
                false
            });
        }
        all.insert(name, found);
    }
    Ok(json!(all).to_string())
}

/// Adds the backup's values to those that the host has. Its agent finds them within seconds.
pub(crate) fn restore(session: &Session, host: &Host, backup: &Folder) -> Result<(), Failure> {
    let file = backup.path.join(SECRETS_FILE);
    let text = fs::read(&file).map_err(failed("read", &file))?;
    // A parser's message could quote a secret.
    let all: BTreeMap<ServiceName, Values> = serde_json::from_slice(&text).map_err(|_| {
        Failure::failed(format!("{} is damaged", file.display()), "take another backup")
    })?;

    for (name, mut values) in all {
        let stored = read(session, host, &name)?;
        values.extend(stored.clone());
        if values == stored || !host.facts.files.service_names().contains(&name) {
            continue;
        }
        let folder = folder(host, &name);
        let text =
            json!({ "values": values, "unclaimed": {}, "revision": 0, "awaits_grant": true })
                .to_string();
        let requests = [
            Request::MakeFolder(folder.clone(), 0o700),
            Request::private(format!("{folder}/values.json"), &text),
        ];
        session.run(&host.ssh, "write the secrets", &requests)?;
    }
    Ok(())
}

fn read(session: &Session, host: &Host, service: &ServiceName) -> Result<Values, Failure> {
    let request = Request::Read(format!("{}/values.json", folder(host, service)));
    let report = session.run(&host.ssh, "read the secrets", &[request])?;
    let text = report.get("content").and_then(decode_hex).unwrap_or_default();
    let file: Value = serde_json::from_str(&text).unwrap_or_default();
    Ok(serde_json::from_value(file["values"].clone()).unwrap_or_default())
}

fn folder(host: &Host, service: &ServiceName) -> String {
    format!("{}/services/{service}/secrets", host.facts.files.state_dir())
}
