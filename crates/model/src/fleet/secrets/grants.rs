//! Decides which hosts may have a service's secrets. Declaring the service is not enough, because
//! any host can do that.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    HostId,
    fleet::{EventKind, Operator, Refusal, Rejection, Reply, context::ServiceContext, since},
    secrets::list,
};

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SecretsGrant {
    pub hosts: BTreeSet<HostId>,
    /// Applies to all future hosts of the service.
    pub future_hosts: bool,
    pub revoke: bool,
}

impl ServiceContext<'_> {
    pub(in crate::fleet) fn grant_secrets(
        &mut self,
        grant: &SecretsGrant,
        by: &Operator,
    ) -> Result<Reply, Refusal> {
        grant.hosts.iter().try_for_each(|host| self.host(host).map(drop))?;
        let members: Vec<HostId> = self.members().map(|(host, _)| host.clone()).collect();
        let secrets = &mut self.service.secrets;
        if !grant.revoke {
            secrets.all_hosts |= grant.future_hosts;
            secrets.granted.extend(grant.hosts.iter().cloned());
            secrets.revoked.retain(|host| !grant.future_hosts && !grant.hosts.contains(host));
        } else if secrets.all_hosts && !grant.future_hosts {
            return Err(Rejection::GrantedToAllHosts { service: self.name.clone() }.into());
        } else {
            if std::mem::take(&mut secrets.all_hosts) {
                secrets.granted.extend(members);
            }
            secrets.granted.retain(|host| !grant.hosts.contains(host));
            if self.level >= since::REVOCATIONS {
                secrets.revoked.extend(grant.hosts.iter().cloned());
                for host in &grant.hosts {
                    self.host_mut(host)?.drop_claim_to_secrets();
                }
            }
        }
        let future = grant.future_hosts.then_some("all future hosts");
        let hosts = list(grant.hosts.iter().map(HostId::as_str).chain(future));
        let action =
            format!("secrets: {} {hosts}", if grant.revoke { "revoke from" } else { "grant to" });
        self.emit(None, None, EventKind::OperatorAction { action, by: by.clone() });
        Ok(Reply::Done)
    }
}
