//! Where this host's assignment comes from: its own replica, or a stream from a member of the group.

use std::{collections::BTreeSet, net::SocketAddr, sync::Arc, time::Duration};

use api::v1::{FollowRequest, FollowResponse};
use model::{Backoff, fleet::Assignment};
use rand::seq::IteratorRandom as _;
use tokio::{sync::watch, time::timeout};
use tonic::Streaming;

use crate::cluster::link::{Link, VERSION};
use host::clock;

/// Pauses before the members are asked again.
const BACKOFF: Backoff = Backoff { first: Duration::from_millis(300), max: Duration::from_secs(2) };
/// Time between two looks at whether the group still has this node.
const LOOK: Duration = Duration::from_secs(1);
/// Time between two tries to return to this host's own member.
const RETURN: Duration = Duration::from_secs(5);
/// Longest time without a word of a stream. Members send at least one in a third of it.
pub(crate) const QUIET: Duration = Duration::from_secs(6);

/// Keeps the assignment up to date, for as long as anybody reads it.
pub(crate) async fn assignments(link: Link, to: watch::Sender<Arc<Assignment>>) {
    loop {
        if link.is_member() {
            from_replica(&link, &to).await;
        } else {
            from_members(&link, &to).await;
        }
        if to.is_closed() {
            return;
        }
    }
}

async fn from_replica(link: &Link, to: &watch::Sender<Arc<Assignment>>) {
    link.set_relay(None);
    let mut state = link.node().state();
    // The group may go on without this node and tell it nothing: then the others know more.
    while link.is_member() {
        let assignment = state.borrow_and_update().assignment(link.host());
        offer(link, to, assignment);
        // For the time after: whoever is taken out of the group is not told so, and those that it began with may be gone by then.
        link.peers().are(link.group().into_iter().collect());
        tokio::select! {
            changed = state.changed() => if changed.is_err() { return },
            () = clock::tick(LOOK) => (),
        }
    }
}

/// Follows whoever can be followed; without anybody, rests longer and longer, as all others look for somebody too.
async fn from_members(link: &Link, to: &watch::Sender<Arc<Assignment>>) {
    let mut retries = 0;
    while !link.is_member() && !to.is_closed() {
        let mut has_followed = false;
        let round = link.round(link.peers().to_follow(link.host()));
        for address in round.into_iter().filter(|address| *address != link.me()) {
            // Another host is asked only after all members have failed in a row: it could say anything.
            if has_followed && !link.peers().members().contains(&address) {
                break;
            }
            if follow(link, address, to).await {
                (retries, has_followed) = (0, true);
            } else {
                link.back_off().await;
            }
            if link.is_member() {
                return;
            }
            if has_followed && link.is_one_of_many() {
                // The next round begins with the members that stand by. This one would go on to the leader.
                break;
            }
        }
        if !has_followed {
            link.set_relay(None);
        }
        tokio::time::sleep(BACKOFF.next(&mut retries)).await;
    }
}

/// Follows a member until it falls silent, or this node is a member itself. Returns whether it answered.
async fn follow(link: &Link, address: SocketAddr, to: &watch::Sender<Arc<Assignment>>) -> bool {
    let Some((first, stream)) = open(link, address).await else { return false };
    take(link, address, first, to);
    let mut followed = (address, stream);
    loop {
        let (address, stream) = followed;
        tracing::info!(%address, "this host has no part in the group, and follows a member");
        tokio::select! {
            () = read(link, address, stream, to) => {
                link.lose_relay(address);
                return true;
            }
            own = own_member(link, address, to) => followed = own,
        }
    }
}

/// A member's stream, and its first message.
async fn open(link: &Link, address: SocketAddr) -> Option<(FollowResponse, Streaming<FollowResponse>)> {
    let request = FollowRequest {
        version: VERSION,
        cluster: link.cluster().to_string(),
        host: link.host().to_string(),
    };
    let answer = timeout(QUIET, link.client(address).follow(request)).await.ok()?;
    let mut stream = answer.inspect_err(|refusal| link.learn(refusal)).ok()?.into_inner();
    Some((next(&mut stream).await?, stream))
}

/// In a large fleet, the stream of the member whose share this host is, once that relays. Otherwise hosts would gather at
/// the members that they joined through or that were restarted first, and stay with one that has come to lead.
async fn own_member(
    link: &Link,
    followed: SocketAddr,
    to: &watch::Sender<Arc<Assignment>>,
) -> (SocketAddr, Streaming<FollowResponse>) {
    loop {
        clock::tick(RETURN).await;
        for better in better_members(link, followed) {
            if let Some((first, stream)) = open(link, better).await.filter(|(first, _)| first.relays) {
                take(link, better, first, to);
                return (better, stream);
            }
        }
    }
}

/// This host's own member. For a host that follows the leader also any other one, as its own may be gone.
fn better_members(link: &Link, followed: SocketAddr) -> Vec<SocketAddr> {
    let Some(leader) = link.relay().and(link.leader()) else { return Vec::new() };
    let own = link.peers().to_relay(link.host(), leader).filter(|own| *own != followed);
    let others = link.peers().members().into_iter().filter(|other| *other != leader && Some(*other) != own);
    let other = others.choose(&mut rand::rng()).filter(|_| followed == leader);
    own.into_iter().chain(other).collect()
}

async fn read(
    link: &Link,
    address: SocketAddr,
    mut stream: Streaming<FollowResponse>,
    to: &watch::Sender<Arc<Assignment>>,
) {
    while !link.is_member()
        && let Some(response) = next(&mut stream).await
    {
        take(link, address, response, to);
    }
}

async fn next(stream: &mut Streaming<FollowResponse>) -> Option<FollowResponse> {
    timeout(QUIET, stream.message()).await.ok()?.ok()?
}

fn take(link: &Link, address: SocketAddr, response: FollowResponse, to: &watch::Sender<Arc<Assignment>>) {
    let FollowResponse { assignment, members, member_hosts, relays, is_large } = response;
    let members: BTreeSet<SocketAddr> = members.iter().filter_map(|member| member.parse().ok()).collect();
    link.peers().are(members);
    link.hear_of_members(member_hosts);
    link.set_relay(relays.then_some(address));
    link.set_large(is_large);
    match serde_json::from_slice::<Assignment>(&assignment) {
        Ok(assignment) => offer(link, to, assignment),
        Err(error) => tracing::warn!(
            %address,
            %error,
            "this agent cannot read what the host is to do, and goes on with what it knew: install the release of deployinatord that the members of the group run"
        ),
    }
}

/// An older view than the newest seen is refused: members are not all equally far.
fn offer(link: &Link, to: &watch::Sender<Arc<Assignment>>, assignment: Assignment) {
    // The name was given to another host: this one is not known any more, and has nothing to do.
    let mine = link.is_mine(assignment.state.as_deref());
    let assignment =
        if mine { assignment } else { Assignment { revision: assignment.revision, ..Assignment::default() } };
    to.send_if_modified(|known| {
        let newer = known.revision <= assignment.revision && **known != assignment;
        if newer {
            *known = Arc::new(assignment);
        }
        newer
    });
}
