//! Converts the requests about secrets, and describes a service's secrets. No error quotes a value.

use std::collections::BTreeSet;

use model::{
    ServiceName,
    fleet::{Availability, Ban, Edits, Fleet, Mutation, Request, SecretsChange, SecretsGrant},
    secrets::{self, BatchId, MAX_NAMES_BYTES, MAX_SECRETS, MAX_TOTAL_BYTES},
};

use super::{Invalid, parse_id, parse_operator};
use crate::v1;

impl TryFrom<v1::ChangeSecretsRequest> for Mutation {
    type Error = Invalid;
    fn try_from(wire: v1::ChangeSecretsRequest) -> Result<Self, Invalid> {
        check_names(wire.set.iter().chain(&wire.unset))
            .map_err(|problem| Invalid::new("names", problem))?;
        let modes = [wire.stage, wire.apply_staged, wire.discard_staged]
            .into_iter()
            .filter(|it| *it)
            .count();
        if modes > 1 {
            return Err(Invalid::new(
                "stage",
                "excludes apply_staged and discard_staged, which exclude each other",
            ));
        }
        if wire.set.is_empty()
            && wire.unset.is_empty()
            && !wire.apply_staged
            && !wire.discard_staged
        {
            return Err(Invalid::new("set", "or unset must name a secret"));
        }
        let names: BTreeSet<String> = wire.set.into_iter().collect();
        let change = SecretsChange {
            also: wire.also.iter().map(|name| parse_id("also", name)).collect::<Result<_, _>>()?,
            set: if names.is_empty() {
                None
            } else {
                Some((parse_id("batch", &wire.batch)?, names))
            },
            unset: wire.unset.into_iter().collect(),
            stage: wire.stage,
            apply_staged: wire.apply_staged,
            discard_staged: wire.discard_staged,
        };
        let service = parse_id("service", &wire.service)?;
        let by = parse_operator(wire.by)?;
        Ok(Self::Request { service, by, request: Request::ChangeSecrets(change) })
    }
}

impl TryFrom<v1::GrantSecretsRequest> for Mutation {
    type Error = Invalid;
    fn try_from(wire: v1::GrantSecretsRequest) -> Result<Self, Invalid> {
        if wire.hosts.is_empty() && !wire.future_hosts {
            return Err(Invalid::new("hosts", "must name a host, unless future_hosts is set"));
        }
        let hosts =
            wire.hosts.iter().map(|host| parse_id("hosts", host)).collect::<Result<_, _>>()?;
        let grant = SecretsGrant { hosts, future_hosts: wire.future_hosts, revoke: wire.revoke };
        let service = parse_id("service", &wire.service)?;
        let by = parse_operator(wire.by)?;
        Ok(Self::Request { service, by, request: Request::GrantSecrets(grant) })
    }
}

fn check_names<'a>(names: impl Iterator<Item = &'a String> + Clone) -> Result<(), String> {
    names.clone().try_for_each(|name| secrets::check_name(name))?;
    if names.clone().count() > MAX_SECRETS {
        return Err(format!("a service can have at most {MAX_SECRETS} secrets"));
    }
    if names.map(String::len).sum::<usize>() > MAX_NAMES_BYTES {
        return Err(format!(
            "the names of one change can have at most {MAX_NAMES_BYTES} bytes in all"
        ));
    }
    Ok(())
}

/// Checks the values of one change.
///
/// # Errors
/// A name or value is invalid, or a limit is exceeded.
pub fn check_secret_values(values: &[v1::SecretValue]) -> Result<(), String> {
    check_names(values.iter().map(|it| &it.name))?;
    for v1::SecretValue { batch, name, value } in values {
        batch.parse::<BatchId>().map_err(|error| format!("a batch {}", error.problem))?;
        secrets::check_value(name, value)?;
    }
    if values.iter().map(|it| it.value.len()).sum::<usize>() > MAX_TOTAL_BYTES {
        return Err(format!(
            "the values of a service can have at most {} KiB in all",
            MAX_TOTAL_BYTES >> 10
        ));
    }
    Ok(())
}

/// The names of a service's secrets, and the hosts that are granted them. `None` if the fleet has
/// no such service.
#[must_use]
pub fn service_secrets(fleet: &Fleet, name: &ServiceName) -> Option<v1::ServiceSecrets> {
    let service = fleet.services.get(name)?;
    let secrets = &service.secrets;
    let current: Edits =
        secrets.entries(secrets.current()).into_iter().map(|(name, it)| (name, Some(it))).collect();
    let target = service.active().and_then(|active| active.target.as_ref());
    let rolling = target.map(|target| secrets.edits_of(target.secrets)).unwrap_or_default();
    let mut staged = secrets.staged().clone();
    staged.retain(|name, edit| rolling.get(name) != Some(edit));
    let mut listed = Vec::new();
    for (state, edits) in [("current", current), ("rolling_out", rolling), ("staged", staged)] {
        listed.extend(edits.into_iter().map(|(name, entry)| v1::Secret {
            name,
            state: state.into(),
            removed: entry.is_none(),
            at_ms: entry.as_ref().map_or(0, |entry| entry.at.0),
            by: entry.map(|entry| entry.by).unwrap_or_default(),
        }));
    }
    listed.sort_by(|one, other| one.name.cmp(&other.name));
    let hosts = fleet.hosts_declaring(name).map(|(host, host_service)| v1::SecretHost {
        host: host.to_string(),
        address: fleet.hosts.get(host).map(|record| record.address.to_string()).unwrap_or_default(),
        granted: secrets.is_granted(host)
            && !fleet.keyring.bans().contains_key(&Ban::Host(host.clone())),
        complete: secrets.is_complete_on(host, host_service),
        silent: host_service.availability == Availability::Unknown,
        excluded: host_service.excluded.is_some(),
        runs_with_secrets: host_service
            .current
            .as_ref()
            .is_some_and(|release| release.secrets.is_some()),
        trouble: host_service.secrets.fetch_error.clone(),
    });
    Some(v1::ServiceSecrets {
        service: name.to_string(),
        secrets: listed,
        hosts: hosts.collect(),
        future_hosts: secrets.is_granted_to_all(),
        in_use: secrets.is_used() || secrets.is_granted_to_all() || !secrets.granted().is_empty(),
        outdated: secrets.is_outdated(),
    })
}

/// Notices about hosts that have not been granted a service's secrets, or that run with newer
/// secrets than a recovered cluster knows.
#[must_use]
pub fn secret_notices(fleet: &Fleet) -> Vec<v1::Notice> {
    let mut notices = Vec::new();
    for (name, service) in &fleet.services {
        let secrets = &service.secrets;
        let hosts = || fleet.hosts_declaring(name);
        let waiting = hosts().filter(|(host, _)| secrets.is_used() && !secrets.is_granted(host));
        let waiting: Vec<String> = waiting.map(|(host, _)| host.to_string()).collect();
        let host = if let [only] = &waiting[..] { only.clone() } else { "HOST".to_owned() };
        notices.push(v1::Notice {
            hosts: waiting,
            text: format!(
                "waits for a grant of the secrets of {name}. If you trust it: `deployinator secrets grant {host} --service {name}`"
            ),
        });
        let ahead = hosts().filter(|(_, host_service)| {
            secrets.is_outdated()
                && host_service.current.as_ref().is_some_and(|it| secrets.current() < it.secrets)
        });
        notices.push(v1::Notice {
            hosts: ahead.map(|(host, _)| host.to_string()).collect(),
            text: format!(
                "runs {name} with newer secrets than the recovered cluster knows. Set all again: `deployinator secrets import FILE --service {name}`"
            ),
        });
    }
    notices.retain(|notice| !notice.hosts.is_empty());
    notices
}
