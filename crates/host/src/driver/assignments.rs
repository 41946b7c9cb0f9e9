//! Paces the assignments that one host machine gets. Each step of any service changes the host's
//! assignment, so passing them all on would make a joint push quadratic in its services.

use std::{sync::Arc, time::Duration};

use model::{ServiceName, fleet::Assignment};
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

/// The longest delay of an assignment without news for the service. The machine still needs its
/// revision, to know that the replica has caught up.
const MAX_DELAY: Duration = Duration::from_secs(1);

pub(super) struct Assignments {
    service: ServiceName,
    receiver: watch::Receiver<Arc<Assignment>>,
    last: Arc<Assignment>,
    due: Instant,
}

impl Assignments {
    pub(super) fn new(service: ServiceName, receiver: watch::Receiver<Arc<Assignment>>) -> Self {
        Self { service, receiver, last: Arc::default(), due: Instant::now() }
    }

    /// Returns `None` once the sender is gone. Cancelling it loses nothing.
    pub(super) async fn next(&mut self) -> Option<Arc<Assignment>> {
        let Self { service, receiver, last, due } = self;
        let has_news = |new: &Arc<Assignment>| {
            new.services.get(service) != last.services.get(service)
                || new.floors.get(service) != last.floors.get(service)
        };
        drop(timeout_at(*due, receiver.wait_for(has_news)).await);

        let new = receiver.wait_for(|new| !Arc::ptr_eq(new, last)).await.ok()?.clone();
        *last = new.clone();
        *due = Instant::now() + MAX_DELAY;
        Some(new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_news_for_other_services_is_delayed() {
        let sender = watch::Sender::<Arc<Assignment>>::default();
        let mut assignments = Assignments::new("web".parse().unwrap(), sender.subscribe());
        assignments.next().await.unwrap();

        for (service, delay) in [("web", Duration::ZERO), ("worker", MAX_DELAY)] {
            let sent = Instant::now();
            sender.send_modify(|assignment| {
                Arc::make_mut(assignment).floors.insert(service.parse().unwrap(), 1);
            });
            let received = assignments.next().await.unwrap();
            assert_eq!(received, *sender.borrow());
            assert_eq!(sent.elapsed(), delay, "{service}");
        }
        assert!(tokio::time::timeout(MAX_DELAY * 2, assignments.next()).await.is_err());
    }
}
