//! The `events` and `watch` streams. Events are numbered by revision, so a client can resume at
//! another agent.

mod sender;

use std::{sync::Arc, time::Duration};

use api::{
    Call, refusal,
    v1::{self, Cursor, Gap, events_response, watch_response::Item},
};
use model::{
    Revision, RolloutId, ServiceName,
    fleet::{Event, Fleet, Refusal},
};
use tokio::time::Instant;
use tokio_stream::StreamExt as _;
use tonic::{Request, Response, Status, Streaming};

use self::sender::{Disconnected, Sender};
use super::{
    answers::service_name,
    dispatch::{Dispatcher, Incoming},
    refusals,
    routing::{Client, Streamed},
    staleness::stale,
};
use crate::{
    context::stream_limits::Permit,
    membership::handle::Membership,
    status::{find_service, outcome},
};

/// How often a stream checks that its replica is still current.
const REPLICA_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The lifetime of a stream whose replica was stale from the start.
const STALE_STREAM_LIFETIME: Duration = Duration::from_secs(10);
/// How long to wait for this replica to see a rollout that another agent accepted. The wait is
/// short, so that the caller still has time to try another agent.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// Serves a stream locally or forwards it. Either way, the stream holds a watcher permit until it
/// ends. The `local` handler is given the permit, so that it can release it when it drops a stalled
/// reader whose connection stays open.
async fn route_stream<M, T, P, H>(
    dispatcher: &Dispatcher,
    incoming: &Incoming<M>,
    forward: impl Fn(Client, Request<M>) -> P,
    local: impl FnOnce(Arc<Membership>, Arc<Permit>) -> H,
) -> Result<Streamed<T>, Status>
where
    M: Clone,
    T: Send + 'static,
    P: Future<Output = Result<Response<Streaming<T>>, Status>>,
    H: Future<Output = Result<Streamed<T>, Status>>,
{
    let permit = Arc::new(dispatcher.context().stream_limits.watcher()?);
    let forward = |member, request| {
        let response = forward(member, request);
        let permit = permit.clone();
        async move {
            let stream = response.await?.into_inner().map(move |item| {
                let _permit = &permit;
                item
            });
            Ok::<Streamed<T>, Status>(Box::pin(stream))
        }
    };
    let local_permit = permit.clone();
    dispatcher.route(incoming, forward, |membership, _| local(membership, local_permit)).await
}

pub(crate) async fn events(
    dispatcher: &Dispatcher,
    incoming: Incoming<v1::EventsRequest>,
) -> Result<Streamed<v1::EventsResponse>, Status> {
    let forward = async |mut member: Client, request| member.events(request).await;
    route_stream(dispatcher, &incoming, forward, async |membership, permit| {
        local_events(membership, permit, &incoming.message)
    })
    .await
}

fn local_events(
    membership: Arc<Membership>,
    permit: Arc<Permit>,
    request: &v1::EventsRequest,
) -> Result<Streamed<v1::EventsResponse>, Status> {
    let service = api::service(request.service.as_deref())?;
    if let Some(service) = &service {
        let fleet = membership.link.node().state().borrow().clone();
        let has_events = fleet.events.iter().any(|event| event.service.as_ref() == Some(service));
        if !has_events {
            // A service that no host declares may still have past events.
            find_service(&fleet, service)?;
        }
    }

    let (sender, stream) = Sender::stream();
    let from = request.after.unwrap_or_default();
    let resumed = request.after.is_some();
    let follow = request.follow;
    let with_system = request.with_system;
    let is_wanted = move |event: &Event| match &service {
        Some(_) => event.service == service,
        None => with_system || !event.service.as_ref().is_some_and(ServiceName::is_system),
    };
    tokio::spawn(async move {
        // Ends when the client disconnects or, without `follow`, has all past events.
        let _ = send_events(&membership, is_wanted, from, resumed, follow, &sender).await;
        drop(permit);
    });
    Ok(stream)
}

async fn send_events(
    membership: &Membership,
    is_wanted: impl Fn(&Event) -> bool,
    mut cursor: Cursor,
    resumed: bool,
    follow: bool,
    sender: &Sender<v1::EventsResponse>,
) -> Result<(), Disconnected> {
    let mut state = membership.link.node().state();
    let mut resumed = resumed;
    let replica = Replica::of(membership);
    let mut checks = tokio::time::interval(REPLICA_CHECK_INTERVAL);

    loop {
        let NewEvents { gap, events, revision } =
            NewEvents::since(&state.borrow_and_update(), cursor);
        let gap = gap.filter(|_| resumed);
        // From here on the stream must be complete, so a reader that falls behind is sent a gap.
        resumed = true;
        for event in events {
            if let Some(gap) = gap_before(&event, gap) {
                sender
                    .send(v1::EventsResponse { item: Some(events_response::Item::Gap(gap)) })
                    .await?;
            }
            cursor = cursor_of(&event);
            if is_wanted(&event) {
                let item = Some(events_response::Item::Event((&*event).into()));
                sender.send(v1::EventsResponse { item }).await?;
            }
        }
        cursor = cursor.max(Cursor::end_of(revision));

        if !follow {
            return Ok(());
        }
        tokio::select! {
            () = sender.closed() => return Err(Disconnected),
            changed = state.changed() => if changed.is_err() { return Ok(()) },
            _ = checks.tick() => if replica.is_outdated(membership) { return sender.fail_outdated().await },
        }
    }
}

/// The replica that a stream reads from. If it was current at the start, the stream ends when the
/// cluster drops this agent or loses its majority. If it was already stale, the stream ends after a
/// while. The client then reconnects, and is routed to the best available replica.
struct Replica {
    was_current: bool,
    started: Instant,
}

impl Replica {
    fn of(membership: &Membership) -> Self {
        Self { was_current: membership.link.is_member(), started: Instant::now() }
    }

    fn is_outdated(&self, membership: &Membership) -> bool {
        !membership.link.is_member()
            && (self.was_current || self.started.elapsed() > STALE_STREAM_LIFETIME)
    }
}

/// The events after a cursor. They are copied out of the state before sending: keeping the state
/// for a slow reader would make the next change copy it, and would keep that copy alive.
struct NewEvents {
    gap: Option<Gap>,
    events: Vec<Arc<Event>>,
    revision: Revision,
}

impl NewEvents {
    fn since(fleet: &Fleet, cursor: Cursor) -> Self {
        // Search from the end, because there are usually only a few new events.
        let mut events: Vec<_> = fleet
            .events
            .iter()
            .rev()
            .take_while(|event| cursor < cursor_of(event))
            .cloned()
            .collect();
        events.reverse();
        Self { gap: gap(fleet, cursor), events, revision: fleet.revision }
    }
}

fn cursor_of(event: &Event) -> Cursor {
    Cursor { revision: event.revision.0, index: event.index }
}

fn gap(fleet: &Fleet, cursor: Cursor) -> Option<Gap> {
    if cursor.revision >= fleet.last_evicted.0 {
        return None;
    }
    Some(Gap { resumes_at: Some(cursor_of(fleet.first_recent_event()?)) })
}

/// The gap follows the older decisions, so that the stream is complete after it.
fn gap_before(event: &Event, gap: Option<Gap>) -> Option<Gap> {
    gap.filter(|gap| gap.resumes_at == Some(cursor_of(event)))
}

pub(crate) async fn watch(
    dispatcher: &Dispatcher,
    incoming: Incoming<v1::WatchRequest>,
) -> Result<Streamed<v1::WatchResponse>, Status> {
    let forward = async |mut member: Client, request| member.watch(request).await;
    route_stream(dispatcher, &incoming, forward, async |membership, permit| {
        local_watch(dispatcher, membership, permit, &incoming.message).await
    })
    .await
}

async fn local_watch(
    dispatcher: &Dispatcher,
    membership: Arc<Membership>,
    permit: Arc<Permit>,
    request: &v1::WatchRequest,
) -> Result<Streamed<v1::WatchResponse>, Status> {
    let service = service_name(&request.service)?;
    let rollout =
        find_rollout(dispatcher, &membership, &service, request.rollout.map(RolloutId)).await?;
    let (sender, stream) = Sender::stream();
    let before = Cursor::end_of(Revision(rollout.0.saturating_sub(1)));
    let from = request.after.unwrap_or(before);
    let services = outcome::services(&membership.link.node().state().borrow(), &service, rollout);
    let watcher = Watcher {
        dispatcher: dispatcher.clone(),
        membership,
        services,
        rollout,
        is_brief: request.brief,
        sender,
    };
    tokio::spawn(async move {
        // Ends when the client disconnects or has received the outcome.
        let _ = watcher.run(from).await;
        drop(permit);
    });
    Ok(stream)
}

/// Finds rollout `id`. Without an id, finds the active or last rollout, skipping a rollback that
/// this rollout caused. The replica catches up first, so that a push or abort that another agent
/// has just accepted is not missed.
async fn find_rollout(
    dispatcher: &Dispatcher,
    membership: &Membership,
    service: &ServiceName,
    id: Option<RolloutId>,
) -> Result<RolloutId, Status> {
    let mut state = membership.link.node().state();
    let newest = dispatcher.own_status(Some(service.to_string())).await;
    let has_leader = newest.as_ref().is_ok_and(|newest| !newest.stale);
    let required = match (id, newest) {
        // The leader knows every rollout that was accepted before the query.
        (_, Ok(newest)) if has_leader => newest.revision,
        // A rollout's id is the revision that created it. If a later revision is known, wait for
        // that one, because it may have changed the rollout.
        (Some(id), newest) => newest.map_or(id.0, |newest| newest.revision.max(id.0)),
        (None, newest) => newest?.revision,
    };

    let _ = tokio::time::timeout(
        CATCH_UP_TIMEOUT,
        state.wait_for(|fleet| required <= fleet.revision.0),
    )
    .await;
    let fleet = state.borrow().clone();
    // A lagging replica would report a new rollout as missing, or return an earlier one's outcome.
    // Without a leader, the replica's last rollout is the best available.
    let would_mislead = id.map_or(has_leader, |id| has_leader || fleet.revision.0 < id.0);
    if fleet.revision.0 < required && would_mislead {
        let stale = if has_leader { None } else { Some(stale(membership).await) };
        return Err(refusals::behind(fleet.revision, Revision(required), stale.as_ref()));
    }

    let record = find_service(&fleet, service)?;
    let found = match id {
        Some(id) => record.rollouts().get(&id).map(|rollout| rollout.id),
        None => record.default_rollout(),
    };
    found.ok_or_else(|| match id {
        Some(id) => refusals::no_such_rollout(service, id),
        None => refusal::refused_for_service(service, &Refusal::NoRollout),
    })
}

struct Watcher {
    dispatcher: Dispatcher,
    membership: Arc<Membership>,
    /// A joint push has several services, in the order given.
    services: Vec<ServiceName>,
    rollout: RolloutId,
    is_brief: bool,
    sender: Sender<v1::WatchResponse>,
}

impl Watcher {
    async fn run(&self, mut cursor: Cursor) -> Result<(), Disconnected> {
        let mut state = self.membership.link.node().state();
        let is_joint = self.services.len() > 1;
        let only = if is_joint { None } else { self.services.first() };
        let dispatcher = self.dispatcher.clone();
        let request =
            v1::StatusRequest { service: only.map(ToString::to_string), brief: self.is_brief };
        let query = request.clone();
        let fetch = move || {
            let dispatcher = dispatcher.clone();
            let call = dispatcher.internal_call(Call::Status, query.clone());
            async move { dispatcher.query_status(call).await }
        };
        let mut statuses = self.dispatcher.backend().status_cache.subscribe(
            &self.membership,
            &self.dispatcher.backend().handle.context().tasks,
            request,
            fetch,
        );

        if is_joint {
            // The client must know the services before their events arrive.
            let revision = state.borrow().revision;
            self.send_status(statuses.latest(revision).await).await?;
        }
        let mut checks = tokio::time::interval(REPLICA_CHECK_INTERVAL);
        let replica = Replica::of(&self.membership);

        loop {
            let (NewEvents { gap, events, revision }, ended) = {
                let fleet = state.borrow_and_update();
                (
                    NewEvents::since(&fleet, cursor),
                    outcome::combined(&fleet, &self.services, self.rollout),
                )
            };
            let was_gap = gap.is_some();
            for event in events {
                if let Some(gap) = gap_before(&event, gap) {
                    self.send(Item::Gap(gap)).await?;
                }
                cursor = cursor_of(&event);
                if event.service.as_ref().is_some_and(|service| self.services.contains(service)) {
                    self.send(Item::Event((&*event).into())).await?;
                }
            }
            cursor = cursor.max(Cursor::end_of(revision));

            if was_gap || ended.is_some() {
                let latest = statuses.latest(revision).await;
                self.send_status(latest).await?;
            }
            if let Some(ended) = ended {
                return self.send(Item::Ended(ended)).await;
            }
            tokio::select! {
                () = self.sender.closed() => return Err(Disconnected),
                changed = state.changed() => if changed.is_err() { return Ok(()) },
                status = statuses.next(Revision(cursor.revision)) => self.send_status(Some(status)).await?,
                _ = checks.tick() => if replica.is_outdated(&self.membership) { return self.sender.fail_outdated().await },
            }
        }
    }

    async fn send_status(
        &self,
        status: Option<Arc<v1::StatusResponse>>,
    ) -> Result<(), Disconnected> {
        let Some(status) = status else { return Ok(()) };
        let snapshot = || {
            let services =
                self.services.iter().filter_map(|name| status.service(name.as_str()).cloned());
            let (mut system, services): (Vec<_>, Vec<_>) =
                services.partition(v1::ServiceStatus::is_system);
            // `Picture` is the API's name for a status snapshot.
            Item::Picture(v1::StatusResponse {
                services,
                system: system.pop(),
                ..(*status).clone()
            })
        };
        self.sender.send_when_empty(|| v1::WatchResponse { item: Some(snapshot()) }).await
    }

    async fn send(&self, item: Item) -> Result<(), Disconnected> {
        self.sender.send(v1::WatchResponse { item: Some(item) }).await
    }
}
