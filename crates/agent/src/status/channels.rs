//! Selects a service's release channel from its hosts' declarations.

use std::{cmp::Reverse, collections::BTreeMap};

use model::{ServiceName, fleet::Fleet};

/// The channel to poll for a service. If its hosts disagree, as while the channel is being changed
/// or removed, the most common declaration wins.
pub(crate) fn followed_channel(fleet: &Fleet, service: &ServiceName) -> Option<String> {
    let (url, _) =
        channels(fleet, service).into_iter().max_by_key(|(url, hosts)| (*hosts, Reverse(*url)))?;
    url.map(str::to_owned)
}

/// Counts the hosts that declare each channel. Declaring none counts as a choice too.
pub(crate) fn channels<'a>(
    fleet: &'a Fleet,
    service: &'a ServiceName,
) -> BTreeMap<Option<&'a str>, usize> {
    let mut hosts: BTreeMap<Option<&str>, usize> = BTreeMap::new();
    for url in fleet
        .hosts_declaring(service)
        .map(|(_, host_service)| host_service.declaration.channel.as_deref())
    {
        *hosts.entry(url).or_default() += 1;
    }
    hosts
}
