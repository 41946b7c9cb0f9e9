//! A fake OIDC issuer on loopback, for tests. It also emulates the token endpoint of GitHub
//! Actions.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    sync::{Arc, Mutex},
    time::UNIX_EPOCH,
};

use aws_lc_rs::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _},
};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use http::{Request, Response, header};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use serde_json::{Map, Value, json};
use tokio::{net::TcpListener, task::JoinHandle};

use crate::github::{TOKEN_VARIABLE, URL_VARIABLE};

type Claims = Map<String, Value>;

/// A fake issuer that runs on the caller's runtime until it is dropped.
#[derive(Debug)]
pub struct Issuer {
    state: Arc<State>,
    server: JoinHandle<()>,
}

#[derive(Debug)]
struct State {
    url: String,
    key: EcdsaKeyPair,
    /// The claims of each job, keyed by its bearer secret.
    jobs: Mutex<BTreeMap<String, Claims>>,
    /// HTTP error statuses to return for the next token requests.
    failures: Mutex<VecDeque<u16>>,
}

impl Issuer {
    /// Listens on a free port, with a new key.
    pub async fn start() -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("http://{}", listener.local_addr()?);
        let key =
            EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).map_err(io::Error::other)?;
        let state =
            Arc::new(State { url, key, jobs: Mutex::default(), failures: Mutex::default() });
        Ok(Self { server: tokio::spawn(serve(listener, state.clone())), state })
    }

    /// The issuer's URL, which is also the `iss` claim of its tokens.
    pub fn url(&self) -> String {
        self.state.url.clone()
    }

    /// Issues a token with a new `jti`, valid for five minutes.
    pub fn token(&self, audience: &str, claims: &[(&str, &str)]) -> String {
        self.state.token(audience, owned(claims))
    }

    /// Fails the next token requests with these statuses, to simulate a GitHub outage.
    pub fn fail_with(&self, statuses: &[u16]) {
        *self.state.failures.lock().expect("no holder panics") = statuses.iter().copied().collect();
    }

    /// Environment variables that make [`crate::github_token`] return tokens with these claims.
    pub fn github_environment(&self, claims: &[(&str, &str)]) -> Vec<(String, String)> {
        let secret = random_text();
        self.state.jobs.lock().expect("no holder panics").insert(secret.clone(), owned(claims));
        let url = format!("{}/token?api-version=2.0", self.state.url);
        vec![(URL_VARIABLE.to_owned(), url), (TOKEN_VARIABLE.to_owned(), secret)]
    }
}

impl Drop for Issuer {
    fn drop(&mut self) {
        self.server.abort();
    }
}

async fn serve(listener: TcpListener, state: Arc<State>) {
    while let Ok((stream, _)) = listener.accept().await {
        let state = state.clone();
        let service = service_fn(move |request| {
            std::future::ready(match state.respond(&request) {
                Ok(body) => Response::builder().body(body.to_string()),
                Err(status) => Response::builder().status(status).body(String::new()),
            })
        });
        tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
    }
}

impl State {
    fn respond(&self, request: &Request<Incoming>) -> Result<Value, u16> {
        if request.uri().path() == "/token"
            && let Some(status) = self.failures.lock().expect("no holder panics").pop_front()
        {
            return Err(status);
        }
        self.body(request).ok_or(401)
    }

    fn body(&self, request: &Request<Incoming>) -> Option<Value> {
        match request.uri().path() {
            "/.well-known/openid-configuration" => Some(
                json!({ "issuer": self.url, "jwks_uri": format!("{}/.well-known/jwks", self.url) }),
            ),
            "/.well-known/jwks" => {
                let (x, y) = self.key.public_key().as_ref()[1..].split_at(32);
                let x = BASE64.encode(x);
                let y = BASE64.encode(y);
                Some(
                    json!({ "keys": [{ "kid": "fake", "kty": "EC", "crv": "P-256", "x": x, "y": y }] }),
                )
            }
            "/token" => {
                let secret = request
                    .headers()
                    .get(header::AUTHORIZATION)?
                    .to_str()
                    .ok()?
                    .strip_prefix("Bearer ")?;
                let claims = self.jobs.lock().expect("no holder panics").get(secret)?.clone();
                let audience = request
                    .uri()
                    .query()?
                    .split('&')
                    .find_map(|pair| pair.strip_prefix("audience="))?;
                Some(json!({ "value": self.token(&unescape(audience)?, claims) }))
            }
            _ => None,
        }
    }

    fn token(&self, audience: &str, extra_claims: Claims) -> String {
        let now = UNIX_EPOCH.elapsed().expect("it is after 1970").as_secs();
        let mut claims = owned(&[("iss", &self.url), ("aud", audience), ("jti", &random_text())]);
        let times = [("iat", now), ("nbf", now - 600), ("exp", now + 300)];
        claims.extend(times.map(|(name, time)| (name.to_owned(), time.into())));
        claims.extend(extra_claims);
        let header = json!({ "alg": "ES256", "kid": "fake", "typ": "JWT" });
        let signed = [header, claims.into()].map(|part| BASE64.encode(part.to_string())).join(".");
        let signature =
            self.key.sign(&SystemRandom::new(), signed.as_bytes()).expect("the key is valid");
        format!("{signed}.{}", BASE64.encode(signature))
    }
}

fn owned(claims: &[(&str, &str)]) -> Claims {
    claims.iter().map(|&(name, value)| (name.to_owned(), value.into())).collect()
}

fn random_text() -> String {
    let mut bytes = [0; 18];
    aws_lc_rs::rand::fill(&mut bytes).expect("the system has randomness");
    BASE64.encode(bytes)
}

fn unescape(text: &str) -> Option<String> {
    let mut parts = text.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend(rest.bytes());
    }
    String::from_utf8(bytes).ok()
}
