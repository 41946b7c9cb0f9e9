//! Discovers the fleet's instances by their tags.
//!
//! Requests are served from a cached listing, which is refreshed in the background on a [`PollSchedule`]. Only the first
//! request, or one after a long idle period, waits for EC2. Frequent requests therefore cause no extra calls, and a
//! slow EC2 does not delay callers.
//!
//! During a zone outage, EC2 rejects the tag query. The leader then queries the known instances zone by zone, so that it
//! still detects terminations in other zones.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use aws_sdk_ec2::{
    Client,
    operation::describe_instances::DescribeInstancesOutput,
    types::{Filter, Instance},
};
use model::HostId;
use ports::{Fault, FaultKind, Inventory, Listed};
use tokio::sync::watch;
use tracing::{info, warn};

use super::Api;
use crate::{
    Fleet,
    listing::{self, Addresses, Described, Listing},
    pace::{Rhythm, Went},
    permissions::Action,
    trouble::Trouble,
};

/// The states to query. An instance in any other state is neither reachable nor known to be terminated.
const STATES: [&str; 3] = ["pending", "running", "terminated"];
const PAGE: i32 = 1000;
const PAGES_LIMIT: usize = 50;
/// EC2's limit on the number of values in a filter.
const NAMED_LIMIT: usize = 200;
/// A zone outage is assumed after EC2 has failed for this many poll intervals.
const OUTAGE_POLLS: u32 = 4;

/// The EC2 inventory. Clones share the cache.
#[derive(Debug, Clone)]
pub struct Ec2Inventory {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    client: Client,
    api: Arc<Api>,
    fleet: Fleet,
    state: Mutex<State>,
    /// Counts finished polls, including failed ones.
    rounds: watch::Sender<u64>,
}

#[derive(Debug)]
struct State {
    listing: Listing,
    rhythm: Rhythm,
    /// The time of the next poll.
    due: Instant,
    asking: bool,
    answered: Option<Instant>,
    /// The last error. Cleared on success.
    failed: Option<(FaultKind, String)>,
    /// The time of the first server error since the last success.
    out_of_order: Option<Instant>,
    /// Whether this agent polls on behalf of all hosts.
    for_all: bool,
    /// The earliest time of the next termination check for unlisted hosts.
    fates_due: Instant,
}

impl Ec2Inventory {
    pub(super) fn new(client: Client, api: Arc<Api>, fleet: Fleet) -> Self {
        let state = State {
            listing: Listing::new(fleet.address, fleet.port),
            rhythm: Rhythm::new(fleet.poll),
            due: Instant::now(),
            asking: false,
            answered: None,
            failed: None,
            out_of_order: None,
            for_all: false,
            fates_due: Instant::now(),
        };
        let rounds = watch::Sender::new(0);
        Self { inner: Arc::new(Inner { client, api, fleet, state: Mutex::new(state), rounds }) }
    }
}

#[ports::async_trait]
impl Inventory for Ec2Inventory {
    fn is_shared(&self) -> bool {
        true
    }

    fn has_launch_times(&self) -> bool {
        true
    }

    async fn list(&self) -> Result<Vec<Listed>, Fault> {
        let inner = &self.inner;
        let mut rounds = inner.rounds.subscribe();
        inner.ask_if_due();
        {
            let state = inner.lock();
            let fresh = state.answered.is_some() && Instant::now() < state.due + inner.fleet.poll * 2;
            if fresh || !state.asking {
                return inner.known(&state);
            }
        }
        // Cannot fail, because `inner` owns the sender.
        let _ = rounds.changed().await;
        inner.known(&inner.lock())
    }

    fn set_leading(&self, all: bool) {
        let mut state = self.inner.lock();
        state.for_all = all;
        if all {
            // Poll now: as a follower, this agent relied on the previous leader's listing.
            state.due = Instant::now();
        }
    }

    async fn terminated(&self, hosts: &BTreeSet<HostId>) -> Result<BTreeSet<HostId>, Fault> {
        let known = self.inner.lock().listing.terminated_of(hosts);
        let open: Vec<String> = hosts
            .difference(&known)
            .filter(|host| crate::is_instance_id(host.as_str()))
            .map(ToString::to_string)
            .collect();
        self.inner.ask_fates_if_due(open);
        Ok(known)
    }
}

impl Inner {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn attempted(&self) -> String {
        let tags: Vec<String> =
            self.fleet.tags.iter().map(|(tag, values)| format!("{tag}={}", values.join("|"))).collect();
        format!("list the instances with tag {}", tags.join(" and "))
    }

    /// The cached listing, or the last error if no poll has succeeded yet.
    fn known(&self, state: &State) -> Result<Vec<Listed>, Fault> {
        if state.answered.is_some() {
            return Ok(state.listing.all());
        }
        let failed = state.failed.clone();
        let (kind, words) = failed.unwrap_or((FaultKind::Transient, "no answer yet".to_owned()));
        Err(Fault::new(kind, self.attempted(), words))
    }

    fn ask_if_due(self: &Arc<Self>) {
        {
            let mut state = self.lock();
            if state.asking || Instant::now() < state.due {
                return;
            }
            state.asking = true;
        }
        let inner = self.clone();
        tokio::spawn(async move {
            let answer = inner.ask().await;
            let mut went = inner.learn(answer);
            if let Some(zones) = inner.zones_to_ask()
                && inner.ask_by_zone(&zones).await
            {
                went = Went::Same;
            }
            inner.rest(went);
            inner.rounds.send_modify(|round| *round += 1);
        });
    }

    fn rest(&self, went: Went) {
        let mut state = self.lock();
        let alike = if state.for_all { 0 } else { state.listing.present() };
        state.asking = false;
        state.due = Instant::now() + state.rhythm.next(went, alike, rand::random());
    }

    fn learn(&self, answer: Result<Vec<Described>, Trouble>) -> Went {
        let mut state = self.lock();
        match answer {
            Ok(answer) => {
                let news = state.listing.take(answer);
                for words in news.words {
                    warn!("{words}");
                }
                state.out_of_order = None;
                if state.failed.take().is_some() {
                    info!("EC2 answers again");
                }
                let first = state.answered.replace(Instant::now()).is_none();
                if news.changed || first {
                    info!(hosts = state.listing.all().len(), "EC2 lists the fleet");
                    Went::Changed
                } else {
                    Went::Same
                }
            }
            Err(trouble) => {
                let words = trouble.words(Action::DescribeInstances);
                // Keep the cached listing: an error must not remove hosts.
                warn!(error = words, "{}", self.attempted());
                if trouble.is_outage() {
                    state.out_of_order.get_or_insert_with(Instant::now);
                }
                state.failed = Some((trouble.kind(), words));
                Went::Failed
            }
        }
    }

    /// The known instances by zone, if this is the leader and EC2 has failed long enough to suggest a zone outage.
    fn zones_to_ask(&self) -> Option<BTreeMap<String, Vec<String>>> {
        let state = self.lock();
        let since = state.out_of_order.filter(|_| state.for_all)?;
        (self.fleet.poll * OUTAGE_POLLS <= since.elapsed()).then(|| state.listing.by_zone())
    }

    /// Checks the instances for terminations, one zone at a time. According to the EC2 API reference, a request succeeds if
    /// it names only instances in unaffected zones. Returns whether any request succeeded.
    async fn ask_by_zone(&self, zones: &BTreeMap<String, Vec<String>>) -> bool {
        let mut answered = false;
        for (zone, ids) in zones {
            for ids in ids.chunks(NAMED_LIMIT) {
                let question = self.client.describe_instances().set_instance_ids(Some(ids.to_vec()));
                match self.api.call(Action::DescribeInstances, question.send()).await {
                    Ok(answer) => {
                        answered = true;
                        self.lock().listing.take_fates(&all_described(&answer));
                    }
                    Err(trouble) => {
                        let error = trouble.words(Action::DescribeInstances);
                        warn!(error, "ask for the instances in zone {zone}");
                    }
                }
            }
        }
        answered
    }

    /// Lists all instances with the fleet's tags. Fails if any page fails.
    async fn ask(&self) -> Result<Vec<Described>, Trouble> {
        let literal =
            |values: &[String]| values.iter().map(|value| listing::literal(value)).collect::<Vec<_>>();
        let tags = self.fleet.tags.iter();
        let tags = tags.map(|(tag, values)| filter(&format!("tag:{tag}"), &literal(values)));
        let states = filter("instance-state-name", &STATES.map(str::to_owned));
        self.describe(tags.chain([states]).collect()).await
    }

    fn ask_fates_if_due(self: &Arc<Self>, mut open: Vec<String>) {
        if open.is_empty() {
            return;
        }
        {
            let mut state = self.lock();
            if Instant::now() < state.fates_due {
                return;
            }
            let pause = self.fleet.poll.max(Duration::from_secs(5));
            state.fates_due = Instant::now() + pause.mul_f64(0.8 + 0.4 * rand::random::<f64>());
        }
        open.truncate(NAMED_LIMIT);
        let inner = self.clone();
        tokio::spawn(async move {
            // Use a filter, because EC2 rejects an `InstanceIds` list that contains an unknown id.
            let of =
                [filter("instance-id", &open), filter("instance-state-name", &["terminated".to_owned()])];
            match inner.describe(of.into()).await {
                Ok(answer) => {
                    inner.lock().listing.take_fates(&answer);
                }
                Err(trouble) => {
                    let error = trouble.words(Action::DescribeInstances);
                    warn!(error, "get the state of {}", open.join(", "));
                }
            }
        });
    }

    async fn describe(&self, filters: Vec<Filter>) -> Result<Vec<Described>, Trouble> {
        let mut described = Vec::new();
        let mut token = None;
        for _ in 0..PAGES_LIMIT {
            let question = self.client.describe_instances().set_filters(Some(filters.clone()));
            let question = question.max_results(PAGE).set_next_token(token);
            let answer = self.api.call(Action::DescribeInstances, question.send()).await?;
            described.extend(all_described(&answer));
            token = answer.next_token.filter(|token| !token.is_empty());
            if token.is_none() {
                return Ok(described);
            }
        }
        Err(Trouble::Cut { words: format!("the response has more than {PAGES_LIMIT} pages") })
    }
}

fn filter(name: &str, values: &[String]) -> Filter {
    Filter::builder().name(name).set_values(Some(values.to_vec())).build()
}

fn all_described(answer: &DescribeInstancesOutput) -> Vec<Described> {
    let instances = answer.reservations().iter().flat_map(|reservation| reservation.instances());
    instances.filter_map(described).collect()
}

fn described(instance: &Instance) -> Option<Described> {
    let ip = |text: Option<&str>| text.and_then(|text| text.parse().ok());
    let interfaces = instance.network_interfaces().iter().map(|interface| {
        let index = interface.attachment().and_then(|attachment| attachment.device_index());
        let first = interface.ipv6_addresses().first();
        (index, ip(first.and_then(|address| address.ipv6_address())))
    });
    let ipv6 = ip(instance.ipv6_address()).or_else(|| listing::of_first_interface(interfaces));
    // A stop and start resets the launch time, but not the first interface's attach time.
    let attached = instance.network_interfaces().iter().filter_map(|interface| interface.attachment());
    let attached = attached.map(|attachment| (attachment.device_index(), attachment.attach_time()));
    let launched = listing::of_first_interface(attached).or(instance.launch_time());
    Some(Described {
        id: instance.instance_id()?.to_owned(),
        state: instance.state().and_then(|state| state.name()).map_or("", |name| name.as_str()).to_owned(),
        addresses: Addresses {
            private_ipv4: ip(instance.private_ip_address()),
            public_ipv4: ip(instance.public_ip_address()),
            ipv6,
        },
        zone: instance.placement().and_then(|placement| placement.availability_zone()).map(str::to_owned),
        launched_secs: launched.map_or(0, |time| u64::try_from(time.secs()).unwrap_or(0)),
    })
}

#[cfg(test)]
mod tests {
    use aws_sdk_ec2::{
        primitives::DateTime,
        types::{InstanceNetworkInterface, InstanceNetworkInterfaceAttachment},
    };

    use super::*;

    #[test]
    fn who_was_stopped_and_started_is_as_old_as_before() {
        let interface = |index, attached| {
            let attachment = InstanceNetworkInterfaceAttachment::builder().device_index(index);
            let attachment = attachment.attach_time(DateTime::from_secs(attached)).build();
            InstanceNetworkInterface::builder().attachment(attachment).build()
        };
        let started_again = Instance::builder().instance_id("i-1").launch_time(DateTime::from_secs(900));
        let launched = |instance: Instance| described(&instance).map(|described| described.launched_secs);
        assert_eq!(launched(started_again.clone().build()), Some(900));
        let known = started_again.network_interfaces(interface(1, 50)).network_interfaces(interface(0, 100));
        assert_eq!(launched(known.build()), Some(100));
    }
}
