//! Verifies certificates and extracts their names.

use std::{
    fmt,
    time::{Duration, UNIX_EPOCH},
};

use model::{fleet::Ban, key::KeyId};
use tokio_rustls::rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use webpki::{
    ALL_VERIFICATION_ALGS, EndEntityCert, Error, ExtendedKeyUsageValidator, KeyUsage,
    anchor_from_trusted_cert,
};

use crate::name::{Kind, Name, without_scheme};

/// The error message for a file in which all CAs have expired.
pub(crate) const CA_EXPIRED: &str = "contains a CA that has expired";

const EXPIRED: &str = "its certificate expired at";

/// The reason why a peer is not trusted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TrustError {
    #[error("it shows no certificate")]
    Missing,
    #[error("{EXPIRED} {0}")]
    Expired(CertificateTime),
    /// The certificate is not yet valid, usually because a clock is wrong.
    #[error("its certificate is not valid before {begins}, and it is {now} here")]
    NotYetValid {
        begins: CertificateTime,
        /// The verifier's time.
        now: CertificateTime,
    },
    /// The issuer is not trusted.
    #[error("its certificate is not signed by the CA that is trusted here")]
    UnknownCa,
    /// The certificate lacks the required extended key usage.
    #[error("its certificate is not for {0}")]
    Purpose(&'static str),
    /// The certificate does not have exactly one host or person name.
    #[error(
        "its certificate must have one name, spiffe://FLEET/host/NAME or spiffe://FLEET/person/NAME, and has {}",
        format_names(.0)
    )]
    NoUniqueName(Vec<String>),
    #[error("its certificate is for {theirs}, not for the fleet {ours}")]
    WrongFleet {
        theirs: Name,
        /// The verifier's fleet.
        ours: String,
    },
    /// The certificate names the wrong host, or the wrong kind of identity.
    #[error("its certificate is that of {theirs}, not of {wanted}")]
    WrongIdentity { theirs: Name, wanted: String },
    /// The key is unknown, and its owner has not been proven.
    #[error("its key is not known here, and no CA that is trusted here has signed it")]
    Unproven,
    /// The agent authenticates through AWS, which this client cannot verify.
    #[error(
        "it has no certificate of a CA, only its key: if `deployinator whoami` on that host or its log shows the same, add `--agent-key {0}`"
    )]
    OnlyKey(KeyId),
    /// An admin has banned the peer.
    #[error("{0} is banned")]
    Banned(Ban),
    /// The certificate cannot be parsed, or is otherwise invalid.
    #[error("its certificate is of no use: {0}")]
    Malformed(String),
}

impl TrustError {
    /// Whether the message reports [`Self::Expired`]. Agents send the reason for a refusal only as
    /// text.
    #[must_use]
    pub fn is_expiry(message: &str) -> bool {
        message.contains(EXPIRED)
    }
}

fn format_names(names: &[String]) -> String {
    if names.is_empty() { "none".into() } else { names.join(", ") }
}

/// A timestamp that displays as RFC 3339.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct CertificateTime(pub(crate) UnixTime);

impl fmt::Display for CertificateTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let since = Duration::from_secs(self.0.as_secs());
        write!(f, "{}", humantime::format_rfc3339_seconds(UNIX_EPOCH + since))
    }
}

impl fmt::Debug for CertificateTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Name {
    pub(crate) fn of_kind(self, kind: Kind) -> Result<Self, TrustError> {
        if self.kind == kind {
            return Ok(self);
        }
        Err(TrustError::WrongIdentity { theirs: self, wanted: format!("a {}", kind.as_str()) })
    }
}

/// The trust anchors for a fleet.
#[derive(Clone)]
pub(crate) struct TrustStore {
    pub(crate) anchors: Vec<TrustAnchor<'static>>,
    pub(crate) fleet: String,
}

impl TrustStore {
    /// Verifies a client's chain and returns its name.
    pub(crate) fn verify_client(
        &self,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<Name, TrustError> {
        let name = name(&self.anchors, chain, Some(KeyUsage::client_auth()), "clients", now)?;
        self.check_fleet(&name)?;
        // A client-only certificate cannot identify a host, regardless of its name.
        if name.kind == Kind::Host {
            verify(
                &self.anchors,
                chain,
                KeyUsage::server_auth(),
                "hosts, which are servers too",
                now,
            )?;
        }
        Ok(name)
    }

    /// Verifies an agent's server chain and returns its name.
    pub(crate) fn verify_server(
        &self,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<Name, TrustError> {
        let name = name(&self.anchors, chain, Some(KeyUsage::server_auth()), "servers", now)?;
        self.check_fleet(&name)?;
        name.of_kind(Kind::Host)
    }

    fn check_fleet(&self, name: &Name) -> Result<(), TrustError> {
        // DNS names are case-insensitive.
        if without_scheme(&name.fleet).eq_ignore_ascii_case(without_scheme(&self.fleet)) {
            return Ok(());
        }
        Err(TrustError::WrongFleet { theirs: name.clone(), ours: self.fleet.clone() })
    }
}

/// Extracts the leaf certificate's single name. The chain is verified only if `usage` is given.
pub(crate) fn name(
    anchors: &[TrustAnchor<'_>],
    chain: &[CertificateDer<'_>],
    usage: Option<KeyUsage>,
    purpose: &'static str,
    now: UnixTime,
) -> Result<Name, TrustError> {
    let Some(leaf) = chain.first() else { return Err(TrustError::Missing) };
    if let Some(usage) = usage {
        verify(anchors, chain, usage, purpose, now)?;
    }
    let leaf = EndEntityCert::try_from(leaf).map_err(|error| malformed(&error))?;
    let uris = leaf.valid_uri_names().map(|text| (text, Name::from_uri(text)));
    let names: Vec<_> =
        uris.chain(leaf.valid_dns_names().map(|text| (text, Name::from_dns(text)))).collect();
    let mut identities = names.iter().filter_map(|(_, name)| name.clone());
    match (identities.next(), identities.next()) {
        (Some(name), None) => Ok(name),
        _ => Err(TrustError::NoUniqueName(
            names.iter().map(|(text, _)| (*text).to_owned()).collect(),
        )),
    }
}

fn verify(
    anchors: &[TrustAnchor<'_>],
    chain: &[CertificateDer<'_>],
    usage: impl ExtendedKeyUsageValidator,
    purpose: &'static str,
    now: UnixTime,
) -> Result<(), TrustError> {
    let Some((leaf, intermediates)) = chain.split_first() else { return Err(TrustError::Missing) };
    let leaf = EndEntityCert::try_from(leaf).map_err(|error| malformed(&error))?;
    match leaf.verify_for_usage(
        ALL_VERIFICATION_ALGS,
        anchors,
        intermediates,
        now,
        usage,
        None,
        None,
    ) {
        Ok(_) => Ok(()),
        Err(Error::CertExpired { not_after, .. }) => {
            Err(TrustError::Expired(CertificateTime(not_after)))
        }
        Err(Error::CertNotValidYet { not_before, .. }) => Err(TrustError::NotYetValid {
            begins: CertificateTime(not_before),
            now: CertificateTime(now),
        }),
        Err(Error::UnknownIssuer | Error::InvalidSignatureForPublicKey) => {
            Err(TrustError::UnknownCa)
        }
        Err(Error::RequiredEkuNotFoundContext(_)) => Err(TrustError::Purpose(purpose)),
        Err(error) => Err(malformed(&error)),
    }
}

fn malformed(error: &Error) -> TrustError {
    TrustError::Malformed(match error {
        Error::UnsupportedCertVersion => {
            "it is of X.509 version 1, which has no names; issue it with a subjectAltName".into()
        }
        Error::NameConstraintViolation => {
            "its CA's name constraints exclude it. Constraints on URIs are not supported: \
            constrain DNS names, and use names such as h1.host.prod.example.com"
                .into()
        }
        other => other.to_string(),
    })
}

/// Converts CA certificates to trust anchors. Rejects non-CA certificates, whose keys could
/// otherwise sign any name. Skips expired CAs as long as a valid one remains, which allows CA
/// rotation.
pub(crate) fn anchors(
    certificates: &[CertificateDer<'static>],
    now: UnixTime,
) -> Result<Vec<TrustAnchor<'static>>, String> {
    let mut anchors = Vec::new();
    let mut why = "contains no certificate";
    for certificate in certificates {
        let leaf = EndEntityCert::try_from(certificate).map_err(|error| unreadable_ca(&error))?;
        match leaf.verify_for_usage(
            ALL_VERIFICATION_ALGS,
            &[],
            &[],
            now,
            KeyUsage::client_auth(),
            None,
            None,
        ) {
            Err(Error::CaUsedAsEndEntity) => {
                let anchor =
                    anchor_from_trusted_cert(certificate).map_err(|error| unreadable_ca(&error))?;
                anchors.push(anchor.to_owned());
            }
            Err(Error::CertExpired { .. }) => why = CA_EXPIRED,
            // A host may boot before its clock is set. The leaf certificates' own dates are still
            // checked.
            Err(Error::CertNotValidYet { not_before, .. }) => {
                anchors.extend(self::anchors(std::slice::from_ref(certificate), not_before)?);
            }
            _ => return Err("contains a certificate that is not a CA certificate".into()),
        }
    }
    if anchors.is_empty() { Err(why.into()) } else { Ok(anchors) }
}

fn unreadable_ca(error: &Error) -> String {
    match error {
        Error::UnsupportedCertVersion => {
            "contains a certificate of X.509 version 1 or 2, which cannot be marked as a CA; issue it again as \
            version 3, with the same key and subject, and with basicConstraints=critical,CA:TRUE"
                .into()
        }
        other => format!("contains a certificate that cannot be read: {other}"),
    }
}
