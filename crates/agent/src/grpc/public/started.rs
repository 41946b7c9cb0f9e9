//! Builds the response to a call that has started or joined a rollout.

use std::time::Duration;

use api::{Call, v1};
use futures_util::future::join_all;
use model::{Release, Revision, fleet::Reply};
use tonic::Status;

use super::dispatch::Dispatcher;

/// The request is already committed, so its response must not wait long for details.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// How many of the newest rollouts to search. An unfinished rollout is among them, unless many
/// pushes have replaced each other in the queue.
const LOOKUP_DEPTH: u32 = 5;

pub(super) fn push_response(
    reply: &Reply,
    release: Option<Release>,
) -> Result<v1::PushResponse, Status> {
    let (rollout, joined) = match reply {
        Reply::Accepted(rollout) => (rollout.0, false),
        Reply::Joined(rollout) => (rollout.0, true),
        other => return Err(Status::internal(format!("unexpected reply {other:?}"))),
    };
    // A rollout's id is the revision that created it, so all its events follow the previous
    // revision.
    let after = Some(v1::Cursor::end_of(Revision(rollout.saturating_sub(1))));
    Ok(v1::PushResponse {
        rollout,
        joined,
        release: release.map(Into::into),
        after,
        ..Default::default()
    })
}

impl Dispatcher {
    /// Adds the rollout's recorded warnings to `response`. Returns the rollout's record from each
    /// of `services` in which it was found.
    pub(super) async fn add_warnings(
        &self,
        response: &mut v1::PushResponse,
        services: &[String],
    ) -> Vec<v1::Rollout> {
        let lookups = services.iter().map(|service| self.find_rollout(service, response.rollout));
        let rollouts: Vec<v1::Rollout> = join_all(lookups).await.into_iter().flatten().collect();
        let current =
            rollouts.iter().filter(|rollout| !response.joined || rollout.exit_code().is_none());
        response.warnings = current.flat_map(|rollout| rollout.warnings.clone()).collect();
        rollouts
    }

    async fn find_rollout(&self, service: &str, id: u64) -> Option<v1::Rollout> {
        let request =
            v1::HistoryRequest { service: service.to_owned(), limit: LOOKUP_DEPTH, brief: true };
        let history = Box::pin(self.query_history(self.internal_call(Call::History, request)));
        let history = tokio::time::timeout(LOOKUP_TIMEOUT, history).await.ok()?.ok()?;
        history.rollouts.into_iter().find(|rollout| rollout.id == id)
    }
}
