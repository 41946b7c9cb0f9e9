//! Resolves the source of a push to a release, and checks that a host declares the service.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use api::{Call, Push, refusal, v1};
use dirstore::Archive;
use host::store::{HostStore, sources};
use model::{Release, ReleaseId, RolloutId, ServiceName, fleet::Refusal};
use ports::ReleaseStore as _;
use tonic::Status;

use super::dispatch::{Dispatcher, Incoming};
use crate::{distribution::refusal::not_a_release, membership::handle::Membership};

/// How long to wait for an archive before reporting progress to the caller.
const FETCH_WAIT: Duration = Duration::from_secs(1);
/// A caller polls its fetch every second. The polls get one audit line per interval.
const AUDIT_INTERVAL: Duration = Duration::from_secs(60);
/// How many other hosts a refusal suggests.
const MAX_SUGGESTED_HOSTS: usize = 3;

/// The recently audited pairs of caller and source.
#[derive(Debug, Clone, Default)]
pub(crate) struct RecentFetches(Arc<Mutex<HashMap<(String, String), Instant>>>);

impl RecentFetches {
    fn is_new(&self, caller: String, source: String) -> bool {
        let mut recent = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        recent.retain(|_, at| at.elapsed() < AUDIT_INTERVAL);
        let before = recent.len();
        recent.entry((caller, source)).or_insert_with(Instant::now);
        before < recent.len()
    }
}

impl Dispatcher {
    pub(crate) async fn resolve_release<M>(
        &self,
        incoming: &Incoming<M>,
        push: &Push,
    ) -> Result<Release, Status> {
        incoming.audit.set_source(&push.source);
        check_declared(&*self.membership()?, push)?;
        if let Some(release) = self.find_in_history(&push.service, &push.source).await? {
            for other in &push.options.also {
                if self.find_in_history(other, &push.source).await?.is_none() {
                    let text = format!("{} is not in the history of {other}", release.id);
                    return Err(refusal::rejected(
                        text,
                        Some("push the release's directory, file or store path"),
                    ));
                }
            }
            return Ok(release);
        }
        self.check_source(incoming, push)?;
        if let Some(id) = ReleaseId::from_upload_source(&push.source) {
            for other in &push.options.also {
                self.resolve_upload(other, id.clone()).await?;
            }
            return self.resolve_upload(&push.service, id).await;
        }
        self.store_for(&push.service)?
            .resolve(&push.source)
            .await
            .map_err(|error| not_a_release(&error))
    }

    /// Fetches an archive, and reports the progress.
    pub(crate) async fn prefetch(
        &self,
        incoming: Incoming<v1::FetchRequest>,
    ) -> Result<v1::FetchResponse, Status> {
        let v1::FetchRequest { service, source } = incoming.message.clone();
        let push = Push::try_from(v1::PushRequest { service, source, ..Default::default() })?;
        incoming.audit.set_source(&push.source);
        check_declared(&*self.membership()?, &push)?;
        self.check_source(&incoming, &push)?;
        let progress = self.store_for(&push.service)?.prepare(&push.source, FETCH_WAIT).await;
        let progress = progress.map_err(|error| not_a_release(&error))?;
        match progress {
            Some(_) if self.fetches.is_new(incoming.caller.to_string(), push.source) => {
                incoming.audit.announce();
            }
            Some(_) => incoming.audit.mark_repeat(),
            None => (),
        }
        let fetched = progress
            .map(|progress| v1::Fetched { bytes_done: progress.bytes_done, bytes: progress.bytes });
        Ok(v1::FetchResponse { fetched })
    }

    /// The store that resolves a service's sources. Fails for a system release if this agent has no
    /// `[system]` table, and then suggests hosts that have one.
    fn store_for(&self, service: &ServiceName) -> Result<&HostStore, Status> {
        if let Ok(store) = self.context().store.of(service) {
            return Ok(store);
        }
        let fleet = self.membership()?.link.node().state().borrow().clone();
        let hosts = fleet
            .hosts_declaring(service)
            .filter_map(|(host, _)| Some(format!("{host} ({})", fleet.hosts.get(host)?.address)));
        let hosts: Vec<String> = hosts.take(MAX_SUGGESTED_HOSTS).collect();
        let hint = if hosts.is_empty() {
            "add [system] to the hosts' configuration, and restart their agents".to_owned()
        } else {
            format!("push with --agent through a host that has it: {}", hosts.join(", "))
        };
        let text = format!(
            "{} cannot read a system release, because it has no [system]",
            self.context().settings.agent.host
        );
        Err(refusal::rejected(text, Some(&hint)))
    }

    pub(super) fn check_source<M>(
        &self,
        incoming: &Incoming<M>,
        push: &Push,
    ) -> Result<(), Status> {
        let settings = self.context().configuration.settings();
        push.services()
            .try_for_each(|service| {
                sources::check(&settings, service, &push.source, incoming.is_limited())
            })
            .map_err(|error| not_a_release(&error))
    }

    /// Looks up a release id among the service's past rollouts. This lets a release be pushed again
    /// after its source has changed or gone.
    async fn find_in_history(
        &self,
        service: &ServiceName,
        source: &str,
    ) -> Result<Option<Release>, Status> {
        if source.contains('/') {
            return Ok(None);
        }
        let request = v1::HistoryRequest { service: service.to_string(), limit: 0, brief: true };
        let history = self.query_history(self.internal_call(Call::History, request)).await?;
        let mut targets = history.rollouts.into_iter().filter_map(|rollout| rollout.target);
        Ok(targets.find(|target| target.id == source).map(Release::try_from).transpose()?)
    }
}

/// Fails if the push of an archive joins an existing rollout of the same release, and a host cannot
/// fetch that rollout's source. Call this only if the new archive is not distributed from host to
/// host: the rollout then keeps using its original source, so the push would not help.
pub(crate) fn check_joined(
    membership: &Membership,
    service: &ServiceName,
    rollout: RolloutId,
    release: &Release,
) -> Result<(), Status> {
    let fleet = membership.link.node().state().borrow().clone();
    let joined = fleet.services.get(service).and_then(|known| known.rollouts().get(&rollout));
    let source = joined.and_then(|joined| Some(&joined.target.as_ref()?.source));
    let source =
        source.filter(|source| **source != release.source && Archive::is_url(&release.source));
    let failure = fleet
        .hosts_declaring(service)
        .filter_map(|(host, host_service)| {
            Some((host, host_service.staging_errors.get(&release.id)?))
        })
        .find(|(_, why)| model::signature::shortfall(why).is_none());
    let (Some(source), Some((host, why))) = (source, failure) else { return Ok(()) };
    let text = format!(
        "{rollout} is already deploying this release from {source}, and {host} cannot fetch it: {why}"
    );
    let hint = if joined.is_some_and(|joined| joined.is_protected()) {
        "make that source available again, or push a fix".to_owned()
    } else {
        format!("run `deployinator abort --service {service}`, then push the archive again")
    };
    Err(refusal::rejected(text, Some(&hint)))
}

/// Fails early, before a large directory is hashed for a service that no host declares.
pub(super) fn check_declared(membership: &Membership, push: &Push) -> Result<(), Status> {
    let fleet = membership.link.node().state().borrow().clone();
    let is_known = membership.link.is_member() && !fleet.services.is_empty();
    let Some(service) =
        push.services().find(|service| is_known && fleet.hosts_declaring(service).next().is_none())
    else {
        return Ok(());
    };
    let declared = fleet
        .listed_services()
        .map(|(name, _)| name)
        .filter(|name| !name.is_system())
        .cloned()
        .collect();
    Err(refusal::refused(&Refusal::UnknownService { service: service.clone(), declared }))
}
