//! Keeps a deployer from changing how a gated service is deployed by way of another service.
//!
//! The check compares the state before and after the request, so it does not matter which service
//! the request names.

use std::collections::BTreeMap;

use crate::{
    ServiceName,
    fleet::{Refusal, Reply, Request, Rights, Service, View, context::ServiceContext, since},
    policy::ContractAfter,
};

/// The ways in which other services affect a service.
struct PartnerEffects {
    partners: Vec<ServiceName>,
    has_downtime: bool,
    contract_delays: Vec<ContractAfter>,
    /// The service is up, but is pushed together with one that is down. Such a push skips wave
    /// gates and alarms.
    shares_outage: bool,
}

impl View<'_> {
    fn partner_effects(&self) -> BTreeMap<ServiceName, PartnerEffects> {
        let effects_on = |service: &Service| {
            let sharing = || {
                service
                    .database()
                    .partners
                    .iter()
                    .filter_map(|name| Some(self.find_service(name)?.1))
                    .chain([service])
            };
            let gated_push =
                service.active().filter(|active| self.is_gated(active) && !service.is_down());
            PartnerEffects {
                partners: service.database().partners.clone(),
                has_downtime: sharing()
                    .any(|partner| partner.policy.downtime && !partner.is_removed()),
                contract_delays: sharing().map(|partner| partner.policy.contract_after).collect(),
                shares_outage: gated_push.is_some_and(|push| {
                    self.companions(push).iter().any(|member| member.downtime.stopped)
                }),
            }
        };
        let gated = self
            .all
            .iter()
            .filter(|(_, service)| service.policy.is_gated() && !service.is_removed());
        gated.map(|(name, service)| ((*name).clone(), effects_on(service))).collect()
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
        if self.level < since::STRICT_GATES
            || rights.is_operator
            || !matches!(request, Request::Push { .. } | Request::Revert(_))
        {
            return apply(self);
        }
        let before = self.view().partner_effects();
        self.atomically(|context| {
            let reply = apply(context)?;
            for (name, new) in context.view().partner_effects() {
                let action = match before.get(&name) {
                    Some(old) if old.partners != new.partners => {
                        "change which services share the database of"
                    }
                    Some(old) if old.has_downtime != new.has_downtime => {
                        "change downtime, because it also applies to"
                    }
                    Some(old) if old.contract_delays != new.contract_delays => {
                        "change contract_after on the database of"
                    }
                    Some(old) if !old.shares_outage && new.shares_outage => {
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
