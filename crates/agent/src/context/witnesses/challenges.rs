//! Nonces for reachability checks. A witness (another agent or a CLI client) connects to this host
//! and presents the nonce, which ties its call to one check by this agent process.

use std::collections::BTreeSet;

use tokio::sync::watch;

/// The nonces of the attempts in progress.
#[derive(Default)]
pub(crate) struct Challenges(watch::Sender<BTreeSet<String>>);

/// One nonce. It expires when this is dropped.
pub(crate) struct Challenge<'a> {
    all: &'a Challenges,
    nonce: String,
}

impl Challenges {
    pub(crate) fn open(&self) -> Challenge<'_> {
        let nonce = format!("{:032x}", rand::random::<u128>());
        self.0.send_if_modified(|open| open.insert(nonce.clone()));
        Challenge { all: self, nonce }
    }

    pub(crate) fn is_open(&self, nonce: &str) -> bool {
        self.0.borrow().contains(nonce)
    }

    /// Waits for an open challenge, and returns its nonce.
    pub(crate) async fn next(&self) -> String {
        let mut open = self.0.subscribe();
        let open = open.wait_for(|open| !open.is_empty()).await;
        open.ok().and_then(|open| open.first().cloned()).unwrap_or_default()
    }

    /// Does nothing if the nonce is unknown or has expired.
    pub(crate) fn close(&self, nonce: &str) {
        self.0.send_if_modified(|open| open.remove(nonce));
    }
}

impl Challenge<'_> {
    pub(crate) fn nonce(&self) -> &str {
        &self.nonce
    }

    pub(crate) async fn answered(&self) {
        // Cannot fail, because the sender is borrowed.
        let _ = self.all.0.subscribe().wait_for(|open| !open.contains(&self.nonce)).await;
    }
}

impl Drop for Challenge<'_> {
    fn drop(&mut self) {
        self.all.close(&self.nonce);
    }
}
