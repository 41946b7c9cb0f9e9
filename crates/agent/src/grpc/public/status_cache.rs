//! How each service is now, drawn once for all who watch it here: a picture costs a question to the leader.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use api::v1;
use model::{Revision, ServiceName, fleet::Fleet};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep_until, timeout},
};
use tonic::Status;

use crate::context::Membership;

/// Time between two pictures.
const EVERY: Duration = Duration::from_millis(500);
/// Least time between two pictures that follow changes.
const PAUSE: Duration = Duration::from_millis(100);
/// For so many watchers these times hold; for twice as many they are twice as long, and so on.
const WATCHERS: usize = 100;
/// The same for hosts: a picture has a line for each.
const HOSTS: usize = 200;
/// Longest wait for a picture that is not older than something that was seen.
const LATEST: Duration = Duration::from_secs(3);

/// A picture; none before the first.
type Drawn = Option<Arc<v1::StatusResponse>>;

/// The pictures that are watched. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct StatusCache {
    shown: Arc<Mutex<BTreeMap<ServiceName, Shown>>>,
}

#[derive(Clone)]
struct Shown {
    drawn: watch::Sender<Drawn>,
    /// Somebody needs one at once.
    wanted: Arc<Notify>,
}

/// Looks at the pictures of one service.
pub(crate) struct View {
    drawn: watch::Receiver<Drawn>,
    wanted: Arc<Notify>,
}

impl StatusCache {
    /// Pictures of `service`, for as long as the view is kept.
    /// `ask` finds out how it is now.
    pub(crate) fn of<F, A>(&self, membership: &Membership, service: &ServiceName, ask: F) -> View
    where
        F: Fn() -> A + Send + 'static,
        A: Future<Output = Result<v1::StatusResponse, Status>> + Send + 'static,
    {
        let mut shown = self.shown.lock().unwrap_or_else(PoisonError::into_inner);
        let known = shown.get(service).filter(|known| 0 < known.drawn.receiver_count());
        if let Some(Shown { drawn, wanted }) = known {
            let mut drawn = drawn.subscribe();
            // What there is already is news to whoever comes.
            drawn.mark_changed();
            return View { drawn, wanted: wanted.clone() };
        }
        let (drawn, seen) = watch::channel(None);
        let fresh = Shown { drawn, wanted: Arc::default() };
        shown.insert(service.clone(), fresh.clone());
        tokio::spawn(draw(membership.link.node().state(), ask, fresh.clone()));
        View { drawn: seen, wanted: fresh.wanted }
    }
}

/// Draws until nobody looks any more.
async fn draw<F, A>(mut state: watch::Receiver<Arc<Fleet>>, ask: F, Shown { drawn, wanted }: Shown)
where
    F: Fn() -> A,
    A: Future<Output = Result<v1::StatusResponse, Status>>,
{
    while 0 < drawn.receiver_count() {
        let hosts = state.borrow().present().count();
        let pace = u32::try_from(1 + drawn.receiver_count() / WATCHERS + hosts / HOSTS).unwrap_or(u32::MAX);
        let began = Instant::now();
        state.mark_unchanged();
        if let Ok(now) = ask().await {
            drawn.send_if_modified(|last| {
                let news = last.as_deref() != Some(&now);
                if news {
                    *last = Some(Arc::new(now));
                }
                news
            });
        }
        let changed = async {
            let changed = state.changed().await;
            sleep_until(began + PAUSE * pace).await;
            changed
        };
        tokio::select! {
            () = drawn.closed() => return,
            () = wanted.notified() => (),
            () = sleep_until(began + EVERY * pace) => (),
            changed = changed => if changed.is_err() { return },
        }
    }
}

impl View {
    /// The next picture that shows `revision` or what came after it: one that lags behind the events beside it would only confuse.
    pub(crate) async fn next(&mut self, revision: Revision) -> Arc<v1::StatusResponse> {
        loop {
            if self.drawn.changed().await.is_err() {
                // Whoever drew them has ended with the agent.
                std::future::pending::<()>().await;
            }
            let seen = self.drawn.borrow_and_update().clone();
            if let Some(seen) = seen.filter(|seen| revision.0 <= seen.revision) {
                return seen;
            }
        }
    }

    /// A picture of how it is at `revision` or later, drawn for this if need be; none when nobody can draw it.
    pub(crate) async fn latest(&mut self, revision: Revision) -> Option<Arc<v1::StatusResponse>> {
        self.wanted.notify_one();
        let shows = |drawn: &Drawn| drawn.as_ref().is_some_and(|seen| revision.0 <= seen.revision);
        let seen = timeout(LATEST, self.drawn.wait_for(shows)).await;
        seen.ok()?.ok()?.clone()
    }
}
