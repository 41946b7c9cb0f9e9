//! Reads the front hosts of each site from this host's copy of the record of `setup`.

use std::{collections::BTreeMap, path::Path};

use api::v1::{RecordedFront, RecordedSites};
use serde::Deserialize;

#[derive(Deserialize)]
struct File {
    record: Record,
}

#[derive(Deserialize)]
struct Record {
    serial: u64,
    services: BTreeMap<String, Service>,
}

#[derive(Deserialize)]
struct Service {
    site: Option<Site>,
}

#[derive(Deserialize)]
struct Site {
    fronts: Vec<String>,
}

/// Returns `None` if the host has no usable copy.
pub(super) fn read(state_dir: &Path) -> Option<RecordedSites> {
    let bytes = std::fs::read(state_dir.join("record.json")).ok()?;
    let File { record } = serde_json::from_slice(&bytes).ok()?;

    let mut fronts = Vec::new();
    for (name, service) in record.services {
        let hosts = service.site.into_iter().flat_map(|site| site.fronts);
        fronts.extend(hosts.map(|host| RecordedFront { service: name.clone(), host }));
    }
    Some(RecordedSites { serial: record.serial, fronts })
}
