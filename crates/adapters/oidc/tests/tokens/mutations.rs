//! Tokens, claims and key sets with small random changes.

use oidc::Error;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::{Value, json};

use crate::fixture::{
    AUDIENCE, Fixture, NOW,
    Signer::{Ec, Rsa},
};

const SEED: u64 = 7519;

/// Variants of `text`, each with one or two short byte ranges replaced.
fn variants(text: &str) -> impl Iterator<Item = Vec<u8>> {
    let mut rng = StdRng::seed_from_u64(SEED);
    let original = text.as_bytes();
    let all = std::iter::repeat_with(move || {
        let mut bytes = original.to_vec();
        for _ in 0..rng.random_range(1..=2) {
            let [to, from] = [(); 2].map(|()| rng.random_range(0..bytes.len()));
            let length = rng.random_range(1..20).min(bytes.len() - to.max(from));
            match rng.random_range(0..5) {
                0 => bytes[to] = rng.random(),
                1 => bytes[to] ^= 1,
                2 => bytes.copy_within(from..from + length, to),
                3 => bytes.insert(to, bytes[from]),
                _ => drop(bytes.drain(to..to + length)),
            }
        }
        bytes
    });
    all.filter(move |bytes| bytes != original)
}

#[tokio::test]
async fn mutated_tokens_are_rejected() {
    let fixture = Fixture::new().await;
    for signer in [Rsa, Ec] {
        let mut forged = 0;
        for bytes in variants(&signer.token(&fixture.claims(NOW))).take(5000) {
            let token = String::from_utf8_lossy(&bytes);
            forged += usize::from(
                fixture.verify(&token, NOW).await.expect_err(&token) == Error::Signature,
            );
        }
        assert!(forged > 100, "{forged}");
    }
    assert_eq!(fixture.requests(), 2);
}

#[tokio::test]
async fn mutated_claims_are_accepted_only_if_valid() {
    let fixture = Fixture::new().await;
    let mut accepted = 0;
    for bytes in variants(&fixture.claims(NOW).to_string()).take(4000) {
        let Ok(verified) = fixture.verify(&Ec.sign(Ec.header().to_string(), &bytes), NOW).await
        else {
            continue;
        };
        accepted += 1;
        let claims: Value = serde_json::from_slice(&bytes).unwrap();
        assert!(
            claims["iss"] == fixture.url
                && claims["aud"] == AUDIENCE
                && claims["jti"] == verified.id,
            "{claims}"
        );
        let [issued, expires] = ["iat", "exp"].map(|name| claims[name].as_f64().unwrap() as u64);
        assert!(issued <= NOW + 300 && expires > NOW && expires - issued <= 86_400, "{claims}");
    }
    assert!(accepted > 50, "{accepted}");
}

#[tokio::test]
async fn mutated_keys_fail_verification() {
    let fixture = Fixture::new().await;
    let key = Ec.jwk();
    for (day, bytes) in (0..500).zip(variants(&json!({ "keys": [key] }).to_string())) {
        fixture.set_response("/keys", "200 OK", &bytes);
        if fixture.verify_at(day * 86_400, Ec).await.is_ok() {
            let text = String::from_utf8_lossy(&bytes);
            assert!(["x", "y"].iter().all(|name| text.contains(&key[name].to_string())), "{text}");
        }
    }
}
