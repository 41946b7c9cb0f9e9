//! Maps identities to names and roles, using this host's configuration.

use std::collections::BTreeSet;

use config::Settings;
use model::{
    Role, ServiceName,
    fleet::Ban,
    key::{Owner, Verified},
    time::WallTime,
};
use ports::format::hex;
use sha2::{Digest as _, Sha256};
use tls::{Identity, Kind};

/// The end of the error message for a caller who has valid credentials, but no role.
pub(crate) const UNLISTED: &str = "is not in `people`, and access.unlisted is \"none\"";

/// An authenticated person or CI job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Person {
    pub(crate) name: String,
    /// The authentication method: `certificate`, `oidc` or `aws`.
    pub(crate) auth_method: &'static str,
    /// The authenticated identity.
    pub(crate) identity: String,
    pub(crate) role: Role,
    /// The services that the role applies to. Empty means all, but includes `@system` only for an
    /// admin.
    pub(crate) services: BTreeSet<ServiceName>,
}

impl Person {
    /// The person with this identity, unless its name is banned or its proof is older than its
    /// lifetime.
    pub(crate) fn admit(
        settings: &Settings,
        identity: &Identity,
        is_banned: impl Fn(&Ban) -> bool,
        now: WallTime,
    ) -> Result<Self, String> {
        let person = Self::recognise(settings, identity);
        // A removed person is both banned and missing from `people`. Report the ban, because adding
        // the person to `people` again would not help.
        let name = match (&person, identity) {
            (Ok(person), _) => Some(&person.name),
            (Err(_), Identity::Certified(name)) if name.kind == Kind::Person => Some(&name.id),
            (Err(_), _) => None,
        };
        if let Some(ban) = name.cloned().map(Ban::Person).filter(is_banned) {
            return Err(format!("{ban} is banned"));
        }
        let person = person?;
        match identity {
            Identity::Proven(verified) if has_lapsed(settings, verified, now) => {
                Err(format!("the key's proof is older than people.{}.lifetime", person.name))
            }
            _ => Ok(person),
        }
    }

    fn recognise(settings: &Settings, identity: &Identity) -> Result<Self, String> {
        let (name, listed, auth_method, identity) = match identity {
            Identity::Certified(name) if name.kind == Kind::Person => {
                (name.id.clone(), settings.people.get(&name.id), "certificate", name.to_string())
            }
            Identity::Certified(name) => return Err(format!("{name} is a host, not a person")),
            Identity::Proven(Verified { owner, .. }) => {
                let auth_method = if matches!(owner, Owner::Token { .. }) { "oidc" } else { "aws" };
                let (name, listed) = match (best_match(settings, owner), owner) {
                    (Some((name, person)), _) => (name.clone(), Some(person)),
                    (None, Owner::Aws { name, is_local: true, .. }) => {
                        (format!("aws.{name}"), None)
                    }
                    (None, _) => {
                        return Err(format!("no people.NAME.{auth_method} matches {owner}"));
                    }
                };
                (name, listed, auth_method, owner.to_string())
            }
        };
        if listed.is_none() && settings.access.unlisted_may_view == Some(false) {
            return Err(format!("{identity} {UNLISTED}"));
        }
        let (role, services) =
            listed.map_or((Role::Viewer, BTreeSet::new()), |it| (it.role, it.services.clone()));
        Ok(Self { name, auth_method, identity, role, services })
    }

    /// Authorizes a call about `service`, or about the cluster if that is `None`. The error names
    /// the missing role.
    pub(crate) fn check(&self, required: Role, service: Option<&str>) -> Result<(), String> {
        let Self { name, identity, role, services, .. } = self;
        let services: Vec<&str> = services.iter().map(ServiceName::as_str).collect();
        if Role::Viewer < required
            && service == Some(api::SYSTEM)
            && services.is_empty()
            && *role < Role::Admin
        {
            return Err(format!(
                "{name} is known here as {role} of all services, and this needs admin, or {required} with \"@system\" in people.{name}.services (recognised as {identity})"
            ));
        }
        let applies =
            services.is_empty() || service.is_some_and(|service| services.contains(&service));
        if required == Role::Viewer || (applies && required <= *role) {
            return Ok(());
        }
        let (granted_scope, required_scope) = match applies {
            true => Default::default(),
            false => (
                format!(" of {}", services.join(", ")),
                format!(" of {}", service.unwrap_or("all services")),
            ),
        };
        Err(format!(
            "{name} is known here as {role}{granted_scope}, and this needs {required}{required_scope} (recognised as {identity})"
        ))
    }
}

fn best_match<'s>(
    settings: &'s Settings,
    owner: &Owner,
) -> Option<(&'s String, &'s config::Person)> {
    let matching = settings.people.iter().filter(|(_, person)| person.matches(owner));
    matching.max_by_key(|(_, person)| person.oidc.as_ref().map(|oidc| oidc.claims.len()))
}

/// Whether a key has to be proven again, because of its owner's `lifetime`.
pub(crate) fn has_lapsed(settings: &Settings, verified: &Verified, now: WallTime) -> bool {
    let lifetime = best_match(settings, &verified.owner).and_then(|(_, person)| person.lifetime);
    lifetime.is_some_and(|lifetime| api::millis(lifetime) <= now.0.saturating_sub(verified.at.0))
}

/// A hash of the access rules, equal on hosts that grant the same roles. Agents of different
/// versions compare it, so the way it is computed must not change.
pub(crate) fn digest(settings: &Settings) -> String {
    let entries = settings.people.iter().map(|(name, person)| {
        let oidc = person.oidc.as_ref().map(|oidc| (&oidc.issuer, &oidc.claims));
        serde_json::json!([
            name,
            person.role.as_str(),
            person.services,
            person.aws.as_ref().map(ToString::to_string),
            oidc
        ])
    });
    // Hash newer configuration keys only if they are set, so that the digest otherwise matches that
    // of older agents.
    let lifetimes = settings
        .people
        .iter()
        .filter_map(|(name, person)| Some(serde_json::json!([name, person.lifetime?])));
    let closed =
        (settings.access.unlisted_may_view == Some(false)).then(|| "unlisted: none".into());
    let digest = Sha256::digest(
        entries.chain(lifetimes).chain(closed).collect::<serde_json::Value>().to_string(),
    );
    hex(&digest[..8])
}
