//! Validates the `[system]` table.

use model::system::Kind;

use super::service::{channel::channel, optional, signatures};
use crate::{
    Agent, DEFAULTS, NixStore, Store, System, fragment::system::SystemFragment, problem::Sink, section::Field,
};

pub(super) fn system(
    fragment: SystemFragment,
    (agent, store): (Option<&Agent>, Option<&Store>),
    is_plaintext_refused: bool,
    sink: &Sink,
) -> Option<System> {
    if let (Some((_, place)), Field::Absent(_), Some(false)) =
        (fragment.channel.given(), &fragment.signatures, fragment.unsigned_channel.or(false))
    {
        sink.at(place, "gives root on this host to anyone who can write to the channel; set system.signatures, or system.unsigned_channel = true");
    }
    let kind = fragment.kind.required(sink);
    let channel = optional(fragment.channel, |fragment| channel(fragment, is_plaintext_refused, sink));
    let signatures = optional(fragment.signatures, |fragment| signatures(fragment, sink));
    Some(System {
        kind: kind?,
        name: fragment.name.or(agent?.host.to_string())?,
        ssh: fragment.ssh?,
        ssh_port: fragment.ssh_port.or(DEFAULTS.ssh_port)?,
        needs_witness: fragment.witnesses.optional()? != Some(0),
        always_drains: fragment.always_drains.or(true)?,
        unguarded_boot: fragment.unguarded_boot.or(false)?,
        deadlines: fragment.deadlines?,
        channel: channel?,
        signatures: signatures?,
        sources: fragment.sources.or(Vec::new())?,
        store: store_for(kind?, store?),
    })
}

fn store_for(kind: Kind, services: &Store) -> Store {
    match (kind, services) {
        (Kind::Script, Store::Nix(NixStore { keep_releases, .. })) => {
            Store::Directory { keep_releases: *keep_releases }
        }
        (Kind::Nixos, Store::Directory { keep_releases }) => Store::Nix(NixStore {
            keep_releases: *keep_releases,
            substituters: None,
            trusted_public_keys: None,
            nix_bin: None,
            store_dir: DEFAULTS.store_dir.into(),
        }),
        _ => services.clone(),
    }
}
