//! Reads the state of a fleet's hosts.

pub(crate) mod caddy;
pub(crate) mod facts;
pub(crate) mod firewall;
pub(crate) mod network;
pub(crate) mod stored_address;

use std::collections::BTreeMap;

use api::Failure;
use model::HostId;

use self::facts::Host;
use crate::{Session, collect_all, import::store::spare, record::FleetRecord};

pub(crate) struct Inspection {
    /// Oldest first.
    pub(crate) hosts: Vec<Host>,
    pub(crate) unreached: BTreeMap<HostId, Failure>,
}

impl Inspection {
    /// Adds the cluster's other members to the inspected `hosts`.
    pub(crate) fn complete(session: &Session, hosts: Vec<Host>) -> Result<Self, Failure> {
        let mut all = Self { hosts, unreached: BTreeMap::new() };
        for known in session.current_hosts() {
            all.add(&known.name, || session.inspect_known(&known));
        }

        // Without the hosts that a colleague has added, Caddy would lose them.
        let ca = session.local.ca_certificate()?;
        let own: Vec<_> = all.hosts.iter().filter(|it| it.is_set_up(ca.as_deref())).collect();
        let stored = FleetRecord::choose(spare(session)?, &own);
        for known in stored.hosts.iter().filter(|it| session.is_member(&it.name)) {
            let next =
                Some(format!("name your own login: `deployinator setup USER@{}`", known.name));
            all.add(&known.name, || {
                session.inspect(&known.ssh, None).map_err(|it| Failure { next, ..it })
            });
        }

        all.hosts.sort_by_cached_key(|host| {
            let name = host.name();
            let recorded = &session.local.record.hosts;
            (host.is_new(), recorded.iter().position(|it| it.name == name).unwrap_or(usize::MAX))
        });
        Ok(all)
    }

    fn add(&mut self, name: &HostId, inspect: impl FnOnce() -> Result<Host, Failure>) {
        if self.unreached.contains_key(name) || self.hosts.iter().any(|it| it.name() == *name) {
            return;
        }
        match inspect() {
            Ok(host) => self.hosts.push(host),
            Err(failure) => self.unreached.extend([(name.clone(), failure)]),
        }
    }

    pub(crate) fn require_all(self) -> Result<Vec<Host>, Failure> {
        collect_all(self.unreached.into_values().map(Err).chain(self.hosts.into_iter().map(Ok)))
    }
}
