//! The TLS handshake, which only proves that each side holds the key of its certificate.
//!
//! Trust is checked afterwards, before any request is sent or served. A TLS alert cannot carry an
//! explanation, and a key's owner may have to be proven first.

use std::sync::Arc;

use tokio_rustls::rustls::{
    ClientConfig, DigitallySignedStruct, DistinguishedName, Error, PeerIncompatible, ServerConfig,
    SignatureScheme,
    client::{
        Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{WebPkiSupportedAlgorithms, aws_lc_rs, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{
        ClientHello, ResolvesServerCert,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    sign::{CertifiedKey, SingleCertAndKey},
    version::TLS13,
};

use crate::key::Key;

/// ALPN id for plain HTTP/2. The agent presents its CA-signed certificate, if it has one.
pub(crate) const HTTP2: &[u8] = b"h2";
/// ALPN id for an introduction followed by HTTP/2. The agent presents its self-signed key, if it
/// has one.
pub(crate) const BY_KEY: &[u8] = b"deployinator/1";
/// Like [`BY_KEY`], for a client that verifies agents with a CA.
pub(crate) const BY_CA: &[u8] = b"deployinator/1+ca";

pub(crate) fn server(
    certified: Option<&Key>,
    self_signed: Option<&Key>,
    allows_introduction: bool,
) -> Arc<ServerConfig> {
    let provider = aws_lc_rs::default_provider();
    let verifier =
        Arc::new(SignatureOnlyVerifier { algorithms: provider.signature_verification_algorithms });
    let [certified, self_signed] = [certified.or(self_signed), self_signed.or(certified)]
        .map(|key| Some(key?.certified.clone()));
    let mut config = ServerConfig::builder_with_provider(provider.into())
        .with_protocol_versions(&[&TLS13])
        .expect("the provider knows TLS 1.3")
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(CertificateResolver { certified, self_signed }));
    let protocols = if allows_introduction { &[BY_KEY, BY_CA, HTTP2][..] } else { &[HTTP2] };
    config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
    // Disable session resumption, so that every connection presents its certificate.
    config.send_tls13_tickets = 0;
    Arc::new(config)
}

pub(crate) fn client(key: Option<&Key>, protocol: &[u8]) -> Arc<ClientConfig> {
    let provider = aws_lc_rs::default_provider();
    let verifier =
        Arc::new(SignatureOnlyVerifier { algorithms: provider.signature_verification_algorithms });
    let config = ClientConfig::builder_with_provider(provider.into())
        .with_protocol_versions(&[&TLS13])
        .expect("the provider knows TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match key {
        Some(key) => config
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key.certified.clone()))),
        None => config.with_no_client_auth(),
    };
    config.alpn_protocols = vec![protocol.to_vec()];
    config.resumption = Resumption::disabled();
    Arc::new(config)
}

/// Selects the server certificate by ALPN.
#[derive(Debug)]
struct CertificateResolver {
    certified: Option<Arc<CertifiedKey>>,
    self_signed: Option<Arc<CertifiedKey>>,
}

impl ResolvesServerCert for CertificateResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let by_key =
            hello.alpn().is_some_and(|mut offered| offered.any(|protocol| protocol == BY_KEY));
        if by_key { self.self_signed.clone() } else { self.certified.clone() }
    }
}

/// Verifies only the handshake signature.
#[derive(Debug)]
struct SignatureOnlyVerifier {
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for SignatureOnlyVerifier {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::ServerDoesNotSupportTls12Or13.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for SignatureOnlyVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls13RequiredForQuic.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
