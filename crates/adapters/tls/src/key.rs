//! Generates and loads private keys, and signs calls and renewals.

use std::{fmt, fs, path::Path, sync::Arc};

use model::key::KeyId;
use rcgen::{CertificateParams, KeyPair};
use sha2::{Digest as _, Sha256};
use tokio_rustls::rustls::{
    self,
    crypto::aws_lc_rs,
    pki_types::{CertificateDer, PrivateKeyDer},
    sign::CertifiedKey,
};
use webpki::{ALL_VERIFICATION_ALGS, EndEntityCert};

use crate::{authority, files::FilesError};

/// A private key and its certificate chain.
#[derive(Debug, Clone)]
pub(crate) struct Key {
    pub(crate) id: KeyId,
    pub(crate) certified: Arc<CertifiedKey>,
}

/// Separates signature domains: a signature is not valid for another purpose or for a handshake.
#[derive(Debug, Clone, Copy)]
pub enum Purpose {
    /// A call that an agent may forward.
    Call,
    /// A host's key rotation.
    Renewal,
}

impl Purpose {
    fn prefixed(self, text: &[u8]) -> Vec<u8> {
        let purpose = match self {
            Self::Call => "deployinator call 1\0",
            Self::Renewal => "deployinator renewal 1\0",
        };
        [purpose.as_bytes(), text].concat()
    }

    /// Verifies a signature over `text`, and returns the id of the certificate's key.
    #[must_use]
    pub fn signer(self, certificate: &[u8], text: &[u8], signature: &[u8]) -> Option<KeyId> {
        let certificate = CertificateDer::from(certificate);
        let text = self.prefixed(text);
        let parsed = EndEntityCert::try_from(&certificate).ok()?;
        ALL_VERIFICATION_ALGS
            .iter()
            .find(|algorithm| parsed.verify_signature(**algorithm, &text, signature).is_ok())?;
        key_of(&certificate)
    }
}

/// The SHA-256 of a certificate's public key.
pub(crate) fn key_of(certificate: &CertificateDer<'_>) -> Option<KeyId> {
    let parsed = EndEntityCert::try_from(certificate).ok()?;
    Some(KeyId(Sha256::digest(parsed.subject_public_key_info().as_ref()).into()))
}

impl Key {
    pub(crate) fn new(
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
    ) -> Result<Self, rustls::Error> {
        let id = chain.first().and_then(key_of).ok_or(rustls::Error::NoCertificatesPresented)?;
        Ok(Self {
            id,
            certified: Arc::new(CertifiedKey::from_der(
                chain,
                key,
                &aws_lc_rs::default_provider(),
            )?),
        })
    }

    /// Loads the key from `path`, generating it if missing. Adds a self-signed certificate, because
    /// TLS requires one.
    pub(crate) fn load_or_generate(path: &Path) -> Result<Self, FilesError> {
        let unusable = |error: &dyn fmt::Display| {
            FilesError::malformed(path, format!("contains no usable key: {error}"))
        };
        if !path.exists() {
            // A hard link publishes the key atomically, and concurrent commands end up with the
            // same key.
            let draft = path.with_extension(format!("{:x}.new", rand::random::<u64>()));
            let key = KeyPair::generate().map_err(|error| unusable(&error))?;
            let written = authority::write_new(&draft, &key.serialize_pem(), 0o600)
                .map_err(std::io::Error::other);
            // Sync the directory, because a host that lost its key in a power failure would be
            // rejected.
            let linked = written
                .and_then(|()| fs::hard_link(&draft, path))
                .and_then(|()| atomicfile::sync_parent(path));
            let _ = fs::remove_file(&draft);
            if !path.exists() {
                linked.map_err(|source| FilesError::Write { path: path.into(), source })?;
            }
        }
        let text = fs::read_to_string(path)
            .map_err(|source| FilesError::Read { path: path.into(), source })?;
        let key = KeyPair::from_pem(&text).map_err(|error| unusable(&error))?;
        let certificate =
            CertificateParams::default().self_signed(&key).map_err(|error| unusable(&error))?;
        Self::new(vec![certificate.der().clone()], PrivateKeyDer::Pkcs8(key.serialize_der().into()))
            .map_err(|error| unusable(&error))
    }

    pub(crate) fn sign(&self, purpose: Purpose, text: &[u8]) -> Option<Vec<u8>> {
        let schemes =
            aws_lc_rs::default_provider().signature_verification_algorithms.supported_schemes();
        self.certified.key.choose_scheme(&schemes)?.sign(&purpose.prefixed(text)).ok()
    }
}
