//! The checks that `deployinatord check` and `deployinatord run` share.
//!
//! A warning does not stop the agent. At worst, the affected service cannot start, or the affected
//! setting is ignored.

pub(crate) mod connectivity;
pub(crate) mod inventory;
mod likely_mistakes;
mod unsafe_defaults;

use std::path::Path;

use config::{Settings, Store};
use rustix::fs::Access;

use host::checks::service;
use supervisor::cgroup::{CgroupError, Delegation};

use crate::adapters;

/// All warnings, for `deployinatord check` and the startup log. Changes nothing.
pub(crate) fn warnings(
    settings: &Settings,
    cgroups: &Result<Delegation, CgroupError>,
) -> Vec<String> {
    let mut stores =
        [&settings.store].into_iter().chain(settings.system.as_ref().map(|it| &it.store));
    let nix = stores.find_map(|store| match store {
        Store::Directory { .. } => None,
        Store::Nix(nix) => nixstore::installation_problem(nix.nix_bin.as_deref()),
    });
    let nix = nix.map(|why| format!("store: no release can be staged or started: {why}"));
    let notices =
        host::orphans::notices(settings).into_iter().chain(config::token_notices(&settings.people));
    let security = crate::trust::certificates::warnings(settings);
    security
        .into_iter()
        .chain(inventory::static_warning(settings))
        .chain(nix)
        .chain(state_dir_warning(&settings.agent.state_dir))
        .chain(service::directory_warnings(settings))
        .chain(service::warnings(settings, cgroups.as_ref()))
        .chain(adapters::balancer_program_warnings(settings))
        .chain(adapters::alarm_warnings(&settings.alarms))
        .chain(crate::notifications::warnings(settings))
        .chain(crate::services::first_policy::warnings(settings))
        .chain(likely_mistakes::warnings(settings))
        .chain(unsafe_defaults::warnings(settings, rustix::process::geteuid().is_root()))
        .chain(notices.map(|notice| format!("this host {notice}")))
        .collect()
}

/// The agent creates its state directory, so the nearest directory that exists must be writable.
fn state_dir_warning(state_dir: &Path) -> Option<String> {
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

    fn warnings(settings: &Settings) -> Vec<String> {
        super::warnings(settings, &Err(CgroupError::Missing))
    }

    fn settings(state_dir: &Path, service: &str) -> Settings {
        let text = format!(
            "access.local_accounts = 'root'\n[agent]\nstate_dir = {state_dir:?}\n[service.web]\nport = 9\n{service}"
        );
        let sources = [
            ("1.toml".to_owned(), config::EXAMPLE.replace("user = \"web\"\n", "")),
            ("2.toml".to_owned(), text),
        ];
        config::parse("test", &sources).unwrap()
    }

    #[test]
    fn a_minimal_configuration_has_no_warnings() {
        let dir = tempfile::tempdir().unwrap();
        let user_line = if rustix::process::geteuid().is_root() { "user = 'root'" } else { "" };
        assert_eq!(warnings(&settings(dir.path(), user_line)), [""; 0]);
    }

    #[test]
    fn a_github_entry_without_a_repository_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let entry = "[people.bob]\nrole = 'deployer'\noidc.claims.actor_id = '4'\n\
                     oidc.issuer = 'https://token.actions.githubusercontent.com'";
        let reported = warnings(&settings(dir.path(), entry));
        assert!(
            reported.iter().any(|text| text.ends_with("to people.bob.oidc.claims")),
            "{reported:?}"
        );
    }

    #[test]
    fn every_unmet_requirement_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("web.env");
        fs::write(&file, "A=1\nnonsense\n").unwrap();
        let service = format!(
            "user = \"no-such-user\"\nworking_directory = \"/no/such/place\"\nenvironment_files = [{file:?}]\n"
        );
        let reported = warnings(&settings(dir.path(), &service));
        let prefixes = [
            "service web: there is no user no-such-user on this host".to_owned(),
            "service web: working_directory /no/such/place does not exist".to_owned(),
            format!("service web: environment file {}, line 2: has no `=`", file.display()),
        ];
        assert_eq!(reported.len(), prefixes.len(), "{reported:#?}");
        for (warning, prefix) in reported.iter().zip(prefixes) {
            assert!(warning.starts_with(&prefix), "{warning}");
        }
    }

    #[test]
    fn nix_store_needs_nix_but_no_access_to_the_state_directory() {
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
        let reported = warnings(&settings);
        let about_nix = format!(
            "store: no release can be staged or started: there is no nix-store in {}: install Nix 2.8 or later, or set store.nix_bin",
            folder.path().display()
        );
        assert!(reported.iter().any(|text| text.starts_with(&about_nix)), "{reported:?}");
        assert!(
            !reported.iter().any(|text| text.contains("releases are below it")),
            "{reported:?}"
        );
    }
}
