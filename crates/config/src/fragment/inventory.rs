//! Parses the `[inventory]` table.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use model::HostId;
use toml::Value;

use crate::{
    section::{Field, Section},
    settings::AddressKind,
    values::{address, duration, host_command, label, name, number, one_of, program_timeout, text},
};

pub(crate) struct InventoryFragment {
    pub(crate) kind: Field<InventoryKind>,
    pub(crate) hosts: Field<Vec<HostFragment>>,
    pub(crate) tags: Field<BTreeMap<String, Vec<String>>>,
    pub(crate) address: Field<AddressKind>,
    pub(crate) port: Field<u16>,
    pub(crate) region: Field<String>,
    pub(crate) poll: Field<Duration>,
    pub(crate) command: Field<Vec<String>>,
    pub(crate) timeout: Field<Duration>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InventoryKind {
    Static,
    Ec2,
    Program,
}

pub(crate) struct HostFragment {
    pub(crate) host: Field<HostId>,
    pub(crate) address: Field<SocketAddr>,
    pub(crate) zone: Field<String>,
}

/// The allowed polling intervals. A new host can join only after the next poll.
const POLL_INTERVALS: std::ops::RangeInclusive<Duration> =
    Duration::from_secs(5)..=Duration::from_secs(600);

/// EC2's limit on the number of values in a filter.
const VALUES_LIMIT: usize = 200;

pub(super) fn read(mut section: Section<'_>) -> InventoryFragment {
    let kinds = [
        ("static", InventoryKind::Static),
        ("ec2", InventoryKind::Ec2),
        ("program", InventoryKind::Program),
    ];
    let fragment = InventoryFragment {
        kind: section.read("kind", one_of(kinds)),
        hosts: section
            .list("hosts")
            .map(|sections| sections.into_iter().map(host_entry).collect::<Vec<_>>()),
        tags: tags(&mut section),
        address: section.read(
            "address",
            one_of([
                ("private_ipv4", AddressKind::PrivateIpv4),
                ("public_ipv4", AddressKind::PublicIpv4),
                ("ipv6", AddressKind::Ipv6),
            ]),
        ),
        port: section.read("port", number(1..=u16::MAX)),
        region: section.read("region", label),
        poll: section.read("poll", duration(POLL_INTERVALS)),
        command: section.read("command", host_command),
        timeout: section.read("timeout", program_timeout),
    };
    reject_other_kinds_keys(&fragment, &section);
    section.finish(|_| None);
    fragment
}

/// Reports the keys that do not apply to this kind of inventory.
fn reject_other_kinds_keys(fragment: &InventoryFragment, section: &Section<'_>) {
    let Some((kind, _)) = fragment.kind.present() else { return };
    let keys_by_kind: [(&[InventoryKind], _, &[_]); 4] = [
        (&[InventoryKind::Static], "\"static\"", &[fragment.hosts.location()]),
        (
            &[InventoryKind::Ec2],
            "\"ec2\"",
            &[fragment.tags.location(), fragment.address.location(), fragment.region.location()],
        ),
        (
            &[InventoryKind::Ec2, InventoryKind::Program],
            "\"ec2\" or \"program\"",
            &[fragment.port.location(), fragment.poll.location()],
        ),
        (
            &[InventoryKind::Program],
            "\"program\"",
            &[fragment.command.location(), fragment.timeout.location()],
        ),
    ];
    for (_, kind_names, locations) in
        keys_by_kind.into_iter().filter(|(kinds, ..)| !kinds.contains(kind))
    {
        for location in locations.iter().flatten() {
            section.sink().at(location, format!("applies only to kind = {kind_names}"));
        }
    }
}

fn host_entry(mut section: Section<'_>) -> HostFragment {
    let fragment = HostFragment {
        host: section.read("host", name),
        address: section.read("address", address),
        zone: section.read("zone", label),
    };
    section.finish(|_| None);
    fragment
}

/// Parses the tag filters. Each has one value or a list of alternatives.
fn tags(section: &mut Section<'_>) -> Field<BTreeMap<String, Vec<String>>> {
    let sink = section.sink();
    section.values("tags").map(|entries| {
        let mut tags = BTreeMap::new();
        for (name, value, location) in entries {
            match tag(&name, &value) {
                Ok(values) => {
                    tags.insert(name, values);
                }
                Err(text) => sink.at(&location, text),
            }
        }
        tags
    })
}

fn tag(name: &str, value: &Value) -> Result<Vec<String>, String> {
    if name.trim().is_empty() {
        return Err("a tag's name must not be empty".into());
    }
    let values = match value {
        Value::Array(values) => values.iter().map(text).collect::<Result<Vec<_>, _>>(),
        value => text(value).map(|value| vec![value]),
    };
    let values = values.map_err(|problem| format!("{problem}; use a list for several values"))?;
    if values.is_empty() || values.len() > VALUES_LIMIT {
        return Err(format!("must have 1 to {VALUES_LIMIT} values"));
    }
    // EC2 treats these characters as wildcards, which could match unintended instances.
    match values.iter().find(|value| value.contains(['*', '?'])) {
        Some(pattern) => {
            Err(format!("{pattern:?} contains an EC2 wildcard; list the exact values"))
        }
        None => Ok(values),
    }
}
