mod self_signed;

use std::{fs, net::SocketAddr, path::Path, time::Duration};

use http::Uri;
use model::HostId;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    task::JoinHandle,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime, pem::PemObject as _};
use tower_service::Service as _;

use crate::{
    Authority, Connector, Credentials, Identity, Kind, TrustError, Wire, accept,
    trust::{TrustStore, anchors},
};

const DAY: u64 = 24 * 60 * 60;

fn host(name: &str) -> HostId {
    name.parse().unwrap()
}

fn issue(ca: &Authority, kind: Kind, name: &str, dir: &Path) -> Credentials {
    let folder = dir.join(name);
    ca.issue(kind, &host(name), 30, &folder).unwrap();
    Credentials::open(&folder).unwrap()
}

/// Accepts one connection and writes "hello". The task returns the caller's identity.
async fn serve(
    credentials: Credentials,
) -> (SocketAddr, JoinHandle<Option<Result<Identity, TrustError>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let served = tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let Ok((mut wire, peer)) = accept(stream, &credentials).await else { continue };
            // The write fails if the client has rejected this server.
            let _ = wire.write_all(b"hello").await.and(wire.shutdown().await);
            return peer.map(|peer| peer.identity());
        }
    });
    (address, served)
}

async fn read_greeting(
    mut connector: Connector,
    address: SocketAddr,
) -> Result<(String, Wire), String> {
    let uri: Uri = format!("http://{address}").parse().unwrap();
    let wire = connector.call(uri).await.map_err(|error| error.to_string())?;
    let mut wire = wire.into_inner();
    let mut text = String::new();
    wire.read_to_string(&mut text).await.unwrap();
    Ok((text, wire))
}

#[tokio::test]
async fn handshake_authenticates_both_peers() {
    let dir = tempfile::tempdir().unwrap();
    let ca = Authority::new(&host("Prod")).unwrap();
    let h1 = issue(&ca, Kind::Host, "h1", dir.path());
    let h2 = issue(&ca, Kind::Host, "h2", dir.path());
    let ann = issue(&ca, Kind::Person, "ann", dir.path());
    for (caller, name) in [(h2, "spiffe://prod/host/h2"), (ann, "spiffe://prod/person/ann")] {
        let (address, served) = serve(h1.clone()).await;
        let connector = Connector::new(caller).to_host(Some(host("h1")));
        let (text, wire) = read_greeting(connector, address).await.unwrap();
        assert_eq!(text, "hello");
        assert!(matches!(wire, Wire::Dialed(..)));
        assert_eq!(
            served.await.unwrap().unwrap().unwrap(),
            Identity::Certified(name.parse().unwrap())
        );
    }
}

#[tokio::test]
async fn client_rejects_wrong_server_identity() {
    let dir = tempfile::tempdir().unwrap();
    let prod = Authority::new(&host("prod")).unwrap();
    let other = Authority::new(&host("prod")).unwrap();
    let ann = issue(&prod, Kind::Person, "ann", dir.path());
    let untrusted = issue(&other, Kind::Host, "h1", &dir.path().join("other"));
    let bob = issue(&prod, Kind::Person, "bob", dir.path());
    let h2 = issue(&prod, Kind::Host, "h2", dir.path());
    for (server, wanted, expected) in [
        (untrusted, None, "not signed by the CA that is trusted here"),
        (bob, None, "not for servers"),
        (h2, Some(host("h1")), "that of spiffe://prod/host/h2, not of h1"),
    ] {
        let (address, served) = serve(server).await;
        let refused =
            read_greeting(Connector::new(ann.clone()).to_host(wanted), address).await.unwrap_err();
        assert!(refused.contains(expected), "{refused}");
        served.abort();
    }
}

#[tokio::test]
async fn plaintext_fallback_must_be_enabled() {
    let dir = tempfile::tempdir().unwrap();
    let ca = Authority::new(&host("prod")).unwrap();
    let h1 = issue(&ca, Kind::Host, "h1", dir.path());

    // This plaintext server closes the connection on a ClientHello, as an HTTP/2 server does.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let plain_server = tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut first = [0];
            let first_read =
                tokio::time::timeout(Duration::from_millis(300), stream.read_exact(&mut first));
            if first_read.await.is_err() {
                stream.write_all(b"plain").await.unwrap();
            }
        }
    });
    let refused = read_greeting(Connector::new(h1.clone()), address).await.unwrap_err();
    assert!(refused.contains("does not answer in TLS"), "{refused}");
    let (text, wire) =
        read_greeting(Connector::new(h1.clone()).or_plaintext(true), address).await.unwrap();
    assert_eq!(text, "plain");
    assert!(matches!(wire, Wire::Plain(_)));
    plain_server.abort();

    let (address, served) = serve(h1).await;
    let mut plain = TcpStream::connect(address).await.unwrap();
    plain.write_all(b"PRI * HTTP/2.0").await.unwrap();
    assert!(served.await.unwrap().is_none(), "plaintext has no identity");
}

#[test]
fn certificate_errors_name_the_cause() {
    let dir = tempfile::tempdir().unwrap();
    let ca = Authority::new(&host("prod")).unwrap();
    let chain = |name: &str, kind| {
        ca.issue(kind, &host(name), 30, &dir.path().join(name)).unwrap();
        let text = fs::read(dir.path().join(name).join("tls.crt")).unwrap();
        vec![CertificateDer::from_pem_slice(&text).unwrap()]
    };
    let h1 = chain("h1", Kind::Host);
    let ann = chain("ann", Kind::Person);
    let now = UnixTime::now();
    let at = |days: i64| {
        let seconds = now.as_secs().checked_add_signed(days * i64::try_from(DAY).unwrap()).unwrap();
        UnixTime::since_unix_epoch(Duration::from_secs(seconds))
    };
    let root = fs::read(dir.path().join("h1/ca.crt")).unwrap();
    let root = [CertificateDer::from_pem_slice(&root).unwrap()];
    let trust = TrustStore { anchors: anchors(&root, now).unwrap(), fleet: "spiffe://prod".into() };

    assert_eq!(trust.verify_client(&h1, now).unwrap().host(), Some(host("h1")));
    assert_eq!(trust.verify_server(&h1, now).unwrap().host(), Some(host("h1")));
    assert_eq!(trust.verify_client(&ann, now).unwrap().host(), None);
    for (result, expected) in [
        (trust.verify_client(&[], now), "shows no certificate"),
        (trust.verify_client(&h1, at(31)), "expired at 20"),
        (trust.verify_client(&h1, at(-3)), "not valid before"),
        (trust.verify_server(&ann, now), "not for servers"),
        (trust.verify_client(&root, now), "of no use"),
        (
            TrustStore { fleet: "spiffe://staging".into(), ..trust.clone() }
                .verify_client(&h1, now),
            "not for the fleet spiffe://staging",
        ),
        (
            TrustStore { anchors: Vec::new(), ..trust.clone() }.verify_client(&h1, now),
            "not signed by the CA",
        ),
    ] {
        let message = result.unwrap_err().to_string();
        assert!(message.contains(expected), "{message:?} does not contain {expected:?}");
    }
    assert!(
        anchors(&h1, now).unwrap_err().contains("not a CA"),
        "a host's key cannot issue certificates"
    );
}

#[test]
fn refresh_reloads_only_valid_files() {
    let dir = tempfile::tempdir().unwrap();
    let ca = Authority::new(&host("prod")).unwrap();
    let folder = dir.path().join("h1");
    let h1 = issue(&ca, Kind::Host, "h1", dir.path());
    assert!(
        matches!(h1.expiries(), crate::Expiries { certificate: Some(expiry), ca: None } if !expiry.has_passed())
    );
    assert!(!h1.refresh().unwrap());

    let issued = ca.issue(Kind::Host, &host("h1"), 60, &folder).unwrap();
    assert!(issued.renewed, "reissuing should keep the existing key");
    assert!(h1.refresh().unwrap());
    assert_eq!(h1.expiries(), crate::Expiries::default());

    let other = dir.path().join("h2");
    ca.issue(Kind::Host, &host("h2"), 60, &other).unwrap();
    fs::copy(other.join("tls.key"), folder.join("tls.key")).unwrap();
    let refused = h1.refresh().unwrap_err().to_string();
    assert!(refused.contains("tls.key does not match tls.crt"), "{refused}");
    assert_eq!(h1.name().to_string(), "spiffe://prod/host/h1");
    assert!(Credentials::open(&folder).is_err());
    assert!(Credentials::open(dir.path()).unwrap_err().to_string().contains("ca.crt"));
}

#[test]
fn ca_is_persisted_and_never_overwritten() {
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path().join("ca");
    Authority::new(&host("prod")).unwrap().write(&folder).unwrap();
    let again = Authority::new(&host("prod")).unwrap().write(&folder).unwrap_err().to_string();
    assert!(again.contains("already exists"), "{again}");
    let ca = Authority::open(&folder).unwrap();
    let h1 = issue(&ca, Kind::Host, "h1", dir.path());
    assert_eq!(h1.name().to_string(), "spiffe://prod/host/h1");
    fs::write(folder.join("ca.crt"), "x").unwrap();
    assert!(Authority::open(&folder).is_err());
}

#[test]
fn x509_v1_root_error_names_the_version() {
    // From `openssl x509 -req -signkey` of OpenSSL 3.0.
    let pem = "\
-----BEGIN CERTIFICATE-----
MIIBFzCBvwIUZ4v7YPvSM9OoEamZsl/2KF9vtHEwCgYIKoZIzj0EAwIwDzENMAsG
A1UEAwwEcm9vdDAeFw0yNjEyMjgyMzMyMzlaFw0zNjEyMjUyMzMyMzlaMA8xDTAL
BgNVBAMMBHJvb3QwWTATBgcqhkjOPQIBBggqhkjOPQMBBwNCAAQXpfMK7fBP+8dA
Hr6cduoed2dmFzUxeie4q9iZQp/kN4hk0Kv7UAu+aVYug4UXgEEwnsALrNkGfbFL
w4g1Bg8kMAoGCCqGSM49BAMCA0cAMEQCIGYbd/xluVhyuAAngYmZhBWn5iUGnya0
WnHjJpaI2OosAiAoVULczJGhEgPfHGeeu41S/OZ9YIGiFvIfZi6X2/9/mw==
-----END CERTIFICATE-----
";
    let root = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
    let problem = anchors(&[root], UnixTime::now()).unwrap_err();
    assert!(problem.contains("version 1") && problem.contains("CA:TRUE"), "{problem}");
}
