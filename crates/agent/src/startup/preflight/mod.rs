//! What the configuration asks of this host and does not get. None of it stops the agent: each stops a start, or is left out.

mod exposure;
mod unintended;

use std::path::Path;

use config::{Inventory, Settings, Store};
use rustix::fs::Access;

use host::checks::service;

/// Everything that is found wanting, in words for whoever runs `deployinatord check`. Looks, and changes nothing.
pub(crate) fn warnings(settings: &Settings) -> Vec<String> {
    let nix = match &settings.store {
        Store::Directory { .. } => None,
        Store::Nix(nix) => nixstore::obstacle(nix.nix_bin.as_deref()),
    };
    let nix = nix.map(|why| format!("store: no release can be staged or started: {why}"));
    let security = crate::trust::certificates::warnings(settings);
    security
        .into_iter()
        .chain(too_few_expected(settings))
        .chain(nix)
        .chain(unwritable(&settings.agent.state_dir))
        .chain(service::directory_warnings(settings))
        .chain(service::warnings(settings))
        .chain(unintended::warnings(settings))
        .chain(exposure::warnings(settings, rustix::process::geteuid().is_root()))
        .chain(host::orphans::notices(settings).into_iter().map(|notice| format!("this host {notice}")))
        .collect()
}

/// What is wrong with `cluster.bootstrap_expect` where the whole fleet is known. No more than a warning: the fleet may have grown since it formed a
/// cluster.
fn too_few_expected(settings: &Settings) -> Option<String> {
    let Inventory::Static { hosts } = &settings.inventory else { return None };
    let (all, least) = (hosts.len(), hosts.len() / 2 + 1);
    (settings.cluster.bootstrap_expect < least).then(|| {
        format!(
            "cluster.bootstrap_expect: two clusters can form out of the {all} hosts in inventory.hosts; before they form the first one, set it to {least} to {all}, which is more than half of them"
        )
    })
}

/// The agent creates its state directory, so the nearest directory that exists must be writable.
fn unwritable(state_dir: &Path) -> Option<String> {
    let nearest = state_dir.ancestors().find(|path| path.exists())?;
    let why = match rustix::fs::access(nearest, Access::WRITE_OK | Access::EXEC_OK) {
        _ if !nearest.is_dir() => "it is not a directory".to_owned(),
        checked => std::io::Error::from(checked.err()?).to_string(),
    };
    Some(format!(
        "agent.state_dir: {} is not writable for this user ({}: {why}); create it for the user that runs the agent",
        state_dir.display(),
        nearest.display()
    ))
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt as _};

    use super::*;

    fn settings(state_dir: &Path, service: &str) -> Settings {
        let text = format!("[agent]\nstate_dir = {state_dir:?}\n[service.web]\nport = 9\n{service}");
        let sources = [
            ("1.toml".to_owned(), config::EXAMPLE.replace("user = \"web\"\n", "")),
            ("2.toml".to_owned(), text),
        ];
        config::parse("test", &sources).unwrap()
    }

    #[test]
    fn nothing_is_wanting_where_nothing_is_asked_for() {
        let dir = tempfile::tempdir().unwrap();
        let own = if rustix::process::geteuid().is_root() { "user = 'root'" } else { "" };
        assert_eq!(warnings(&settings(dir.path(), own)), [""; 0]);
    }

    #[test]
    fn all_that_is_wanting_is_said() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("web.env");
        fs::write(&file, "A=1\nnonsense\n").unwrap();
        let asked = format!(
            "user = \"no-such-user\"\nworking_directory = \"/no/such/place\"\nenvironment_files = [{file:?}]\n"
        );
        let found = warnings(&settings(dir.path(), &asked));
        let begins = [
            "service web: there is no user no-such-user on this host".to_owned(),
            "service web: working_directory /no/such/place is not there".to_owned(),
            format!("service web: environment file {}, line 2: holds no `=`", file.display()),
        ];
        assert_eq!(found.len(), begins.len(), "{found:#?}");
        for (found, begin) in found.iter().zip(begins) {
            assert!(found.starts_with(&begin), "{found}");
        }
    }

    #[test]
    fn where_releases_are_store_paths_nix_is_looked_for_and_the_state_directory_is_nobodys_way() {
        let folder = tempfile::tempdir().unwrap();
        let closed = folder.path().join("closed");
        fs::create_dir(&closed).unwrap();
        fs::set_permissions(&closed, fs::Permissions::from_mode(0o700)).unwrap();
        let mut settings = settings(&closed.join("state"), "user = \"nobody\"");
        settings.store = Store::Nix(config::NixStore {
            keep_releases: 2,
            substituters: None,
            trusted_public_keys: None,
            nix_bin: Some(folder.path().to_owned()),
            store_dir: "/".into(),
        });
        let found = warnings(&settings);
        let about_nix = format!(
            "store: no release can be staged or started: there is no nix-store in {}: install Nix 2.8 or later, or set store.nix_bin",
            folder.path().display()
        );
        assert!(found.iter().any(|text| text.starts_with(&about_nix)), "{found:?}");
        assert!(!found.iter().any(|text| text.contains("releases are below it")), "{found:?}");
    }
}
