//! Validates the `[system]` table.

use super::service::{channel::channel, optional, signatures};
use crate::{
    Agent, DEFAULTS, Store, System, fragment::system::SystemFragment, problem::Sink, section::Field,
};

pub(super) fn system(
    fragment: SystemFragment,
    (agent, store): (Option<&Agent>, Option<Store>),
    is_plaintext_refused: bool,
    sink: &Sink,
) -> Option<System> {
    if let (Some((_, location)), Field::Absent(_), Some(false)) =
        (fragment.channel.present(), &fragment.signatures, fragment.unsigned_channel.or(false))
    {
        sink.at(location, "gives root on this host to anyone who can write to the channel; set system.signatures, or system.unsigned_channel = true");
    }
    let kind = fragment.kind.required(sink);
    let channel =
        optional(fragment.channel, |fragment| channel(fragment, is_plaintext_refused, sink));
    let signatures = optional(fragment.signatures, |fragment| signatures(fragment, sink));
    Some(System {
        kind: kind?,
        name: fragment.name.or(agent?.host.to_string())?,
        ssh: fragment.ssh?,
        ssh_port: fragment.ssh_port.or(DEFAULTS.ssh_port)?,
        needs_witness: fragment.witnesses.optional()? != Some(0),
        always_drains: fragment.always_drains.or(true)?,
        unguarded_boot: fragment.unguarded_boot.or(false)?,
        ignore_units: fragment.ignore_units.or(Vec::new())?,
        deadlines: fragment.deadlines?,
        channel: channel?,
        signatures: signatures?,
        sources: fragment.sources.or(Vec::new())?,
        store: store?,
    })
}
