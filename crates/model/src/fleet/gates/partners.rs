//! Keeps a deployer from changing how a gated service is deployed by way of another service.
//!
//! The check compares the state before and after the request, so it does not matter which service the request names.

use std::collections::BTreeMap;

use crate::{
    ServiceName,
    fleet::{LEVEL_4, Refusal, Reply, Request, Rights, Service, View, context::ServiceContext},
    policy::ContractAfter,
};

/// The ways in which other services affect a service.
struct Influence {
    partners: Vec<ServiceName>,
    has_downtime: bool,
    contract_delays: Vec<ContractAfter>,
    /// It is up, and is pushed together with a service that is down. Such a push skips wave gates and alarms.
    shares_outage: bool,
}

impl View<'_> {
    fn influences(&self) -> BTreeMap<ServiceName, Influence> {
        let influence = |service: &Service| {
            let sharing = || {
                service.database.partners.iter().filter_map(|name| Some(self.named(name)?.1)).chain([service])
            };
            let gated_push = service.active().filter(|active| self.is_gated(active) && !service.is_down());
            Influence {
                partners: service.database.partners.clone(),
                has_downtime: sharing().any(|partner| partner.policy.downtime && !partner.is_removed),
                contract_delays: sharing().map(|partner| partner.policy.contract_after).collect(),
                shares_outage: gated_push
                    .is_some_and(|push| self.companions(push).iter().any(|member| member.downtime.stopped)),
            }
        };
        let gated = self.all.iter().filter(|(_, service)| service.policy.is_gated() && !service.is_removed);
        gated.map(|(name, service)| ((*name).clone(), influence(service))).collect()
    }
}

impl ServiceContext<'_> {
    /// Applies a request, but refuses it if its effect on a gated service needs an operator.
    pub(in crate::fleet) fn protect_partners(
        &mut self,
        request: &Request,
        rights: Rights,
        apply: impl FnOnce(&mut Self) -> Result<Reply, Refusal>,
    ) -> Result<Reply, Refusal> {
        if self.level < LEVEL_4
            || rights.is_operator
            || !matches!(request, Request::Push { .. } | Request::Revert(_))
        {
            return apply(self);
        }
        let before = self.view().influences();
        self.atomically(|context| {
            let reply = apply(context)?;
            for (name, now) in context.view().influences() {
                let action = match before.get(&name) {
                    Some(was) if was.partners != now.partners => {
                        "change which services share the database of"
                    }
                    Some(was) if was.has_downtime != now.has_downtime => {
                        "change downtime, because it also applies to"
                    }
                    Some(was) if was.contract_delays != now.contract_delays => {
                        "change contract_after on the database of"
                    }
                    Some(was) if !was.shares_outage && now.shares_outage => {
                        "push a service that is down together with"
                    }
                    _ => continue,
                };
                rights.check_operator(&format!("{action} {name}, which has gates or alarms"))?;
            }
            Ok(reply)
        })
    }
}
