//! Handles calls from other agents.

use std::{
    pin::Pin,
    sync::{Arc, OnceLock},
    time::Duration,
};

use api::v1::{
    CheckDefinitionRequest, CheckDefinitionResponse, DroppedFoldersRequest, DroppedFoldersResponse,
    FollowRequest, FollowResponse, FormRequest, FormResponse, HoldsRequest, HoldsResponse,
    HostLogsRequest, KeysRequest, KeysResponse, ListedRequest, ListedResponse, LogsResponse,
    ProposeRequest, ProposeResponse, RelaySightingsRequest, RelaySightingsResponse, SightRequest,
    SightResponse, StandingRequest, StandingResponse, SucceedRequest, SucceedResponse,
    TrackRequest, TrackResponse, agent_server::Agent,
};
use model::{
    HostId,
    fleet::{Command, Mutation, Reply},
    forming::RequestMessage,
    key::KeyId,
};
use tls::{Expiries, Expiry, Notary as _};
use tokio::sync::oneshot;
use tokio_stream::Stream;
use tonic::{Request, Response, Status};

use super::{
    followers::Followers,
    redirects::{not_leader, not_member, redirect_status},
    relay::{MAX_STATUS_BYTES, Relay},
};
use crate::{
    cluster::{
        leadership::{HostProfile, ServiceReports},
        link::VERSION,
        successor::Successor,
    },
    grpc::{
        Backend,
        auth::{
            principal::{Principal, RemoteEnd},
            proposers::{check_proposer, is_restore_by_member},
            signed_calls,
        },
        public::{answers::service_name, host_checks},
    },
    membership::{
        forming::request::FormingRequest,
        handle::Membership,
        recovery::{outdated_voter, survey},
    },
    status::dropped_folders,
};
use host::clock;

const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);
/// Bounds the memory that the leader uses for one status report.
const MAX_SIGNED_SERVICES: usize = 256;

/// The `Agent` gRPC service.
pub(crate) struct InternalService {
    backend: Backend,
    followers: OnceLock<Followers>,
    relay: OnceLock<Relay>,
}

impl InternalService {
    pub(crate) fn new(backend: Backend) -> Self {
        Self { backend, followers: OnceLock::new(), relay: OnceLock::new() }
    }

    /// This agent's [`Membership`], if the sender has the same cluster and protocol version.
    fn membership(&self, version: u32, cluster: &str) -> Result<Arc<Membership>, Status> {
        check_version(version)?;
        let membership = self
            .backend
            .handle
            .get()
            .ok_or_else(|| Status::unavailable("this agent is not in a cluster yet"))?;
        if membership.link.cluster().as_str() != cluster {
            return Err(membership.refuse_other_cluster(cluster));
        }
        Ok(membership)
    }

    fn check_is_leader(&self, membership: &Membership) -> Result<(), Status> {
        if self.backend.handle.context().leadership.is_leader() {
            Ok(())
        } else {
            Err(not_leader(membership))
        }
    }

    fn relay(&self, membership: &Membership) -> &Relay {
        let above = self.backend.handle.context().settings.cluster.relay_above;
        self.relay.get_or_init(|| {
            Relay::new(membership.link.clone(), above, self.backend.handle.context().tasks.clone())
        })
    }

    /// The relay, if this call should be forwarded to the leader.
    fn active_relay(&self, membership: &Membership, may_relay: bool) -> Option<&Relay> {
        Some(self.relay(membership))
            .filter(|relay| may_relay && !membership.link.is_leader() && relay.is_active())
    }

    /// Records a status report. Returns whether this agent is the leader; otherwise the report has
    /// no effect.
    fn record_status(&self, sighting: &SightRequest, key: Option<KeyId>) -> Result<bool, Status> {
        let host: HostId = sighting
            .host
            .parse()
            .map_err(|error: model::ids::InvalidId| Status::invalid_argument(error.to_string()))?;
        let reports: ServiceReports = serde_json::from_slice(&sighting.sightings)
            .map_err(|error| malformed("status report", &error))?;
        let clock_ms = sighting.clock_ms;
        let ahead_ms =
            if clock_ms == 0 { None } else { clock_ms.checked_signed_diff(clock::wall().0) };
        let profile = HostProfile {
            keys: key.into_iter().collect(),
            expiries: Expiries {
                certificate: Expiry::from_millis(
                    sighting.certificate_expires_ms,
                    sighting.certificate_lifetime_ms,
                ),
                ca: Expiry::from_millis(sighting.ca_expires_ms, sighting.ca_lifetime_ms),
            }
            .near(),
            site_certificates: HostProfile::bounded_certificates(&sighting.site_certificates),
            signed_services: sighting
                .signed_services
                .iter()
                .take(MAX_SIGNED_SERVICES)
                .cloned()
                .collect(),
            notify_targets: HostProfile::bounded_targets(&sighting.notify_targets),
            applied_balancers: HostProfile::bounded_balancers(&sighting.applied_balancers),
            variables: HostProfile::bounded_variables(&sighting.variables),
            silent_balancers: HostProfile::bounded_silent_balancers(&sighting.silent_balancers),
            recorded_sites: sighting.recorded_sites.clone().map(HostProfile::bounded_sites),
            site_fronts: HostProfile::bounded_silent_balancers(&sighting.site_fronts),
            ..HostProfile::new(sighting.roles.clone(), &sighting.notices, ahead_ms)
        };
        Ok(self.backend.handle.context().leadership.record_report(&host, reports, profile))
    }

    fn check_name(&self, name: &str) -> Result<(), Status> {
        let ours = &self.backend.handle.context().settings.cluster.name;
        if ours.as_str() == name {
            return Ok(());
        }
        Err(Status::permission_denied(format!(
            "this agent is configured for cluster {ours}, not {name}: list the hosts of only one cluster in inventory.tags, inventory.hosts or inventory.command"
        )))
    }

    /// The hosts in this host's inventory. Empty for a shared inventory, whose rate limit applies
    /// to all hosts together.
    async fn local_inventory(&self) -> Vec<String> {
        let inventory = &self.backend.handle.context().inventory;
        let listed = if inventory.is_shared() { None } else { inventory.list().await.ok() };
        listed.into_iter().flatten().map(|host| host.host.to_string()).collect()
    }
}

fn check_version(version: u32) -> Result<(), Status> {
    if version == VERSION {
        return Ok(());
    }
    Err(Status::failed_precondition(format!(
        "unsupported envelope version {version}; this agent supports only {VERSION}"
    )))
}

fn malformed(field: &str, error: &serde_json::Error) -> Status {
    Status::invalid_argument(format!("malformed {field}: {error}"))
}

impl Agent for InternalService {
    async fn propose(
        &self,
        request: Request<ProposeRequest>,
    ) -> Result<Response<ProposeResponse>, Status> {
        let principal = Principal::of(&request);
        let request = request.into_inner();
        let membership = self.membership(request.version, &request.cluster)?;
        let mut command: Command = serde_json::from_slice(&request.command)
            .map_err(|error| malformed("command", &error))?;

        let reporter =
            if let Mutation::Report { host, .. } = &command.mutation { Some(host) } else { None };
        // A member that relays a report has already checked its sender.
        let is_relayed = reporter.is_some()
            && !request.may_relay
            && self.relay(&membership).may_relay(&principal);
        let relayed = if is_relayed { reporter } else { None };
        check_proposer(
            &relayed.cloned().map_or_else(|| principal.clone(), Principal::Host),
            &command,
            &membership,
        )?;

        if let Some(relay) = self.active_relay(&membership, request.may_relay && reporter.is_some())
        {
            let request = ProposeRequest { may_relay: false, ..request };
            return relay.report(request).await.map_err(redirect_status);
        }
        if !membership.link.is_member() {
            return Err(not_member(&membership));
        }

        let fleet = membership.link.node().state().borrow().clone();
        let context = self.backend.handle.context();
        let mut allowed = fleet.check_proposer(&command);
        if let Principal::Host(proposer) = &principal
            && allowed.is_ok()
            && command.mutation.by().is_some()
            && !is_restore_by_member(&command.mutation, proposer, &membership)
        {
            // Only the leader checks roles. A new leader has the whole keyring once a quorum has
            // confirmed it.
            self.check_is_leader(&membership)?;
            let is_voter = membership.link.voter_hosts().contains(proposer);
            allowed = signed_calls::authorise(
                context,
                &fleet,
                proposer,
                is_voter,
                &mut command.mutation,
                request.warrant.as_ref(),
            );
        }

        let (revision, reply) = match allowed {
            Ok(()) => {
                // Drop the snapshot before waiting, or each pending call would keep a copy of the
                // fleet state alive.
                drop(fleet);
                membership
                    .link
                    .propose_locally(&command, COMMIT_TIMEOUT)
                    .await
                    .map_err(redirect_status)?
            }
            Err(refused) => (fleet.revision, Reply::Refused(refused)),
        };
        let reply =
            serde_json::to_vec(&reply).map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(ProposeResponse { revision: revision.0, reply }))
    }

    type FollowStream = Pin<Box<dyn Stream<Item = Result<FollowResponse, Status>> + Send>>;

    async fn follow(
        &self,
        request: Request<FollowRequest>,
    ) -> Result<Response<Self::FollowStream>, Status> {
        Principal::of(&request).check_is_host(&request.get_ref().host)?;
        let FollowRequest { version, cluster, host, accepts_unchanged } = request.into_inner();
        let membership = self.membership(version, &cluster)?;
        // A returning learner must not get an assignment from a log that is older than its own.
        outdated_voter::compare_logs(&membership.context, &membership.link).await;
        if !membership.link.is_member() || membership.link.is_outdated() {
            return Err(not_member(&membership));
        }
        let host: HostId = host
            .parse()
            .map_err(|error: model::ids::InvalidId| Status::invalid_argument(error.to_string()))?;
        let followers = self.followers.get_or_init(|| {
            Followers::spawn(membership.link.node().state(), &self.backend.handle.context().tasks)
        });
        Ok(Response::new(Box::pin(followers.stream(
            membership.link.clone(),
            self.relay(&membership).clone(),
            host,
            accepts_unchanged,
        ))))
    }

    /// Receives a host's status report.
    async fn sight(
        &self,
        request: Request<SightRequest>,
    ) -> Result<Response<SightResponse>, Status> {
        Principal::of(&request).check_is_host(&request.get_ref().host)?;
        let key = request.extensions().get::<RemoteEnd>().and_then(|remote| remote.auth.key());
        let sighting = request.into_inner();
        let membership = self.membership(sighting.version, &sighting.cluster)?;
        let texts = sighting
            .notices
            .iter()
            .chain(&sighting.signed_services)
            .chain(&sighting.notify_targets)
            .chain(sighting.applied_balancers.iter().flat_map(|it| [&it.service, &it.balancer]))
            .chain(sighting.silent_balancers.iter().flat_map(|it| [&it.service, &it.source]))
            .chain(
                sighting
                    .recorded_sites
                    .iter()
                    .flat_map(|it| &it.fronts)
                    .flat_map(|it| [&it.service, &it.host]),
            )
            .chain(sighting.site_fronts.iter().flat_map(|it| [&it.service, &it.source]))
            .chain(sighting.site_certificates.iter().flat_map(|site| [&site.service, &site.domain]))
            .chain([&sighting.roles, &sighting.host])
            .map(|text| text.len() + 2);
        let fits = sighting.sightings.len() + texts.sum::<usize>() <= MAX_STATUS_BYTES;

        if let Some(relay) = self.active_relay(&membership, sighting.may_relay && fits) {
            relay.enqueue(sighting);
            let leader =
                membership.link.leader().map(|leader| leader.to_string()).unwrap_or_default();
            return Ok(Response::new(SightResponse { leader: Some(leader) }));
        }
        if self.record_status(&sighting, key)? {
            Ok(Response::new(SightResponse::default()))
        } else {
            Err(not_leader(&membership))
        }
    }

    async fn relay_sightings(
        &self,
        request: Request<RelaySightingsRequest>,
    ) -> Result<Response<RelaySightingsResponse>, Status> {
        let principal = Principal::of(&request);
        let RelaySightingsRequest { version, cluster, sightings } = request.into_inner();
        let membership = self.membership(version, &cluster)?;
        if !self.relay(&membership).may_relay(&principal) {
            return Err(Status::permission_denied(format!(
                "{principal} may not relay: only members do, in a fleet with more hosts than the leader's cluster.relay_above"
            )));
        }
        self.check_is_leader(&membership)?;
        for sighting in &sightings {
            if let Err(error) = self.record_status(sighting, None) {
                tracing::debug!(
                    host = sighting.host,
                    why = error.message(),
                    "skipped an invalid status report"
                );
            }
        }
        Ok(Response::new(RelaySightingsResponse {}))
    }

    /// Returns the calling host's health in a target group.
    async fn standing(
        &self,
        request: Request<StandingRequest>,
    ) -> Result<Response<StandingResponse>, Status> {
        let request = request.into_inner();
        let membership = self.membership(request.version, &request.cluster)?;
        if let Some(relay) = self.active_relay(&membership, request.may_relay) {
            let request = StandingRequest { may_relay: false, ..request };
            return relay.forward(|mut leader| async move { leader.standing(request).await }).await;
        }
        self.check_is_leader(&membership)?;
        super::leader_queries::target_health(self.backend.handle.context(), &membership, &request)
            .await
            .map(Response::new)
    }

    /// Returns the addresses in the leader's inventory.
    async fn listed(
        &self,
        request: Request<ListedRequest>,
    ) -> Result<Response<ListedResponse>, Status> {
        let request = request.into_inner();
        let membership = self.membership(request.version, &request.cluster)?;
        if let Some(relay) = self.active_relay(&membership, request.may_relay) {
            let request = ListedRequest { may_relay: false, ..request };
            return relay.forward(|mut leader| async move { leader.listed(request).await }).await;
        }
        self.check_is_leader(&membership)?;
        super::leader_queries::inventory_addresses(self.backend.handle.context())
            .await
            .map(Response::new)
    }

    async fn dropped_folders(
        &self,
        request: Request<DroppedFoldersRequest>,
    ) -> Result<Response<DroppedFoldersResponse>, Status> {
        let request = request.into_inner();
        self.membership(request.version, &request.cluster)?;
        let service = service_name(&request.service)?;
        let state = &self.backend.handle.context().settings.agent.state_dir;
        Ok(Response::new(atomicfile::blocking(|| {
            dropped_folders::list_local(state, &service, &request)
        })))
    }

    async fn check_definition(
        &self,
        request: Request<CheckDefinitionRequest>,
    ) -> Result<Response<CheckDefinitionResponse>, Status> {
        let request = request.into_inner();
        let membership = self.membership(request.version, &request.cluster)?;
        let context = self.backend.handle.context();
        host_checks::check_local(context, &membership.link, request).await.map(Response::new)
    }

    async fn track(
        &self,
        request: Request<TrackRequest>,
    ) -> Result<Response<TrackResponse>, Status> {
        let principal = Principal::of(&request);
        let request = request.into_inner();
        let membership = self.membership(request.version, &request.cluster)?;
        if request.may_relay || !self.relay(&membership).may_relay(&principal) {
            principal.check_is_host(&request.host)?;
        }
        if let Some(relay) = self.active_relay(&membership, request.may_relay) {
            let request = TrackRequest { may_relay: false, ..request };
            return relay.forward(|mut leader| async move { leader.track(request).await }).await;
        }
        self.check_is_leader(&membership)?;
        super::leader_queries::track(&membership, &request).map(Response::new)
    }

    async fn keys(&self, request: Request<KeysRequest>) -> Result<Response<KeysResponse>, Status> {
        let (Principal::Host(caller), Some(trust)) =
            (Principal::of(&request), &self.backend.handle.context().trust)
        else {
            return Err(Status::permission_denied("key queries require TLS"));
        };
        let KeysRequest { version, cluster, question, stored_bans } = request.into_inner();
        if stored_bans {
            let answer = serde_json::to_vec(&trust.keys.book().bans_with_source())
                .map_err(|error| Status::internal(error.to_string()))?;
            return Ok(Response::new(KeysResponse { answer }));
        }

        let membership = self.membership(version, &cluster)?;
        let question =
            serde_json::from_slice(&question).map_err(|error| malformed("query", &error))?;
        let answer = trust
            .keys
            .answer(&membership.link, &caller, &question)
            .await
            .ok_or_else(|| not_leader(&membership))?;
        let answer =
            serde_json::to_vec(&answer).map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(KeysResponse { answer }))
    }

    type HostLogsStream = Pin<Box<dyn Stream<Item = Result<LogsResponse, Status>> + Send>>;

    async fn host_logs(
        &self,
        request: Request<HostLogsRequest>,
    ) -> Result<Response<Self::HostLogsStream>, Status> {
        let HostLogsRequest { version, cluster, host, request } = request.into_inner();
        let membership = self.membership(version, &cluster)?;
        if membership.link.host().as_str() != host {
            let ours = membership.link.host();
            return Err(Status::failed_precondition(format!(
                "this agent runs on {ours}, not on {host}"
            )));
        }
        Ok(Response::new(crate::grpc::public::logs::this_host(&self.backend, request)?))
    }

    async fn form(&self, request: Request<FormRequest>) -> Result<Response<FormResponse>, Status> {
        let principal = Principal::of(&request);
        let FormRequest { version, name, question, wants_list } = request.into_inner();
        check_version(version)?;
        self.check_name(&name)?;
        let query: RequestMessage =
            serde_json::from_slice(&question).map_err(|error| malformed("query", &error))?;
        principal.check_is_host(query.from.host.as_str())?;
        let (reply, answer) = oneshot::channel();
        let closed = || Status::unavailable("this agent is stopping");
        self.backend
            .requests
            .send(FormingRequest::Question(query, reply))
            .await
            .map_err(|_| closed())?;
        let answer = answer
            .await
            .map_err(|_| Status::unavailable("this agent dropped the forming request"))?;
        let answer =
            serde_json::to_vec(&answer).map_err(|error| Status::internal(error.to_string()))?;
        let listed = if wants_list { self.local_inventory().await } else { Vec::new() };
        Ok(Response::new(FormResponse { answer, listed }))
    }

    /// Describes this agent's copy of the replicated state, for a recovery.
    async fn holds(
        &self,
        request: Request<HoldsRequest>,
    ) -> Result<Response<HoldsResponse>, Status> {
        let HoldsRequest { version, cluster, name } = request.into_inner();
        check_version(version)?;
        self.check_name(&name)?;
        Ok(Response::new(survey::local_response(&*self.membership(version, &cluster)?)))
    }

    /// Receives the notice that a recovered cluster has replaced this agent's.
    async fn succeed(
        &self,
        request: Request<SucceedRequest>,
    ) -> Result<Response<SucceedResponse>, Status> {
        let SucceedRequest { version, name, succession, members } = request.into_inner();
        check_version(version)?;
        self.check_name(&name)?;
        let succession =
            serde_json::from_slice(&succession).map_err(|error| malformed("succession", &error))?;
        let members = members.iter().filter_map(|address| address.parse().ok()).collect();
        let (reply, answer) = oneshot::channel();
        let stopping = || Status::unavailable("this agent is stopping");
        let request = FormingRequest::Successor(Successor { succession, members }, Some(reply));
        self.backend.requests.send(request).await.map_err(|_| stopping())?;
        Ok(Response::new(SucceedResponse { follows: answer.await.map_err(|_| stopping())? }))
    }
}
