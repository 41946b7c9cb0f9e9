//! A test issuer with configurable responses, which signs arbitrary claims.

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock, Mutex},
    time::{Duration, UNIX_EPOCH},
};

use aws_lc_rs::{
    rand::SystemRandom,
    rsa::KeySize,
    signature::{
        ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _, RSA_PKCS1_SHA256, RsaKeyPair,
    },
};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use oidc::{Error, VerifiedToken, Verifier};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::TcpListener,
};
use tokio_rustls::TlsAcceptor;

pub(crate) const NOW: u64 = 1_800_000_000;
pub(crate) const AUDIENCE: &str = "deployinator:prod";
pub(crate) const DISCOVERY: &str = "/.well-known/openid-configuration";

static RSA: LazyLock<RsaKeyPair> =
    LazyLock::new(|| RsaKeyPair::generate(KeySize::Rsa2048).unwrap());
static EC: LazyLock<EcdsaKeyPair> =
    LazyLock::new(|| EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap());

pub(crate) fn encode(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

/// Merges `changes` into `base`. A null value removes the member.
pub(crate) fn merged(mut base: Value, changes: &Value) -> Value {
    let members = base.as_object_mut().unwrap();
    members.extend(changes.as_object().unwrap().clone());
    members.retain(|_, value| !value.is_null());
    base
}

#[derive(Clone, Copy)]
pub(crate) enum Signer {
    Rsa,
    Ec,
}

impl Signer {
    pub(crate) fn header(self) -> Value {
        match self {
            Self::Rsa => json!({ "alg": "RS256", "kid": "rsa" }),
            Self::Ec => json!({ "alg": "ES256", "kid": "ec" }),
        }
    }

    pub(crate) fn jwk(self) -> Value {
        let key_parameters = match self {
            // The byte range of the modulus, including its sign byte, in the DER encoding of a
            // 2048-bit key.
            Self::Rsa => {
                json!({ "kty": "RSA", "n": encode(&RSA.public_key().as_ref()[8..265]), "e": "AQAB" })
            }
            Self::Ec => {
                let (x, y) = EC.public_key().as_ref()[1..].split_at(32);
                json!({ "kty": "EC", "crv": "P-256", "x": encode(x), "y": encode(y) })
            }
        };
        merged(self.header(), &key_parameters)
    }

    pub(crate) fn sign(self, header: impl AsRef<[u8]>, claims: impl AsRef<[u8]>) -> String {
        let signed = format!("{}.{}", encode(header), encode(claims));
        let random = SystemRandom::new();
        let signature = match self {
            Self::Rsa => {
                let mut signature = [0; 256];
                RSA.sign(&RSA_PKCS1_SHA256, &random, signed.as_bytes(), &mut signature).unwrap();
                encode(signature)
            }
            Self::Ec => encode(EC.sign(&random, signed.as_bytes()).unwrap()),
        };
        format!("{signed}.{signature}")
    }

    pub(crate) fn token(self, claims: &Value) -> String {
        self.sign(self.header().to_string(), claims.to_string())
    }
}

#[derive(Default)]
struct ServerState {
    responses: BTreeMap<String, Vec<u8>>,
    requests: usize,
}

pub(crate) struct Fixture {
    pub(crate) url: String,
    pub(crate) verifier: Verifier,
    state: Arc<Mutex<ServerState>>,
}

impl Fixture {
    pub(crate) async fn new() -> Self {
        Self::start(None).await
    }

    pub(crate) async fn start(tls: Option<TlsAcceptor>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let scheme = if tls.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{}", listener.local_addr().unwrap());
        let fixture =
            Self { verifier: Verifier::new(vec![url.clone()]), url, state: Arc::default() };
        let document =
            json!({ "issuer": fixture.url, "jwks_uri": format!("{}/keys", fixture.url) });
        fixture.set_response(DISCOVERY, "200 OK", document.to_string());
        fixture.publish(&[Signer::Rsa.jwk(), Signer::Ec.jwk()]);
        let state = fixture.state.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                match &tls {
                    None => drop(tokio::spawn(reply(stream, state.clone()))),
                    Some(tls) => {
                        drop(
                            tls.accept(stream)
                                .await
                                .map(|stream| tokio::spawn(reply(stream, state.clone()))),
                        );
                    }
                }
            }
        });
        fixture
    }

    pub(crate) fn set_response(&self, path: &str, head: &str, body: impl AsRef<[u8]>) {
        let head = format!("HTTP/1.1 {head}\r\nContent-Length: {}\r\n\r\n", body.as_ref().len());
        self.state
            .lock()
            .unwrap()
            .responses
            .insert(path.to_owned(), [head.as_bytes(), body.as_ref()].concat());
    }

    pub(crate) fn publish(&self, keys: &[Value]) {
        self.set_response("/keys", "200 OK", json!({ "keys": keys }).to_string());
    }

    pub(crate) fn stop_responding(&self) {
        self.state.lock().unwrap().responses.clear();
    }

    pub(crate) fn requests(&self) -> usize {
        self.state.lock().unwrap().requests
    }

    pub(crate) fn claims(&self, now: u64) -> Value {
        json!({ "iss": self.url, "aud": AUDIENCE, "jti": "one", "iat": now, "nbf": now - 600, "exp": now + 300 })
    }

    pub(crate) async fn verify(&self, token: &str, now: u64) -> Result<VerifiedToken, Error> {
        self.verifier
            .verify(token, &[AUDIENCE.to_owned()], UNIX_EPOCH + Duration::from_secs(now))
            .await
    }

    /// Issues and verifies a valid token at `seconds` after [`NOW`].
    pub(crate) async fn verify_at(
        &self,
        seconds: u64,
        signer: Signer,
    ) -> Result<VerifiedToken, Error> {
        self.verify(&signer.token(&self.claims(NOW + seconds)), NOW + seconds).await
    }
}

async fn reply(mut stream: impl AsyncRead + AsyncWrite + Unpin, state: Arc<Mutex<ServerState>>) {
    let mut request = Vec::new();
    while !request.ends_with(b"\r\n\r\n") {
        if stream.read_buf(&mut request).await.unwrap_or_default() == 0 {
            return;
        }
    }
    state.lock().unwrap().requests += 1;
    let path = str::from_utf8(&request).unwrap().split(' ').nth(1).unwrap();
    let answer = state.lock().unwrap().responses.get(path).cloned();
    let Some(answer) = answer else { return std::future::pending().await };
    let _ = stream.write_all(&answer).await;
    let _ = stream.flush().await;
}

#[track_caller]
pub(crate) fn assert_rejected<T: std::fmt::Debug>(verdict: Result<T, Error>, expected: &str) {
    let message = verdict.expect_err(expected).to_string();
    assert!(message.contains(expected), "{message:?} lacks {expected:?}");
    // `eyJ` is the base64 prefix of a token's header and claims.
    assert!(
        !message.contains("eyJ") && !message.contains('\n') && message.len() < 400,
        "{message}"
    );
}
