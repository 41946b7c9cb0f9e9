//! Reads this host's copy of the record of `setup`.

use std::{collections::BTreeMap, path::Path, time::Duration};

use api::v1::{RecordedFront, RecordedSites};
use model::HostId;
use serde::Deserialize;
use sha2::{Digest as _, Sha256};

const FILE: &str = "record.json";
/// A command saves the record on one host after another.
const SETTLE_TIME: Duration = Duration::from_secs(60);

#[derive(Deserialize)]
struct File {
    record: Record,
}

#[derive(Deserialize)]
struct Record {
    serial: u64,
    services: BTreeMap<String, Service>,
    #[serde(default)]
    was_rebuilt: bool,
}

#[derive(Deserialize)]
struct Service {
    site: Option<Site>,
}

#[derive(Deserialize)]
struct Site {
    #[serde(default)]
    options: SiteOptions,
    fronts: Vec<String>,
    directives: Option<String>,
}

#[derive(Default, Deserialize)]
struct SiteOptions {
    domains: Vec<String>,
}

fn record(state_dir: &Path) -> Option<Record> {
    let File { record } =
        serde_json::from_slice(&std::fs::read(state_dir.join(FILE)).ok()?).ok()?;
    Some(record)
}

/// Without a backup, the new cluster's log has no trace of a rebuild.
pub(crate) fn was_rebuilt(state_dir: &Path) -> bool {
    record(state_dir).is_some_and(|it| it.was_rebuilt)
}

/// The domains for which `host` is a front host, each with its service. Returns `None` if the host
/// has no usable copy.
pub(super) fn fronted_domains(state_dir: &Path, host: &HostId) -> Option<BTreeMap<String, String>> {
    let mut domains = BTreeMap::new();
    for (name, service) in record(state_dir)?.services {
        let Some(site) = service.site else { continue };
        if site.fronts.iter().any(|front| front == host.as_str()) {
            domains.extend(site.options.domains.into_iter().map(|domain| (domain, name.clone())));
        }
    }
    Some(domains)
}

/// Returns `None` if the host has no usable copy.
pub(super) fn read(state_dir: &Path) -> Option<RecordedSites> {
    let record = record(state_dir)?;
    let age = state_dir.join(FILE).metadata().ok()?.modified().ok()?.elapsed().unwrap_or_default();

    let mut fronts = Vec::new();
    for (name, service) in record.services {
        let Some(site) = service.site else { continue };
        let digest = site.directives.and_then(|text| Sha256::digest(text).first_chunk().copied());
        let directives = digest.map_or(0, u32::from_be_bytes);
        for host in site.fronts {
            fronts.push(RecordedFront { service: name.clone(), host, directives });
        }
    }
    Some(RecordedSites { serial: record.serial, fronts, settled: age > SETTLE_TIME })
}
