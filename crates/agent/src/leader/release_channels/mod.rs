//! Polls the release channels, where CI publishes its latest release, and pushes new releases.
//!
//! A channel holds a pointer: a small document that names a release. Each pointer is pushed once,
//! even across leader changes, because the fleet machine decides whether it is new. An unreadable
//! channel affects nothing else.

mod poller;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use config::{DEFAULTS, Settings};
use model::{HostId, ServiceName, fleet::Fleet};
use tokio::{
    sync::watch,
    task::{AbortHandle, JoinSet},
    time::{sleep, timeout},
};
use tracing::warn;

use self::poller::ChannelPoller;
use crate::{
    cluster::{leadership::Leadership, link::Link},
    context::Context,
    distribution::Distribution,
    services::first_policy,
    status::channels::{channels, followed_channel},
};

/// How long to wait for a new cluster's hosts to enrol before pushing the first release to those
/// that have.
const ENROLMENT_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum time between two scans of the declared channels.
const MIN_SCAN_INTERVAL: Duration = Duration::from_millis(500);

/// The prefix of each poller's task name.
pub(crate) const TASK_PREFIX: &str = "channel of ";

/// Runs a poller for each declared channel while this node is the leader.
pub(super) async fn run(
    link: &Link,
    leadership: &Leadership,
    context: &Arc<Context>,
    distribution: &Arc<Distribution>,
) {
    let mut state = link.node().state();
    wait_for_hosts(&mut state, context.configuration.settings().cluster.bootstrap_expect).await;
    let mut reloads = context.configuration.reloads();
    let mut tasks = JoinSet::new();
    let mut pollers: BTreeMap<ServiceName, (String, Duration, AbortHandle)> = BTreeMap::new();
    let mut differing = BTreeSet::new();
    let mut untrusted = BTreeSet::new();
    loop {
        let fleet = state.borrow_and_update().clone();
        let mut declared = BTreeMap::new();
        for service in fleet.services.keys() {
            let url = followed_channel(&fleet, service);
            let differs = channels(&fleet, service).len() > 1;
            if differs && differing.insert(service.clone()) {
                let channel = url.as_deref().unwrap_or("none");
                warn!(%service, channel, "hosts declare different channels, or some declare none: using the most common declaration");
            } else if !differs {
                differing.remove(service);
            }
            let has_tls = context.configuration.settings().transport.tls.is_some();
            if has_tls
                && url.as_ref().is_some_and(|url| {
                    is_untrusted(&fleet, service, url, &Vec::from_iter(link.voter_hosts()))
                })
            {
                untrusted.insert(service.clone());
                continue;
            }
            if untrusted.remove(service) {
                leadership.set_channel_error(service, None);
            }
            declared.extend(url.map(|url| (service.clone(), url)));
        }
        drop(fleet);
        pollers.retain(|service, (url, interval, task)| {
            let is_unchanged = declared.get(service) == Some(url)
                && *interval == poll_interval(&context.configuration.settings(), service, url);
            if !is_unchanged {
                task.abort();
                leadership.set_channel_error(service, None);
            }
            is_unchanged
        });
        for service in &untrusted {
            let why = "only one host declares it, and that host is not a voter: declare it on all hosts of the service, with s3:// or https://";
            leadership.set_channel_error(service, Some(why.into()));
        }
        for (service, url) in declared {
            pollers.entry(service).or_insert_with_key(|service| {
                let poll = poll_interval(&context.configuration.settings(), service, &url);
                let poller = ChannelPoller::new(
                    link.clone(),
                    leadership.clone(),
                    context.clone(),
                    distribution.clone(),
                    service.clone(),
                    &url,
                    poll,
                );
                let name = format!("{TASK_PREFIX}{service}");
                let own_context = context.clone();
                let link = link.clone();
                let leadership = leadership.clone();
                let service = service.clone();
                let follow = async move |task| {
                    // Apply the service's initial policy first: it no longer applies once the
                    // channel has pushed a release.
                    while let Err(error) = first_policy::apply(&own_context, &link, &service).await
                    {
                        leadership.set_channel_error(&service, Some(error.to_string()));
                        sleep(poll.min(first_policy::REFUSED_PAUSE)).await;
                    }
                    leadership.set_channel_error(&service, None);
                    poller.run(task).await;
                };
                (url, poll, tasks.spawn(context.tasks.run(name, follow)))
            });
        }
        sleep(MIN_SCAN_INTERVAL).await;
        tokio::select! {
            changed = state.changed() => if changed.is_err() { return },
            Ok(()) = reloads.changed() => (),
            Some(_) = tasks.join_next() => (),
        }
    }
}

/// Waits for a new cluster's hosts to enrol, so that the first release goes to all of them. Returns
/// immediately if there has been a rollout before.
async fn wait_for_hosts(state: &mut watch::Receiver<Arc<Fleet>>, expected: usize) {
    let is_ready = |fleet: &Arc<Fleet>| {
        let rolled_out = fleet.services.values().any(|service| !service.rollouts().is_empty());
        // Skip hosts that declare no services: they may be waiting for the cluster to adopt their
        // existing ones.
        rolled_out
            || fleet.present().filter(|(_, host)| !host.services.is_empty()).count() >= expected
    };
    let _ = timeout(ENROLMENT_TIMEOUT, state.wait_for(is_ready)).await;
}

/// Whether `url` must be ignored because only one non-voter declares it. Such a host must not
/// choose the release of other hosts, or make the leader read its local files and ports.
fn is_untrusted(fleet: &Fleet, service: &ServiceName, url: &str, members: &[HostId]) -> bool {
    let mut hosts = fleet
        .hosts_declaring(service)
        .filter(|(_, host_service)| host_service.declaration.channel.as_deref() == Some(url));
    let is_lone =
        matches!((hosts.next(), hosts.next()), (Some((host, _)), None) if !members.contains(host));
    let is_remote = url.starts_with("s3://") || url.starts_with("https://");
    is_lone && (!is_remote || fleet.hosts_declaring(service).count() > 1)
}

/// The poll interval from this host's configuration if it declares the same channel, or else the
/// default.
fn poll_interval(settings: &Settings, service: &ServiceName, url: &str) -> Duration {
    let configured = settings.release_rules(service).and_then(|rules| rules.channel);
    configured
        .filter(|configured| configured.url.to_string() == url)
        .map_or(DEFAULTS.channel_poll, |configured| configured.poll)
}

#[cfg(test)]
mod tests {
    use model::{
        Revision,
        fleet::{Command, Declaration, Enrolment, Mutation, SUPPORTED_LEVEL},
        time::WallTime,
    };

    use super::*;

    #[test]
    fn the_most_common_channel_is_followed() {
        let mut fleet = Fleet::default();
        let web: ServiceName = "web".parse().unwrap();
        let mut enrol = |number: u64, channel: Option<&str>| {
            let channel = channel.map(str::to_owned);
            let declaration = Declaration {
                port: 80,
                probe: None,
                balancer: None,
                channel,
                backs_up: false,
                notifies: false,
                beside_fallback: false,
                declines_jobs: false,
            };
            let mutation = Mutation::Enrol(Enrolment {
                host: format!("h{number}").parse().unwrap(),
                state: number.to_string(),
                address: format!("10.0.0.{number}:7400").parse().unwrap(),
                zone: None,
                declares: BTreeMap::from([(web.clone(), declaration)]),
                level: SUPPORTED_LEVEL,
                former_states: Vec::new(),
                ledger_incarnation: None,
                migrated: BTreeMap::new(),
                migrated_before: BTreeMap::new(),
                holdings: BTreeMap::new(),
                kept_data: BTreeMap::new(),
                system: None,
            });
            let command =
                Command { proposer: "p".into(), sequence: number, at: WallTime(0), mutation };
            fleet.apply(Revision(number), &command);
            followed_channel(&fleet, &web)
        };
        assert_eq!(enrol(1, None), None);
        assert_eq!(enrol(2, Some("file:/b")), None, "one of two is not a majority");
        assert_eq!(enrol(3, Some("file:/b")).as_deref(), Some("file:/b"));
        assert_eq!(enrol(4, Some("file:/a")).as_deref(), Some("file:/b"));
        assert_eq!(
            enrol(5, Some("file:/a")).as_deref(),
            Some("file:/a"),
            "a tie goes to the first by name"
        );
        assert_eq!(enrol(6, None), None, "hosts without a channel should win a tie");
        enrol(7, Some("s3://c/web"));
        assert!(is_untrusted(&fleet, &web, "s3://c/web", &[]));
        assert!(!is_untrusted(&fleet, &web, "s3://c/web", &["h7".parse().unwrap()]));
        assert!(!is_untrusted(&fleet, &web, "file:/a", &[]));
    }
}
