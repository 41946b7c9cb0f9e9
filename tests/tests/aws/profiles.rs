//! The command line with profiles for single sign-on, `aws login` and `credential_process`.

use std::{convert::Infallible, fs, path::PathBuf};

use anyhow::{Result, ensure};
use bytes::Bytes;
use fakeaws::{AccessKey, NewKey};
use http_body_util::{BodyExt as _, Full};
use hyper::{Request, Response, body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tests::expect_exit;
use tokio::{net::TcpListener, task::JoinSet};

use crate::keys::AwsFixture;

const LOGIN_SESSION: &str = "arn:aws:iam::123456789012:user/engineer";
/// Named by the SHA-256 of [`LOGIN_SESSION`].
const LOGIN_CACHE: &str =
    ".aws/login/cache/b25dd86b64df2dd65ee2e6dd5bd8fc830795e4810f5809aecbd5cb33897e641b.json";
/// Named by the SHA-1 of the session's name, `company`.
const SSO_CACHE: &str = ".aws/sso/cache/71b21161ffa1e6516bcc072aaf5ef38cbe85b511.json";
const PAST: &str = "2020-01-01T00:00:00Z";
const FUTURE: &str = "2100-01-01T00:00:00Z";
/// The only access or refresh token that the fake accepts.
const VALID_TOKEN: &str = "valid-token";

/// A fake of Identity Center's portal and token service, and of the sign-in service.
async fn sign_in_services(listener: TcpListener, key: AccessKey) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        let key = key.clone();
        let service = service_fn(move |request| respond(request, key.clone()));
        connections.spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
    }
}

async fn respond(
    request: Request<Incoming>,
    key: AccessKey,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let (head, body) = request.into_parts();
    let body = body.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
    let can_refresh = serde_json::from_slice::<Value>(&body)
        .is_ok_and(|body| body["refreshToken"] == VALID_TOKEN);
    let is_signed_in =
        head.headers.get("x-amz-sso_bearer_token").is_some_and(|token| token == VALID_TOKEN);
    let mut key =
        json!({ "accessKeyId": key.id, "secretAccessKey": key.secret, "sessionToken": key.token });
    let (status, error, body) = match head.uri.path() {
        "/federation/credentials" if is_signed_in => {
            key["expiration"] = json!(4_102_444_800_000_u64);
            (200, "", json!({ "roleCredentials": key }))
        }
        "/federation/credentials" => (
            401,
            "UnauthorizedException",
            json!({ "message": "Session token not found or invalid" }),
        ),
        "/token" if can_refresh => {
            (200, "", json!({ "accessToken": VALID_TOKEN, "expiresIn": 3600 }))
        }
        "/token" => (400, "InvalidGrantException", json!({ "error": "invalid_grant" })),
        "/v1/token" if can_refresh && head.headers.contains_key("dpop") => (
            200,
            "",
            json!({ "accessToken": key, "tokenType": "aws_sigv4", "expiresIn": 900, "refreshToken": VALID_TOKEN }),
        ),
        "/v1/token" => (
            401,
            "AccessDeniedException",
            json!({ "error": "TOKEN_EXPIRED", "message": "The refresh token has expired" }),
        ),
        _ => (404, "", json!({})),
    };
    let response = Response::builder().status(status).header("x-amzn-errortype", error);
    Ok(response.body(body.to_string().into()).expect("response should be valid"))
}

/// A fleet of one host, and a user who has only the profile `work`.
struct User {
    setup: AwsFixture,
    key: AccessKey,
    home: PathBuf,
    endpoint: String,
    _services: JoinSet<()>,
}

impl User {
    async fn with_profile(profile: &str) -> Result<Self> {
        let setup = AwsFixture::with_iam_auth(1).await?;
        let key = setup.cloud.control.make_key(&NewKey::session("Developer", "ann")).await?;
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let endpoint = format!("http://{}", listener.local_addr()?);
        let mut services = JoinSet::new();
        services.spawn(sign_in_services(listener, key.clone()));
        let user = Self {
            home: setup.fixture.dir().join("home"),
            setup,
            key,
            endpoint,
            _services: services,
        };
        user.write(".aws/config", &format!("[profile work]\n{profile}\n"))?;
        Ok(user)
    }

    fn write(&self, path: &str, text: &str) -> Result<()> {
        let path = self.home.join(path);
        fs::create_dir_all(path.parent().unwrap_or(&self.home))?;
        Ok(fs::write(path, text)?)
    }

    /// Runs `whoami` without a saved key, so that it needs AWS credentials.
    async fn whoami(&self, expected: (i32, &str)) -> Result<String> {
        let settings = tempfile::tempdir_in(&self.home)?;
        let config = self.home.join(".aws/config");
        let environment = self.setup.user_environment(&[
            ("HOME", &self.home.to_string_lossy()),
            ("XDG_CONFIG_HOME", &settings.path().to_string_lossy()),
            ("AWS_CONFIG_FILE", &config.to_string_lossy()),
            ("AWS_PROFILE", "work"),
            ("AWS_ENDPOINT_URL_SSO", &self.endpoint),
            ("AWS_ENDPOINT_URL_SSO_OIDC", &self.endpoint),
            ("AWS_ENDPOINT_URL_SIGNIN", &self.endpoint),
            // The fake is also the proxy, so a request that ignores these endpoints still cannot
            // reach the real AWS.
            ("HTTPS_PROXY", &self.endpoint),
            ("NO_PROXY", ""),
        ]);
        expect_exit(&self.setup.fixture, &environment, 0, "whoami", expected).await
    }
}

const SIGNED_IN: (i32, &str) = (0, "authenticated by aws");

#[tokio::test(flavor = "multi_thread")]
async fn sso_profile_works_until_its_session_expires() -> Result<()> {
    let user = User::with_profile(
        "sso_session = company\nsso_account_id = 123456789012\nsso_role_name = Developer\n\
         [sso-session company]\nsso_region = eu-central-1\nsso_start_url = https://company.example/start",
    )
    .await?;
    let expired = (5, "if your session has expired, run `aws sso login --profile work`");
    user.whoami(expired).await?;
    for (access, expires, refresh, expected) in [
        (VALID_TOKEN, FUTURE, "old", SIGNED_IN),
        ("old", PAST, VALID_TOKEN, SIGNED_IN),
        ("old", PAST, "old", expired),
    ] {
        let token = json!({
            "accessToken": access, "expiresAt": expires, "refreshToken": refresh,
            "clientId": "client", "clientSecret": "secret", "registrationExpiresAt": FUTURE,
        });
        user.write(SSO_CACHE, &token.to_string())?;
        user.whoami(expected).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn aws_login_profile_works_until_its_session_expires() -> Result<()> {
    let user = User::with_profile(&format!("login_session = {LOGIN_SESSION}")).await?;
    // A P-256 key whose bytes are all 1.
    let label = "EC PRIVATE KEY";
    let der = format!("MCUCAQEEIAEB{}", "AQEB".repeat(10));
    let dpop_key = format!("-----BEGIN {label}-----\n{der}\n-----END {label}-----\n");
    let expired = (5, "if your session has expired, run `aws login --profile work`");
    for (secret, expires, refresh, expected) in [
        (user.key.secret.as_str(), FUTURE, "old", SIGNED_IN),
        ("old", PAST, VALID_TOKEN, SIGNED_IN),
        ("old", PAST, "old", expired),
    ] {
        let access = json!({
            "accessKeyId": user.key.id, "secretAccessKey": secret, "sessionToken": user.key.token,
            "accountId": "123456789012", "expiresAt": expires,
        });
        let token = json!({
            "accessToken": access, "tokenType": "aws_sigv4", "refreshToken": refresh, "clientId": "client", "dpopKey": dpop_key,
        });
        user.write(LOGIN_CACHE, &token.to_string())?;
        user.whoami(expected).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn credential_process_runs_once_and_hides_stderr() -> Result<()> {
    let user = User::with_profile("credential_process = sh $HOME/process").await?;
    let AccessKey { id, secret, token } = &user.key;
    let output = json!({ "Version": 1, "AccessKeyId": id, "SecretAccessKey": secret, "SessionToken": token });
    user.write("process", &format!("echo run >> \"$HOME/runs\"\necho '{output}'\n"))?;
    user.whoami(SIGNED_IN).await?;
    assert_eq!(fs::read_to_string(user.home.join("runs"))?, "run\n");

    user.write("process", "echo confidential >&2\nexit 3\n")?;
    let message =
        user.whoami((5, "run the credential_process of profile work to see its error")).await?;
    ensure!(!message.contains("confidential"), "{message}");
    Ok(())
}
