//! Discovers the fleet's instances by their tags.
//!
//! Requests are served from a cached listing, which is refreshed in the background on a
//! [`PollSchedule`]. Only the first request, or one after a long idle period, waits for EC2.
//! Frequent requests therefore cause no extra calls, and a slow EC2 does not delay callers.
//!
//! During a zone outage, EC2 rejects the tag query. The leader then queries the known instances
//! zone by zone, so that it still detects terminations in other zones.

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
use ports::{Fault, FaultKind, Inventory, ListedHost};
use tokio::sync::watch;
use tracing::{info, warn};

use super::{Api, scaling::group_name};
use crate::{
    Fleet,
    error::CallError,
    listing::{self, Addresses, InstanceInfo, Listing},
    permissions::Action,
    rate_limit::{PollOutcome, PollSchedule},
};

/// The states to query. An instance in any other state is neither reachable nor known to be
/// terminated.
const STATES: [&str; 3] = ["pending", "running", "terminated"];
const PAGE_SIZE: i32 = 1000;
const PAGES_LIMIT: usize = 50;
/// EC2's limit on the number of values in a filter.
const MAX_IDS_PER_REQUEST: usize = 200;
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
    schedule: PollSchedule,
    /// The time of the next poll.
    due: Instant,
    is_polling: bool,
    last_success: Option<Instant>,
    /// The last error. Cleared on success.
    last_error: Option<(FaultKind, String)>,
    /// The time of the first server error since the last success.
    outage_since: Option<Instant>,
    /// Whether this agent polls on behalf of all hosts.
    is_leading: bool,
    /// The earliest time of the next termination check for unlisted hosts.
    termination_check_due: Instant,
}

impl Ec2Inventory {
    pub(super) fn new(client: Client, api: Arc<Api>, fleet: Fleet) -> Self {
        let state = State {
            listing: Listing::new(fleet.address, fleet.port),
            schedule: PollSchedule::new(fleet.poll),
            due: Instant::now(),
            is_polling: false,
            last_success: None,
            last_error: None,
            outage_since: None,
            is_leading: false,
            termination_check_due: Instant::now(),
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

    async fn list(&self) -> Result<Vec<ListedHost>, Fault> {
        let inner = &self.inner;
        let mut rounds = inner.rounds.subscribe();
        inner.poll_if_due();
        {
            let state = inner.lock();
            let fresh =
                state.last_success.is_some() && Instant::now() < state.due + inner.fleet.poll * 2;
            if fresh || !state.is_polling {
                return inner.cached(&state);
            }
        }
        // Cannot fail, because `inner` owns the sender.
        let _ = rounds.changed().await;
        inner.cached(&inner.lock())
    }

    fn set_leading(&self, is_leading: bool) {
        let mut state = self.inner.lock();
        state.is_leading = is_leading;
        if is_leading {
            // Poll now: as a follower, this agent relied on the previous leader's listing.
            state.due = Instant::now();
        }
    }

    async fn terminated(&self, hosts: &BTreeSet<HostId>) -> Result<BTreeSet<HostId>, Fault> {
        let known = self.inner.lock().listing.terminated_of(hosts);
        let unlisted: Vec<String> = hosts
            .difference(&known)
            .filter(|host| crate::is_instance_id(host.as_str()))
            .map(ToString::to_string)
            .collect();
        self.inner.check_terminations_if_due(unlisted);
        Ok(known)
    }
}

impl Inner {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Describes the tag query, for error messages.
    fn attempted(&self) -> String {
        let tags: Vec<String> = self
            .fleet
            .tags
            .iter()
            .map(|(tag, values)| format!("{tag}={}", values.join("|")))
            .collect();
        format!("list the instances with tag {}", tags.join(" and "))
    }

    /// The cached listing, or the last error if no poll has succeeded yet.
    fn cached(&self, state: &State) -> Result<Vec<ListedHost>, Fault> {
        if state.last_success.is_some() {
            return Ok(state.listing.all());
        }
        let last_error = state.last_error.clone();
        let (kind, message) =
            last_error.unwrap_or((FaultKind::Transient, "no answer yet".to_owned()));
        Err(Fault::new(kind, self.attempted(), message))
    }

    fn poll_if_due(self: &Arc<Self>) {
        {
            let mut state = self.lock();
            if state.is_polling || Instant::now() < state.due {
                return;
            }
            state.is_polling = true;
        }
        let inner = self.clone();
        tokio::spawn(async move {
            let response = inner.list_tagged().await;
            let mut outcome = inner.record_result(response);
            if let Some(zones) = inner.fallback_zones()
                && inner.poll_by_zone(&zones).await
            {
                outcome = PollOutcome::Same;
            }
            inner.schedule_next_poll(outcome);
            inner.rounds.send_modify(|round| *round += 1);
        });
    }

    fn schedule_next_poll(&self, outcome: PollOutcome) {
        let mut state = self.lock();
        let pollers = if state.is_leading { 0 } else { state.listing.present() };
        state.is_polling = false;
        state.due = Instant::now() + state.schedule.next(outcome, pollers, rand::random());
    }

    fn record_result(&self, response: Result<Vec<InstanceInfo>, CallError>) -> PollOutcome {
        let mut state = self.lock();
        match response {
            Ok(response) => {
                let update = state.listing.apply(response);
                for message in update.warnings {
                    warn!("{message}");
                }
                state.outage_since = None;
                if state.last_error.take().is_some() {
                    info!("EC2 answers again");
                }
                let first = state.last_success.replace(Instant::now()).is_none();
                if update.changed || first {
                    info!(hosts = state.listing.all().len(), "EC2 lists the fleet");
                    PollOutcome::Changed
                } else {
                    PollOutcome::Same
                }
            }
            Err(failure) => {
                let message = failure.message(Action::DescribeInstances);
                // Keep the cached listing: an error must not remove hosts.
                warn!(error = message, "{}", self.attempted());
                if failure.is_outage() {
                    state.outage_since.get_or_insert_with(Instant::now);
                }
                state.last_error = Some((failure.kind(), message));
                PollOutcome::Failed
            }
        }
    }

    /// The known instances by zone, if this is the leader and EC2 has failed long enough to suggest
    /// a zone outage.
    fn fallback_zones(&self) -> Option<BTreeMap<String, Vec<String>>> {
        let state = self.lock();
        let since = state.outage_since.filter(|_| state.is_leading)?;
        (self.fleet.poll * OUTAGE_POLLS <= since.elapsed()).then(|| state.listing.by_zone())
    }

    /// Checks the instances for terminations, one zone at a time. According to the EC2 API
    /// reference, a request succeeds if it names only instances in unaffected zones. Returns
    /// whether any request succeeded.
    async fn poll_by_zone(&self, zones: &BTreeMap<String, Vec<String>>) -> bool {
        let mut any_succeeded = false;
        for (zone, ids) in zones {
            for ids in ids.chunks(MAX_IDS_PER_REQUEST) {
                let request = self.client.describe_instances().set_instance_ids(Some(ids.to_vec()));
                match self.api.call(Action::DescribeInstances, request.send()).await {
                    Ok(response) => {
                        any_succeeded = true;
                        self.lock().listing.apply_terminations(&instances_in(&response));
                    }
                    Err(failure) => {
                        let error = failure.message(Action::DescribeInstances);
                        warn!(error, "ask for the instances in zone {zone}");
                    }
                }
            }
        }
        any_succeeded
    }

    /// Lists all instances with the fleet's tags. Fails if any page fails.
    async fn list_tagged(&self) -> Result<Vec<InstanceInfo>, CallError> {
        let escape_values = |values: &[String]| {
            values.iter().map(|value| listing::escape_filter_value(value)).collect::<Vec<_>>()
        };
        let tags = self.fleet.tags.iter();
        let tags = tags.map(|(tag, values)| filter(&format!("tag:{tag}"), &escape_values(values)));
        let states = filter("instance-state-name", &STATES.map(str::to_owned));
        self.describe(tags.chain([states]).collect()).await
    }

    fn check_terminations_if_due(self: &Arc<Self>, mut unlisted: Vec<String>) {
        if unlisted.is_empty() {
            return;
        }
        {
            let mut state = self.lock();
            if Instant::now() < state.termination_check_due {
                return;
            }
            let pause = self.fleet.poll.max(Duration::from_secs(5));
            state.termination_check_due =
                Instant::now() + pause.mul_f64(0.8 + 0.4 * rand::random::<f64>());
        }
        unlisted.truncate(MAX_IDS_PER_REQUEST);
        let inner = self.clone();
        tokio::spawn(async move {
            // Use a filter, because EC2 rejects an `InstanceIds` list that contains an unknown id.
            let filters = [
                filter("instance-id", &unlisted),
                filter("instance-state-name", &["terminated".to_owned()]),
            ];
            match inner.describe(filters.into()).await {
                Ok(response) => {
                    inner.lock().listing.apply_terminations(&response);
                }
                Err(failure) => {
                    let error = failure.message(Action::DescribeInstances);
                    warn!(error, "get the state of {}", unlisted.join(", "));
                }
            }
        });
    }

    async fn describe(&self, filters: Vec<Filter>) -> Result<Vec<InstanceInfo>, CallError> {
        let mut instances = Vec::new();
        let mut token = None;
        for _ in 0..PAGES_LIMIT {
            let request = self.client.describe_instances().set_filters(Some(filters.clone()));
            let request = request.max_results(PAGE_SIZE).set_next_token(token);
            let response = self.api.call(Action::DescribeInstances, request.send()).await?;
            instances.extend(instances_in(&response));
            token = response.next_token.filter(|token| !token.is_empty());
            if token.is_none() {
                return Ok(instances);
            }
        }
        Err(CallError::Transport {
            message: format!("the response has more than {PAGES_LIMIT} pages"),
        })
    }
}

fn filter(name: &str, values: &[String]) -> Filter {
    Filter::builder().name(name).set_values(Some(values.to_vec())).build()
}

fn instances_in(response: &DescribeInstancesOutput) -> Vec<InstanceInfo> {
    let instances = response.reservations().iter().flat_map(|reservation| reservation.instances());
    instances.filter_map(instance_info).collect()
}

fn instance_info(instance: &Instance) -> Option<InstanceInfo> {
    let ip = |text: Option<&str>| text.and_then(|text| text.parse().ok());
    let interfaces = instance.network_interfaces().iter().map(|interface| {
        let index = interface.attachment().and_then(|attachment| attachment.device_index());
        let first = interface.ipv6_addresses().first();
        (index, ip(first.and_then(|address| address.ipv6_address())))
    });
    let ipv6 = ip(instance.ipv6_address()).or_else(|| listing::of_first_interface(interfaces));
    // A stop and start resets the launch time, but not the first interface's attach time.
    let attached =
        instance.network_interfaces().iter().filter_map(|interface| interface.attachment());
    let attached = attached.map(|attachment| (attachment.device_index(), attachment.attach_time()));
    let launched = listing::of_first_interface(attached).or(instance.launch_time());
    Some(InstanceInfo {
        id: instance.instance_id()?.to_owned(),
        state: instance
            .state()
            .and_then(|state| state.name())
            .map_or("", |name| name.as_str())
            .to_owned(),
        addresses: Addresses {
            private_ipv4: ip(instance.private_ip_address()),
            public_ipv4: ip(instance.public_ip_address()),
            ipv6,
        },
        zone: instance
            .placement()
            .and_then(|placement| placement.availability_zone())
            .map(str::to_owned),
        group: group_name(instance),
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
    fn launch_time_survives_stop_and_start() {
        let interface = |index, attached| {
            let attachment = InstanceNetworkInterfaceAttachment::builder().device_index(index);
            let attachment = attachment.attach_time(DateTime::from_secs(attached)).build();
            InstanceNetworkInterface::builder().attachment(attachment).build()
        };
        let started_again =
            Instance::builder().instance_id("i-1").launch_time(DateTime::from_secs(900));
        let launched = |instance: Instance| instance_info(&instance).map(|info| info.launched_secs);
        assert_eq!(launched(started_again.clone().build()), Some(900));
        let with_interfaces = started_again
            .network_interfaces(interface(1, 50))
            .network_interfaces(interface(0, 100));
        assert_eq!(launched(with_interfaces.build()), Some(100));
    }
}
