//! Decides which hosts run Caddy for a site.

use std::net::SocketAddr;

use api::{Exit, Failure};
use model::{HostId, ServiceName};

use super::{Host, HostPlan, Planner, sites::DesiredSite};
use crate::{
    join,
    setup::https::{HTTP_PORT, Peer},
};

/// Each front host needs its own certificate, and Let's Encrypt issues five a week for a name. A
/// limit of three leaves two for replacing hosts.
pub(super) const FRONT_LIMIT: usize = 3;

impl Planner<'_> {
    /// The front hosts of a site after `--front` and `--no-front`.
    pub(super) fn front_hosts(&self, service: &ServiceName) -> Result<Vec<&Host>, Failure> {
        let hosts =
            self.hosts.iter().filter(|host| !self.args.https.dropped_fronts.contains(&host.name()));
        let (mut fronts, mut added): (Vec<_>, Vec<_>) =
            hosts.partition(|host| host.facts.caddy.site(service).is_some());
        added.retain(|host| self.https.fronts.contains(&host.name()));
        fronts.extend(&added);
        if fronts.len() > FRONT_LIMIT && !added.is_empty() && !self.args.https.may_be_move() {
            let text = format!(
                "{service} would have the front hosts {}. The limit is {FRONT_LIMIT}, because each needs its own \
                 certificate, and Let's Encrypt issues five a week",
                join(fronts.iter().map(|host| host.name()))
            );
            return Err(Failure::new(
                Exit::Rejected,
                text,
                Some("name fewer, or drop one: `--no-front NAME`"),
            ));
        }
        Ok(fronts)
    }
}

/// The hosts to which `front` forwards the site's ACME challenges.
pub(super) fn peers(wanted: &DesiredSite<'_>, front: &HostId, plans: &[HostPlan]) -> Vec<Peer> {
    if !wanted.site.forwards_challenges {
        return Vec::new();
    }
    let is_peer =
        |name: HostId| name != *front && wanted.fronts.iter().any(|host| host.name() == name);
    let peer = |HostPlan { host, settings, .. }: &HostPlan| Peer {
        host: host.name(),
        address: SocketAddr::new(settings.agent.advertise.ip(), HTTP_PORT),
        ssh: host.ssh.clone(),
        is_new: host.facts.caddy.site(&wanted.site.service).is_none(),
        is_listening: host.facts.caddy.sites().next().is_some()
            && !host.facts.caddy.web_servers.is_empty(),
    };
    plans.iter().filter(|plan| is_peer(plan.host.name())).map(peer).collect()
}
