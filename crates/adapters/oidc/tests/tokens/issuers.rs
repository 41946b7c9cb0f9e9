//! Key caching, and validation of an issuer's responses.

use std::{sync::Arc, time::Duration};

use oidc::Verifier;
use serde_json::json;
use tokio::{task::JoinSet, time::Instant};

use crate::stage::{
    DISCOVERY, NOW,
    Signer::{Ec, Rsa},
    Stage, changed, encode, refused,
};

#[tokio::test]
async fn an_issuer_that_is_not_configured_is_not_contacted() {
    let stage = Stage::new().await;
    let other = Stage::new().await;
    refused(stage.verify(&Ec.token(&other.claims(NOW)), NOW).await, "is not trusted");
    assert_eq!((stage.requests(), other.requests()), (0, 0));
}

#[tokio::test]
async fn one_issuer_cannot_sign_for_another() {
    let mut stage = Stage::new().await;
    let other = Stage::new().await;
    stage.verifier = Verifier::new(vec![stage.url.clone(), other.url.clone()]);
    other.publish(&[Rsa.jwk()]);
    stage.after(0, Ec).await.unwrap();
    refused(stage.verify(&Ec.token(&other.claims(NOW)), NOW).await, "no usable key");
}

#[tokio::test]
async fn concurrent_calls_share_a_fetch_even_if_the_first_hangs_up() {
    let stage = Arc::new(Stage::new().await);
    tokio::select! {
        biased;
        _ = stage.after(0, Ec) => panic!("the issuer has not run yet"),
        () = async {} => (),
    }
    let calls: JoinSet<_> =
        std::iter::repeat_n(stage.clone(), 20).map(|stage| async move { stage.after(0, Ec).await }).collect();
    assert!(calls.join_all().await.iter().all(Result::is_ok));
    assert_eq!(stage.requests(), 2);
}

#[tokio::test]
async fn an_unknown_key_is_looked_for_once_in_ten_seconds() {
    let stage = Stage::new().await;
    stage.publish(&[Rsa.jwk()]);
    stage.after(0, Rsa).await.unwrap();
    stage.publish(&[Ec.jwk()]);
    refused(stage.after(9, Ec).await, "try again in 10 s");
    assert_eq!(stage.requests(), 2);
    stage.after(10, Ec).await.unwrap();
}

#[tokio::test]
async fn a_withdrawn_key_ends_after_ten_minutes_or_when_the_clock_is_set_back() {
    for time in [1600, 0] {
        let stage = Stage::new().await;
        stage.after(1000, Ec).await.unwrap();
        stage.publish(&[]);
        stage.after(1599, Ec).await.unwrap();
        refused(stage.after(time, Ec).await, "no usable key");
    }
}

#[tokio::test]
async fn cached_keys_outlast_an_outage_of_one_day() {
    let stage = Stage::new().await;
    stage.after(0, Ec).await.unwrap();
    stage.answer("/keys", "503 Service Unavailable", "");
    stage.after(86_399, Ec).await.unwrap();
    refused(stage.after(86_400, Ec).await, "answered 503");
    assert_eq!(stage.requests(), 4);
    stage.publish(&[Ec.jwk()]);
    stage.after(86_410, Ec).await.unwrap();
}

#[tokio::test]
async fn a_silent_issuer_is_not_awaited_for_long() {
    let stage = Stage::new().await;
    stage.publish(&[Ec.jwk()]);
    stage.after(0, Ec).await.unwrap();
    stage.fall_silent();
    tokio::time::pause();
    let began = Instant::now();
    stage.after(600, Ec).await.unwrap();
    assert!(began.elapsed() < Duration::from_secs(3), "deadline has elapsed");
    refused(stage.after(602, Rsa).await, "no answer within 5 s");
    assert!(began.elapsed() < Duration::from_secs(6), "deadline has elapsed");
}

#[tokio::test]
async fn each_bad_answer_is_refused_with_its_reason() {
    let other = Stage::new().await;
    let redirect = format!("302 Found\r\nLocation: {}/keys", other.url);
    let keys_at = |url: &str| json!({ "issuer": "SELF", "jwks_uri": format!("{url}/keys") }).to_string();
    for (path, head, body, words) in [
        (DISCOVERY, "200 OK", "<html>".to_owned(), "document is malformed"),
        (DISCOVERY, "200 OK", json!({ "issuer": "other" }).to_string(), "is for \"other\""),
        (DISCOVERY, "200 OK", json!({ "issuer": "SELF" }).to_string(), "no jwks_uri"),
        (DISCOVERY, "200 OK", keys_at(&other.url), "another server"),
        (DISCOVERY, "200 OK", keys_at(&other.url.replace("127.0.0.1", "localhost")), "must be https"),
        (DISCOVERY, "200 OK", keys_at(&other.url.replace("//", "//ann@")), "no user"),
        ("/keys", &redirect, String::new(), "answered 302"),
        ("/keys", "nonsense", String::new(), "request to 127.0.0.1"),
        ("/keys", "200 OK", "{}".to_owned(), "key set is malformed"),
        ("/keys", "200 OK", " ".repeat(256 * 1024 + 1), "larger than 262144 bytes"),
    ] {
        let stage = Stage::new().await;
        stage.answer(path, head, body.replace("SELF", &stage.url));
        refused(stage.after(0, Ec).await, words);
    }
    assert_eq!(other.requests(), 0);
}

#[tokio::test]
async fn an_unusable_key_is_skipped() {
    for (bad, good, change) in [
        (Rsa, Ec, json!({ "use": "enc" })),
        (Rsa, Ec, json!({ "key_ops": ["encrypt"] })),
        (Rsa, Ec, json!({ "alg": "PS256" })),
        (Rsa, Ec, json!({ "n": encode([255; 128]) })),
        (Ec, Rsa, json!({ "kty": "oct" })),
        (Ec, Rsa, json!({ "crv": "P-384" })),
        (Ec, Rsa, json!({ "x": "AA" })),
    ] {
        let stage = Stage::new().await;
        stage.publish(&[changed(bad.jwk(), &change), good.jwk()]);
        refused(stage.after(0, bad).await, "no usable key");
        stage.after(0, good).await.unwrap();
    }
}
