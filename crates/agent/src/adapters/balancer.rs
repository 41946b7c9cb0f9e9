//! The `balancer.kind` of a service: its adapter, and its declaration to the fleet.

use std::{path::Path, sync::Arc, time::Duration};

use config::Balancer as BalancerSettings;
use model::ServiceName;
use ports::{Balancer, Fault, Target, TargetHealth};
use supervisor::responder::ResponderClient;

use super::Adapters;

/// Reads target health through the leader, which queries the balancer's API once for all hosts.
#[ports::async_trait]
pub(crate) trait LeaderHealth: Send + Sync {
    /// This host's health in a target group, at most `age` old, and the result's actual age.
    /// `target` has the port that is registered in the group. Returns `None` if no leader can
    /// answer. With an `age` of zero, the leader's request to AWS begins during this call.
    ///
    /// Fails if AWS is throttling. This host must then not call AWS itself.
    #[cfg_attr(
        not(feature = "aws"),
        allow(dead_code, reason = "only AWS has groups that the leader asks about")
    )]
    async fn target_health(
        &self,
        group: &str,
        target: &Target,
        age: Duration,
    ) -> Result<Option<(TargetHealth, Duration)>, Fault>;
}

impl Adapters {
    /// The balancer of a service whose first instance listens on `port`. The adapter may keep files
    /// in `dir`.
    pub(crate) fn balancer(
        &self,
        service: &ServiceName,
        settings: &BalancerSettings,
        port: u16,
        dir: &Path,
        (leader, responder): (Arc<dyn LeaderHealth>, Option<&Arc<ResponderClient>>),
    ) -> Arc<dyn Balancer> {
        match settings {
            BalancerSettings::Local { url, group } => Arc::new(
                balancerclient::Client::new(url, group).expect("the configuration was checked"),
            ),
            BalancerSettings::Aws { groups } => self.aws().balancer(groups, port, dir, leader),
            BalancerSettings::Check(_) => responder.expect("this kind has a responder").clone(),
            BalancerSettings::Program(program) => Arc::new(self.program_balancer(service, program)),
        }
    }
}

/// The target groups in a [`declared`] balancer, each with its port. Empty for other kinds.
pub(crate) fn target_groups_in(declaration: &str) -> Vec<(String, u16)> {
    let group = |part: &str| {
        let (arn, port) = part.split_once(" at ")?;
        Some((arn.to_owned(), port.parse().ok()?)).filter(|_| arn.starts_with("arn:"))
    };
    declaration.split(", ").filter_map(group).collect()
}

/// Describes the balancer for the host's declaration to the fleet. All hosts behind the same
/// balancer produce the same text. The text is stored in the replicated state, so its format must
/// not change.
pub(crate) fn declared(balancer: &BalancerSettings) -> String {
    match balancer {
        // Each host may have its own proxy, with its own addresses, timing and commands, and one
        // host may use `check` where another uses `program`. All of them therefore declare
        // the same constant.
        BalancerSettings::Check(_) | BalancerSettings::Program(_) => {
            model::fleet::Declaration::OWN_BALANCER.to_owned()
        }
        BalancerSettings::Local { url, group } => format!("{group} at {url}"),
        BalancerSettings::Aws { groups } => {
            let labels: Vec<String> =
                groups.iter().map(|group| format!("{} at {}", group.arn, group.port)).collect();
            labels.join(", ")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn declared_target_groups_can_be_parsed_back() {
        let group = |arn: &str, port| config::TargetGroup {
            arn: arn.to_owned(),
            region: "eu-west-1".into(),
            name: "web".into(),
            port,
        };
        let groups = vec![
            group("arn:aws:elasticloadbalancing:eu-west-1:1:targetgroup/web/1", 80),
            group("arn:x", 8443),
        ];
        let expected: Vec<_> = groups.iter().map(|group| (group.arn.clone(), group.port)).collect();
        assert_eq!(target_groups_in(&declared(&BalancerSettings::Aws { groups })), expected);
        let local =
            BalancerSettings::Local { url: "http://127.0.0.1:7500".into(), group: "web".into() };
        assert_eq!(target_groups_in(&declared(&local)), []);
    }
}
