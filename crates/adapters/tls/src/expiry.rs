//! When certificates expire.

use std::{
    fmt,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use webpki::{ALL_VERIFICATION_ALGS, EndEntityCert, Error, KeyUsage};

/// How long before an expiry the warnings begin.
pub const WARNING_PERIOD: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// The end of a certificate's validity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Expiry(pub SystemTime);

/// The expiries of one end's files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Expiries {
    /// Of its certificate, or of an intermediate one.
    pub certificate: Option<Expiry>,
    /// Of the first CA to expire.
    pub ca: Option<Expiry>,
}

impl Expiry {
    pub(crate) fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        // webpki has no accessor for the date, but its error for a time after it has one.
        let never = UnixTime::since_unix_epoch(Duration::MAX);
        let parsed = EndEntityCert::try_from(certificate).ok()?;
        match parsed.verify_for_usage(
            ALL_VERIFICATION_ALGS,
            &[],
            &[],
            never,
            KeyUsage::client_auth(),
            None,
            None,
        ) {
            Err(Error::CertExpired { not_after, .. }) => {
                Some(Self(UNIX_EPOCH + Duration::from_secs(not_after.as_secs())))
            }
            _ => None,
        }
    }

    /// The next expiry in a file of CAs. An expired CA beside a valid one was replaced, and is ignored.
    pub(crate) fn of_cas(cas: &[CertificateDer<'_>]) -> Option<Self> {
        let all = || cas.iter().filter_map(Self::of);
        all().filter(|expiry| !expiry.has_passed()).min().or_else(|| all().max())
    }

    /// Whether the certificate has expired.
    #[must_use]
    pub fn has_passed(self) -> bool {
        self.0 < SystemTime::now()
    }

    /// The day in UTC.
    #[must_use]
    pub fn date(self) -> String {
        humantime::format_rfc3339_seconds(self.0).to_string().chars().take_while(|c| *c != 'T').collect()
    }

    /// Whether it is within the warning period, or past.
    #[must_use]
    pub fn is_near(self) -> bool {
        self.0 < SystemTime::now() + WARNING_PERIOD
    }
}

/// The predicate of a sentence about the certificate.
impl fmt::Display for Expiry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = humantime::format_rfc3339_seconds(self.0);
        if self.has_passed() { write!(f, "expired at {at}") } else { write!(f, "expires at {at}") }
    }
}
