//! Finds the variables of a release's manifest that cannot take effect on this host.

use std::{
    collections::{BTreeMap, BTreeSet},
    slice,
};

use config::{Settings, Store};
use model::{Release, ServiceName};

use crate::{ledger, resolved::Resolver, store::HostStore};

/// Names each variable of the manifest that a secret or the host overrides, and never a value. The
/// text is printed after the host's name. `secrets` are the names that the release would start with.
#[must_use]
pub fn override_warning(
    settings: &Settings,
    store: &HostStore,
    name: &ServiceName,
    release: &Release,
    secrets: &BTreeSet<String>,
) -> Option<String> {
    let service = settings.services.get(name)?;
    let resolver = Resolver::new(settings, name, service);
    let mut root = super::local_copy(store, &resolver, release);
    let mut owner = "the release";
    // A host fetches a Nix release only after the push, and its predecessor is the best evidence.
    if !root.is_dir() && matches!(settings.store, Store::Nix(_)) {
        let ledger = ledger::load(&ledger::service_dir(&settings.agent.state_dir, name)).ok()?;
        root = resolver.staged(ledger.front_release()?);
        owner = "the running release";
    }
    let variables = resolver.release_variables.of_manifest(&root).ok()?;

    // These are in the order of a start, where a later source wins.
    let mut winners: BTreeMap<String, (Option<String>, String)> = BTreeMap::new();
    for (variable, value) in &service.environment {
        winners
            .insert(variable.clone(), (Some(value.clone()), format!("service.{name}.environment")));
    }
    // The value from a file or a secret is not compared, because the warning would then confirm a
    // guess of it.
    for file in &service.programs.environment_files {
        let in_file = supervisor::environment::read(slice::from_ref(file)).unwrap_or_default();
        for (variable, _) in in_file {
            winners.insert(variable, (None, file.path.display().to_string()));
        }
    }
    for variable in service.secrets.keys().chain(secrets) {
        winners.insert(variable.clone(), (None, "a secret".to_owned()));
    }

    let mut overridden = Vec::new();
    for (variable, value) in &variables {
        if let Some((winning_value, source)) = winners.get(variable)
            && winning_value.as_ref() != Some(value)
        {
            overridden.push(format!("{variable} (from {source})"));
        }
    }
    if overridden.is_empty() {
        return None;
    }
    Some(format!(
        "overrides variables that the {} of {owner} sets for {name}: {}. Set each variable in only one place",
        manifest::FILE,
        overridden.join(", ")
    ))
}
