//! The progress of removed services, for `status`.

use api::v1;
use model::fleet::{Fleet, RemovalState};

use crate::cluster::leadership::LeaderView;

pub(super) fn list(fleet: &Fleet, view: Option<&LeaderView>) -> Vec<v1::Removal> {
    let mut all = Vec::new();
    for (name, service) in &fleet.services {
        for (host, removal) in service.removals() {
            let (error, kept) = match removal.state.clone() {
                RemovalState::Pending => (None, Vec::new()),
                RemovalState::Failed { reason } => (Some(reason), Vec::new()),
                RemovalState::Done { kept } => (None, kept),
            };
            all.push(v1::Removal {
                service: name.to_string(),
                host: host.to_string(),
                done: removal.is_done(),
                error,
                silent: view.is_some_and(|view| view.silent.contains_key(host)),
                kept,
                application: service
                    .data_owner()
                    .filter(|_| service.is_removed())
                    .map(ToString::to_string),
            });
        }
    }
    all
}

/// Names the hosts on which a removal is stuck.
pub(super) fn notices(removals: &[v1::Removal]) -> impl Iterator<Item = v1::Notice> {
    removals.iter().filter(|removal| !removal.done).filter_map(|removal| {
        let cause = removal.error.as_deref().or(removal.silent.then_some("it is unreachable"))?;
        let text = format!("has yet to delete the removed service {}: {cause}", removal.service);
        Some(v1::Notice { hosts: vec![removal.host.clone()], text })
    })
}
