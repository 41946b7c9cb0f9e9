//! Read-only calls that any agent accepts. Each defines how to forward the call and how to answer
//! it locally.

use api::{Call, v1};
use model::ServiceName;
use tonic::Status;

use super::{
    answers::{
        backup::{Backup, backup},
        cluster::cluster,
        history::history,
        service_name,
    },
    dispatch::{Dispatcher, Incoming},
    forming_status,
    readiness::{replaces_cluster, wait_for_first_level, wait_for_reports},
    routing::{Client, Streamed},
    staleness::stale,
};
use crate::{
    membership::local_view::local_view,
    status::{
        Source,
        response::{Scope, status, status_of},
    },
};

impl Dispatcher {
    /// The current status of one service, or of all.
    pub(crate) async fn query_status(
        &self,
        incoming: Incoming<v1::StatusRequest>,
    ) -> Result<v1::StatusResponse, Status> {
        let only = api::service(incoming.message.service.as_deref())?;
        let scope = Scope { only: only.as_ref(), is_brief: incoming.message.brief };
        let forward =
            async |mut agent: Client, request| Ok(agent.status(request).await?.into_inner());
        self.route(&incoming, forward, async |membership, source| {
            wait_for_first_level(&membership.link).await;
            let (mut source, unreported) = match source {
                Source::Leader(view) => wait_for_reports(self.context(), &membership, view).await,
                other => (other, None),
            };
            if let Source::Leader(view) = &mut source {
                match replaces_cluster(self.context(), &membership.link).await {
                    Some(answer) => view.replaces_cluster = answer,
                    None => source = Source::Stale(stale(&membership).await),
                }
            }
            if membership.link.node().state().borrow().hosts.is_empty()
                && !membership.link.has_replica()
                && let Ok(fleet) = local_view(self.context(), &membership)
            {
                return status_of(self.context(), &membership.link, &fleet, scope, source);
            }
            let mut response = status(self.context(), &membership.link, scope, source)?;
            response.notices.extend(unreported);
            Ok(response)
        })
        .await
    }

    /// Queries the brief status of one service, or of all, on this agent's own behalf.
    pub(crate) async fn own_status(
        &self,
        service: Option<String>,
    ) -> Result<v1::StatusResponse, Status> {
        let request = v1::StatusRequest { service, brief: true };
        let mut status = self.query_status(self.internal_call(Call::Status, request)).await?;
        status.ungroup();
        Ok(status)
    }

    /// The status to use for checks before a proposal. Empty if the status cannot be obtained.
    ///
    /// Unlike a normal status query, a leader answers without confirming its majority. The proposal
    /// does that anyway, and waiting twice would delay the error if there is no quorum.
    pub(super) async fn status_before_proposal(
        &self,
        service: Option<&ServiceName>,
    ) -> v1::StatusResponse {
        let response = match (self.context().leadership.view(), self.membership()) {
            (Some(view), Ok(membership)) => status(
                self.context(),
                &membership.link,
                Scope { only: service, is_brief: true },
                Source::Leader(view),
            ),
            // Boxed, or the future of a push is nested too deeply for the compiler.
            _ => Box::pin(self.own_status(service.map(ToString::to_string))).await,
        };
        let mut status = response.unwrap_or_default();
        status.ungroup();
        status
    }

    /// The rollouts of a service.
    pub(crate) async fn query_history(
        &self,
        incoming: Incoming<v1::HistoryRequest>,
    ) -> Result<v1::HistoryResponse, Status> {
        let service = service_name(&incoming.message.service)?;
        let forward =
            async |mut agent: Client, request| Ok(agent.history(request).await?.into_inner());
        self.route(&incoming, forward, async |membership, source| {
            history(&membership, &service, &incoming.message, source)
        })
        .await
    }

    /// The cluster's members. Until the cluster has formed, returns an error that says which listed
    /// hosts respond.
    pub(crate) async fn query_cluster(
        &self,
        incoming: Incoming<v1::ClusterShowRequest>,
    ) -> Result<v1::ClusterShowResponse, Status> {
        if self.backend().handle.get().is_none() {
            return Err(forming_status::not_formed(self.backend()).await);
        }
        let forward =
            async |mut agent: Client, request| Ok(agent.cluster_show(request).await?.into_inner());
        self.route(&incoming, forward, async |membership, source| Ok(cluster(&membership, source)))
            .await
    }

    /// Streams a backup of the cluster's state.
    pub(crate) async fn query_backup(
        &self,
        incoming: Incoming<v1::ClusterBackupRequest>,
    ) -> Result<Streamed<v1::ClusterBackupResponse>, Status> {
        let name = self.context().settings.cluster.name.as_str();
        let forward = async |mut agent: Client, request| {
            Backup::read(agent.cluster_backup(request).await?.into_inner()).await
        };
        let backup = self
            .route(&incoming, forward, async |membership, source| backup(name, &membership, source))
            .await?;
        Ok(backup.into_stream())
    }
}
