//! Reads the certificate that a web server presents. Nothing is verified, and no request is sent.

use std::{
    net::SocketAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::{
    TlsConnector,
    rustls::{
        ClientConfig, DigitallySignedStruct, Error, SignatureScheme,
        client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        crypto::aws_lc_rs,
        pki_types::{CertificateDer, ServerName, UnixTime},
    },
};

use crate::expiry::Expiry;

const TIMEOUT: Duration = Duration::from_secs(5);

/// The expiry of the certificate that the server at `address` presents for `domain`, from any
/// issuer. `None` if the server presents none, or does not answer.
pub async fn presented_expiry(address: SocketAddr, domain: &str) -> Option<Expiry> {
    let name = ServerName::try_from(domain.to_owned()).ok()?;
    let recorder = Arc::new(Recorder::default());
    let config = ClientConfig::builder_with_provider(aws_lc_rs::default_provider().into())
        .with_safe_default_protocol_versions()
        .expect("the provider knows the default versions")
        .dangerous()
        .with_custom_certificate_verifier(recorder.clone())
        .with_no_client_auth();

    let handshake = async {
        let stream = TcpStream::connect(address).await?;
        TlsConnector::from(Arc::new(config)).connect(name, stream).await
    };
    // A site that requires a client certificate ends the handshake, but has shown its own by then.
    let _ = timeout(TIMEOUT, handshake).await;
    *recorder.0.get()?
}

/// Accepts any server, and keeps the expiry of its certificate.
#[derive(Debug, Default)]
struct Recorder(OnceLock<Option<Expiry>>);

impl ServerCertVerifier for Recorder {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.0.get_or_init(|| Expiry::of(certificate));
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        aws_lc_rs::default_provider().signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use tokio::net::TcpListener;
    use tokio_rustls::{
        TlsAcceptor,
        rustls::{
            RootCertStore, ServerConfig,
            pki_types::PrivatePkcs8KeyDer,
            server::WebPkiClientVerifier,
            version::{TLS12, TLS13},
        },
    };

    use super::*;

    #[tokio::test]
    async fn expired_certificate_is_read_from_a_server_that_refuses_the_client() {
        let lifetime = Duration::from_secs(90 * 86_400);
        let at = UNIX_EPOCH + Duration::from_secs(1_700_000_000);
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new(["shop.test".to_owned()]).unwrap();
        params.not_before = (at - lifetime).into();
        params.not_after = at.into();
        let certificate = params.self_signed(&key).unwrap().der().clone();

        for version in [&TLS12, &TLS13] {
            let provider = Arc::new(aws_lc_rs::default_provider());
            let mut roots = RootCertStore::empty();
            roots.add(certificate.clone()).unwrap();
            let clients =
                WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone());
            let key = PrivatePkcs8KeyDer::from(key.serialize_der());
            let config = ServerConfig::builder_with_provider(provider)
                .with_protocol_versions(&[version])
                .unwrap()
                .with_client_cert_verifier(clients.build().unwrap())
                .with_single_cert(vec![certificate.clone()], key.into())
                .unwrap();

            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let serve = async {
                let (stream, _) = listener.accept().await.unwrap();
                TlsAcceptor::from(Arc::new(config)).accept(stream).await.is_ok()
            };
            let found = tokio::join!(presented_expiry(address, "shop.test"), serve);
            assert_eq!(found, (Some(Expiry { at, lifetime }), false), "{version:?}");
        }
    }
}
