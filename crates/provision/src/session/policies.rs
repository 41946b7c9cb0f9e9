//! Changes a service's policy in the cluster.

use std::time::Duration;

use api::{
    Client, Failure, Operation,
    v1::{Policy, SetPolicyRequest},
};
use model::{ServiceName, fleet::Operator};

use super::{Session, cluster};

impl Session {
    /// `edit` also gets the fleet level, and returns the line of progress.
    pub(crate) async fn edit_policy(
        &self,
        name: &ServiceName,
        timeout: Duration,
        operator: &Operator,
        edit: impl FnOnce(&mut Policy, u32) -> Result<String, Failure>,
    ) -> Result<(), Failure> {
        let advice = ("a policy cannot be read", "see `deployinator status`");
        let read = async |client: &Client| {
            let status = client.clone().verbatim().status(Some(name)).await;
            let status = status.map_err(|error| error.to_string())?;
            // A new cluster raises its level just after it has formed.
            let found = status.service(name.as_str()).filter(|_| status.fleet_level > 1);
            Ok((found.ok_or(format!("{name} is not ready"))?.effective_policy(), status))
        };
        let text = |policy: &Policy| self.frontend.policy_text(policy);

        let (mut policy, status) = cluster::poll(self, advice, timeout, read).await?;
        let before = text(&policy);
        let action = edit(&mut policy, status.fleet_level)?;
        let after = text(&policy);
        if after == before {
            return Ok(());
        }

        self.progress(&format!("{name}: {action}"));
        let request = SetPolicyRequest {
            service: name.to_string(),
            by: Some(operator.clone().into()),
            policy: Some(policy),
            expected: status.expected_policy(name.as_str()),
        };
        self.client.operate(Operation::SetPolicy(request)).await?;
        if text(&cluster::poll(self, advice, timeout, read).await?.0) != after {
            let cause = format!("the agents do not know all keys of the policy of {name}");
            let next = "upgrade them: `deployinator hosts upgrade`";
            return Err(Failure::failed(cause, next));
        }
        Ok(())
    }
}
