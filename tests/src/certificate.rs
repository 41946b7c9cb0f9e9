//! A self-signed certificate for loopback.

use std::sync::Arc;

use anyhow::{Context, Result};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{ServerConfig, crypto::aws_lc_rs, pki_types::PrivateKeyDer},
};

/// A self-signed certificate for 127.0.0.1, with its key.
pub struct Certificate {
    pem: String,
    acceptor: TlsAcceptor,
}

impl Certificate {
    /// Generates a certificate with a fresh key.
    pub fn new() -> Result<Self> {
        let generated = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])
            .context("create a certificate")?;
        let key = PrivateKeyDer::Pkcs8(generated.signing_key.serialize_der().into());
        let config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .context("choose versions of TLS")?
            .with_no_client_auth();
        let config = config
            .with_single_cert(vec![generated.cert.der().clone()], key)
            .context("use a certificate")?;
        Ok(Self { pem: generated.cert.pem(), acceptor: TlsAcceptor::from(Arc::new(config)) })
    }

    /// The certificate without its key, for a CA file.
    #[must_use]
    pub fn pem(&self) -> &str {
        &self.pem
    }

    pub(crate) fn acceptor(&self) -> TlsAcceptor {
        self.acceptor.clone()
    }
}
