//! Key caching, and validation of an issuer's responses.

use std::{sync::Arc, time::Duration};

use oidc::Verifier;
use serde_json::json;
use tokio::{task::JoinSet, time::Instant};

use crate::fixture::{
    DISCOVERY, Fixture, NOW,
    Signer::{Ec, Rsa},
    assert_rejected, encode, merged,
};

#[tokio::test]
async fn unconfigured_issuer_is_not_contacted() {
    let fixture = Fixture::new().await;
    let other = Fixture::new().await;
    assert_rejected(fixture.verify(&Ec.token(&other.claims(NOW)), NOW).await, "is not trusted");
    assert_eq!((fixture.requests(), other.requests()), (0, 0));
}

#[tokio::test]
async fn one_issuer_cannot_sign_for_another() {
    let mut fixture = Fixture::new().await;
    let other = Fixture::new().await;
    fixture.verifier = Verifier::new(vec![fixture.url.clone(), other.url.clone()]);
    other.publish(&[Rsa.jwk()]);
    fixture.verify_at(0, Ec).await.unwrap();
    assert_rejected(fixture.verify(&Ec.token(&other.claims(NOW)), NOW).await, "no usable key");
}

#[tokio::test]
async fn shared_fetch_survives_first_caller_cancelling() {
    let fixture = Arc::new(Fixture::new().await);
    tokio::select! {
        biased;
        _ = fixture.verify_at(0, Ec) => panic!("the issuer has not run yet"),
        () = async {} => (),
    }
    let calls: JoinSet<_> = std::iter::repeat_n(fixture.clone(), 20)
        .map(|fixture| async move { fixture.verify_at(0, Ec).await })
        .collect();
    assert!(calls.join_all().await.iter().all(Result::is_ok));
    assert_eq!(fixture.requests(), 2);
}

#[tokio::test]
async fn unknown_key_refetches_at_most_every_ten_seconds() {
    let fixture = Fixture::new().await;
    fixture.publish(&[Rsa.jwk()]);
    fixture.verify_at(0, Rsa).await.unwrap();
    fixture.publish(&[Ec.jwk()]);
    assert_rejected(fixture.verify_at(9, Ec).await, "try again in 10 s");
    assert_eq!(fixture.requests(), 2);
    fixture.verify_at(10, Ec).await.unwrap();
}

#[tokio::test]
async fn key_cache_expires_after_ttl_or_clock_step() {
    for time in [1600, 0] {
        let fixture = Fixture::new().await;
        fixture.verify_at(1000, Ec).await.unwrap();
        fixture.publish(&[]);
        fixture.verify_at(1599, Ec).await.unwrap();
        assert_rejected(fixture.verify_at(time, Ec).await, "no usable key");
    }
}

#[tokio::test]
async fn cached_keys_outlast_an_outage_of_one_day() {
    let fixture = Fixture::new().await;
    fixture.verify_at(0, Ec).await.unwrap();
    fixture.set_response("/keys", "503 Service Unavailable", "");
    fixture.verify_at(86_399, Ec).await.unwrap();
    assert_rejected(fixture.verify_at(86_400, Ec).await, "answered 503");
    assert_eq!(fixture.requests(), 4);
    fixture.publish(&[Ec.jwk()]);
    fixture.verify_at(86_410, Ec).await.unwrap();
}

#[tokio::test]
async fn unresponsive_issuer_times_out() {
    let fixture = Fixture::new().await;
    fixture.publish(&[Ec.jwk()]);
    fixture.verify_at(0, Ec).await.unwrap();
    fixture.stop_responding();
    tokio::time::pause();
    let began = Instant::now();
    fixture.verify_at(600, Ec).await.unwrap();
    assert!(began.elapsed() < Duration::from_secs(3), "deadline has elapsed");
    assert_rejected(fixture.verify_at(602, Rsa).await, "no answer within 5 s");
    assert!(began.elapsed() < Duration::from_secs(6), "deadline has elapsed");
}

#[tokio::test]
async fn invalid_issuer_responses_are_rejected() {
    let other = Fixture::new().await;
    let redirect = format!("302 Found\r\nLocation: {}/keys", other.url);
    let keys_at =
        |url: &str| json!({ "issuer": "SELF", "jwks_uri": format!("{url}/keys") }).to_string();
    for (path, head, body, expected) in [
        (DISCOVERY, "200 OK", "<html>".to_owned(), "document is malformed"),
        (DISCOVERY, "200 OK", json!({ "issuer": "other" }).to_string(), "is for \"other\""),
        (DISCOVERY, "200 OK", json!({ "issuer": "SELF" }).to_string(), "no jwks_uri"),
        (DISCOVERY, "200 OK", keys_at(&other.url), "another server"),
        (
            DISCOVERY,
            "200 OK",
            keys_at(&other.url.replace("127.0.0.1", "localhost")),
            "must be https",
        ),
        (DISCOVERY, "200 OK", keys_at(&other.url.replace("//", "//ann@")), "no user"),
        ("/keys", &redirect, String::new(), "answered 302"),
        ("/keys", "nonsense", String::new(), "request to 127.0.0.1"),
        ("/keys", "200 OK", "{}".to_owned(), "key set is malformed"),
        ("/keys", "200 OK", " ".repeat(256 * 1024 + 1), "larger than 262144 bytes"),
    ] {
        let fixture = Fixture::new().await;
        fixture.set_response(path, head, body.replace("SELF", &fixture.url));
        assert_rejected(fixture.verify_at(0, Ec).await, expected);
    }
    assert_eq!(other.requests(), 0);
}

#[tokio::test]
async fn unusable_key_is_skipped() {
    for (bad, good, change) in [
        (Rsa, Ec, json!({ "use": "enc" })),
        (Rsa, Ec, json!({ "key_ops": ["encrypt"] })),
        (Rsa, Ec, json!({ "alg": "PS256" })),
        (Rsa, Ec, json!({ "n": encode([255; 128]) })),
        (Ec, Rsa, json!({ "kty": "oct" })),
        (Ec, Rsa, json!({ "crv": "P-384" })),
        (Ec, Rsa, json!({ "x": "AA" })),
    ] {
        let fixture = Fixture::new().await;
        fixture.publish(&[merged(bad.jwk(), &change), good.jwk()]);
        assert_rejected(fixture.verify_at(0, bad).await, "no usable key");
        fixture.verify_at(0, good).await.unwrap();
    }
}
