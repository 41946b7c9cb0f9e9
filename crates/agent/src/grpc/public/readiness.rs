//! Delays or refuses calls that a new leader, or some agents of the fleet, are not ready for.

use std::time::Duration;

use api::{Call, refusal, v1};
use host::clock;
use model::{
    advice::RemoveHost,
    fleet::{Mutation, Origin},
};
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::{dispatch::Dispatcher, staleness::stale};
use crate::{
    cluster::{leadership::LeaderView, link::Link},
    context::Context,
    membership::handle::Membership,
    status::Source,
    trust::keys::awaits_bans,
};

/// How long to wait for the fleet level to rise. A new cluster raises it once its voters have
/// enrolled.
const LEVEL_WAIT: Duration = Duration::from_secs(2);
/// How long a status waits for the cloud. An agent that forwards the call waits longer.
const CLOUD_WAIT: Duration = Duration::from_secs(3);
/// How long after an election a status waits for the hosts' reports.
const REPORT_WAIT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Lets the leader of a new cluster raise its level. A client that saw the level from before would
/// tell its user to upgrade the agents.
pub(super) async fn wait_for_first_level(link: &Link) {
    if link.is_leader() {
        let mut state = link.node().state();
        let _ = tokio::time::timeout(LEVEL_WAIT, state.wait_for(|fleet| !awaits_bans(fleet))).await;
    }
}

/// Lets the hosts report to a new leader. Only their reports have some problems, such as the last
/// copy of some data, so `status --check` would otherwise pass after each election.
///
/// Returns the source to answer from. Reports can take longer than a status may wait, so a notice
/// names the hosts that have not reported and do not count as silent yet.
pub(super) async fn wait_for_reports(
    context: &Context,
    membership: &Membership,
    view: LeaderView,
) -> (Source, Option<v1::Notice>) {
    let awaited = |limit| {
        let fleet = membership.link.node().state().borrow().clone();
        let now = clock::now();
        let hosts = context.leadership.update(|it| it.sightings.awaited_hosts(&fleet, now, limit));
        hosts.unwrap_or_default()
    };
    let has_all = membership
        .link
        .node()
        .state()
        .borrow()
        .present()
        .all(|(host, _)| view.hosts.contains_key(host));
    if has_all {
        return (Source::Leader(view), None);
    }
    while !awaited(REPORT_WAIT).is_empty() {
        sleep(POLL_INTERVAL).await;
    }

    let hosts: Vec<_> =
        awaited(context.settings.timers.silent_after).into_iter().map(String::from).collect();
    let Some(view) = context.leadership.view() else {
        return (Source::Stale(stale(membership).await), None);
    };
    let text = format!("{}, so its problems are unknown: check again", v1::Notice::UNREPORTED);
    (Source::Leader(view), (!hosts.is_empty()).then_some(v1::Notice { hosts, text }))
}

/// Whether this cluster has replaced a lost one. Waits until the leader of a new cluster has asked
/// the cloud, or a script that polls `status --check` would take the first answer for success.
///
/// Returns `None` if this agent loses its leadership while it waits.
pub(super) async fn replaces_cluster(context: &Context, link: &Link) -> Option<bool> {
    let has_cloud = context.adapters.lifecycle(&context.settings).is_some();
    let deadline = Instant::now() + CLOUD_WAIT;
    loop {
        let fleet = link.node().state().borrow().clone();
        if fleet.origin != Origin::Unknown || !has_cloud {
            return Some(fleet.origin == Origin::Replacement);
        }
        if let Some(answer) = context.leadership.update(|state| state.replaces_cluster).flatten() {
            return Some(answer);
        }
        let is_needed = fleet.hosts.is_empty() || fleet.needs_origin(clock::wall());
        if is_needed && !context.leadership.is_leader() {
            return None;
        }
        if !is_needed || Instant::now() >= deadline {
            return Some(false);
        }
        sleep(POLL_INTERVAL).await;
    }
}

impl Dispatcher {
    /// Refuses a mutation that older agents could not read. This is needed here because the leader
    /// checks only the proposals of other agents, and this agent may be the leader.
    pub(super) async fn check_readable(&self, mutation: &Mutation) -> Result<(), Status> {
        let Some((feature, level)) = mutation.required_level() else { return Ok(()) };
        let membership = self.membership()?;
        if membership.link.has_replica() {
            let mut state = membership.link.node().state();
            let is_settled = state.wait_for(|fleet| {
                level <= fleet.level || fleet.present().any(|(_, host)| host.level < level)
            });
            let _ = tokio::time::timeout(LEVEL_WAIT, is_settled).await;
            let fleet = state.borrow().clone();
            return fleet.check_readable(mutation).map_err(|refused| refusal::refused(&refused));
        }
        if self
            .query_cluster(self.internal_call(Call::ClusterShow, v1::ClusterShowRequest {}))
            .await?
            .fleet_level
            < level
        {
            // Refuse here, because an older leader could not parse the mutation, and so could not
            // give a useful error.
            let (text, hint) = match mutation.new_key() {
                Some(key) => (
                    key.refusal("upgrade all agents"),
                    "list their levels: `deployinator hosts list`",
                ),
                None => (
                    format!("{feature} need fleet level {level}"),
                    "upgrade all agents; `deployinator cluster show` lists their levels",
                ),
            };
            return Err(refusal::rejected(text, Some(hint)));
        }
        Ok(())
    }

    /// Refuses to require TLS if that would cut off a host without TLS, or if an agent is too old
    /// to read the log entry.
    pub(super) async fn check_all_have_tls(&self, required: bool) -> Result<(), Status> {
        if required {
            let cluster = self
                .query_cluster(self.internal_call(Call::ClusterShow, v1::ClusterShowRequest {}))
                .await?;
            let mut without_tls = self.own_status(None).await?.plaintext;
            let unreachable = cluster.hosts.into_iter().filter(|host| host.quiet_ms.is_none());
            without_tls.extend(unreachable.map(|host| host.host).chain(cluster.silent));
            without_tls.extend(
                self.context()
                    .trust
                    .is_none()
                    .then(|| self.context().settings.agent.host.to_string()),
            );
            without_tls.sort();
            without_tls.dedup();
            if !without_tls.is_empty() {
                let text =
                    format!("{} could be cut off: no contact over TLS", without_tls.join(", "));
                let hint = &format!(
                    "set transport.tls there and restart the agent, or run `{}` for a host that is gone",
                    RemoveHost::ANY
                );
                return Err(refusal::rejected(text, Some(hint)));
            }
        }
        // The leader checks the fleet level for other agents' proposals, but not for its own.
        let link = &self.membership()?.link;
        let checked = if link.is_member() {
            link.node().state().borrow().check_supports_keyring()
        } else {
            Ok(())
        };
        checked.map_err(|refused| refusal::refused(&refused))
    }
}
