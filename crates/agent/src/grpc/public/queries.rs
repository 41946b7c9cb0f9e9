//! Questions that any agent takes: what is asked, who may answer it, and what this agent answers.

use api::{Call, v1};
use tonic::Status;

use super::{
    answers::{
        backup::{Backup, backup},
        cluster::cluster,
        history::history,
        name,
        status::status,
    },
    dispatch::{Asked, Dispatcher},
    forming_status,
    routing::{Client, Streamed},
};

impl Dispatcher {
    /// How the cluster is now.
    pub(crate) async fn ask_status(
        &self,
        asked: Asked<v1::StatusRequest>,
    ) -> Result<v1::StatusResponse, Status> {
        let only = api::service(asked.message.service.as_deref())?;
        let pass = async |mut agent: Client, request| Ok(agent.status(request).await?.into_inner());
        self.answer(&asked, pass, async |membership, source| status(&membership, only.as_ref(), source)).await
    }

    /// The same, because this agent has to know it.
    pub(crate) async fn own_status(&self, service: String) -> Result<v1::StatusResponse, Status> {
        self.ask_status(self.own(Call::Status, v1::StatusRequest { service: Some(service) })).await
    }

    /// The rollouts of a service.
    pub(crate) async fn ask_history(
        &self,
        asked: Asked<v1::HistoryRequest>,
    ) -> Result<v1::HistoryResponse, Status> {
        let (service, limit) = (name(&asked.message.service)?, asked.message.limit);
        let pass = async |mut agent: Client, request| Ok(agent.history(request).await?.into_inner());
        self.answer(&asked, pass, async |membership, source| history(&membership, &service, limit, source))
            .await
    }

    /// Who makes up the cluster; or, while there is none, who is listed and who answers.
    pub(crate) async fn ask_cluster(
        &self,
        asked: Asked<v1::ClusterShowRequest>,
    ) -> Result<v1::ClusterShowResponse, Status> {
        if self.backend().handle.get().is_none() {
            return Err(forming_status::not_formed(self.backend()).await);
        }
        let pass = async |mut agent: Client, request| Ok(agent.cluster_show(request).await?.into_inner());
        self.answer(&asked, pass, async |membership, source| Ok(cluster(&membership, source))).await
    }

    /// What a recovery needs.
    pub(crate) async fn ask_backup(
        &self,
        asked: Asked<v1::ClusterBackupRequest>,
    ) -> Result<Streamed<v1::ClusterBackupResponse>, Status> {
        let name = self.context().settings.cluster.name.as_str();
        let pass = async |mut agent: Client, request| {
            Backup::read(agent.cluster_backup(request).await?.into_inner()).await
        };
        let backup =
            self.answer(&asked, pass, async |membership, source| backup(name, &membership, source)).await?;
        Ok(backup.into_stream())
    }
}
