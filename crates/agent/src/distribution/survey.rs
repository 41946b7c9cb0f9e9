//! Asks a service's hosts whether they have a release.

use std::{sync::Arc, time::Duration};

use api::v1::{CheckRequest, HostCopy, transfer_client::TransferClient};
use futures_util::{StreamExt as _, future::join_all, stream};
use host::store::sources;
use model::{Release, ServiceName};
use tokio::time::timeout;
use tonic::Status;

use super::{Distribution, tracker::Peer, uploads::parse_key};
use crate::cluster::link::with_timeout;

/// The maximum number of hosts to query. A sample is enough, because the other hosts can fetch the
/// release from those sampled.
pub(super) const MAX_SURVEYED: usize = 16;
/// Timeout for `is_lost`. If any host has not answered by then, the release is not considered lost.
const LOSS_TIMEOUT: Duration = Duration::from_secs(3);

impl Distribution {
    /// Asks up to `MAX_SURVEYED` hosts about their copy of a release. A host that does not answer
    /// within `limit` is listed with an error.
    pub(crate) async fn survey(
        self: &Arc<Self>,
        hosts: &[Peer],
        request: &CheckRequest,
        limit: Duration,
    ) -> Vec<HostCopy> {
        let calls: Vec<_> = hosts
            .iter()
            .take(MAX_SURVEYED)
            .map(|peer| with_timeout(limit, self.check_on(peer, request)))
            .collect();
        let or_error = |(answer, peer): (Result<HostCopy, Status>, &Peer)| {
            answer.unwrap_or_else(|status| HostCopy {
                host: peer.host.to_string(),
                error: format!("it is unreachable: {}", status.message()),
                ..Default::default()
            })
        };
        join_all(calls).await.into_iter().zip(hosts).map(or_error).collect()
    }

    /// Whether every host confirms that it neither has the release nor can read its source. Returns
    /// false as soon as one host fails to confirm that.
    pub(crate) async fn is_lost(
        self: &Arc<Self>,
        hosts: &[Peer],
        service: &ServiceName,
        release: &Release,
    ) -> bool {
        // Only a download would show whether a URL still works.
        if hosts.is_empty() || !(release.is_uploaded() || release.source.starts_with('/')) {
            return false;
        }
        let copy = &CheckRequest {
            service: service.to_string(),
            release: release.id.to_string(),
            ..Default::default()
        };
        let source = &CheckRequest { source: release.source.clone(), ..copy.clone() };
        let lacks = |peer: Peer| async move {
            let is_absent = |answer: Result<HostCopy, Status>| {
                answer.is_ok_and(|it| !it.present && !it.receiving)
            };
            is_absent(self.check_on(&peer, copy).await)
                && (release.is_uploaded() || is_absent(self.check_on(&peer, source).await))
        };
        let answers = stream::iter(hosts.to_vec()).map(lacks).buffer_unordered(MAX_SURVEYED);
        timeout(LOSS_TIMEOUT, answers.all(std::future::ready)).await.unwrap_or(false)
    }

    async fn check_on(
        self: &Arc<Self>,
        peer: &Peer,
        request: &CheckRequest,
    ) -> Result<HostCopy, Status> {
        if peer.host == *self.link.host() {
            return self.check(request).await;
        }
        let mut client = TransferClient::new(self.context.connections.get(peer.address));
        Ok(client.check(request.clone()).await?.into_inner())
    }

    /// This host's response to a survey.
    pub(crate) async fn check(
        self: &Arc<Self>,
        request: &CheckRequest,
    ) -> Result<HostCopy, Status> {
        let (service, release) = parse_key(&request.service, &request.release)?;
        if request.repair {
            self.repair(&service, &release).await?;
        }
        if request.prefetch {
            self.prefetch((service.clone(), release.clone())).await;
        }
        if request.source.is_empty() {
            return Ok(self.copy_status(&service, &release).await);
        }
        let is_allowed = sources::check(
            &self.context.configuration.settings(),
            &service,
            &request.source,
            false,
        )
        .is_ok();
        let present = match self.store(&service) {
            Ok(store) if is_allowed => {
                store.parcels().is_available(&release, &request.source).await
            }
            _ => false,
        };
        Ok(HostCopy { host: self.link.host().to_string(), present, ..Default::default() })
    }
}
