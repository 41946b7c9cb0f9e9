//! Where hosts differ in what should be the same on all: TLS, roles, and the time of day.

use std::collections::BTreeMap;

use model::{HostId, fleet::Fleet, time::WallTime};

/// A clock is wrong from here on. New proofs fail at five minutes.
const WRONG_MS: u64 = 120_000;

const NOTICES_KEPT: usize = 16;
const NOTICE_CHARS: usize = 400;

/// What a host says of itself with each sighting.
#[derive(Debug, Clone, Default)]
pub struct Setup {
    /// Where it differs from its configuration files, in words.
    pub notices: Vec<String>,
    /// A digest of its roles; empty without TLS.
    pub roles: String,
    /// By how much its clock is ahead of the leader's, unless its agent is too old to say.
    pub ahead_ms: Option<i64>,
}

impl Setup {
    /// Of another host, whose texts are cut to what the leader is willing to keep.
    #[must_use]
    pub fn new(roles: String, notices: &[String], ahead_ms: Option<i64>) -> Self {
        let cut = |text: &String| text.chars().filter(|c| !c.is_control()).take(NOTICE_CHARS).collect();
        Self { roles, notices: notices.iter().take(NOTICES_KEPT).map(cut).collect(), ahead_ms }
    }
}

/// Those of all hosts that the leader has heard.
#[derive(Debug, Clone, Default)]
pub struct Setups(pub BTreeMap<HostId, Setup>);

impl Setups {
    /// Without those that have departed.
    #[must_use]
    pub fn present(&self, fleet: &Fleet) -> Self {
        Self(
            fleet.present().filter_map(|(host, _)| Some((host.clone(), self.0.get(host)?.clone()))).collect(),
        )
    }

    /// The hosts without TLS, if any other one has it.
    #[must_use]
    pub fn plaintext(&self) -> Vec<String> {
        let has_begun = self.0.values().any(|setup| !setup.roles.is_empty());
        self.hosts(|setup| has_begun && setup.roles.is_empty())
    }

    /// The hosts whose roles are not those of this one.
    #[must_use]
    pub fn other_roles(&self, than: &HostId) -> Vec<String> {
        let own = self.0.get(than).map(|setup| &setup.roles).filter(|roles| !roles.is_empty());
        self.hosts(|setup| own.is_some_and(|own| !setup.roles.is_empty() && setup.roles != *own))
    }

    /// Each notice, with the hosts that have it.
    #[must_use]
    pub fn notices(&self) -> Vec<api::v1::Notice> {
        let mut all: BTreeMap<&String, Vec<String>> = BTreeMap::new();
        for (host, setup) in &self.0 {
            setup.notices.iter().for_each(|text| all.entry(text).or_default().push(host.to_string()));
        }
        all.into_iter().map(|(text, hosts)| api::v1::Notice { text: text.clone(), hosts }).collect()
    }

    /// The hosts whose clocks are far from most others.
    #[must_use]
    pub fn wrong_clocks(&self) -> Vec<String> {
        let median = self.median_ms();
        self.hosts(|setup| setup.ahead_ms.is_some_and(|ahead| WRONG_MS < ahead.abs_diff(median)))
    }

    /// The time of day of most hosts, when the leader's clock says `own`.
    #[must_use]
    pub fn time(&self, own: WallTime) -> WallTime {
        WallTime(own.0.saturating_add_signed(self.median_ms()))
    }

    /// It takes two hosts to move the leader's time: one may lie.
    fn median_ms(&self) -> i64 {
        let mut all: Vec<i64> = self.0.values().filter_map(|setup| setup.ahead_ms).collect();
        all.sort_unstable();
        if all.len() < 3 { 0 } else { all[all.len() / 2] }
    }

    fn hosts(&self, wanted: impl Fn(&Setup) -> bool) -> Vec<String> {
        self.0.iter().filter(|(_, setup)| wanted(setup)).map(|(host, _)| host.to_string()).collect()
    }
}
