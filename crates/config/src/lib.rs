//! Reads a host's configuration, a service's policy file, and the services that a release defines.
//!
//! Parsing has three stages. `tree` merges the files, and records the origin of each key.
//! `fragment` validates each key on its own. `resolve` applies defaults, and checks keys against
//! each other. The result is either valid [`Settings`] or a list of *all* problems, each with its
//! file and key.
//!
//! [`parse`] and [`policy`] are pure, except for expanding `~` and looking up time zones. [`load`]
//! reads the files and parses them. All defaults are in [`DEFAULTS`], from which [`reference()`]
//! generates `docs/configuration.md`.
//!
//! To add a key, change `fragment`, [`Settings`] and the reference. The tests report any that you
//! miss.
//!
//! Out of scope:
//!
//! - serde's derive, which stops at the first problem of a file;
//! - environment variables and command-line overrides: the files are the only source;
//! - defaults for `inventory.kind` and `store.kind`: no kind is right for every fleet;
//! - rollout settings in a host's files: they belong to the replicated [`model::Policy`].

mod access;
mod alarms;
mod application;
mod definition;
mod files;
mod fragment;
mod instance;
mod log_filter;
pub mod lookalikes;
mod monitoring;
mod people;
mod policy;
mod principal;
mod problem;
mod reference;
mod reload;
mod resolve;
mod section;
mod settings;
mod system;
mod tree;
mod values;

pub use access::{Access, HeaderFile};
pub use alarms::{Alarms, AllowedSource, lasting_warnings};
pub use application::{Application, FIRST_UNPRIVILEGED_PORT, Tasks};
pub use definition::{Definition, PLACEMENT_KEYS};
pub use files::{FILE_LIMIT_BYTES, Files, https_file, keys, load};
pub use instance::{Instance, Loaded, Partial};
pub use log_filter::unknown_levels;
pub use monitoring::{Metrics, Notify, NotifyEvent, NotifyFormat};
pub use people::{
    Oidc, People, Person,
    providers::{token_notices, token_warnings},
};
pub use policy::{
    policy,
    windows::{open_hours, window_warnings},
};
pub use principal::Principal;
pub use problem::Problem;
pub use reference::{EXAMPLE, POLICY_EXAMPLE, reference};
pub use reload::{S3_KEY, is_reloadable, keys_needing_aws};
pub use settings::{
    AddressKind, Agent, Balancer, Channel, CheckBalancer, Cluster, DEFAULTS, Defaults, Ec2,
    Inventory, LogFormat, NixStore, Program, Programs, Service, Settings, Signatures, Store,
    TargetGroup, Timers, Tls, Transport, UPLOAD_SOURCE,
};
pub use system::{ReleaseRules, SshLogin, System, SystemDeadlines};

/// Parses `sources`, which are (file name, text) pairs. Later files override earlier ones key by
/// key: tables are merged, and lists are replaced. `origin` is the location reported for a key that
/// is missing from all files.
///
/// # Errors
/// Returns all problems found. Syntax errors include the line number, and suppress the cross-key
/// checks. Required keys that instance metadata could supply are reported as missing.
pub fn parse(origin: &str, sources: &[(String, String)]) -> Result<Settings, Vec<Problem>> {
    parse_with(origin, sources, None)
}

/// Like [`parse`], but fills in missing keys from `instance`.
///
/// # Errors
/// See [`parse`].
pub fn parse_with(
    origin: &str,
    sources: &[(String, String)],
    instance: Option<&Instance>,
) -> Result<Settings, Vec<Problem>> {
    parse_available(origin, sources, true, instance).map(|(settings, _)| settings)
}

/// Returns the settings, and the absent keys that instance metadata can supply. Skips the cross-key
/// checks if a file was unreadable (`is_complete` is false) or is not valid TOML, because that file
/// might have satisfied them.
fn parse_available(
    origin: &str,
    sources: &[(String, String)],
    is_complete: bool,
    instance: Option<&Instance>,
) -> Result<(Settings, Vec<&'static str>), Vec<Problem>> {
    let sink = problem::Sink::default();
    let root = tree::merge(origin, sources, &sink);
    let is_complete = is_complete && sink.is_empty();
    let fragment = fragment::read(section::Section::root(root, &sink));
    let instance_keys = fragment.agent.missing_instance_keys();
    let settings = if is_complete { resolve::resolve(fragment, instance, &sink) } else { None };
    sink.into_result(settings.map(|settings| (settings, instance_keys)))
}

#[cfg(test)]
mod tests;
