//! What a host looks like, told to whoever leads.

use std::{net::SocketAddr, sync::PoisonError, time::Duration};

use api::v1::SightRequest;
use tonic::Code;

use super::{ANSWER, Link, Redirect, VERSION, within};
use crate::leader::HostProfile;

/// Longest wait for a member that relays. It answers by itself, and another one must still be reached before the host counts as silent.
const RELAY_ANSWER: Duration = Duration::from_secs(2);
/// The same for each member that is asked in its place: two voters may be lost together.
const STANDBY_ANSWER: Duration = Duration::from_secs(1);

impl Link {
    /// Tells the leader what this host looks like. A lost sighting is no harm: the next one is on its way.
    ///
    /// # Errors
    /// Nobody who was asked leads.
    pub(crate) async fn sight(&self, sightings: &[u8], setup: &HostProfile) -> Result<(), Redirect> {
        let (mut tried, relays) = (None, self.relays().len());
        for _ in 0..relays {
            // One that does not answer is lost. One that refuses stays, and the leader is asked.
            let Some(relay) = self.relay().filter(|relay| Some(*relay) != tried) else { break };
            let limit = if tried.replace(relay).is_none() { RELAY_ANSWER } else { STANDBY_ANSWER };
            if self.sight_at(relay, sightings, setup, limit).await.is_ok() {
                return Ok(());
            }
        }
        let known = self.leader();
        let others = self.round(self.askable()).into_iter().filter(|address| Some(*address) != known);
        let others: Vec<SocketAddr> = if self.is_member() { Vec::new() } else { others.collect() };
        let mut last = Redirect::new(None, "no leader is known");
        for address in known.into_iter().chain(others).filter(|address| Some(*address) != tried) {
            let answer = match self.sight_at(address, sightings, setup, ANSWER).await {
                // Whoever does not lead names the one that does.
                Err(Redirect { leader: Some(leader), .. }) if leader != address => {
                    self.sight_at(leader, sightings, setup, ANSWER).await
                }
                answer => answer,
            };
            match answer {
                Ok(()) => return Ok(()),
                Err(redirect) => last = redirect,
            }
            self.back_off().await;
            if self.relay().is_some_and(|relay| Some(relay) != tried) {
                break;
            }
        }
        Err(last)
    }

    async fn sight_at(
        &self,
        address: SocketAddr,
        sightings: &[u8],
        setup: &HostProfile,
        limit: Duration,
    ) -> Result<(), Redirect> {
        let cluster = self.inner.cluster.to_string();
        let sightings = sightings.to_vec();
        let millis = |expiry: Option<tls::Expiry>| expiry.map_or(0, |it| tls::wall_time(it.0).0);
        let request = SightRequest {
            version: VERSION,
            cluster,
            host: self.inner.host.to_string(),
            sightings,
            roles: setup.roles.clone(),
            notices: setup.notices.clone(),
            clock_ms: host::clock::wall().0,
            may_relay: true,
            certificate_expires_ms: millis(setup.expiries.certificate),
            ca_expires_ms: millis(setup.expiries.ca),
            signed_services: setup.signed_services.iter().cloned().collect(),
        };
        let answer = within(limit, self.client(address).sight(request)).await;
        let answer = answer.inspect_err(|status| {
            if status.code() == Code::DeadlineExceeded {
                self.lose_relay(address);
            }
        });
        let answer = answer.map_err(|status| self.redirect(address, &status))?.into_inner();
        let leader = answer.leader.map_or(Some(address), |named| named.parse().ok());
        *self.inner.leader.lock().unwrap_or_else(PoisonError::into_inner) = leader;
        Ok(())
    }
}
