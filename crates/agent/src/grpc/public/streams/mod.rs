//! Streams of events. They are numbered by revision, so that a client goes on at another agent where it was.

mod advice;
mod sender;

use std::{sync::Arc, time::Duration};

use api::{
    failed, refusal,
    v1::{self, Cursor, Ended, Gap, events_response, watch_response::Item},
    write_outcome,
};
use model::{
    HostId, Revision, RolloutId, ServiceName,
    fleet::{Availability, HostService, Outcome, PhaseKind},
    fleet::{EXIT_HALTED, Event, Fleet, Refusal, Rollout, RolloutKind, RolloutPhase},
    planner::Hold,
};
use tokio::time::Instant;
use tokio_stream::StreamExt as _;
use tonic::{Request, Response, Status, Streaming};

use self::sender::{Gone, Sender};
use super::{
    answers::{known, name},
    dispatch::{Asked, Dispatcher},
    refusals,
    routing::{Client, Streamed},
    staleness::stale,
};
use crate::{context::Membership, grpc::listener::stream_limits::Place};

/// Time between two looks at whether the replica is still a good one.
const LOOK: Duration = Duration::from_millis(500);
/// How long a stream lasts that was read from an old replica from its beginning.
const OLD_FOR: Duration = Duration::from_secs(10);
/// Longest wait for this replica to see a rollout that another one has accepted. The caller is left time to ask elsewhere.
const CATCH_UP: Duration = Duration::from_secs(2);

/// A stream takes a place here until it ends, also one that is passed on. `here` keeps its place itself: a reader that is let go gives it back, though
/// its connection lasts.
async fn answered<M, T, P, H>(
    door: &Dispatcher,
    asked: &Asked<M>,
    pass: impl Fn(Client, Request<M>) -> P,
    here: impl FnOnce(Arc<Membership>, Arc<Place>) -> H,
) -> Result<Streamed<T>, Status>
where
    M: Clone,
    T: Send + 'static,
    P: Future<Output = Result<Response<Streaming<T>>, Status>>,
    H: Future<Output = Result<Streamed<T>, Status>>,
{
    let place = Arc::new(door.context().stream_limits.watcher()?);
    let pass = |member, request| {
        let (passed, place) = (pass(member, request), place.clone());
        async move {
            let stream = passed.await?.into_inner().map(move |item| {
                let _kept = &place;
                item
            });
            Ok::<Streamed<T>, Status>(Box::pin(stream))
        }
    };
    let kept = place.clone();
    door.answer(asked, pass, |membership, _| here(membership, kept)).await
}

pub(crate) async fn events(
    door: &Dispatcher,
    asked: Asked<v1::EventsRequest>,
) -> Result<Streamed<v1::EventsResponse>, Status> {
    let pass = async |mut member: Client, request| member.events(request).await;
    answered(door, &asked, pass, async |membership, place| events_here(membership, place, &asked.message))
        .await
}

fn events_here(
    membership: Arc<Membership>,
    place: Arc<Place>,
    request: &v1::EventsRequest,
) -> Result<Streamed<v1::EventsResponse>, Status> {
    let service = api::service(request.service.as_deref())?;
    if let Some(service) = &service {
        let fleet = membership.link.node().state().borrow().clone();
        let named = fleet.events.iter().any(|event| event.service.as_ref() == Some(service));
        if !named {
            // What nobody declares any more may still have had its day.
            known(&fleet, service)?;
        }
    }
    let (sender, stream) = Sender::stream();
    let from = request.after.unwrap_or_default();
    let (resumed, follow) = (request.after.is_some(), request.follow);
    tokio::spawn(async move {
        // The reader has gone, or wanted only what there was.
        let _ = send_events(&membership, service, from, resumed, follow, &sender).await;
        drop(place);
    });
    Ok(stream)
}

async fn send_events(
    membership: &Membership,
    service: Option<ServiceName>,
    mut place: Cursor,
    resumed: bool,
    follow: bool,
    to: &Sender<v1::EventsResponse>,
) -> Result<(), Gone> {
    let mut state = membership.link.node().state();
    let mut resumed = resumed;
    let replica = Replica::of(membership);
    let mut looks = tokio::time::interval(LOOK);
    loop {
        let News { gap, events, revision } = News::since(&state.borrow_and_update(), place);
        if let Some(gap) = gap.filter(|_| resumed) {
            to.send(v1::EventsResponse { item: Some(events_response::Item::Gap(gap)) }).await?;
        }
        // From now on the stream is complete, and a reader so slow that it falls behind is told.
        resumed = true;
        for event in events {
            place = at(&event);
            if service.is_none() || event.service == service {
                let item = Some(events_response::Item::Event((&*event).into()));
                to.send(v1::EventsResponse { item }).await?;
            }
        }
        place = place.max(Cursor::end_of(revision));
        if !follow {
            return Ok(());
        }
        tokio::select! {
            () = to.closed() => return Err(Gone),
            changed = state.changed() => if changed.is_err() { return Ok(()) },
            _ = looks.tick() => if replica.has_aged(membership) { return to.lost().await },
        }
    }
}

/// The replica that a stream is read from. One that was good when the stream began ends the stream when its group goes on without it, or
/// has no majority; one that was old already does so after a while. Whoever reads asks again, and is sent to the best there is then.
struct Replica {
    was_good: bool,
    began: Instant,
}

impl Replica {
    fn of(membership: &Membership) -> Self {
        Self { was_good: membership.link.is_member(), began: Instant::now() }
    }

    fn has_aged(&self, membership: &Membership) -> bool {
        !membership.link.is_member() && (self.was_good || OLD_FOR < self.began.elapsed())
    }
}

/// What has happened since somewhere. Taken out of the state before any of it is sent: whoever keeps a state while a reader takes its time
/// makes the next change copy it, and keeps the copy.
struct News {
    gap: Option<Gap>,
    events: Vec<Arc<Event>>,
    revision: Revision,
}

impl News {
    fn since(fleet: &Fleet, place: Cursor) -> Self {
        // The last ones are looked at first: as a rule there are only a few.
        let mut events: Vec<_> =
            fleet.events.iter().rev().take_while(|event| place < at(event)).cloned().collect();
        events.reverse();
        Self { gap: gap(fleet, place), events, revision: fleet.revision }
    }
}

fn at(event: &Event) -> Cursor {
    Cursor { revision: event.revision.0, index: event.index }
}

fn gap(fleet: &Fleet, place: Cursor) -> Option<Gap> {
    let lost = place.revision < fleet.forgotten.0;
    let first = fleet.events.front().filter(|_| lost)?;
    Some(Gap { resumes_at: Some(at(first)) })
}

pub(crate) async fn watch(
    door: &Dispatcher,
    asked: Asked<v1::WatchRequest>,
) -> Result<Streamed<v1::WatchResponse>, Status> {
    let pass = async |mut member: Client, request| member.watch(request).await;
    answered(door, &asked, pass, async |membership, place| {
        watch_here(door, membership, place, &asked.message).await
    })
    .await
}

async fn watch_here(
    door: &Dispatcher,
    membership: Arc<Membership>,
    place: Arc<Place>,
    request: &v1::WatchRequest,
) -> Result<Streamed<v1::WatchResponse>, Status> {
    let service = name(&request.service)?;
    let rollout = find(door, &membership, &service, request.rollout.map(RolloutId)).await?;
    let (sender, stream) = Sender::stream();
    let before = Cursor::end_of(Revision(rollout.0.saturating_sub(1)));
    let from = request.after.unwrap_or(before);
    let watcher = Watcher { door: door.clone(), membership, service, rollout, to: sender };
    tokio::spawn(async move {
        // The reader has gone, or was told the end.
        let _ = watcher.run(from).await;
        drop(place);
    });
    Ok(stream)
}

/// The rollout that was asked for; else the one under way, or the last, and not the roll back that it caused. This replica first sees all
/// that was there when it was asked: a push or an abort that another agent has just accepted must not be overlooked.
async fn find(
    door: &Dispatcher,
    membership: &Membership,
    service: &ServiceName,
    asked: Option<RolloutId>,
) -> Result<RolloutId, Status> {
    let mut state = membership.link.node().state();
    let newest = door.own_status(service.to_string()).await;
    let is_led = newest.as_ref().is_ok_and(|newest| !newest.stale);
    let seen_by = match (asked, newest) {
        // The leader knows of every rollout that was accepted before it was asked.
        (_, Ok(newest)) if is_led => newest.revision,
        // A rollout is named by the entry that made it; what was done about it since counts too.
        (Some(asked), newest) => newest.map_or(asked.0, |newest| newest.revision.max(asked.0)),
        (None, newest) => newest?.revision,
    };
    let _ = tokio::time::timeout(CATCH_UP, state.wait_for(|fleet| seen_by <= fleet.revision.0)).await;
    let fleet = state.borrow().clone();
    // It would deny a rollout that it has yet to see, or tell how an earlier one ended. Without a leader its last one is the best there is.
    let misleads = asked.map_or(is_led, |asked| is_led || fleet.revision.0 < asked.0);
    if fleet.revision.0 < seen_by && misleads {
        let stale = if is_led { None } else { Some(stale(membership).await) };
        return Err(refusals::behind(fleet.revision, Revision(seen_by), stale.as_ref()));
    }
    let known = known(&fleet, service)?;
    let found = match asked {
        Some(asked) => known.rollouts.get(&asked).map(|rollout| rollout.id),
        None => known.meant(),
    };
    found.ok_or_else(|| match asked {
        Some(asked) => refusals::no_such_rollout(service, asked),
        None => refusal::refused_of(service, &Refusal::NoRollout),
    })
}

struct Watcher {
    door: Dispatcher,
    membership: Arc<Membership>,
    service: ServiceName,
    rollout: RolloutId,
    to: Sender<v1::WatchResponse>,
}

impl Watcher {
    async fn run(&self, mut place: Cursor) -> Result<(), Gone> {
        let mut state = self.membership.link.node().state();
        let (door, service) = (self.door.clone(), self.service.to_string());
        let ask = move || {
            let (door, service) = (door.clone(), service.clone());
            async move { door.own_status(service).await }
        };
        let mut view = self.door.backend().status_cache.of(&self.membership, &self.service, ask);
        let mut looks = tokio::time::interval(LOOK);
        let replica = Replica::of(&self.membership);
        loop {
            let (News { gap, events, revision }, ended) = {
                let fleet = state.borrow_and_update();
                (News::since(&fleet, place), self.ended(&fleet))
            };
            let was_gap = gap.is_some();
            if let Some(gap) = gap {
                self.send(Item::Gap(gap)).await?;
            }
            for event in events {
                place = at(&event);
                if event.service.as_ref() == Some(&self.service) {
                    self.send(Item::Event((&*event).into())).await?;
                }
            }
            place = place.max(Cursor::end_of(revision));
            if was_gap || ended.is_some() {
                let latest = view.latest(revision).await;
                self.picture(latest).await?;
            }
            if let Some(ended) = ended {
                return self.send(Item::Ended(ended)).await;
            }
            tokio::select! {
                () = self.to.closed() => return Err(Gone),
                changed = state.changed() => if changed.is_err() { return Ok(()) },
                picture = view.next(Revision(place.revision)) => self.picture(Some(picture)).await?,
                _ = looks.tick() => if replica.has_aged(&self.membership) { return self.to.lost().await },
            }
        }
    }

    async fn picture(&self, picture: Option<Arc<v1::StatusResponse>>) -> Result<(), Gone> {
        let Some(picture) = picture else { return Ok(()) };
        self.to.send_alone(|| v1::WatchResponse { item: Some(Item::Picture((*picture).clone())) }).await
    }

    async fn send(&self, item: Item) -> Result<(), Gone> {
        self.to.send(v1::WatchResponse { item: Some(item) }).await
    }

    /// How the rollout ended, the roll back that it caused included; or that it is halted until an operator decides.
    fn ended(&self, fleet: &Fleet) -> Option<Ended> {
        let rollouts = &fleet.services.get(&self.service)?.rollouts;
        let rollout = rollouts.get(&self.rollout)?;
        let caused = |other: &&Arc<Rollout>| matches!(other.kind, RolloutKind::RollbackOf { rollout, .. } if rollout == self.rollout);
        let rollback = rollouts.values().find(caused);
        // A rollout that fails without a roll back, such as a restart, ends before its hosts have found their way back.
        let changes = fleet
            .declaring(&self.service)
            .filter_map(|(host, here)| Some((host, here, here.change.as_ref()?)));
        let is_failed = rollout.outcome() == Some(&Outcome::Failed) && rollback.is_none();
        let (stuck, returning): (Vec<_>, Vec<_>) = changes
            .filter(|(_, _, change)| is_failed && change.purpose.rollout() == Some(self.rollout))
            .partition(|(_, here, change)| {
                change.phase == PhaseKind::Stuck || here.availability == Availability::Unknown
            });
        let (outcome, exit_code, reason, next) = match &rollout.phase {
            _ if !returning.is_empty() => return None,
            _ if !stuck.is_empty() => {
                let why = |(host, here, _): &(&HostId, &HostService, _)| {
                    format!("{host} is out of service: {}", here.out_reason.as_deref().unwrap_or_default())
                };
                let reason = stuck.iter().map(why).collect::<Vec<_>>().join("; ");
                let next = format!("`deployinator status {}` says how to bring it back", self.service);
                (write_outcome(&Outcome::Failed), Outcome::RollbackFailed.exit_code(), reason, next)
            }
            RolloutPhase::Ended { outcome } => {
                let why =
                    rollout.failures.first().map(|(host, failure)| format!("{host}: {}", failure.reason));
                let quarantined = quarantined(fleet, rollout);
                let next = advice::next(rollout, outcome, quarantined.as_deref());
                let reason = why.or(quarantined).unwrap_or_default();
                (write_outcome(outcome), outcome.exit_code(), reason, next)
            }
            RolloutPhase::Halted { why, .. } => {
                let known = fleet.services.get(&self.service)?;
                let ends = Hold::of_halt(&self.service, known, rollout, why).ends_when();
                let next = api::advised(&ends);
                ((v1::Outcome::Halted.into(), None), EXIT_HALTED, why.to_string(), next)
            }
            _ => return None,
        };
        let release = rollout.target.as_ref().map(|target| &target.id);
        let failures = rollout.failures.iter().map(|(host, failure)| failed(host, release, failure));
        Some(Ended {
            rollout: rollout.id.0,
            outcome: outcome.0,
            exit_code: exit_code.into(),
            rollback: rollback.map(|rollback| rollback.id.0),
            rollback_outcome: rollback
                .and_then(|rollback| rollback.outcome())
                .map(|outcome| write_outcome(outcome).0),
            superseded_by: outcome.1,
            reason,
            next,
            failures: failures.collect(),
        })
    }
}

fn quarantined(fleet: &Fleet, rollout: &Rollout) -> Option<String> {
    let target = rollout.target.as_ref()?;
    Some(fleet.services.get(&rollout.service)?.quarantine.get(&target.id)?.reason.clone())
}
