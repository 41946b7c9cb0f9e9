//! The public calls of uploads and downloads. An agent that does not run the service forwards an
//! upload to a host that does.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use api::{Push, refusal, v1};
use model::{Release, ReleaseId, ServiceName};
use tokio::time::sleep;
use tokio_stream::StreamExt as _;
use tonic::{Code, Status};

use super::{
    dispatch::{Dispatcher, Incoming},
    refusals,
    resolve_release::check_declared,
    routing::Streamed,
    staleness::stale,
};
use crate::distribution::{
    LEADER_TIMEOUT,
    tracker::{MAX_OFFERS_PER_HOST, ServiceInfo},
    uploads::{parse_key, unsupported},
};

/// How long to wait for a leader if this host already has the source, so that an upload may be
/// unnecessary. The push that follows waits longer.
const QUICK_LEADER_TIMEOUT: Duration = Duration::from_millis(700);
/// The timeout for asking hosts whether they have the source. It is long, because each must hash
/// the directory.
const SOURCE_SURVEY_TIMEOUT: Duration = Duration::from_secs(50);
const COPY_SURVEY_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_SEED_ATTEMPTS: usize = 3;
const OFFER_POLL_INTERVAL: Duration = Duration::from_millis(250);

impl Dispatcher {
    pub(super) async fn upload_plan(
        &self,
        incoming: Incoming<v1::PlanUploadRequest>,
    ) -> Result<v1::PlanUploadResponse, Status> {
        let v1::PlanUploadRequest { service, release, source, force, .. } =
            incoming.message.clone();
        let check = v1::CheckRequest {
            service: service.clone(),
            release,
            source: source.clone(),
            ..Default::default()
        };
        let push = Push::try_from(v1::PushRequest { service, source, ..Default::default() })?;
        incoming.audit.set_source(&push.source);
        let membership = self.membership()?;
        check_declared(&membership, &push)?;
        let distribution = &membership.distribution;
        let me = membership.link.host();
        let in_place = |in_place| Ok(v1::PlanUploadResponse { in_place, ..Default::default() });
        let may_read = self.check_source(&incoming, &push).is_ok();
        if check.release.is_empty() {
            // The agent may be able to read a directory that the client cannot.
            return in_place(may_read && Path::new(&push.source).is_dir());
        }
        let has_local_source = !force && may_read && distribution.check(&check).await?.present;
        let limit = if has_local_source { QUICK_LEADER_TIMEOUT } else { LEADER_TIMEOUT };
        let mut hosts = match distribution.describe(&push.service, limit).await {
            Ok(info) => info.hosts,
            Err(_) if has_local_source => return in_place(true),
            Err(status) if status.code() == Code::Unimplemented => {
                return Ok(unsupported(status.message()));
            }
            Err(status) => return Err(self.leader_failure(&status).await),
        };
        hosts.retain(|peer| peer.host != *me);
        if has_local_source
            && have_source(&distribution.survey(&hosts, &check, SOURCE_SURVEY_TIMEOUT).await)
        {
            return Ok(distribution.plan_in_place(&push.service, &check.release).await);
        }
        if self.context().configuration.settings().release_rules(&push.service).is_some() {
            return distribution.plan_upload(incoming.message).await;
        }
        let mut plan = Ok(unsupported(format!("no reachable host runs {}", push.service)));
        for peer in hosts.iter().take(MAX_SEED_ATTEMPTS) {
            plan = distribution
                .connect(peer)
                .plan_upload(incoming.message.clone())
                .await
                .map(tonic::Response::into_inner);
            if plan.as_ref().err().is_none_or(|status| refusal::exit_of(status).is_some()) {
                break;
            }
        }
        plan
    }

    pub(super) async fn upload_chunk(
        &self,
        incoming: Incoming<v1::UploadRequest>,
    ) -> Result<v1::UploadResponse, Status> {
        incoming
            .check_scope(&incoming.message.also.iter().map(String::as_str).collect::<Vec<_>>())?;
        let Incoming { audit, message: request, .. } = incoming;
        let (service, release) = parse_key(&request.service, &request.release)?;
        audit.set_source(&release.upload_source());
        if request.offset != 0 || request.data.is_empty() {
            audit.mark_repeat();
        }
        let membership = self.membership()?;
        if membership.link.host().as_str() == request.host {
            return membership.distribution.upload(request).await;
        }
        let hosts = self.service_info(&service).await?.hosts;
        let seed = hosts.iter().find(|peer| peer.host.as_str() == request.host);
        let seed = seed.ok_or_else(|| {
            Status::unavailable(format!(
                "{} is unreachable, or does not run {service}",
                request.host
            ))
        })?;
        Ok(membership.distribution.connect(seed).upload(request).await?.into_inner())
    }

    /// Streams a release from this host's store. The call is never forwarded, because a host must
    /// not receive releases of services that it does not run.
    pub(super) async fn send_release(
        &self,
        incoming: Incoming<v1::DownloadRequest>,
    ) -> Result<Streamed<v1::DownloadResponse>, Status> {
        let (service, release) = parse_key(&incoming.message.service, &incoming.message.release)?;
        incoming.audit.set_source(&release.upload_source());
        incoming.audit.announce();
        let info = self.service_info(&service).await?;
        if !info.pushed.contains_key(&release) {
            return Err(refusal::rejected(
                format!("{release} is not a release of {service}"),
                None,
            ));
        }
        let chunks = self.membership()?.distribution.pack_whole(&service, release).await.map_err(
            |status| {
                let hosts: Vec<&str> = info
                    .hosts
                    .iter()
                    .take(MAX_SEED_ATTEMPTS)
                    .map(|peer| peer.host.as_str())
                    .collect();
                Status::unavailable(format!(
                    "{}; {service} runs on {}",
                    status.message(),
                    hosts.join(", ")
                ))
            },
        )?;
        Ok(Box::pin(
            chunks.map(|chunk| chunk.map(|v1::Chunk { data }| v1::DownloadResponse { data })),
        ))
    }

    pub(super) async fn copies(
        &self,
        request: v1::CountCopiesRequest,
    ) -> Result<v1::CountCopiesResponse, Status> {
        let (service, release) = parse_key(&request.service, &request.release)?;
        let info = self.service_info(&service).await?;
        let check = v1::CheckRequest {
            service: request.service,
            release: request.release,
            ..Default::default()
        };
        let hosts =
            self.membership()?.distribution.survey(&info.hosts, &check, COPY_SURVEY_TIMEOUT).await;
        Ok(v1::CountCopiesResponse { hosts, offered: info.offered.contains_key(&release) })
    }

    /// Looks up an uploaded release. Release ids are public, so knowing an id is not enough: the
    /// release must have been uploaded or pushed for this service.
    pub(super) async fn resolve_upload(
        &self,
        service: &ServiceName,
        id: ReleaseId,
    ) -> Result<Release, Status> {
        let began = Instant::now();
        loop {
            let info = self.service_info(service).await?;
            if let Some(release) = info.pushed.get(&id).or(info.offered.get(&id)) {
                return Ok(release.clone());
            }
            // Retry for a while: a new leader knows of no uploads until the hosts that received
            // them offer them again.
            if began.elapsed() > LEADER_TIMEOUT {
                let text = format!(
                    "{id} was not uploaded for {service}, or the upload has expired: a host keeps its last \
                     {MAX_OFFERS_PER_HOST} uploads for ten minutes"
                );
                return Err(refusal::rejected(
                    text,
                    Some("push the release's directory, file or store path"),
                ));
            }
            sleep(OFFER_POLL_INTERVAL).await;
        }
    }

    async fn service_info(&self, service: &ServiceName) -> Result<ServiceInfo, Status> {
        match self.membership()?.distribution.describe(service, LEADER_TIMEOUT).await {
            Ok(info) => Ok(info),
            Err(status) => Err(self.leader_failure(&status).await),
        }
    }

    async fn leader_failure(&self, status: &Status) -> Status {
        match self.membership() {
            _ if status.code() == Code::Unimplemented => {
                refusal::rejected(status.message(), Some("upgrade all agents"))
            }
            Ok(membership) => refusals::no_quorum(status.message(), &stale(&membership).await),
            Err(status) => status,
        }
    }
}

/// Whether the other hosts have the source too. Unreachable hosts are assumed to match those that
/// respond.
fn have_source(others: &[v1::HostCopy]) -> bool {
    let mut answers = others.iter().filter(|host| host.error.is_empty()).peekable();
    others.is_empty() || (answers.peek().is_some() && answers.all(|host| host.present))
}
