//! The leader's record of which host offers which release. Seeds repeat their offers, so a new
//! leader soon has them all, and the offer of a dead seed expires.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    time::{Duration, Instant},
};

use model::{
    HostId, Release, ReleaseId, ServiceName,
    distribution_tree::{self, TREES},
    fleet::{Fleet, HostService, since},
};
use rand::seq::SliceRandom as _;
use serde::{Deserialize, Serialize};
use tonic::Status;

use super::{Key, parcel::Digest};
use crate::adapters::target_groups_in;

pub(super) const OFFER_INTERVAL: Duration = Duration::from_secs(2);
const OFFER_LIFETIME: Duration = Duration::from_secs(7);
pub(crate) const MAX_OFFERS_PER_HOST: usize = 256;
/// The number of hosts to try in one attempt to fetch a release that has no seed.
const MAX_HOLDERS: usize = 12;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Query {
    pub(super) service: ServiceName,
    pub(super) question: Question,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Question {
    /// Requests the service's [`ServiceInfo`].
    Describe,
    /// Offers a release that the caller seeds; `parcel` is `None` until it is packed. The response
    /// says whether all hosts have staged the release.
    Offer { release: Release, parcel: Option<Digest> },
    /// Offers the pieces of an upload that the caller is still receiving. The response lists the
    /// hosts to notify. Leaders before 0.4.0 refuse it.
    Announce { release: ReleaseId, parcel: Digest },
    /// Requests the caller's [`Route`] for a release.
    Locate { release: ReleaseId },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Peer {
    pub(crate) host: HostId,
    pub(crate) address: SocketAddr,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ServiceInfo {
    /// The service's hosts that are not silent, by name.
    pub(crate) hosts: Vec<Peer>,
    /// The releases that were pushed to the service. They are listed as uploads, because their
    /// real sources may contain tokens.
    pub(crate) pushed: BTreeMap<ReleaseId, Release>,
    /// The releases on offer. Any host can make an offer, so an offer does not entitle that host
    /// to an export.
    pub(crate) offered: BTreeMap<ReleaseId, Release>,
    pub(crate) last_completed: Option<ReleaseId>,
    /// A deployed service that the caller lacks, and that serves the caller's target group on other
    /// hosts. That is what a renamed service looks like.
    #[serde(default)]
    pub(crate) predecessor: Option<ServiceName>,
}

/// The sources from which one host downloads a release.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Route {
    pub(super) offer: Option<OfferRoute>,
    /// Hosts that may be able to export the release, most likely first.
    pub(super) holders: Vec<Peer>,
    /// The releases that a parcel may refer to.
    pub(super) bases: Vec<ReleaseId>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct OfferRoute {
    /// `None` while the seed is packing the parcel.
    pub(super) parcel: Option<Digest>,
    /// For each tree, the host's parent, its further ancestors, and the seed.
    pub(super) sources: [Vec<Peer>; TREES],
    /// The seed is still receiving the parcel.
    #[serde(default)]
    pub(super) is_arriving: bool,
}

#[derive(Default)]
pub(super) struct Tracker {
    offers: BTreeMap<Key, Offer>,
}

struct Offer {
    seed: Peer,
    /// `None` for an announced upload, which is not verified and so cannot be pushed.
    release: Option<Release>,
    parcel: Option<Digest>,
    renewed: Instant,
    /// The hosts in the trees. Fixed at the first request, so that all hosts get the same trees.
    receivers: Option<Vec<Peer>>,
}

/// One service in the replicated state.
struct ServiceView<'a> {
    fleet: &'a Fleet,
    name: &'a ServiceName,
    is_silent: &'a dyn Fn(&HostId) -> bool,
}

impl ServiceView<'_> {
    fn peer(&self, host: &HostId) -> Option<Peer> {
        Some(Peer { host: host.clone(), address: self.fleet.hosts.get(host)?.address })
    }

    /// Fails unless the host runs the service.
    fn member(&self, host: &HostId) -> Result<Peer, Status> {
        let peer = self
            .peer(host)
            .filter(|_| self.fleet.hosts_declaring(self.name).any(|(other, _)| other == host));
        peer.ok_or_else(|| Status::not_found(format!("{host} does not run {}", self.name)))
    }

    fn hosts(&self) -> impl Iterator<Item = Peer> {
        let answering =
            self.fleet.hosts_declaring(self.name).filter(|(host, _)| !(self.is_silent)(host));
        answering.filter_map(|(host, _)| self.peer(host))
    }

    fn has_staged(&self, peer: &Peer, release: &ReleaseId) -> bool {
        let host_service =
            self.fleet.hosts.get(&peer.host).and_then(|host| host.services.get(self.name));
        host_service.is_some_and(|host_service| host_service.staged.contains(release))
    }

    /// See [`ServiceInfo::predecessor`].
    fn predecessor(&self, caller: &HostId) -> Option<&ServiceName> {
        let groups = |host_service: &HostService| -> Vec<String> {
            let balancer = host_service.declaration.balancer.as_deref().unwrap_or_default();
            target_groups_in(balancer).into_iter().map(|(arn, _)| arn).collect()
        };
        let own_services = &self.fleet.hosts.get(caller)?.services;
        let own_groups = groups(own_services.get(self.name)?);
        let found = self.fleet.services.iter().find(|(name, service)| {
            let mut served = self.fleet.hosts_declaring(name).flat_map(|(_, it)| groups(it));
            !own_services.contains_key(*name)
                && service.last_completed().is_some()
                && service.stopped().is_none()
                && served.any(|group| own_groups.contains(&group))
        });
        found.map(|(name, _)| name)
    }

    fn releases(&self) -> impl Iterator<Item = &Release> {
        self.fleet.services.get(self.name).into_iter().flat_map(|service| {
            service
                .rollouts()
                .values()
                .filter_map(|rollout| rollout.target.as_ref())
                .chain(service.completed())
        })
    }
}

fn as_upload(release: &Release) -> Release {
    Release { source: release.id.upload_source(), ..release.clone() }
}

impl Tracker {
    /// Returns the answer as JSON.
    pub(super) fn answer(
        &mut self,
        fleet: &Fleet,
        is_silent: &dyn Fn(&HostId) -> bool,
        caller: &HostId,
        query: &Query,
    ) -> Result<Vec<u8>, Status> {
        // Check each host's level instead of the fleet level, which lags for a moment in a newly
        // formed cluster.
        if let Some((host, _)) = fleet.present().find(|(_, host)| host.level < since::UPLOADS) {
            return Err(Status::unimplemented(format!("the agent on {host} is older than 0.3.0")));
        }
        self.offers.retain(|_, offer| offer.renewed.elapsed() < OFFER_LIFETIME);
        let service = ServiceView { fleet, name: &query.service, is_silent };
        let answer = match &query.question {
            Question::Describe => serde_json::to_vec(&self.describe(&service, caller)),
            Question::Locate { release } => {
                serde_json::to_vec(&self.locate(&service, caller, release)?)
            }
            // Ignore the announcement of a release that was pushed before. Hosts that need it must
            // not wait for the new upload, which may also omit files that the seed has
            // in its old copy.
            Question::Announce { release, .. }
                if service.releases().any(|known| known.id == *release) =>
            {
                serde_json::to_vec::<[Peer]>(&[])
            }
            Question::Announce { release, parcel } => {
                let seed = service.member(caller)?;
                let parcel = Some(*parcel);
                let offer =
                    Offer { seed, release: None, parcel, renewed: Instant::now(), receivers: None };
                self.offer((query.service.clone(), release.clone()), offer);
                serde_json::to_vec(&service.hosts().collect::<Vec<_>>())
            }
            Question::Offer { release, parcel } => {
                let seed = service
                    .peer(caller)
                    .ok_or_else(|| Status::not_found("the host is not enrolled"))?;
                let parcel = *parcel;
                let renewed = Instant::now();
                let key = (query.service.clone(), release.id.clone());
                self.offer(
                    key,
                    Offer {
                        seed,
                        release: Some(as_upload(release)),
                        parcel,
                        renewed,
                        receivers: None,
                    },
                );
                serde_json::to_vec(
                    &service.hosts().all(|peer| service.has_staged(&peer, &release.id)),
                )
            }
        };
        answer.map_err(|error| Status::internal(error.to_string()))
    }

    /// Records an offer. The first host to offer a release stays its seed for as long as it renews
    /// the offer. An announcement is replaced by any other offer.
    fn offer(&mut self, key: Key, new: Offer) {
        match self.offers.get_mut(&key) {
            Some(offer) if offer.release.is_none() => *offer = new,
            Some(offer) if offer.seed == new.seed && new.release.is_some() => {
                (offer.parcel, offer.renewed) = (new.parcel, new.renewed);
            }
            Some(_) => (),
            None => {
                let by_seed = self.offers.iter().filter(|(_, offer)| offer.seed == new.seed);
                // A seed at its limit has evicted one of its offers to make this one. The evicted
                // offer has not expired here yet, so drop the least recently
                // renewed one.
                if by_seed.clone().count() >= MAX_OFFERS_PER_HOST {
                    let oldest =
                        by_seed.min_by_key(|(_, offer)| offer.renewed).map(|(key, _)| key.clone());
                    self.offers.retain(|key, _| Some(key) != oldest.as_ref());
                }
                self.offers.insert(key, new);
            }
        }
    }

    fn describe(&self, service: &ServiceView<'_>, caller: &HostId) -> ServiceInfo {
        let offers = self.offers.iter().filter(|((name, _), _)| name == service.name);
        let offered = offers
            .filter_map(|((_, release), offer)| Some((release.clone(), offer.release.clone()?)));
        let last_completed =
            service.fleet.services.get(service.name).and_then(|it| it.last_completed());
        ServiceInfo {
            hosts: service.hosts().collect(),
            offered: offered.collect(),
            pushed: service.releases().map(|it| (it.id.clone(), as_upload(it))).collect(),
            last_completed: last_completed.map(|release| release.id.clone()),
            predecessor: service.predecessor(caller).cloned(),
        }
    }

    fn locate(
        &mut self,
        service: &ServiceView<'_>,
        caller: &HostId,
        release: &ReleaseId,
    ) -> Result<Route, Status> {
        service.member(caller)?;
        let offer = self.offers.get_mut(&(service.name.clone(), release.clone()));
        let seed = offer.as_ref().map(|offer| offer.seed.clone());
        let mut holders: Vec<Peer> = service.hosts().filter(|peer| peer.host != *caller).collect();
        holders.shuffle(&mut rand::rng());
        // Sort instead of filtering: hosts do not report a release that is unsigned or kept for a
        // rollback, but may have it.
        holders
            .sort_by_key(|peer| !service.has_staged(peer, release) && Some(peer) != seed.as_ref());
        holders.truncate(MAX_HOLDERS);
        Ok(Route {
            offer: offer.map(|offer| offer.route(service, caller, release)),
            holders,
            bases: service.releases().map(|it| it.id.clone()).collect(),
        })
    }
}

impl Offer {
    fn route(
        &mut self,
        service: &ServiceView<'_>,
        caller: &HostId,
        release: &ReleaseId,
    ) -> OfferRoute {
        if service.name.is_system() && !service.releases().any(|pushed| pushed.id == *release) {
            return self.route_to_member(service.peer(caller).as_ref());
        }
        let receivers = self.receivers.get_or_insert_with(|| {
            service
                .hosts()
                .filter(|peer| *peer != self.seed && !service.has_staged(peer, release))
                .collect()
        });
        let position = receivers.iter().position(|peer| peer.host == *caller);
        let ancestors = position
            .map(|position| distribution_tree::ancestors(position, receivers.len()))
            .unwrap_or_default();
        let sources = ancestors.map(|chain| {
            chain.into_iter().map(|index| &receivers[index]).chain([&self.seed]).cloned().collect()
        });
        OfferRoute { parcel: self.parcel, sources, is_arriving: self.release.is_none() }
    }

    /// The route for one NixOS system of an index. The leader cannot tell which hosts need that
    /// system, so they form a single binary tree in the order in which they ask.
    fn route_to_member(&mut self, caller: Option<&Peer>) -> OfferRoute {
        let receivers = self.receivers.get_or_insert_default();
        let new = caller.filter(|peer| **peer != self.seed && !receivers.contains(peer));
        receivers.extend(new.cloned());
        let position = receivers.iter().position(|peer| Some(peer) == caller);
        let ancestors = std::iter::successors(position, |index| (index / 2).checked_sub(1)).skip(1);
        let chain: Vec<Peer> =
            ancestors.map(|index| &receivers[index]).chain([&self.seed]).cloned().collect();
        OfferRoute {
            parcel: self.parcel,
            sources: std::array::from_fn(|_| chain.clone()),
            is_arriving: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_the_limit_a_new_offer_replaces_the_oldest() {
        let mut tracker = Tracker::default();
        let began = Instant::now();
        let key = |number: usize| -> Key {
            ("web".parse().unwrap(), format!("dir-{number}").parse().unwrap())
        };
        for number in 0..=MAX_OFFERS_PER_HOST {
            let seed = Peer { host: "h1".parse().unwrap(), address: ([127, 0, 0, 1], 1).into() };
            let release = Release {
                id: key(number).1,
                source: String::new(),
                migrates: false,
                schema: None,
                definition: None,
                secrets: None,
            };
            let renewed = began + Duration::from_millis(number as u64);
            tracker.offer(
                key(number),
                Offer { seed, release: Some(release), parcel: None, renewed, receivers: None },
            );
        }
        let offered =
            [0, 1, MAX_OFFERS_PER_HOST].map(|number| tracker.offers.contains_key(&key(number)));
        assert_eq!(offered, [false, true, true]);
    }
}
