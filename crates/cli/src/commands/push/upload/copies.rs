//! Waits until an uploaded release is on enough hosts to survive the loss of one host (promise
//! P11).

use std::time::{Duration, Instant};

use api::{
    Exit,
    v1::{CountCopiesResponse, HostCopy},
};
use model::RolloutId;
use tokio::time::sleep;

use super::{MAX_ATTEMPTS, Upload};
use crate::{
    failure::Failure,
    render::{self, ProgressMeter},
};

const REQUIRED_COPIES: usize = 3;
const RECENT_ROLLOUTS: u32 = 4;
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum total time during which no host is receiving. Hosts retry at least every 30 s.
const IDLE_LIMIT: Duration = Duration::from_secs(45);
/// Grace period before an upload counts as lost. A new leader takes a moment to learn about
/// uploads.
const LOST_AFTER: Duration = Duration::from_secs(3);

impl Upload {
    /// Waits until enough hosts have the release, showing progress on `meter`. Uploads again if the
    /// only host with a copy is lost.
    pub(in crate::commands) async fn wait_for_copies(
        &mut self,
        rollout: RolloutId,
        mut meter: Option<ProgressMeter>,
    ) -> Result<(), Failure> {
        let mut idle = Duration::ZERO;
        let mut last_seen = Instant::now();
        let mut uploads = 1;
        loop {
            let began = Instant::now();
            let copies = self.client.count_copies(&self.service, &self.local.id).await;
            let hosts = copies.as_ref().map_or(&[][..], |copies| &copies.hosts);
            let present = hosts.iter().filter(|it| it.present).count();
            let required = hosts.len().clamp(1, REQUIRED_COPIES);
            if required <= present {
                return Ok(());
            }

            self.check_not_ended(rollout).await?;
            if present > 0 || !copies.as_ref().is_ok_and(|copies| !copies.offered) {
                last_seen = Instant::now();
            } else if last_seen.elapsed() > LOST_AFTER && uploads < MAX_ATTEMPTS {
                render::warn("the host that received the upload was lost; uploading again");
                self.run().await.map_err(|failure| self.unconfirmed(&failure.text))?;
                (idle, last_seen, uploads) = (Duration::ZERO, Instant::now(), uploads + 1);
                continue;
            }

            if let Some(meter) = &mut meter {
                meter.show_message(&format!("{present} of {required} hosts have the release"));
            }
            sleep(POLL_INTERVAL).await;
            if !hosts.iter().any(|host| host.receiving) {
                idle += began.elapsed();
            }
            if idle > IDLE_LIMIT {
                return Err(self.unconfirmed(
                    &copies.map_or_else(|error| error.to_string(), |it| reasons(&it)),
                ));
            }
        }
    }

    /// Fails if the rollout has ended unsuccessfully. Hosts do not fetch the release of a
    /// superseded or aborted rollout.
    async fn check_not_ended(&self, id: RolloutId) -> Result<(), Failure> {
        let history = self.client.history(&self.service, RECENT_ROLLOUTS).await.unwrap_or_default();
        let Some(rollout) = history.rollouts.iter().find(|rollout| rollout.id == id.0) else {
            return Ok(());
        };
        let exit_code = if rollout.ended_ms.is_some() { rollout.exit_code() } else { None };
        match exit_code.and_then(Exit::from_code) {
            None | Some(Exit::Done) => Ok(()),
            Some(exit) => {
                let text = format!(
                    "push {}: {id} ended before the hosts had the release: {}",
                    self.source,
                    rollout.state()
                );
                Err(Failure::new(
                    exit,
                    text,
                    Some(&format!("see `deployinator history --service {}`", self.service)),
                ))
            }
        }
    }

    fn unconfirmed(&self, why: &str) -> Failure {
        let text = format!(
            "push {}: the push was accepted, but too few hosts have the release: {why}",
            self.source
        );
        let next = format!(
            "keep your copy, and check the rollout: `deployinator status --service {}`",
            self.service
        );
        Failure::unavailable(text, &next)
    }
}

fn reasons(copies: &CountCopiesResponse) -> String {
    let reason = |HostCopy { host, error, .. }: &HostCopy| {
        format!(
            "{host}: {}",
            if error.is_empty() { "it has not fetched the release" } else { error }
        )
    };
    let reasons: Vec<String> =
        copies.hosts.iter().filter(|it| !it.present).take(REQUIRED_COPIES).map(reason).collect();
    if reasons.is_empty() { "no host answers".to_owned() } else { reasons.join("; ") }
}
