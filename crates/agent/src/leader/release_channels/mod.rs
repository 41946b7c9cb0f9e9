//! Reads the channels, where CI leaves word of what it has released, and pushes what is new there.
//!
//! Promise: what a channel says is pushed once, whoever leads; whether it is new is decided by the fleet machine. A channel that cannot be read
//! disturbs nothing.

mod poller;

use std::{
    cmp::Reverse,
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
use super::Leadership;
use crate::{cluster::link::Link, context::Context};

/// Longest wait for the hosts that a new cluster is made of, before the first release is pushed to those that are there.
const ALL_THERE: Duration = Duration::from_secs(10);
/// Least time between two looks at who declares which channel.
const SETTLING: Duration = Duration::from_millis(500);

/// The start of the name of each poller's task.
pub(crate) const TASK_PREFIX: &str = "channel of ";

/// Follows what the hosts declare, for as long as this node leads.
pub(super) async fn keep(link: &Link, leadership: &Leadership, deps: &Arc<Context>) {
    let mut state = link.node().state();
    all_there(&mut state, deps.configuration.settings().cluster.bootstrap_expect).await;
    let mut reloads = deps.configuration.reloads();
    let mut tasks = JoinSet::new();
    let mut following: BTreeMap<ServiceName, (String, Duration, AbortHandle)> = BTreeMap::new();
    let (mut differing, mut doubted) = (BTreeSet::new(), BTreeSet::new());
    loop {
        let fleet = state.borrow_and_update().clone();
        let mut declared = BTreeMap::new();
        for service in fleet.services.keys() {
            let url = followed(&fleet, service);
            let differs = 1 < channels(&fleet, service).len();
            if differs && differing.insert(service.clone()) {
                let channel = url.as_deref().unwrap_or("none");
                warn!(%service, channel, "hosts declare different channels, or some declare none: what most of them say is followed");
            } else if !differs {
                differing.remove(service);
            }
            let has_tls = deps.configuration.settings().transport.tls.is_some();
            if has_tls
                && url.as_ref().is_some_and(|url| is_doubtful(&fleet, service, url, &link.member_hosts()))
            {
                doubted.insert(service.clone());
                continue;
            }
            if doubted.remove(service) {
                leadership.read(service, None);
            }
            declared.extend(url.map(|url| (service.clone(), url)));
        }
        drop(fleet);
        following.retain(|service, (url, interval, task)| {
            let goes_on = declared.get(service) == Some(url)
                && *interval == poll(&deps.configuration.settings(), service, url);
            if !goes_on {
                task.abort();
                leadership.read(service, None);
            }
            goes_on
        });
        for service in &doubted {
            let why = "only one host declares it, which does not vote: declare it on all hosts of the service, with s3:// or https://";
            leadership.read(service, Some(why.into()));
        }
        for (service, url) in declared {
            following.entry(service).or_insert_with_key(|service| {
                let poll = poll(&deps.configuration.settings(), service, &url);
                let follower = ChannelPoller::new(
                    link.clone(),
                    leadership.clone(),
                    deps.clone(),
                    service.clone(),
                    &url,
                    poll,
                );
                let name = format!("{TASK_PREFIX}{service}");
                (url, poll, tasks.spawn(deps.tasks.run(name, |task| follower.run(task))))
            });
        }
        sleep(SETTLING).await;
        tokio::select! {
                    changed = state.changed() => if changed.is_err() { return },
                    Ok(()) = reloads.changed() => (),
                    Some(_) = tasks.join_next() => (),
        }
    }
}

/// Waits until the hosts that a cluster is made of are there, so that the first release goes to all of them; where something was rolled out
/// before, it is not the first.
async fn all_there(state: &mut watch::Receiver<Arc<Fleet>>, expected: usize) {
    let there = |fleet: &Arc<Fleet>| {
        let rolled_out = fleet.services.values().any(|service| !service.rollouts.is_empty());
        rolled_out || expected <= fleet.present().count()
    };
    let _ = timeout(ALL_THERE, state.wait_for(there)).await;
}

/// The channel of a service: where its hosts differ, as while they are told of another one or of none any more, that of most of them.
pub(crate) fn followed(fleet: &Fleet, service: &ServiceName) -> Option<String> {
    let (url, _) = channels(fleet, service).into_iter().max_by_key(|(url, hosts)| (*hosts, Reverse(*url)))?;
    url.map(str::to_owned)
}

/// One follower is not to choose what other hosts run, nor to have the leader read its own files and ports.
fn is_doubtful(fleet: &Fleet, service: &ServiceName, url: &str, members: &[HostId]) -> bool {
    let mut hosts =
        fleet.declaring(service).filter(|(_, here)| here.declaration.channel.as_deref() == Some(url));
    let is_lone = matches!((hosts.next(), hosts.next()), (Some((host, _)), None) if !members.contains(host));
    let is_remote = url.starts_with("s3://") || url.starts_with("https://");
    is_lone && (!is_remote || 1 < fleet.declaring(service).count())
}

/// What the hosts of a service declare, with how many of them do; none is a word of its own.
fn channels<'a>(fleet: &'a Fleet, service: &'a ServiceName) -> BTreeMap<Option<&'a str>, usize> {
    let mut hosts: BTreeMap<Option<&str>, usize> = BTreeMap::new();
    for url in fleet.declaring(service).map(|(_, here)| here.declaration.channel.as_deref()) {
        *hosts.entry(url).or_default() += 1;
    }
    hosts
}

/// As this host's own configuration says, if it follows the same.
fn poll(settings: &Settings, service: &ServiceName, url: &str) -> Duration {
    let own = settings.services.get(service).and_then(|service| service.channel.as_ref());
    own.filter(|own| own.url.to_string() == url).map_or(DEFAULTS.channel_poll, |own| own.poll)
}

#[cfg(test)]
mod tests {
    use model::{
        Revision,
        fleet::{Act, Command, Declaration, Enrolment, SUPPORTED_LEVEL},
        time::WallTime,
    };

    use super::*;

    #[test]
    fn where_hosts_differ_the_channel_of_most_of_them_is_followed() {
        let mut fleet = Fleet::default();
        let web: ServiceName = "web".parse().unwrap();
        let mut enrol = |number: u64, channel: Option<&str>| {
            let channel = channel.map(str::to_owned);
            let declaration = Declaration { port: 80, probe: None, balancer: None, channel };
            let act = Act::Enrol(Enrolment {
                host: format!("h{number}").parse().unwrap(),
                state: number.to_string(),
                address: format!("10.0.0.{number}:7400").parse().unwrap(),
                zone: None,
                declares: BTreeMap::from([(web.clone(), declaration)]),
                level: SUPPORTED_LEVEL,
                obeyed: None,
                migrated: BTreeMap::new(),
                migrated_before: BTreeMap::new(),
            });
            let command = Command { proposer: "p".into(), sequence: number, at: WallTime(0), act };
            fleet.apply(Revision(number), &command);
            followed(&fleet, &web)
        };
        assert_eq!(enrol(1, None), None);
        assert_eq!(enrol(2, Some("file:/b")), None, "one of two decides nothing");
        assert_eq!(enrol(3, Some("file:/b")).as_deref(), Some("file:/b"));
        assert_eq!(enrol(4, Some("file:/a")).as_deref(), Some("file:/b"));
        assert_eq!(enrol(5, Some("file:/a")).as_deref(), Some("file:/a"), "of as many the first by name");
        assert_eq!(enrol(6, None), None, "and none before any");
        enrol(7, Some("s3://c/web"));
        assert!(is_doubtful(&fleet, &web, "s3://c/web", &[]));
        assert!(!is_doubtful(&fleet, &web, "s3://c/web", &["h7".parse().unwrap()]));
        assert!(!is_doubtful(&fleet, &web, "file:/a", &[]));
    }
}
