//! Chooses the release whose port and instances a host machine is set up for, and builds notices
//! about its definition.
//!
//! A [`Table`] is this host's `[service.NAME]` configuration. A release's definition supplies the
//! keys that it omits.

use std::path::Path;

use config::Definition;
use host::{checks, data::Data, driver::DefinedChecks};
use model::{Release, ServiceName, fleet::ServiceAssignment, host::Ledger};

use super::{RunningService, RunningServices};
use crate::configuration::{Keys, service::Table};

/// Fills in `table` from the release that starts next. [`Table::updated_from`] decides when the
/// result takes effect.
pub(super) fn for_next_release(
    table: Table,
    name: &ServiceName,
    ledger: &Ledger,
    assigned: Option<&ServiceAssignment>,
) -> Table {
    let granted = assigned.and_then(|assigned| assigned.change.as_ref()?.to.as_ref());
    // Fall back to a staged release: a host that runs nothing yet needs the port to check its
    // balancer and to migrate.
    let staged = assigned.and_then(|assigned| assigned.stage.first());
    let next = granted.filter(|_| ledger.change.is_none()).or(ledger.front_release()).or(staged);
    let checks = DefinedChecks::of(ledger.releases().chain(granted), name, &table.settings);
    Table { checks, ..table.with_placement(&keys_of(next, name)) }
}

/// Fills in `table` to match the processes that an earlier run of the agent started. `started` has
/// the configuration keys that were recorded at that start.
pub(super) fn as_started(
    table: Table,
    name: &ServiceName,
    ledger: &Ledger,
    started: Option<&Keys>,
) -> Table {
    let is_changing =
        ledger.change.is_some() && ledger.releases().any(|release| release.definition.is_some());
    let keys = started
        .filter(|_| is_changing)
        .cloned()
        .unwrap_or_else(|| keys_of(ledger.front_release(), name));
    let checks = DefinedChecks::of(ledger.releases(), name, &table.settings);
    with_last_port(
        Table { checks, ..table.with_placement(&keys) },
        ledger,
        started.unwrap_or(&keys),
    )
}

/// Keeps a service on the port that it was started with, if `port` was removed from the host's
/// configuration and no release defines one yet.
pub(super) fn with_last_port(table: Table, ledger: &Ledger, started: &Keys) -> Table {
    let lacks_port = table.settings.port().is_none()
        && table.settings.conflict(&Definition::default()).is_some();
    match started.get_key_value("port").filter(|_| lacks_port && !ledger.is_idle()) {
        Some((key, port)) => table.with_placement(&[(key.clone(), port.clone())].into()),
        None => table,
    }
}

fn keys_of(release: Option<&Release>, name: &ServiceName) -> Keys {
    release
        .and_then(|release| release.service(name))
        .map(|service| service.keys.clone())
        .unwrap_or_default()
}

/// A notice that lists the keys of the current release's definition that this host's configuration
/// overrides.
pub(super) fn override_notice(
    name: &ServiceName,
    running: &RunningService,
    configured: &config::Service,
) -> Option<String> {
    let (release, _) = running.world.definitions.front()?;
    host::checks::definition::override_warning(configured, name, &release)
}

/// A notice if another service declares the same persistent folder as `name`, but the two cannot
/// share it. For an image, only services that sort before `name` are compared, so that each pair is
/// reported once.
pub(super) fn unshared_notice(
    settings: &config::Settings,
    name: &ServiceName,
    running_services: &RunningServices,
) -> Option<String> {
    let (release, definition) = running_services.get(name)?.world.definitions.front()?;
    if !release.id.is_image() {
        return host::sharing::separate_folders_notice(settings, name, &release);
    }
    let state = &settings.agent.state_dir;
    running_services.range(..name).find_map(|(other, running)| {
        let (_, other_definition) =
            running.world.definitions.front().filter(|_| release.service(other).is_some())?;
        let folder = definition
            .persistent
            .iter()
            .find(|folder| other_definition.persistent.contains(folder))?;
        let locate = |service, definition| {
            Data::of(state, service).locate_for(definition, folder).canonicalize().ok()
        };
        let why = if !(definition.container && other_definition.container) {
            "an image's services share one only with container = {}"
        } else if locate(name, &definition)? != locate(other, &other_definition)? {
            "both existed before, and folders are never merged"
        } else {
            return None;
        };
        Some(format!(
            "keeps separate persistent folders {} for {other} and {name}, because {why}",
            folder.display()
        ))
    })
}

/// A notice that lists data from earlier releases that is in no persistent folder of the current
/// release.
pub(super) fn unused_data_notice(
    state: &Path,
    name: &ServiceName,
    running_services: &RunningServices,
) -> Option<String> {
    let folders = |running: &RunningService| Some(running.world.definitions.front()?.1.persistent);
    let mut unused = Data::of(state, name).unused(&folders(running_services.get(name)?)?);
    // Omit paths that another service uses through a link.
    for (other, running) in running_services {
        let data = Data::of(state, other);
        let names = folders(running).unwrap_or_default();
        unused.retain(|path| !data.is_used(&names, path) && !data.shared().is_used(&names, path));
    }
    // After a rollback, the service may use a shared folder instead of its own, whose data is then
    // unused.
    let own_data = Data::of(state, name);
    let (_, definition) = running_services.get(name)?.world.definitions.front()?;
    for folder in &definition.persistent {
        let path = own_data.locate(&definition.persistent, folder);
        let is_replaced = path.canonicalize().ok()
            != own_data.locate_for(&definition, folder).canonicalize().ok();
        if is_replaced && path.exists() && host::data::has_more_than_placeholders(&path) {
            unused.insert(path);
        }
    }
    (!unused.is_empty()).then(|| {
        let paths = model::secrets::list(unused.iter().map(|path| path.display()));
        format!("keeps data of {name} that is in no persistent folder of its release: {paths}")
    })
}

pub(super) fn kept_folders_notice(state: &Path, name: &ServiceName) -> Option<String> {
    Some(format!(
        "keeps data that {name} wrote to folders that were only writable, by release, in {}. The running \
         release may still use its own, but no folder named databases-NUMBER is in use",
        Data::of(state, name).retained_dir()?.display()
    ))
}

pub(super) fn limits_notice(
    name: &ServiceName,
    running: &RunningService,
    configured: &config::Service,
) -> Option<String> {
    checks::definition::limits_warning(configured, name, &running.world.definitions.front()?.0)
}
