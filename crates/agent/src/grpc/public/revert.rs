//! The calls `Revert` and `PreviewRevert`.

use api::{refusal, v1};
use futures_util::future::try_join_all;
use model::{
    Release, ServiceName,
    fleet::{Fleet, Mutation, Operator, Refusal, Reply, Request, Revert, Rights},
};
use tonic::Status;

use super::{
    answers::service_name,
    dispatch::{Dispatcher, Incoming},
    dry_run::try_mutation,
    forwarded::Forwarded,
    routing::Client,
    started::push_response,
};
use crate::{distribution::tracker::Peer, grpc::auth::scope, status::dropped_folders};

impl Dispatcher {
    pub(super) async fn start_revert(
        &self,
        incoming: Incoming<v1::RevertRequest>,
    ) -> Result<v1::RevertResponse, Status> {
        let mut services =
            [vec![incoming.message.service.clone()], incoming.message.also.clone()].concat();
        let incoming = incoming.try_map(Mutation::try_from)?;
        incoming.check_scope(&scope::of_mutation(&incoming.message))?;
        self.check_readable(&incoming.message).await?;
        let (_, reply) = self.execute(incoming).await?;
        if reply == Reply::Done {
            return Ok(v1::RevertResponse::default());
        }
        let mut started = push_response(&reply, None)?;
        let rollouts = self.add_warnings(&mut started, &services).await;
        if let Some(first) = rollouts.first() {
            // After an abort, only the services whose hosts had changed have a rollout to follow.
            services = rollouts.iter().map(|rollout| rollout.service.clone()).collect();
            started.release =
                first.target.clone().filter(|_| first.exit_code().is_none_or(|code| code == 0));
        }
        Ok(v1::RevertResponse { started: Some(started), services })
    }

    pub(super) async fn query_revert(
        &self,
        incoming: Incoming<v1::RevertRequest>,
    ) -> Result<v1::PreviewRevertResponse, Status> {
        let service = service_name(&incoming.message.service)?;
        let request = Revert::try_from(&incoming.message)?;
        let forward = async |mut agent: Client, request| {
            Ok(agent.preview_revert(request).await?.into_inner())
        };
        let mut response = self
            .route(&incoming, forward, async |membership, _| {
                let fleet = membership.link.node().state().borrow().clone();
                preview(&fleet, &service, &request)
                    .map_err(|refused| refusal::refused_in_fleet(&fleet, &service, &refused))
            })
            .await?;
        let is_direct = incoming.forwarded == Forwarded::Direct;
        let starts_rollout = |plan: &&mut v1::RevertPlan| {
            matches!(plan.action(), v1::RevertAction::RollBack | v1::RevertAction::Deploy)
        };
        let plans = response.plans.iter_mut().filter(starts_rollout).filter(|_| is_direct);
        try_join_all(plans.map(|plan| self.ask_hosts(plan))).await?;
        Ok(response)
    }

    /// Asks the hosts about the plan's target release. Fails if none has it or can fetch it, and
    /// adds warnings about persistent data that it would no longer use.
    async fn ask_hosts(&self, plan: &mut v1::RevertPlan) -> Result<(), Status> {
        let Some(target) = plan.to.clone() else { return Ok(()) };
        let target = Release::try_from(target)?;
        let service = service_name(&plan.service)?;
        self.check_one_data_host(&service, &target).await?;
        let (overlap, is_lost, warnings) = tokio::join!(
            Box::pin(self.check_overlap(&service, &target)),
            self.is_lost(&service, &target),
            self.data_warnings_of(&service, &target, plan.action())
        );
        if is_lost {
            let text = format!("no host of {service} has {} any more, or can fetch it", target.id);
            let hint = format!(
                "push its files again, or name another release with --to; to list them: `deployinator history {service}`"
            );
            return Err(refusal::rejected(text, Some(&hint)));
        }
        plan.warnings.extend(warnings);
        overlap
    }

    async fn data_warnings_of(
        &self,
        service: &ServiceName,
        release: &Release,
        action: v1::RevertAction,
    ) -> Vec<String> {
        // An empty status means that there is no leader, so the request itself fails.
        let fleet = self.status_before_proposal(Some(service)).await;
        let status = fleet.services.into_iter().next();
        let (Ok(membership), Some(status)) = (self.membership(), status) else { return Vec::new() };

        let overlap = status.overlap_warning(release, None, fleet.fleet_level);
        let standby =
            status.standby_warning(release).filter(|_| action == v1::RevertAction::Deploy);
        let dropped = dropped_folders::warnings_for(&membership.link, service, status, release);
        dropped.await.into_iter().chain(overlap).chain(standby).collect()
    }

    async fn is_lost(&self, service: &ServiceName, release: &Release) -> bool {
        let Ok(membership) = self.membership() else { return false };
        let hosts = async {
            let status = Box::pin(self.own_status(Some(service.to_string()))).await.ok()?;
            let hosts = status.service(service.as_str())?.hosts.iter();
            hosts
                .map(|it| {
                    Some(Peer { host: it.host.parse().ok()?, address: it.address.parse().ok()? })
                })
                .collect::<Option<Vec<_>>>()
        };
        let Some(hosts) = hosts.await.filter(|_| !service.is_system()) else { return false };
        membership.distribution.is_lost(&hosts, service, release).await
    }
}

fn preview(
    fleet: &Fleet,
    service: &ServiceName,
    request: &Revert,
) -> Result<v1::PreviewRevertResponse, Refusal> {
    let by = Operator { rights: Rights::ALL, ..Operator::new("", "preview") };
    try_mutation(
        fleet,
        Mutation::Request {
            service: service.clone(),
            by,
            request: Request::Revert(request.clone()),
        },
    )?;
    let inputs = fleet.revert_inputs(service, request)?;
    let plans = request
        .plan(&inputs)?
        .iter()
        .map(|plan| v1::RevertPlan::from_plan(request, plan))
        .collect();
    Ok(v1::PreviewRevertResponse { plans })
}
