//! Reads a host's configuration and a service's policy file.
//!
//! Three stages: the files become one tree that knows which file each key came from; the tree becomes fragments, each
//! key checked by itself; the fragments become [`Settings`], keys checked against each other. The result cannot hold a
//! wrong value. Otherwise *all* problems are returned, each with its file and key.
//!
//! [`parse`] and [`policy`] are pure, except that `~` is the home directory and that time zones are looked up;
//! [`load`] only reads files and calls [`parse`]. There is one [`DEFAULTS`], and
//! `docs/configuration.md` is generated from it by [`reference()`].
//!
//! A new key has three places: where it is read (`fragment`), [`Settings`], and the reference. The tests name the one
//! that is missing.
//!
//! Absent on purpose:
//!
//! - serde's derive, which stops at the first problem of a file;
//! - environment variables and command-line overrides, so the files are all there is to know;
//! - defaults for `inventory.kind` and `store.kind`: no kind is right for every fleet;
//! - the policy of a rollout, which is a replicated [`model::Policy`] and never one host's choice.

mod access;
mod alarms;
mod files;
mod fragment;
mod instance;
mod logged;
mod monitoring;
mod people;
mod policy;
mod principal;
mod problem;
mod reference;
mod section;
mod settings;
mod settle;
mod system;
mod tree;
mod values;

pub use access::{Access, HeaderFile};
pub use alarms::{Alarms, AllowedSource};
pub use files::{Files, load};
pub use instance::{Instance, Loaded, Partial};
pub use logged::unknown_levels;
pub use monitoring::{Metrics, Notify, NotifyEvent, NotifyFormat};
pub use people::{Oidc, People, Person};
pub use policy::policy;
pub use principal::Principal;
pub use problem::Problem;
pub use reference::{EXAMPLE, POLICY_EXAMPLE, reference};
pub use settings::{
    AddressKind, Agent, Balancer, Channel, CheckBalancer, Cluster, DEFAULTS, Defaults, Ec2, Inventory,
    LogFormat, NixStore, Program, Programs, Service, Settings, Signatures, Store, TargetGroup, Timers, Tls,
    Transport, UPLOAD_SOURCE,
};
pub use system::{ReleaseRules, SshLogin, System, SystemDeadlines};

/// Makes settings of `sources`, which are (file name, text) pairs in the order of merging: a later one wins key
/// by key, tables merge, lists are replaced. `origin` is where they come from, and is named when a key is in
/// none of them.
///
/// # Errors
/// Every problem found. Files that are no TOML are named with their lines; the keys of the others are checked
/// by themselves then, but not against each other. What is left to the instance is a problem here.
pub fn parse(origin: &str, sources: &[(String, String)]) -> Result<Settings, Vec<Problem>> {
    parse_with(origin, sources, None)
}

/// Parses, and takes from the instance what the files leave to it.
///
/// # Errors
/// See [`parse`].
pub fn parse_with(
    origin: &str,
    sources: &[(String, String)],
    instance: Option<&Instance>,
) -> Result<Settings, Vec<Problem>> {
    parse_what_is_there(origin, sources, true, instance).map(|(settings, _)| settings)
}

/// Parses; where something is known to be missing (`whole` is false, or a file is no TOML) keys are not checked
/// against each other, as it might be what puts them right. Beside the settings stand the keys that an instance can say.
fn parse_what_is_there(
    origin: &str,
    sources: &[(String, String)],
    whole: bool,
    instance: Option<&Instance>,
) -> Result<(Settings, Vec<&'static str>), Vec<Problem>> {
    let sink = problem::Sink::default();
    let root = tree::merge(origin, sources, &sink);
    let whole = whole && sink.is_empty();
    let fragment = fragment::read(section::Section::root(root, &sink));
    let left = fragment.agent.left_to_the_instance();
    let settings = if whole { settle::settle(fragment, instance, &sink) } else { None };
    sink.verdict(settings.map(|settings| (settings, left)))
}

#[cfg(test)]
mod tests;
