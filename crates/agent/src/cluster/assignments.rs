//! Keeps this host's assignment up to date, from the local replica or from a member's stream.

use std::{collections::BTreeSet, net::SocketAddr, sync::Arc, time::Duration};

use api::v1::{FollowRequest, FollowResponse};
use host::clock;
use model::{
    Backoff, Revision,
    fleet::{Assignment, Mutation, Reply, Report},
};
use rand::seq::IteratorRandom as _;
use tokio::{sync::watch, time::timeout};
use tonic::Streaming;

use crate::cluster::link::{Link, VERSION};

/// Backoff between rounds over the members.
const BACKOFF: Backoff = Backoff { first: Duration::from_millis(300), max: Duration::from_secs(2) };
/// How often to check that this node is still a member.
const MEMBERSHIP_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often to try to return to this host's preferred relay.
const REBALANCE_INTERVAL: Duration = Duration::from_secs(5);
/// A stream without a message for this long is dead. Members send at least three messages per
/// timeout period.
pub(crate) const STREAM_TIMEOUT: Duration = Duration::from_secs(6);

/// After this many outdated assignments in a row, the host asks whether the log has gone back.
const OUTDATED_LIMIT: u32 = 3;

struct Publisher {
    assignment: watch::Sender<Arc<Assignment>>,
    /// Stops the agent.
    failed: watch::Sender<Option<String>>,
    enrolled_at: Revision,
}

impl Publisher {
    /// Publishes `assignment` unless it is outdated, and returns whether it is current.
    ///
    /// Members can lag behind each other. A replica that catches up also passes through states from
    /// before this agent's start, and a restored disk would take their past grants again.
    fn offer(&self, assignment: Assignment) -> bool {
        let newest = self.assignment.borrow().revision.max(self.enrolled_at);
        let is_current = newest <= assignment.revision;
        if is_current && **self.assignment.borrow() != assignment {
            self.assignment.send_replace(Arc::new(assignment));
        }
        is_current
    }
}

struct MemberStream {
    responses: Streaming<FollowResponse>,
    /// The member does not repeat an unchanged assignment.
    last_assignment: Vec<u8>,
}

/// Publishes this host's assignment, from its enrolment until all receivers are dropped.
pub(crate) async fn assignments(
    link: Link,
    mut enrolled: watch::Receiver<Option<Revision>>,
    sender: watch::Sender<Arc<Assignment>>,
    failed: watch::Sender<Option<String>>,
) {
    let Ok(Some(enrolled_at)) = enrolled.wait_for(Option::is_some).await.map(|at| *at) else {
        return;
    };

    let sender = Publisher { assignment: sender, failed, enrolled_at };
    loop {
        if link.is_member() {
            from_replica(&link, &sender).await;
        } else {
            from_members(&link, &sender).await;
        }
        if sender.assignment.is_closed() {
            return;
        }
    }
}

async fn from_replica(link: &Link, sender: &Publisher) {
    link.set_relay(None);
    let mut state = link.node().state();
    // The cluster can drop this node without notifying it, which leaves the replica stale.
    while link.is_member() {
        let assignment = state.borrow_and_update().assignment(link.host());
        publish(link, sender, assignment);
        // Save the current members for use if this node is removed from the cluster. It would not
        // be notified, and the members that it knew at startup may be gone by then.
        link.peers().set_members(link.member_addresses().into_iter().collect());
        tokio::select! {
            changed = state.changed() => if changed.is_err() { return },
            () = clock::tick(MEMBERSHIP_CHECK_INTERVAL) => (),
        }
    }
}

/// Follows any agent that answers. Backs off if none does, because all other hosts are retrying
/// too.
async fn from_members(link: &Link, sender: &Publisher) {
    let mut retries = 0;
    while !link.is_member() && !sender.assignment.is_closed() {
        let mut has_followed = false;
        let round = link.round_addresses(link.peers().follow_order(link.host()));
        for address in round.into_iter().filter(|address| *address != link.own_address()) {
            // Non-members are untrusted, so try them only after all members have failed in a row.
            if has_followed && !link.peers().members().contains(&address) {
                break;
            }
            if follow(link, address, sender).await {
                (retries, has_followed) = (0, true);
            } else {
                link.back_off().await;
            }
            if link.is_member() {
                return;
            }
            if has_followed && link.is_large_fleet_follower() {
                // Restart the round with the standby relays; continuing it would reach the leader.
                break;
            }
        }

        if !has_followed {
            link.set_relay(None);
        }
        tokio::time::sleep(BACKOFF.next(&mut retries)).await;
    }
}

/// Follows a member until its stream ends or this node becomes a member. Returns whether the member
/// answered.
async fn follow(link: &Link, address: SocketAddr, sender: &Publisher) -> bool {
    let Some((first, stream)) = open(link, address).await else { return false };
    handle_response(link, address, first, sender);
    let mut followed = (address, stream);
    loop {
        let (address, stream) = followed;
        tracing::info!(%address, "this host is not a Raft member and follows a member");
        tokio::select! {
            () = read(link, address, stream, sender) => {
                link.drop_relay(address);
                return true;
            }
            preferred = preferred_stream(link, address, sender) => followed = preferred,
        }
    }
}

/// Opens a member's stream and reads the first message.
async fn open(link: &Link, address: SocketAddr) -> Option<(FollowResponse, MemberStream)> {
    let request = FollowRequest {
        version: VERSION,
        cluster: link.cluster().to_string(),
        host: link.host().to_string(),
        accepts_unchanged: true,
    };
    let response = timeout(STREAM_TIMEOUT, link.client(address).follow(request)).await.ok()?;
    let responses =
        response.inspect_err(|refusal| link.apply_peer_hints(refusal)).ok()?.into_inner();
    let mut stream = MemberStream { responses, last_assignment: Vec::new() };
    Some((next(&mut stream).await?, stream))
}

/// In a large fleet, waits until this host's preferred member is able to relay, and returns a
/// stream from that member. This rebalances the relays. Otherwise hosts would pile up on the
/// members that they joined through or that restarted first, and would keep following a member that
/// has become the leader.
async fn preferred_stream(
    link: &Link,
    followed: SocketAddr,
    sender: &Publisher,
) -> (SocketAddr, MemberStream) {
    loop {
        clock::tick(REBALANCE_INTERVAL).await;
        for candidate in preferred_members(link, followed) {
            if let Some((first, stream)) =
                open(link, candidate).await.filter(|(first, _)| first.relays)
            {
                handle_response(link, candidate, first, sender);
                return (candidate, stream);
            }
        }
    }
}

/// The members to try instead of `followed`: this host's preferred relay and, if `followed` is the
/// leader, one other member chosen at random, in case the preferred relay is down.
fn preferred_members(link: &Link, followed: SocketAddr) -> Vec<SocketAddr> {
    let Some(leader) = link.relay().and(link.leader()) else { return Vec::new() };
    let preferred =
        link.peers().relay_for(link.host(), leader).filter(|preferred| *preferred != followed);
    let others = link
        .peers()
        .members()
        .into_iter()
        .filter(|other| *other != leader && Some(*other) != preferred);
    let other = if followed == leader { others.choose(&mut rand::rng()) } else { None };
    preferred.into_iter().chain(other).collect()
}

async fn read(link: &Link, address: SocketAddr, mut stream: MemberStream, sender: &Publisher) {
    let mut outdated = 0;
    while !link.is_member()
        && let Some(response) = next(&mut stream).await
    {
        let is_current = handle_response(link, address, response, sender);
        outdated = if is_current { 0 } else { outdated + 1 };
        if !is_current && outdated % OUTDATED_LIMIT == 0 && has_log_gone_back(link, sender).await {
            // Every part of a running agent ignores revisions below the highest that it has seen.
            let why = "the cluster's log has gone back, as after a restore of the voters' disks; start this agent again to compare its disk with that log";
            sender.failed.send_replace(Some(why.into()));
        }
    }
}

/// Whether a new entry gets a revision that this host has seen before. The entry changes nothing.
async fn has_log_gone_back(link: &Link, sender: &Publisher) -> bool {
    let seen = sender.assignment.borrow().clone();
    let Some(service) = seen.trails.keys().next().cloned() else { return false };
    let probe = Mutation::Report {
        host: link.host().clone(),
        service,
        report: Report::Disk(Box::default()),
    };
    matches!(link.propose(probe, STREAM_TIMEOUT).await, Ok((revision, Reply::Done)) if revision <= seen.revision)
}

async fn next(stream: &mut MemberStream) -> Option<FollowResponse> {
    let mut response = timeout(STREAM_TIMEOUT, stream.responses.message()).await.ok()?.ok()??;
    if response.unchanged_at.is_some() {
        response.assignment.clone_from(&stream.last_assignment);
    } else {
        stream.last_assignment.clone_from(&response.assignment);
    }
    Some(response)
}

/// Returns false if the assignment is outdated.
fn handle_response(
    link: &Link,
    address: SocketAddr,
    response: FollowResponse,
    sender: &Publisher,
) -> bool {
    let FollowResponse { assignment, members, member_hosts, relays, is_large, unchanged_at } =
        response;
    let members: BTreeSet<SocketAddr> =
        members.iter().filter_map(|member| member.parse().ok()).collect();
    link.peers().set_members(members);
    link.set_reported_members(member_hosts);
    link.set_relay(relays.then_some(address));
    link.set_large(is_large);
    match serde_json::from_slice::<Assignment>(&assignment) {
        Ok(assignment) => {
            let revision = unchanged_at.map_or(assignment.revision, Revision);
            publish(link, sender, Assignment { revision, ..assignment })
        }
        Err(error) => {
            tracing::warn!(
                %address,
                %error,
                "cannot parse this host's assignment; keeping the previous one. Install the deployinatord version that the voters run"
            );
            true
        }
    }
}

/// Returns false if the assignment is outdated.
fn publish(link: &Link, sender: &Publisher, assignment: Assignment) -> bool {
    // If another host has taken over this name, this host is unknown to the fleet and gets an empty
    // assignment.
    let is_own = link.is_own_state(assignment.state.as_deref());
    let assignment = if is_own {
        assignment
    } else {
        Assignment { revision: assignment.revision, ..Assignment::default() }
    };
    sender.offer(assignment)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assignments_before_the_enrolment_or_the_newest_one_are_dropped() {
        let publisher = Publisher {
            assignment: watch::Sender::default(),
            failed: watch::Sender::default(),
            enrolled_at: Revision(10),
        };

        for (offered, is_current, published) in
            [(9, false, 0), (10, true, 10), (12, true, 12), (11, false, 12)]
        {
            let assignment = Assignment { revision: Revision(offered), ..Assignment::default() };
            assert_eq!(publisher.offer(assignment), is_current, "{offered}");
            assert_eq!(publisher.assignment.borrow().revision, Revision(published));
        }
    }
}
