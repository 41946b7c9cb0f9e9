//! Delivers this host's status reports to the leader.

use std::{net::SocketAddr, sync::PoisonError, time::Duration};

use api::v1::SightRequest;
use tonic::Code;

use super::{CALL_TIMEOUT, Link, Redirect, VERSION, with_timeout};
use crate::cluster::leadership::HostProfile;

/// Timeout of a call to the relay. A relay answers without waiting for the leader, and there must
/// be time to reach another one before the host counts as silent.
const RELAY_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of a call to each standby relay. Shorter than `RELAY_TIMEOUT`, to leave time for a third
/// relay if two voters have failed together.
const STANDBY_TIMEOUT: Duration = Duration::from_secs(1);

impl Link {
    /// Sends a status report to the leader. A lost report is harmless, as the next one follows
    /// soon.
    ///
    /// Fails if no leader was reached.
    pub(crate) async fn send_status(
        &self,
        reports: &[u8],
        profile: &HostProfile,
    ) -> Result<(), Redirect> {
        let mut tried = None;
        let relays = self.relays().len();
        for _ in 0..relays {
            // A relay that does not answer is dropped. One that refuses is kept, and the leader is
            // tried instead.
            let Some(relay) = self.relay().filter(|relay| Some(*relay) != tried) else { break };
            let limit =
                if tried.replace(relay).is_none() { RELAY_TIMEOUT } else { STANDBY_TIMEOUT };
            if self.send_status_to(relay, reports, profile, limit).await.is_ok() {
                return Ok(());
            }
        }
        let known_leader = self.leader();
        let others = self
            .round_addresses(self.trusted_peers())
            .into_iter()
            .filter(|address| Some(*address) != known_leader);
        let others: Vec<SocketAddr> = if self.is_member() { Vec::new() } else { others.collect() };
        let mut last_error = Redirect::new(None, "no leader is known");
        for address in
            known_leader.into_iter().chain(others).filter(|address| Some(*address) != tried)
        {
            let response = match self.send_status_to(address, reports, profile, CALL_TIMEOUT).await
            {
                // An agent that is not the leader redirects to it.
                Err(Redirect { leader: Some(leader), .. }) if leader != address => {
                    self.send_status_to(leader, reports, profile, CALL_TIMEOUT).await
                }
                response => response,
            };
            match response {
                Ok(()) => return Ok(()),
                Err(redirect) => last_error = redirect,
            }
            self.back_off().await;
            if self.relay().is_some_and(|relay| Some(relay) != tried) {
                break;
            }
        }
        Err(last_error)
    }

    async fn send_status_to(
        &self,
        address: SocketAddr,
        reports: &[u8],
        profile: &HostProfile,
        limit: Duration,
    ) -> Result<(), Redirect> {
        let cluster = self.inner.cluster.to_string();
        let sightings = reports.to_vec();
        let millis = |expiry: Option<tls::Expiry>| expiry.map_or((0, 0), tls::Expiry::to_millis);
        let (certificate_expires_ms, certificate_lifetime_ms) =
            millis(profile.expiries.certificate);
        let (ca_expires_ms, ca_lifetime_ms) = millis(profile.expiries.ca);
        let request = SightRequest {
            version: VERSION,
            cluster,
            host: self.inner.host.to_string(),
            sightings,
            roles: profile.roles.clone(),
            notices: profile.notices.clone(),
            clock_ms: host::clock::wall().0,
            may_relay: true,
            certificate_expires_ms,
            certificate_lifetime_ms,
            ca_expires_ms,
            ca_lifetime_ms,
            site_certificates: profile.site_certificates.clone(),
            signed_services: profile.signed_services.iter().cloned().collect(),
            notify_targets: profile.notify_targets.clone(),
            silent_balancers: profile.silent_balancers.clone(),
            recorded_sites: profile.recorded_sites.clone(),
            site_fronts: profile.site_fronts.clone(),
            applied_balancers: profile
                .applied_balancers
                .iter()
                .map(|(service, text)| api::v1::AppliedBalancer {
                    service: service.to_string(),
                    balancer: text.clone(),
                })
                .collect(),
            variables: profile
                .variables
                .iter()
                .map(|(service, digest)| api::v1::VariablesDigest {
                    service: service.to_string(),
                    digest: *digest,
                })
                .collect(),
        };
        let response = with_timeout(limit, self.client(address).sight(request)).await;
        let response = response.inspect_err(|status| {
            if status.code() == Code::DeadlineExceeded {
                self.drop_relay(address);
            }
        });
        let response = response.map_err(|status| self.redirect(address, &status))?.into_inner();
        let leader = response.leader.map_or(Some(address), |text| text.parse().ok());
        *self.inner.leader.lock().unwrap_or_else(PoisonError::into_inner) = leader;
        Ok(())
    }
}
