//! Where hosts differ in what should be the same on all: TLS, roles, signatures and the time of day; and whose certificates expire.

use std::collections::{BTreeMap, BTreeSet};

use model::{
    HostId,
    fleet::{Fleet, LEVEL_3},
    key::KeyId,
    time::WallTime,
};
use tls::{Expiries, Expiry};

/// A clock is wrong from here on. New proofs fail at five minutes.
const WRONG_MS: u64 = 120_000;

const NOTICES_KEPT: usize = 16;
const NOTICE_CHARS: usize = 400;

/// What a host says of itself with each sighting.
#[derive(Debug, Clone, Default)]
pub(crate) struct HostProfile {
    /// Where it differs from its configuration files, in words.
    pub(crate) notices: Vec<String>,
    /// A digest of its roles; empty without TLS.
    pub(crate) roles: String,
    /// By how much its clock is ahead of the leader's, unless its agent is too old to say.
    pub(crate) ahead_ms: Option<i64>,
    /// The keys that it is known to use.
    pub(crate) keys: Vec<KeyId>,
    /// Its certificate and CA, if they expire soon.
    pub(crate) expiries: Expiries,
    /// The services for which it requires signatures.
    pub(crate) signed_services: BTreeSet<String>,
}

impl HostProfile {
    /// Of another host, whose texts are cut to what the leader is willing to keep.
    pub(crate) fn new(roles: String, notices: &[String], ahead_ms: Option<i64>) -> Self {
        let cut = |text: &String| text.chars().filter(|c| !c.is_control()).take(NOTICE_CHARS).collect();
        Self {
            roles,
            notices: notices.iter().take(NOTICES_KEPT).map(cut).collect(),
            ahead_ms,
            ..Self::default()
        }
    }
}

/// Those of all hosts that the leader has heard.
#[derive(Debug, Clone, Default)]
pub(crate) struct HostProfiles(pub BTreeMap<HostId, HostProfile>);

impl HostProfiles {
    /// Without those that have departed.
    pub(crate) fn present(&self, fleet: &Fleet) -> Self {
        Self(
            fleet.present().filter_map(|(host, _)| Some((host.clone(), self.0.get(host)?.clone()))).collect(),
        )
    }

    /// The hosts without TLS, if any other one has it.
    pub(crate) fn plaintext(&self) -> Vec<String> {
        let has_begun = self.0.values().any(|setup| !setup.roles.is_empty());
        self.hosts(|setup| has_begun && setup.roles.is_empty())
    }

    /// The hosts whose roles are not those of this one.
    pub(crate) fn other_roles(&self, than: &HostId) -> Vec<String> {
        let own = self.0.get(than).map(|setup| &setup.roles).filter(|roles| !roles.is_empty());
        self.hosts(|setup| own.is_some_and(|own| !setup.roles.is_empty() && setup.roles != *own))
    }

    /// Each notice, with the hosts that have it. `expired`: hosts that were refused for their certificates.
    pub(crate) fn notices(&self, fleet: &Fleet, expired: &BTreeMap<HostId, Expiry>) -> Vec<api::v1::Notice> {
        let mut all: BTreeMap<String, Vec<String>> = BTreeMap::new();
        let signed: BTreeSet<&String> = self.0.values().flat_map(|setup| &setup.signed_services).collect();
        for (host, record) in fleet.present() {
            let setup = self.0.get(host);
            let expiries = setup.map(|setup| setup.expiries).unwrap_or_default();
            let certificate = expired.get(host).copied().or(expiries.certificate);
            let certificate = certificate
                .map(|it| expiring("certificate", it, "renew it with `deployinator ca host HOST`"));
            let ca = expiries
                .ca
                .map(|it| expiring("CA", it, "replace it, as the guide's page on certificates describes"));
            let unsigned = record.services.keys().map(ToString::to_string).filter(|service| {
                signed.contains(service)
                    && LEVEL_3 <= record.level
                    && setup.is_some_and(|setup| !setup.signed_services.contains(service))
            });
            let unsigned = unsigned.map(|service| format!("runs unsigned releases of {service}, while other hosts require signatures: set service.{service}.signatures"));
            let own = setup.into_iter().flat_map(|setup| setup.notices.iter().cloned());
            for text in own.chain(certificate).chain(ca).chain(unsigned) {
                all.entry(text).or_default().push(host.to_string());
            }
        }
        all.into_iter().map(|(text, hosts)| api::v1::Notice { text, hosts }).collect()
    }

    /// The hosts whose clocks are far from most others.
    pub(crate) fn wrong_clocks(&self) -> Vec<String> {
        let median = self.median_ms();
        self.hosts(|setup| setup.ahead_ms.is_some_and(|ahead| WRONG_MS < ahead.abs_diff(median)))
    }

    /// The time of day of most hosts, when the leader's clock says `own`.
    pub(crate) fn time(&self, own: WallTime) -> WallTime {
        WallTime(own.0.saturating_add_signed(self.median_ms()))
    }

    /// It takes two hosts to move the leader's time: one may lie.
    fn median_ms(&self) -> i64 {
        let mut all: Vec<i64> = self.0.values().filter_map(|setup| setup.ahead_ms).collect();
        all.sort_unstable();
        if all.len() < 3 { 0 } else { all[all.len() / 2] }
    }

    fn hosts(&self, wanted: impl Fn(&HostProfile) -> bool) -> Vec<String> {
        self.0.iter().filter(|(_, setup)| wanted(setup)).map(|(host, _)| host.to_string()).collect()
    }
}

/// Names only the day, so that hosts whose certificates were issued together share one notice.
fn expiring(what: &str, expiry: Expiry, remedy: &str) -> String {
    let expires = if expiry.has_passed() { "expired" } else { "expires" };
    format!("its {what} {expires} on {}: {remedy}", expiry.date())
}
