//! Validation of a token's format and claims.

use std::time::{Duration, UNIX_EPOCH};

use serde_json::json;

use crate::fixture::{
    AUDIENCE, Fixture, NOW,
    Signer::{Ec, Rsa},
    assert_rejected, merged,
};

#[tokio::test]
async fn valid_token_yields_scalar_claims_as_text() {
    let fixture = Fixture::new().await;
    let extra = json!({ "ref": "main", "project_id": 7, "protected": true, "groups": ["a"], "user": { "id": 1 } });
    for signer in [Rsa, Ec] {
        let verified =
            fixture.verify(&signer.token(&merged(fixture.claims(NOW), &extra)), NOW).await.unwrap();
        assert_eq!((&verified.issuer, verified.id.as_str()), (&fixture.url, "one"));
        assert_eq!(verified.expires_at, UNIX_EPOCH + Duration::from_secs(NOW + 300));
        let claims = ["ref", "project_id", "protected", "groups", "user"]
            .map(|name| verified.claims.get(name).map(String::as_str));
        assert_eq!(claims, [Some("main"), Some("7"), Some("true"), None, None]);
    }
}

#[tokio::test]
async fn claims_at_the_limits_are_accepted() {
    let fixture = Fixture::new().await;
    for change in [
        json!({ "aud": ["other", AUDIENCE] }),
        json!({ "nbf": null }),
        json!({ "exp": NOW + 1 }),
        json!({ "exp": NOW as f64 + 1.5 }),
        json!({ "exp": NOW + 86_400 }),
        json!({ "iat": NOW + 300, "exp": NOW + 600 }),
    ] {
        let verdict = fixture.verify(&Ec.token(&merged(fixture.claims(NOW), &change)), NOW).await;
        assert!(verdict.is_ok(), "{change}: {verdict:?}");
    }
}

#[tokio::test]
async fn invalid_claims_are_rejected_with_reason() {
    let fixture = Fixture::new().await;
    for (change, expected) in [
        (json!({ "iss": null }), "`iss`"),
        (json!({ "iss": format!("{}/", fixture.url) }), "is not trusted"),
        (json!({ "iss": "line\n".repeat(500) }), "is not trusted"),
        (json!({ "aud": null }), "`aud`"),
        (json!({ "aud": [AUDIENCE, 1] }), "`aud`"),
        (json!({ "aud": [] }), "get a token for deployinator:prod"),
        (json!({ "aud": "deployinator:prod:key" }), "audience is \"deployinator:prod:key\""),
        (json!({ "jti": null }), "`jti`"),
        (json!({ "jti": "" }), "`jti`"),
        (json!({ "jti": "x".repeat(257) }), "`jti`"),
        (json!({ "exp": null }), "`exp`"),
        (json!({ "exp": (NOW + 9).to_string() }), "`exp`"),
        (json!({ "exp": 1e300 }), "`exp`"),
        (json!({ "exp": NOW + 5, "iat": NOW + 9 }), "`exp`"),
        (json!({ "exp": NOW }), "expired 0 s ago"),
        (json!({ "exp": NOW + 86_401 }), "lasts 86401 s"),
        (json!({ "exp": i64::MAX }), "24 hours at most"),
        (json!({ "iat": null }), "`iat`"),
        (json!({ "iat": -1 }), "`iat`"),
        (json!({ "iat": NOW + 301 }), "another 301 s"),
        (json!({ "nbf": NOW + 301 }), "another 301 s"),
        (json!({ "nbf": "soon" }), "`nbf`"),
        (json!({ "more": "x".repeat(16 * 1024) }), "longer than 16 KiB"),
    ] {
        assert_rejected(
            fixture.verify(&Ec.token(&merged(fixture.claims(NOW), &change)), NOW).await,
            expected,
        );
    }
}

#[tokio::test]
async fn invalid_headers_are_rejected_with_reason() {
    let fixture = Fixture::new().await;
    for (change, expected) in [
        (json!({ "alg": "none" }), "RS256 or ES256"),
        (json!({ "alg": "HS256" }), "RS256 or ES256"),
        (json!({ "alg": null }), "RS256 or ES256"),
        (json!({ "alg": "RS256" }), "signature"),
        (json!({ "kid": "rsa" }), "signature"),
        (json!({ "kid": null }), "`kid`"),
        (json!({ "kid": "own", "jwk": Ec.jwk() }), "no usable key \"own\""),
        (json!({ "crit": ["b64"] }), "`crit`"),
    ] {
        let token =
            Ec.sign(merged(Ec.header(), &change).to_string(), fixture.claims(NOW).to_string());
        assert_rejected(fixture.verify(&token, NOW).await, expected);
    }
}

#[tokio::test]
async fn malformed_tokens_are_rejected_with_reason() {
    let fixture = Fixture::new().await;
    let header = Ec.header().to_string();
    let claims = fixture.claims(NOW).to_string();
    let good = Ec.sign(&header, &claims);
    let (signed, _) = good.rsplit_once('.').unwrap();
    for (token, expected) in [
        (String::new(), "three parts"),
        (signed.to_owned(), "three parts"),
        (format!("{good}."), "three parts"),
        (format!("{good}=="), "base64url"),
        (format!("{signed}."), "signature"),
        (format!("{signed}.{}", "A".repeat(86)), "signature"),
        (Ec.sign(header.replace('{', r#"{"alg":"none","#), &claims), "its header is not"),
        (Ec.sign(&header, claims.replace('{', r#"{"jti":"two","#)), "unique names"),
        (Ec.sign(&header, claims.replace('{', r#"{"\u006ati":"two","#)), "unique names"),
        (Ec.sign(&header, claims.repeat(2)), "its claims are not"),
        (Ec.sign(&header, "[]"), "its claims are not"),
        (Ec.sign(&header, r#"{"a":"#.repeat(2000)), "its claims are not"),
    ] {
        assert_rejected(fixture.verify(&token, NOW).await, expected);
    }
}
