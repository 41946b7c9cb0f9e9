//! The calls for secrets.

use api::{Stale, refusal::rejected, v1};
use host::{clock, secrets::store::Store};
use model::{
    ServiceName,
    fleet::{Mutation, Reply},
};
use tonic::Status;

use super::{
    answers::service_name,
    dispatch::{Dispatcher, Incoming},
    routing::Client,
    started::push_response,
};
use crate::{grpc::auth::scope, secrets, status::find_service};

impl Dispatcher {
    pub(super) async fn query_secrets(
        &self,
        incoming: Incoming<v1::ListSecretsRequest>,
    ) -> Result<v1::ListSecretsResponse, Status> {
        let only = api::service(incoming.message.service.as_deref())?;
        let forward =
            async |mut agent: Client, request| Ok(agent.list_secrets(request).await?.into_inner());
        self.route(&incoming, forward, async |membership, source| {
            let fleet = membership.link.node().state().borrow().clone();
            let (stale, stale_reason, missing) = Stale::fields(source.into_parts().1);
            if let Some(service) = only.as_ref().filter(|_| !stale) {
                find_service(&fleet, service)?;
            }
            let is_listed = |name: &&ServiceName| {
                !name.is_system()
                    && only
                        .as_ref()
                        .map_or(!fleet.services[*name].is_removed(), |only| only == *name)
            };
            let services = fleet
                .services
                .keys()
                .filter(is_listed)
                .filter_map(|name| api::service_secrets(&fleet, name));
            Ok(v1::ListSecretsResponse {
                services: services.collect(),
                answered_by: membership.link.host().to_string(),
                revision: fleet.revision.0,
                stale,
                stale_reason,
                missing,
            })
        })
        .await
    }

    pub(super) fn receive_secrets(
        &self,
        request: v1::StoreSecretsRequest,
    ) -> Result<v1::StoreSecretsResponse, Status> {
        let service = service_name(&request.service)?;
        let agent = &self.context().settings.agent;
        if request.host != agent.host.as_str() {
            return Err(rejected(format!("this is the agent of {}", agent.host), None));
        }
        if let Some(why) = secrets::refusal(self.context(), &service) {
            return Err(rejected(format!("{} takes no secrets, because {why}", agent.host), None));
        }
        api::check_secret_values(&request.values).map_err(|problem| rejected(problem, None))?;
        let store = Store::of(&agent.state_dir, &service);
        let values = secrets::transfer::from_wire(request.values);
        if atomicfile::blocking(|| store.would_overflow(&values)) {
            let text = format!(
                "the values of {service} would have more than {} KiB in all",
                model::secrets::MAX_TOTAL_BYTES >> 10
            );
            return Err(rejected(text, Some("unset some first")));
        }
        atomicfile::blocking(|| store.receive(values, clock::wall()))
            .map_err(|error| rejected(error.to_string(), Some("check the disk of that host")))?;
        Ok(v1::StoreSecretsResponse {})
    }

    pub(super) async fn start_secrets_change(
        &self,
        incoming: Incoming<v1::ChangeSecretsRequest>,
    ) -> Result<v1::ChangeSecretsResponse, Status> {
        let services =
            [std::slice::from_ref(&incoming.message.service), &incoming.message.also].concat();
        let incoming = incoming.try_map(Mutation::try_from)?;
        incoming.check_scope(&scope::of_mutation(&incoming.message))?;
        self.check_readable(&incoming.message).await?;
        let (revision, reply) = self.execute(incoming).await?;
        let mut response = v1::ChangeSecretsResponse { revision: revision.0, ..Default::default() };
        if reply != Reply::Done {
            let rollouts = self
                .add_warnings(response.started.insert(push_response(&reply, None)?), &services)
                .await;
            let restarted: Vec<String> =
                rollouts.into_iter().map(|rollout| rollout.service).collect();
            // The list is empty if looking up the rollouts timed out. Report the requested services
            // in that case.
            response.restarted = if restarted.is_empty() { services } else { restarted };
        }
        Ok(response)
    }
}
