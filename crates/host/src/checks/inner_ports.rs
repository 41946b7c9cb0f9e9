//! Detects, during a blue-green update, that the new copy of a service may depend on an internal
//! port of the old copy. For example, the new nginx uses the old php-fpm if its own php-fpm could
//! not bind the port.
//!
//! The new copy then passes its probe only until the old copy stops. Internal ports may be random
//! or derived from `PORT`, so this compares only how many each copy listens on.

use std::{collections::BTreeSet, fs, path::Path};

use model::advice::SetPolicy;

use super::{
    capacity::with_descendants,
    listeners::{all_listeners, open_sockets, parent},
};

/// Describes the difference if the processes `new` and their descendants listen on fewer ports than
/// `old`.
pub(crate) fn missing_ports(
    service: &model::ServiceName,
    old: BTreeSet<u32>,
    new: BTreeSet<u32>,
    assigned: &[u16],
) -> Option<String> {
    let listeners: Vec<_> =
        all_listeners().filter(|it| !assigned.contains(&it.address.port())).collect();
    let [old, new] = [old, new].map(|pids| -> BTreeSet<u16> {
        let sockets = sockets_of(pids);
        listeners
            .iter()
            .filter(|it| sockets.contains(&it.socket))
            .map(|it| it.address.port())
            .collect()
    });
    let missing: Vec<String> = old.difference(&new).map(u16::to_string).collect();
    (new.len() < old.len()).then(|| {
        format!(
            "the old copy also listens on port {}, and the new one may depend on that (if so, `{}` stops the old one first; if not, beside_fallback = false on the hosts skips this check)",
            missing.join(", "),
 SetPolicy::StopFirst(service.as_str())
        )
    })
}

fn sockets_of(pids: BTreeSet<u32>) -> BTreeSet<u64> {
    // Start at the keepers, which adopt a process that has become a daemon.
    let is_keeper = |pid: &u32| {
        fs::read_to_string(format!("/proc/{pid}/cmdline"))
            .is_ok_and(|it| it.contains("\0keeper\0--dir\0"))
    };
    let roots = pids.into_iter().map(|pid| parent(pid).filter(is_keeper).unwrap_or(pid)).collect();
    open_sockets(with_descendants(Path::new("/proc"), roots))
}
