//! The public half of a key that was created on another machine.

use std::{fmt, path::Path, str::FromStr};

use model::key::KeyId;
use rcgen::{PKCS_ECDSA_P256_SHA256, PublicKeyData, SignatureAlgorithm};
use sha2::{Digest as _, Sha256};
use tokio_rustls::rustls::pki_types::{CertificateDer, pem::PemObject as _};
use webpki::EndEntityCert;

use crate::{files::FilesError, key::Key};

const POINT_BYTES: usize = 65;
/// The first byte of an uncompressed point.
const UNCOMPRESSED: u8 = 4;

/// An ECDSA P-256 public key, the only kind that the built-in CA creates. Its text form is
/// hexadecimal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PublicKey([u8; POINT_BYTES]);

impl PublicKey {
    /// The key of the first certificate in `pem`, or `None` if there is none or its key is of
    /// another kind.
    #[must_use]
    pub fn of_certificate(pem: &str) -> Option<Self> {
        Self::of_der(&CertificateDer::from_pem_slice(pem.as_bytes()).ok()?)
    }

    /// The public half of the private key in `path`, which is generated if missing.
    ///
    /// # Errors
    /// See [`FilesError`].
    pub fn of_key_file(path: &Path) -> Result<Self, FilesError> {
        let key = Key::load_or_generate(path)?;
        let public = key.certified.cert.first().and_then(Self::of_der);
        public.ok_or_else(|| FilesError::malformed(path, "is not an ECDSA P-256 key"))
    }

    #[must_use]
    pub fn id(&self) -> KeyId {
        KeyId(Sha256::digest(self.subject_public_key_info()).into())
    }

    fn of_der(certificate: &CertificateDer<'_>) -> Option<Self> {
        let info = EndEntityCert::try_from(certificate).ok()?.subject_public_key_info();
        let key = Self(*info.as_ref().last_chunk()?);
        (key.subject_public_key_info() == info.as_ref()).then_some(key)
    }
}

impl PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl FromStr for PublicKey {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let digits: String = text.split_whitespace().collect();
        let byte = |at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
        let bytes: Option<Vec<u8>> = (0..digits.len()).step_by(2).map(byte).collect();
        let point = bytes
            .filter(|bytes| bytes.first() == Some(&UNCOMPRESSED))
            .and_then(|it| it.try_into().ok());
        point
            .map(Self)
            .ok_or("must be the 130 hexadecimal digits that `deployinator people join` prints")
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::{Authority, Credentials, Kind};

    #[test]
    fn certified_public_key_matches_private_key() {
        let dir = tempfile::tempdir().unwrap();
        let key = PublicKey::of_key_file(&dir.path().join("tls.key")).unwrap();
        assert_eq!(key.to_string().parse(), Ok(key));
        let authority = Authority::new(&"prod".parse().unwrap()).unwrap();
        let pem = authority.certify(Kind::Person, &"bob".parse().unwrap(), 1, &key).unwrap();
        assert_eq!(PublicKey::of_certificate(&pem), Some(key));
        fs::write(dir.path().join("tls.crt"), pem).unwrap();
        fs::write(dir.path().join("ca.crt"), authority.certificate()).unwrap();
        assert_eq!(Credentials::open(dir.path()).unwrap().keys(), [key.id()]);
    }

    #[test]
    fn invalid_public_keys_are_rejected() {
        for text in ["", "ssh-ed25519 AAAA", &"04".repeat(64), &"05".repeat(65), &"é".repeat(65)] {
            assert!(text.parse::<PublicKey>().is_err(), "{text}");
        }
    }
}
