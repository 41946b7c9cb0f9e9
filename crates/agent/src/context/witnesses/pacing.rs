//! Keeps SSH checks below the default `PerSourcePenalties` of OpenSSH 9.8 and later.
//!
//! sshd charges a source address a 5 s penalty for each connection that does not log in, and blocks
//! the address once its accrued penalty exceeds 15 s.

use std::{
    collections::HashMap,
    net::IpAddr,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use tokio::time::Instant;

const PENALTY: Duration = Duration::from_secs(5);
/// The highest accrued penalty at which to connect. Leaves room for one more penalty, and for
/// sshd's rounding to seconds.
const MAX_ACCRUED: Duration = Duration::from_secs(9);

/// The history of SSH checks, by host.
#[derive(Default)]
pub(crate) struct Pacing(Mutex<HashMap<IpAddr, History>>);

#[derive(Default)]
struct History {
    penalty_ends: Option<Instant>,
    rejections: usize,
}

impl Pacing {
    /// How long to wait so that the next connection does not exceed sshd's penalty limit.
    pub(crate) fn pause(&self, host: IpAddr) -> Duration {
        let ends = self.with(host, |it| it.penalty_ends);
        ends.map_or(Duration::ZERO, |ends| {
            ends.saturating_duration_since(Instant::now() + MAX_ACCRUED)
        })
    }

    /// Records a connection to a server with this version string.
    pub(crate) fn record_connection(&self, host: IpAddr, software: &str) {
        if openssh_version(software).is_some_and(|version| (9, 8) <= version) {
            let now = Instant::now();
            self.with(host, |it| {
                it.penalty_ends = Some(it.penalty_ends.unwrap_or(now).max(now) + PENALTY);
            });
        }
    }

    /// The number of rejected logins. It selects the next login to try, so an attempt continues
    /// where the last one stopped.
    pub(crate) fn rejections(&self, host: IpAddr) -> usize {
        self.with(host, |it| it.rejections)
    }

    pub(crate) fn record_rejection(&self, host: IpAddr) {
        self.with(host, |it| it.rejections += 1);
    }

    fn with<T>(&self, host: IpAddr, work: impl FnOnce(&mut History) -> T) -> T {
        work(self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(host).or_default())
    }
}

fn openssh_version(software: &str) -> Option<(u32, u32)> {
    let mut numbers = software.strip_prefix("OpenSSH_")?.split(|it: char| !it.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}
