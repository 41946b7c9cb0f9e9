//! Load balancers, and the listeners that connect them to target groups.

use std::{net::SocketAddr, time::Duration};

use super::{
    Cloud, Group,
    groups::{check_arn, check_name},
};
use crate::{
    api_error::ApiError,
    wire::{BalancerKind, NewBalancer},
};

#[derive(Debug, Clone)]
pub(crate) struct Balancer {
    pub(crate) name: String,
    pub(crate) arn: String,
    pub(crate) kind: BalancerKind,
    pub(crate) zones: Vec<String>,
    pub(crate) idle_timeout: Duration,
}

/// The default idle timeout.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone)]
pub(crate) struct Listener {
    pub(crate) arn: String,
    pub(crate) balancer: String,
    /// The bound address.
    pub(crate) address: SocketAddr,
    /// The ARN of the group that gets its requests.
    pub(crate) group: String,
}

impl Cloud {
    pub(crate) fn make_balancer(&mut self, new: NewBalancer) -> Result<&Balancer, ApiError> {
        check_name("Load balancer", &new.name)?;
        if self.balancers.iter().any(|balancer| balancer.name == new.name) {
            let text = format!("A load balancer with the same name '{}' exists", new.name);
            return Err(ApiError::new("DuplicateLoadBalancerName", text));
        }
        let suffix = self.next_arn_suffix();
        let kind = match new.kind {
            BalancerKind::Application => "app",
            BalancerKind::Network => "net",
        };
        let arn = self.arn(&format!("loadbalancer/{kind}/{}/{suffix}", new.name));
        let mut zones = new.zones;
        if zones.is_empty() {
            zones = ["a", "b", "c"].map(|zone| format!("{}{zone}", self.settings.region)).to_vec();
        }
        let idle_timeout = new.idle_timeout_ms.map_or(IDLE_TIMEOUT, Duration::from_millis);
        self.balancers.push(Balancer { name: new.name, arn, kind: new.kind, zones, idle_timeout });
        Ok(&self.balancers[self.balancers.len() - 1])
    }

    /// Creates a listener. `balancer` and `group` are names.
    pub(crate) fn make_listener(
        &mut self,
        balancer: &str,
        address: SocketAddr,
        group: &str,
    ) -> Result<Listener, ApiError> {
        let group = self.group_named(group)?.arn.clone();
        let found = self
            .balancers
            .iter()
            .find(|known| known.name == balancer)
            .ok_or_else(balancer_not_found)?;
        let balancer = found.arn.clone();
        let path = found.arn.replace(":loadbalancer/", ":listener/");
        let arn = format!("{path}/{}", self.next_arn_suffix());
        let listener = Listener { arn, balancer, address, group };
        self.listeners.push(listener.clone());
        Ok(listener)
    }

    pub(crate) fn balancer(&self, arn: &str) -> Result<&Balancer, ApiError> {
        check_arn(arn, ":loadbalancer/")?;
        self.balancers.iter().find(|balancer| balancer.arn == arn).ok_or_else(balancer_not_found)
    }

    /// The load balancers that send to this group.
    pub(crate) fn balancers_of<'a>(
        &'a self,
        group: &'a Group,
    ) -> impl Iterator<Item = &'a Balancer> {
        let routes_to_group = |balancer: &Balancer| {
            let mut listeners =
                self.listeners.iter().filter(|listener| listener.balancer == balancer.arn);
            listeners.any(|listener| listener.group == group.arn)
        };
        self.balancers.iter().filter(move |balancer| routes_to_group(balancer))
    }
}

pub(crate) fn balancer_not_found() -> ApiError {
    ApiError::new("LoadBalancerNotFound", "One or more load balancers not found")
}
