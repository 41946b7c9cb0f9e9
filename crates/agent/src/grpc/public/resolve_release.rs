//! Which release a push is for, and whether anybody wants it.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use api::{Call, Push, refusal, v1};
use directory::Archive;
use model::{Release, RolloutId, ServiceName, fleet::Refusal};
use ports::ReleaseStore as _;
use tonic::Status;

use super::{
    dispatch::{Asked, Dispatcher},
    refusals,
};
use crate::context::Membership;
use host::store::sources;

/// Longest wait for an archive before its caller is told how far it is.
const FETCH: Duration = Duration::from_secs(1);
/// A caller asks each second how far its fetch is. That gets one audit line in this time.
const AUDIT_INTERVAL: Duration = Duration::from_secs(60);

/// The callers and sources that were audited lately.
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
    /// The release that a push is for.
    pub(crate) async fn named<M>(&self, asked: &Asked<M>, push: &Push) -> Result<Release, Status> {
        asked.audit.reads(&push.source);
        check_declared(&*self.membership()?, push)?;
        if let Some(release) = self.known(&push.service, &push.source).await? {
            return Ok(release);
        }
        self.check_source(asked, push)?;
        self.context().store.resolve(&push.source).await.map_err(|error| refusals::not_a_release(&error))
    }

    /// Fetches an archive, and says how far that is.
    pub(crate) async fn prefetch(&self, asked: Asked<v1::FetchRequest>) -> Result<v1::FetchResponse, Status> {
        let v1::FetchRequest { service, source } = asked.message.clone();
        let push = Push::try_from(v1::PushRequest { service, source, ..Default::default() })?;
        asked.audit.reads(&push.source);
        check_declared(&*self.membership()?, &push)?;
        self.check_source(&asked, &push)?;
        let so_far = self.context().store.prepare(&push.source, FETCH).await;
        let so_far = so_far.map_err(|error| refusals::not_a_release(&error))?;
        match so_far {
            Some(_) if self.fetches.is_new(asked.caller.to_string(), push.source) => asked.audit.announce(),
            Some(_) => asked.audit.repeats(),
            None => (),
        }
        let fetched = so_far.map(|so_far| v1::Fetched { bytes_done: so_far.bytes_done, bytes: so_far.bytes });
        Ok(v1::FetchResponse { fetched })
    }

    fn check_source<M>(&self, asked: &Asked<M>, push: &Push) -> Result<(), Status> {
        sources::check(
            &self.context().configuration.settings(),
            &push.service,
            &push.source,
            asked.is_limited(),
        )
        .map_err(|error| refusals::not_a_release(&error))
    }

    /// The release that a push names by its id, if the service has had a rollout to it: it may be wanted back when what it was made of is
    /// gone, or has changed.
    async fn known(&self, service: &ServiceName, source: &str) -> Result<Option<Release>, Status> {
        if source.contains('/') {
            return Ok(None);
        }
        let request = v1::HistoryRequest { service: service.to_string(), limit: 0 };
        let history = self.ask_history(self.own(Call::History, request)).await?;
        let mut targets = history.rollouts.into_iter().filter_map(|rollout| rollout.target);
        Ok(targets.find(|target| target.id == source).map(Release::try_from).transpose()?)
    }
}

/// A rollout that is joined goes on to fetch the release from where it was pushed first. Whoever has made an archive because some host
/// cannot is to know that.
pub(crate) fn check_joined(
    membership: &Membership,
    service: &ServiceName,
    rollout: RolloutId,
    release: &Release,
) -> Result<(), Status> {
    let fleet = membership.link.node().state().borrow().clone();
    let joined = fleet.services.get(service).and_then(|known| known.rollouts.get(&rollout));
    let source = joined.and_then(|joined| Some(&joined.target.as_ref()?.source));
    let source = source.filter(|source| **source != release.source && Archive::is_named(&release.source));
    let trouble = fleet
        .declaring(service)
        .filter_map(|(host, here)| Some((host, here.stage_trouble.get(&release.id)?)))
        .find(|(_, why)| model::signature::shortfall(why).is_none());
    let (Some(source), Some((host, why))) = (source, trouble) else { return Ok(()) };
    let text = format!("{rollout} is to bring this release from {source}, and {host} does not get it: {why}");
    let next = format!("`deployinator abort --service {service}`, and push the archive again");
    Err(refusal::rejected(text, Some(&next)))
}

/// Says no early, before a large directory is hashed for a service that nobody has.
fn check_declared(membership: &Membership, push: &Push) -> Result<(), Status> {
    let fleet = membership.link.node().state().borrow().clone();
    if !membership.link.is_member()
        || fleet.services.is_empty()
        || fleet.declaring(&push.service).next().is_some()
    {
        return Ok(());
    }
    let declared = fleet.services.keys().cloned().collect();
    Err(refusal::refused(&Refusal::UnknownService { service: push.service.clone(), declared }))
}
