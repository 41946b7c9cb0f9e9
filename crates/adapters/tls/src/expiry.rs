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

/// The end of a certificate's validity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Expiry(pub SystemTime);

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
            ca: self.ca.filter(|expiry| expiry.0 < SystemTime::now() + CA_WARNING_PERIOD),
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
        // webpki exposes `notAfter` only through the `CertExpired` error.
        let far_future = UnixTime::since_unix_epoch(Duration::MAX);
        let parsed = EndEntityCert::try_from(certificate).ok()?;
        match parsed.verify_for_usage(
            ALL_VERIFICATION_ALGS,
            &[],
            &[],
            far_future,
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

    /// The earliest expiry among `cas`. Expired CAs are assumed to be replaced, and are ignored if
    /// a valid one remains.
    pub(crate) fn of_cas(cas: &[CertificateDer<'_>]) -> Option<Self> {
        let all = || cas.iter().filter_map(Self::of);
        all().filter(|expiry| !expiry.has_passed()).min().or_else(|| all().max())
    }

    /// Whether the certificate has expired.
    #[must_use]
    pub fn has_passed(self) -> bool {
        self.0 < SystemTime::now()
    }

    /// The expiry date in UTC.
    #[must_use]
    pub fn date(self) -> String {
        humantime::format_rfc3339_seconds(self.0)
            .to_string()
            .chars()
            .take_while(|c| *c != 'T')
            .collect()
    }

    /// Whether the expiry has passed or is within the warning period.
    #[must_use]
    pub fn is_near(self) -> bool {
        self.0 < SystemTime::now() + WARNING_PERIOD
    }
}

/// Formats as "expires at TIME" or "expired at TIME".
impl fmt::Display for Expiry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = humantime::format_rfc3339_seconds(self.0);
        if self.has_passed() { write!(f, "expired at {at}") } else { write!(f, "expires at {at}") }
    }
}
