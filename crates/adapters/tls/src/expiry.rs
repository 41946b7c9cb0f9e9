//! Certificate expiry dates.

use std::{
    fmt,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime, pem::PemObject as _};
use webpki::{ALL_VERIFICATION_ALGS, EndEntityCert, Error, KeyUsage};

/// How long before an expiry the warnings begin.
pub const WARNING_PERIOD: Duration = Duration::from_secs(30 * 24 * 60 * 60);
/// The warning period for a CA. It is longer, because replacing a CA requires reissuing every
/// certificate.
pub const CA_WARNING_PERIOD: Duration = Duration::from_secs(180 * 24 * 60 * 60);
/// The longest time before an expiry for which it is urgent.
const URGENT_PERIOD: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// The end of a certificate's validity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Expiry {
    pub at: SystemTime,
    /// The length of the whole validity. Zero if an agent before 0.8.0 has reported the expiry.
    pub lifetime: Duration,
}

/// How far a certificate is in its life. The stages are relative to the lifetime, so that a
/// short-lived certificate that is renewed in time stays [`Stage::Normal`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Normal,
    /// The last sixth, and at most 30 days. Caddy renews when a third is left.
    Overdue,
    /// The last tenth, and at most seven days.
    Urgent,
    Expired,
}

/// The expiry dates of a set of credentials.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Expiries {
    /// The earliest expiry of the leaf and intermediate certificates.
    pub certificate: Option<Expiry>,
    /// The earliest expiry of a trusted CA.
    pub ca: Option<Expiry>,
}

impl Expiries {
    /// Only the dates that have passed or are within their warning periods.
    #[must_use]
    pub fn near(self) -> Self {
        Self {
            certificate: self.certificate.filter(|expiry| expiry.is_near()),
            ca: self.ca.filter(|expiry| expiry.at < SystemTime::now() + CA_WARNING_PERIOD),
        }
    }
}

impl Expiry {
    /// The expiry of the first certificate in `pem`.
    #[must_use]
    pub fn of_pem(pem: &str) -> Option<Self> {
        Self::of(&CertificateDer::from_pem_slice(pem.as_bytes()).ok()?)
    }

    pub(crate) fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        // webpki exposes the dates only through its errors.
        let parsed = EndEntityCert::try_from(certificate).ok()?;
        let error_at = |since_epoch| {
            let time = UnixTime::since_unix_epoch(since_epoch);
            let usage = KeyUsage::client_auth();
            parsed.verify_for_usage(ALL_VERIFICATION_ALGS, &[], &[], time, usage, None, None).err()
        };
        let Error::CertExpired { not_after, .. } = error_at(Duration::MAX)? else { return None };
        let start = match error_at(Duration::ZERO) {
            Some(Error::CertNotValidYet { not_before, .. }) => not_before.as_secs(),
            _ => 0,
        };
        Some(Self {
            at: UNIX_EPOCH + Duration::from_secs(not_after.as_secs()),
            lifetime: Duration::from_secs(not_after.as_secs().saturating_sub(start)),
        })
    }

    /// The inverse of [`Self::to_millis`]. A time of 0 means no expiry.
    #[must_use]
    pub fn from_millis(at_ms: u64, lifetime_ms: u64) -> Option<Self> {
        (at_ms != 0).then(|| Self {
            at: UNIX_EPOCH + Duration::from_millis(at_ms),
            lifetime: Duration::from_millis(lifetime_ms),
        })
    }

    /// The time since 1970 and the lifetime.
    #[must_use]
    pub fn to_millis(self) -> (u64, u64) {
        let lifetime_ms = u64::try_from(self.lifetime.as_millis()).unwrap_or(u64::MAX);
        (crate::wall_time(self.at).0, lifetime_ms)
    }

    #[must_use]
    pub fn stage(self, now: SystemTime) -> Stage {
        match self.at.duration_since(now) {
            Err(_) => Stage::Expired,
            Ok(left) if left < URGENT_PERIOD.min(self.lifetime / 10) => Stage::Urgent,
            Ok(left) if left < WARNING_PERIOD.min(self.lifetime / 6) => Stage::Overdue,
            Ok(_) => Stage::Normal,
        }
    }

    /// The earliest expiry among `cas`. Expired CAs are assumed to be replaced, and are ignored if
    /// a valid one remains.
    pub(crate) fn of_cas(cas: &[CertificateDer<'_>]) -> Option<Self> {
        let all = || cas.iter().filter_map(Self::of);
        all().filter(|expiry| !expiry.has_passed()).min().or_else(|| all().max())
    }

    /// Whether the certificate has expired.
    #[must_use]
    pub fn has_passed(self) -> bool {
        self.at < SystemTime::now()
    }

    /// The expiry date in UTC.
    #[must_use]
    pub fn date(self) -> String {
        humantime::format_rfc3339_seconds(self.at)
            .to_string()
            .chars()
            .take_while(|c| *c != 'T')
            .collect()
    }

    /// Whether the expiry has passed or is within the warning period.
    #[must_use]
    pub fn is_near(self) -> bool {
        self.at < SystemTime::now() + WARNING_PERIOD
    }
}

/// Formats as "expires at TIME" or "expired at TIME".
impl fmt::Display for Expiry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = humantime::format_rfc3339_seconds(self.at);
        if self.has_passed() { write!(f, "expired at {at}") } else { write!(f, "expires at {at}") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stages_follow_the_lifetime_up_to_a_limit() {
        let duration = |text| humantime::parse_duration(text).unwrap();
        for (lifetime, left, stage) in [
            ("90d", "30d", Stage::Normal),
            ("90d", "15d", Stage::Normal),
            ("90d", "14d", Stage::Overdue),
            ("90d", "7d", Stage::Overdue),
            ("90d", "6d", Stage::Urgent),
            ("12h", "2h", Stage::Normal),
            ("12h", "73m", Stage::Overdue),
            ("12h", "71m", Stage::Urgent),
            ("3650d", "31d", Stage::Normal),
            ("3650d", "29d", Stage::Overdue),
            ("3650d", "6d", Stage::Urgent),
            // An older agent's certificate may be short-lived, so only its expiry is certain.
            ("0s", "1s", Stage::Normal),
        ] {
            let expiry = Expiry { at: UNIX_EPOCH + duration(left), lifetime: duration(lifetime) };
            assert_eq!(expiry.stage(UNIX_EPOCH), stage, "{left} of {lifetime}");
            assert_eq!(expiry.stage(expiry.at + Duration::from_secs(1)), Stage::Expired);
        }
    }
}
