//! The tokens of a GitHub Actions job.
//!
//! An agent waits 20 s for a proof, which is too short to outlast an outage at GitHub. So the job's
//! first token is fetched before any agent is called. Later commands of the job do not ask GitHub,
//! unless an agent needs a new proof.

use std::{
    fs,
    path::PathBuf,
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use crate::{failure::Failure, render::warn};

/// A prefetched token is not used after this time. GitHub's tokens expire after five minutes.
const MAX_AGE: Duration = Duration::from_secs(120);

/// Fetches the OIDC tokens that prove the identity behind one TLS key.
pub(crate) struct GitHub {
    /// A file that is created once an agent has been sent a token for the key.
    marker: PathBuf,
    prefetched: Mutex<Option<(String, Instant)>>,
}

impl GitHub {
    pub(crate) fn new(marker: PathBuf) -> Self {
        Self { marker, prefetched: Mutex::default() }
    }

    /// Fetches a token now, if an agent is going to ask for one.
    pub(super) async fn prefetch(&self, audience: &str) -> Result<(), Failure> {
        if self.marker.exists() {
            return Ok(());
        }
        match fetch(audience).await {
            Ok(token) => {
                *self.prefetched.lock().unwrap_or_else(PoisonError::into_inner) =
                    Some((token, Instant::now()));
                Ok(())
            }
            Err(error @ oidc::Error::GithubUnavailable { .. }) => {
                let next = "check GitHub's status and the runner's network, and run the job again";
                Err(Failure::unavailable(error.to_string(), next))
            }
            // Ignore a permanent error here. If a token is needed, `token` reports the same error.
            Err(_) => Ok(()),
        }
    }

    /// Returns a token during a handshake. In a GitHub outage, the connection times out before the
    /// retries end, so the command reports "unavailable" and not a rejection.
    pub(super) async fn token(&self, audience: &str) -> Result<String, oidc::Error> {
        let prefetched = self.prefetched.lock().unwrap_or_else(PoisonError::into_inner).take();
        let token = match prefetched {
            Some((token, fetched)) if fetched.elapsed() < MAX_AGE => token,
            _ => fetch(audience).await?,
        };
        // Ignore a write error: without the marker, the next command just fetches an unneeded
        // token.
        let _ = fs::write(&self.marker, "");
        Ok(token)
    }
}

async fn fetch(audience: &str) -> Result<String, oidc::Error> {
    oidc::github_token(audience, |cause, pause| {
        warn(&format!(
            "ask GitHub Actions for a token: {cause}; retrying in {} s",
            pause.as_secs()
        ));
    })
    .await
}
