//! Chooses the release whose port and instances a host machine is set up for.

use std::path::Path;

use config::Definition;
use host::{checks, data::Data, driver::DefinedChecks};
use model::{Release, ServiceName, fleet::ServiceAssignment, host::Ledger};

use super::{Running, RunningServices};
use crate::configuration::{Keys, service::Table};

/// The host's table, completed for the release that starts next. [`Table::towards`] decides when that takes effect.
pub(super) fn defined(
    table: Table,
    name: &ServiceName,
    ledger: &Ledger,
    assigned: Option<&ServiceAssignment>,
) -> Table {
    let granted = assigned.and_then(|assigned| assigned.change.as_ref()?.to.as_ref());
    // A host without a release needs the port already to check its balancer, and to run the migration.
    let staged = assigned.and_then(|assigned| assigned.stage.first());
    let next = granted.filter(|_| ledger.change.is_none()).or(ledger.front_release()).or(staged);
    let checks = DefinedChecks::of(ledger.releases().chain(granted), name, &table.settings);
    Table { checks, ..table.placed(&keys_of(next, name)) }
}

/// The host's table, completed for the processes that an earlier run of the agent has started with `started`.
pub(super) fn as_started(table: Table, name: &ServiceName, ledger: &Ledger, started: Option<&Keys>) -> Table {
    let is_changing =
        ledger.change.is_some() && ledger.releases().any(|release| release.definition.is_some());
    let keys =
        started.filter(|_| is_changing).cloned().unwrap_or_else(|| keys_of(ledger.front_release(), name));
    let checks = DefinedChecks::of(ledger.releases(), name, &table.settings);
    with_last_port(Table { checks, ..table.placed(&keys) }, ledger, started.unwrap_or(&keys))
}

/// Keeps a service on its port if that key was removed from the host's files before a release has set it.
pub(super) fn with_last_port(table: Table, ledger: &Ledger, started: &Keys) -> Table {
    let lacks_port =
        table.settings.port().is_none() && table.settings.conflict(&Definition::default()).is_some();
    match started.get_key_value("port").filter(|_| lacks_port && !ledger.is_idle()) {
        Some((key, port)) => table.placed(&[(key.clone(), port.clone())].into()),
        None => table,
    }
}

fn keys_of(release: Option<&Release>, name: &ServiceName) -> Keys {
    release.and_then(|release| release.service(name)).map(|service| service.keys.clone()).unwrap_or_default()
}

/// Names the keys of the current release that this host sets to other values.
pub(super) fn override_notice(
    name: &ServiceName,
    running: &Running,
    own: &config::Service,
) -> Option<String> {
    let (release, _) = running.world.definitions.front()?;
    host::checks::definition::override_warning(own, name, &release)
}

/// Names a persistent folder that an earlier service has too, but cannot share with this one.
pub(super) fn unshared_notice(state: &Path, name: &ServiceName, roster: &RunningServices) -> Option<String> {
    let own = roster.get(name)?;
    let (release, definition) = own.world.definitions.front()?;
    roster.range(..name).find_map(|(other, running)| {
        let (_, theirs) = running.world.definitions.front().filter(|_| release.service(other).is_some())?;
        let folder = definition.persistent.iter().find(|folder| theirs.persistent.contains(folder))?;
        let locate =
            |service, definition| Data::of(state, service).locate_for(definition, folder).canonicalize().ok();
        let can_share = definition.container && theirs.container;
        let why = if release.id.is_image() && !can_share {
            "an image's services share one only with container = {}"
        } else if !can_share && own.table.settings.programs.user != running.table.settings.programs.user {
            "their accounts differ"
        } else if locate(name, &definition)? != locate(other, &theirs)? {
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

/// Names the data that earlier releases have left.
pub(super) fn unused_data_notice(
    state: &Path,
    name: &ServiceName,
    roster: &RunningServices,
) -> Option<String> {
    let folders = |running: &Running| Some(running.world.definitions.front()?.1.persistent);
    let mut unused = Data::of(state, name).unused(&folders(roster.get(name)?)?);
    // Another service may use it through a link.
    for (other, running) in roster {
        let data = Data::of(state, other);
        let names = folders(running).unwrap_or_default();
        unused.retain(|path| !data.is_used(&names, path) && !data.shared().is_used(&names, path));
    }
    // After a rollback, a shared folder may stand in place of the service's own.
    let own = Data::of(state, name);
    let (_, definition) = roster.get(name)?.world.definitions.front()?;
    for folder in &definition.persistent {
        let path = own.locate(&definition.persistent, folder);
        let is_replaced = path.canonicalize().ok() != own.locate_for(&definition, folder).canonicalize().ok();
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
        "keeps the files that {name} wrote where a persistent folder was only writable, by release, in {}. The running \
         release may still use its own",
        Data::of(state, name).kept()?.display()
    ))
}

pub(super) fn limits_notice(name: &ServiceName, running: &Running, own: &config::Service) -> Option<String> {
    checks::definition::limits_warning(own, name, &running.world.definitions.front()?.0)
}
