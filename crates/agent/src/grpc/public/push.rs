//! Starts rollouts.

use api::{Push, v1};
use model::{Release, RolloutId, fleet::Mutation};
use tonic::Status;

use super::{
    dispatch::{Dispatcher, Incoming},
    host_checks::Purpose,
    resolve_release::check_joined,
    started::push_response,
};
use crate::grpc::auth::scope;

impl Dispatcher {
    /// Starts a rollout, or joins an existing one.
    pub(super) async fn start_rollout(
        &self,
        incoming: Incoming<Mutation>,
        release: Option<Release>,
    ) -> Result<v1::PushResponse, Status> {
        self.check_readable(&incoming.message).await?;
        let (_, reply) = self.execute(incoming).await?;
        push_response(&reply, release)
    }

    /// Refuses the name of an application in which the caller has no service. The commands of its
    /// owners would otherwise include the caller's services.
    pub(super) async fn check_name<M>(
        &self,
        incoming: &Incoming<M>,
        release: &model::Release,
    ) -> Result<(), Status> {
        let Some(name) = release.application().filter(|_| incoming.is_limited()) else {
            return Ok(());
        };
        let mut services = Box::pin(self.own_status(None)).await?.services;
        services.retain(|it| it.application_name() == Some(name.as_str()));
        if services.is_empty()
            || services.iter().any(|it| incoming.check_scope(&[&it.service]).is_ok())
        {
            return Ok(());
        }
        let text =
            format!("the application {name} exists, and your role includes none of its services");
        Err(api::refusal::rejected(
            text,
            Some(
                "if it is not yours, choose another name in deployinator.toml; otherwise ask an admin to push this release",
            ),
        ))
    }

    pub(super) async fn start_push(
        &self,
        incoming: Incoming<v1::PushRequest>,
    ) -> Result<v1::PushResponse, Status> {
        let incoming = incoming.try_map(Push::try_from)?;
        let push = incoming.message.clone();
        incoming.check_scope(&scope::of_push(&push.options.also, push.policy.as_ref()))?;
        self.check_pushed_policy(&push).await?;
        let release = self.resolve_release(&incoming, &push).await?;
        self.check_name(&incoming, &release).await?;
        let warnings = self.check_on_hosts(&push, &release, Purpose::Push).await?;

        let membership = self.membership()?;
        let mut unshared = Vec::new();
        for service in push.services() {
            // A push by release id has fetched no archive to share.
            if push.source != release.source
                || !membership.distribution.share_archive(service, &release).await
            {
                unshared.push(service.clone());
            }
        }

        let services: Vec<String> = push.services().map(ToString::to_string).collect();
        let mutation = push.into_mutation(release.clone());
        let mut response =
            self.start_rollout(incoming.with_message(mutation), Some(release.clone())).await?;
        if response.joined {
            for service in &unshared {
                check_joined(&membership, service, RolloutId(response.rollout), &release)?;
            }
        }

        self.add_warnings(&mut response, &services).await;
        response.warnings.extend(warnings.all());
        response.job_changes = warnings.job_changes;
        Ok(response)
    }
}
