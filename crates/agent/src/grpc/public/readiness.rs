//! Refuses acts that some agents of the fleet are not ready for.

use api::{Call, refusal, v1};
use model::fleet::Act;
use tonic::Status;

use super::dispatch::Dispatcher;

/// How long to wait for the fleet level to rise. A new cluster raises it once its voters have enrolled.
const LEVEL_WAIT: std::time::Duration = std::time::Duration::from_secs(2);

impl Dispatcher {
    /// Refuses an act that older agents could not read. The leader checks other agents' proposals, but not its own.
    pub(super) async fn check_readable(&self, act: &Act) -> Result<(), Status> {
        let Some((what, level)) = act.needs() else { return Ok(()) };
        let membership = self.membership()?;
        if membership.link.has_replica() {
            let mut state = membership.link.node().state();
            let is_settled = state.wait_for(|fleet| {
                level <= fleet.level || fleet.present().any(|(_, host)| host.level < level)
            });
            let _ = tokio::time::timeout(LEVEL_WAIT, is_settled).await;
            let fleet = state.borrow().clone();
            return fleet.check_readable(act).map_err(|refused| refusal::refused(&refused));
        }
        if self
            .query_cluster(self.internal_call(Call::ClusterShow, v1::ClusterShowRequest {}))
            .await?
            .fleet_level
            < level
        {
            // An older leader could not even explain its refusal.
            let (text, next) = match act.new_key() {
                Some(key) => {
                    (key.refusal("upgrade all agents"), "list their levels: `deployinator hosts list`")
                }
                None => (
                    format!("{what} need fleet level {level}"),
                    "upgrade all agents; `deployinator cluster show` lists their levels",
                ),
            };
            return Err(refusal::rejected(text, Some(next)));
        }
        Ok(())
    }

    /// Refuses to require TLS if that would cut off a host without TLS, or if an agent is too old to read the log entry.
    pub(super) async fn check_all_have_tls(&self, required: bool) -> Result<(), Status> {
        if required {
            let cluster =
                self.query_cluster(self.internal_call(Call::ClusterShow, v1::ClusterShowRequest {})).await?;
            let mut without = self
                .query_status(self.internal_call(Call::Status, v1::StatusRequest::default()))
                .await?
                .plaintext;
            let unreachable = cluster.hosts.into_iter().filter(|host| host.quiet_ms.is_none());
            without.extend(unreachable.map(|host| host.host).chain(cluster.silent));
            without.extend(
                self.context().trust.is_none().then(|| self.context().settings.agent.host.to_string()),
            );
            without.sort();
            without.dedup();
            if !without.is_empty() {
                let text = format!("{} could be cut off: no contact over TLS", without.join(", "));
                let next = "set transport.tls there and restart the agent, or run `deployinator hosts remove HOST --reason WHY` for a host that is gone";
                return Err(refusal::rejected(text, Some(next)));
            }
        }
        // The leader checks the fleet level for other agents' proposals, but not for its own.
        let link = &self.membership()?.link;
        let checked =
            if link.is_member() { link.node().state().borrow().check_supports_keyring() } else { Ok(()) };
        checked.map_err(|refused| refusal::refused(&refused))
    }
}
