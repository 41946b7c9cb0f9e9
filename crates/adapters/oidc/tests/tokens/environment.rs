//! Behaviour that depends on environment variables. Each test reruns itself as a child process to
//! set them.

use std::{cell::RefCell, env, sync::Arc, time::Duration};

use oidc::{Verifier, github_token};
use tokio_rustls::rustls::{ServerConfig, pki_types::PrivateKeyDer};

use crate::fixture::{Fixture, NOW, Signer::Ec, assert_rejected};

const URL: &str = "ACTIONS_ID_TOKEN_REQUEST_URL";
const SECRET: &str = "ACTIONS_ID_TOKEN_REQUEST_TOKEN";
/// An environment variable that is set only in the child process.
const CASE: &str = "OIDC_TEST_CASE";

async fn rerun(test: &str, variables: &[(&str, &str)]) {
    let mut child = tokio::process::Command::new(env::current_exe().unwrap());
    let output =
        child.arg(test).env_clear().envs(variables.iter().copied()).output().await.unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && text.contains(" 1 passed"), "{text}");
}

#[tokio::test]
async fn https_needs_a_trusted_root_and_the_right_name() {
    if let Ok(expected) = env::var(CASE) {
        let mut fixture = Fixture::new().await;
        fixture.verifier = Verifier::new(vec![env::var("ISSUER").unwrap()]);
        let verdict = fixture.verify(&env::var("TOKEN").unwrap(), NOW).await;
        return if expected.is_empty() {
            drop(verdict.unwrap());
        } else {
            assert_rejected(verdict, &expected);
        };
    }
    let [good, other] = ["127.0.0.1", "other"]
        .map(|name| rcgen::generate_simple_self_signed([name.to_owned()]).unwrap());
    for (server, roots, expected) in [
        (&good, good.cert.pem(), ""),
        (&good, other.cert.pem(), "invalid peer certificate"),
        (&other, other.cert.pem(), "not valid for name"),
        (&good, String::new(), "install ca-certificates"),
    ] {
        let key = PrivateKeyDer::Pkcs8(server.signing_key.serialize_der().into());
        let config = ServerConfig::builder_with_provider(
            tokio_rustls::rustls::crypto::aws_lc_rs::default_provider().into(),
        )
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![server.cert.der().clone()], key);
        let fixture = Fixture::start(Some(Arc::new(config.unwrap()).into())).await;
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, roots).unwrap();
        let token = Ec.token(&fixture.claims(NOW));
        let roots = file.path().to_str().unwrap();
        let variables = [
            (CASE, expected),
            ("ISSUER", &fixture.url),
            ("TOKEN", &token),
            ("SSL_CERT_FILE", roots),
        ];
        rerun("https_needs", &variables).await;
    }
}

#[tokio::test]
async fn token_request_errors_name_the_cause() {
    if let Ok(expected) = env::var(CASE) {
        return assert_rejected(
            github_token("a:b", |cause, _| panic!("retried after {cause}")).await,
            &expected,
        );
    }
    let fixture = Fixture::new().await;
    fixture.set_response("/denied?audience=a%3Ab", "401 Unauthorized", "eyJ");
    fixture.set_response("/empty?v=2&audience=a%3Ab", "200 OK", "\"eyJ\"");
    rerun("token_request_errors", &[(CASE, "id-token: write")]).await;
    for (path, secret, expected) in [
        ("/denied", "", "REQUEST_TOKEN is not set"),
        ("/denied", "eyJ\n", "invalid request"),
        ("/denied", "eyJ", "answered 401"),
        ("/empty?v=2", "eyJ", "contains no token"),
    ] {
        rerun(
            "token_request_errors",
            &[(CASE, expected), (URL, &format!("{}{path}", fixture.url)), (SECRET, secret)],
        )
        .await;
    }
}

#[tokio::test]
async fn temporary_failures_are_retried_with_pauses() {
    if let Ok(expected) = env::var(CASE) {
        // Pause the clock only for retry delays and for an unresponsive server, so that real
        // responses do not time out.
        let is_silent = expected.contains("no answer");
        let pauses = RefCell::new(Vec::new());
        if is_silent {
            tokio::time::pause();
        }
        let on_retry = |cause: &str, pause: Duration| {
            assert!(cause.contains(&expected), "{cause}");
            pauses.borrow_mut().push(pause.as_secs());
            if !is_silent {
                tokio::spawn(async move {
                    tokio::time::pause();
                    tokio::time::advance(pause).await;
                    tokio::time::resume();
                });
            }
        };
        let result = github_token("a", on_retry).await;
        assert!(
            matches!(result, Err(oidc::Error::GithubUnavailable { attempts: 6, .. })),
            "{result:?}"
        );
        return assert_eq!(*pauses.borrow(), [1, 2, 4, 8, 8]);
    }
    let fixture = Fixture::new().await;
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut cases =
        vec![("no answer within 20 s", format!("http://{}/", silent.local_addr().unwrap()))];
    for status in ["403", "429", "500", "503"] {
        fixture.set_response(&format!("/{status}?audience=a"), &format!("{status} No"), "");
        cases.push((status, format!("{}/{status}", fixture.url)));
    }
    for (expected, url) in cases {
        rerun("temporary_failures", &[(CASE, expected), (URL, &url), (SECRET, "eyJ")]).await;
    }
}

#[cfg(feature = "fake")]
#[tokio::test]
async fn a_job_gets_new_tokens_for_its_audience() {
    if let Ok(issuer) = env::var(CASE) {
        let verifier = Verifier::new(vec![issuer]);
        let audiences = ["deployinator:a/b&c=%+é".to_owned()];
        let next = async || {
            let token = github_token(&audiences[0], |_, _| ()).await.unwrap();
            verifier.verify(&token, &audiences, std::time::SystemTime::now()).await.unwrap()
        };
        let first = next().await;
        let second = next().await;
        assert_eq!(first.claims["repository_id"], "123");
        return assert_ne!(first.id, second.id);
    }
    let issuer = oidc::fake::Issuer::start().await.unwrap();
    let mut variables = issuer.github_environment(&[("repository_id", "123")]);
    variables.push((CASE.to_owned(), issuer.url()));
    let variables: Vec<_> =
        variables.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    rerun("a_job_gets", &variables).await;
}
