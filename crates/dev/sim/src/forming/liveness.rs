//! Liveness: once the faults end, the hosts form one group, or a hold names the missing host.

use std::collections::VecDeque;

use model::forming::FormingHold;

use super::{
    node::{Input, name},
    search::MAX_HOSTS,
    table::{MessageId, NodeId, Table},
};

/// The limit on turns. In one turn, every host acts once. A failed roster and its successor take a
/// few turns each.
const MAX_TURNS: usize = 40;
/// The limit on messages per turn.
const MAX_MESSAGES: usize = 2000;

/// Continues from `initial` without faults: inventory lists are complete and correct, messages
/// arrive, and each host finishes its work before the next host's timer lets it propose a roster.
pub(super) fn check(table: &mut Table, initial: &[NodeId; MAX_HOSTS]) -> Result<(), String> {
    let mut nodes = *initial;
    let hosts = table.scenario.hosts;
    let all = (0..hosts).fold(0_u8, |bits, host| bits | (1 << host));
    let is_down = |table: &Table, host: usize| table.summary(initial[host]).is_terminated;
    let down =
        (0..hosts).filter(|host| is_down(table, *host)).fold(0_u8, |bits, host| bits | (1 << host));
    let dead = down & !table.scenario.absent;
    for _ in 0..MAX_TURNS {
        if has_formed(table, &nodes[..hosts]) {
            return Ok(());
        }
        for host in (0..hosts).filter(|host| down & (1 << host) == 0) {
            let mut queue = VecDeque::new();
            deliver(table, &mut nodes, host, Input::Listed { listed: all, dead }, &mut queue);
            // The first timeout ends the wait for silent hosts. The second makes it this host's
            // turn.
            deliver(table, &mut nodes, host, Input::Timeout, &mut queue);
            deliver(table, &mut nodes, host, Input::Timeout, &mut queue);
            for _ in 0..MAX_MESSAGES {
                let Some(message) = queue.pop_front() else { break };
                let to = table.receiver(message);
                deliver(table, &mut nodes, to, Input::Deliver(message), &mut queue);
            }
        }
    }
    check_holds(table, &nodes[..hosts])
}

/// Delivers an input to a host. If the host begins to initialise a group, that succeeds at once.
fn deliver(
    table: &mut Table,
    nodes: &mut [NodeId; MAX_HOSTS],
    host: usize,
    input: Input,
    queue: &mut VecDeque<MessageId>,
) {
    let mut next = Some(input);
    while let Some(input) = next {
        let transitions = table.transitions(nodes[host], input);
        // A terminated host ignores all inputs.
        let Some(transition) = transitions.first() else { return };
        nodes[host] = transition.node;
        queue.extend(&transition.sent);
        next = table.summary(nodes[host]).is_starting.then_some(Input::Started);
    }
}

fn has_formed(table: &Table, nodes: &[NodeId]) -> bool {
    let mut alive =
        nodes.iter().map(|id| table.summary(*id)).filter(|host| !host.is_terminated).peekable();
    let first = alive.peek().and_then(|host| host.group);
    first.is_some() && alive.all(|host| host.is_member && host.group == first)
}

/// Forming may only wait for a host that lost its stored agreements. A hold must name it until an
/// operator acts.
fn check_holds(table: &Table, nodes: &[NodeId]) -> Result<(), String> {
    let alive = || nodes.iter().map(|id| table.node(*id)).filter(|node| !node.is_terminated);
    let holds: Vec<(usize, Vec<FormingHold>)> =
        alive().map(|node| (node.host, node.machine.holds())).collect();
    let has_lost_disk =
        |name: &model::HostId| alive().any(|node| node.disk > 0 && self::name(node.host) == *name);
    let is_named = holds.iter().flat_map(|(_, holds)| holds).any(|hold| match hold {
        FormingHold::DuplicateHost { host, .. } | FormingHold::Disagrees { host, .. } => {
            has_lost_disk(host)
        }
        _ => false,
    });
    let is_explained =
        alive().zip(&holds).all(|(node, (_, holds))| !holds.is_empty() || has_cluster(node));
    if is_named && is_explained {
        return Ok(());
    }
    let reasons = holds
        .iter()
        .flat_map(|(host, holds)| holds.iter().map(move |hold| format!("{}: {hold}", name(*host))));
    Err(format!(
        "no group forms once the faults have ended ({})",
        reasons.collect::<Vec<_>>().join("; ")
    ))
}

fn has_cluster(node: &super::node::Node) -> bool {
    node.machine.cluster().is_some()
}
