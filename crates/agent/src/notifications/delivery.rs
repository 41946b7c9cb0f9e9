//! The delivery task of one notification target: sends its messages in order, and retries each
//! until it is accepted.

use std::time::Duration;

use config::Settings;
use model::fleet::{Outbox, OutboxChange, Stamp};
use tokio::time::sleep;
use tracing::{error, info, warn};

use super::{
    commit,
    endpoint::{self, Failure},
    formats::Envelope,
    messages,
};
use crate::{cluster::link::Link, tasks::Task};

const FIRST_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(300);
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3600);
/// After this many rejections in a row, the message's content is the likely cause.
const MAX_REJECTIONS: u32 = 3;
/// This many attempts take about an hour.
const MANY_ATTEMPTS: u32 = 20;

pub(super) async fn run(task: Task, link: &Link, settings: &Settings, name: &str) {
    let target = &settings.notify[name];
    let mut state = link.node().state();
    let mut retries = Retries::default();
    loop {
        let next = next(&state.borrow_and_update().outbox, name);
        let Some((envelope, ack)) = next else {
            if state.changed().await.is_err() {
                return;
            }
            continue;
        };
        let id = &envelope.id;
        if let Err(failure) = endpoint::send(settings, target, &envelope).await {
            if task.record(Some(&failure)) != Some(failure.to_string()) {
                warn!(receiver = name, id, %failure, "a notification was not delivered");
            }
            let is_dropped = match retries.record(id, &failure) {
                Verdict::Retry => false,
                Verdict::Replace(status) => {
                    let message = messages::rejected(&envelope.message, status);
                    let notice =
                        Envelope { id: format!("{id}_rejected"), at: envelope.at, message };
                    endpoint::send(settings, target, &notice)
                        .await
                        .map(|()| task.record(None::<&str>))
                        .is_ok()
                }
                Verdict::Drop => true,
            };
            if !is_dropped {
                sleep(retries.pause(&failure)).await;
                continue;
            }
            error!(receiver = name, id, title = envelope.message.title, %failure, "a notification was dropped");
        } else {
            task.record(None::<&str>);
            info!(
                receiver = name,
                id,
                title = envelope.message.title,
                "a notification was delivered"
            );
        }
        retries = Retries::default();
        // Only the commit is repeated: a leader without a majority must not send the message again
        // and again.
        while commit(link, ack.clone()).await.is_err() {
            sleep(FIRST_PAUSE).await;
        }
    }
}

/// The target's next message, and the change that records its delivery.
fn next(outbox: &Outbox, name: &str) -> Option<(Envelope, OutboxChange)> {
    let envelope = |prefix, Stamp { revision, at }, message| Envelope {
        id: format!("{prefix}_{}_{}", at.0, revision.0),
        at,
        message,
    };
    let target = outbox.targets.get(name)?;
    if target.dropped_reported < target.dropped {
        let message = messages::overflow(target.dropped - target.dropped_reported);
        let ack = OutboxChange::DropsReported(name.to_owned(), target.dropped);
        return Some((envelope("overflow", target.last_drop, message), ack));
    }
    let queued = outbox.pending(name).next()?;
    let ack = OutboxChange::Advance(name.to_owned(), queued.stamp.revision);
    Some((envelope("msg", queued.stamp, queued.message.clone()), ack))
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Retry,
    /// Send a short notice with this HTTP status instead. If the receiver accepts the notice, the
    /// original message is dropped.
    Replace(u16),
    Drop,
}

/// The failed attempts since a message was last delivered or dropped.
#[derive(Default)]
struct Retries {
    failures: u32,
    /// The last message's id, and the HTTP status of the response.
    last: (String, Option<u16>),
    repeats: u32,
}

impl Retries {
    fn record(&mut self, id: &str, failure: &Failure) -> Verdict {
        let status = match failure {
            Failure::Status { status, retry_after: None } => Some(*status),
            Failure::Status { .. } | Failure::NoAnswer(_) => None,
        };
        let current = (id.to_owned(), status);
        self.repeats = if current == self.last { self.repeats.saturating_add(1) } else { 1 };
        (self.last, self.failures) = (current, self.failures.saturating_add(1));
        match (status, self.repeats) {
            (Some(400 | 409 | 413 | 422), MANY_ATTEMPTS..) => Verdict::Drop,
            // A firewall may answer 403 because of the message's text, and a receiver that crashes
            // on a message answers 500.
            (Some(status @ (400 | 403 | 409 | 413 | 422)), MAX_REJECTIONS..)
            | (Some(status), MANY_ATTEMPTS..) => Verdict::Replace(status),
            _ => Verdict::Retry,
        }
    }

    fn pause(&self, failure: &Failure) -> Duration {
        let backoff =
            (FIRST_PAUSE * 2_u32.saturating_pow(self.failures.saturating_sub(1))).min(MAX_PAUSE);
        match failure {
            Failure::Status { retry_after: Some(requested), .. } => {
                (*requested).clamp(backoff, MAX_RETRY_AFTER)
            }
            _ => backoff,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_is_dropped_only_after_repeated_rejection() {
        let answer = |status, seconds: Option<u64>| Failure::Status {
            status,
            retry_after: seconds.map(Duration::from_secs),
        };
        for (failure, attempts, verdict, pause) in [
            (Failure::NoAnswer(String::new()), 1000, Verdict::Retry, 300),
            (answer(429, Some(0)), 1000, Verdict::Retry, 300),
            (answer(429, Some(u64::MAX)), 1, Verdict::Retry, 3600),
            (answer(400, None), 2, Verdict::Retry, 2),
            (answer(400, None), 3, Verdict::Replace(400), 4),
            (answer(400, None), 20, Verdict::Drop, 300),
            (answer(500, None), 19, Verdict::Retry, 300),
            (answer(500, None), 1000, Verdict::Replace(500), 300),
        ] {
            let mut retries = Retries::default();
            for _ in 1..attempts {
                retries.record("a", &failure);
            }
            assert_eq!(
                (retries.record("a", &failure), retries.pause(&failure).as_secs()),
                (verdict, pause),
                "{failure}"
            );
            assert_eq!(
                retries.record("b", &failure),
                Verdict::Retry,
                "another message starts again"
            );
        }
    }

    #[test]
    fn each_overflow_is_reported_once() {
        let mut outbox = Outbox::default();
        let target = outbox.targets.entry("a".into()).or_default();
        (target.dropped, target.dropped_reported) = (5, 2);
        let (envelope, ack) = next(&outbox, "a").unwrap();
        assert_eq!(envelope.message.title, "notifications were dropped: 3");
        assert_eq!(ack, OutboxChange::DropsReported("a".into(), 5));
        outbox.targets.get_mut("a").unwrap().dropped_reported = 5;
        assert!(next(&outbox, "a").is_none());
    }
}
