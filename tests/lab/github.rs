//! A fake GitHub that registers an organisation's runners and offers one job.

use std::{
    convert::Infallible,
    net::SocketAddr,
    sync::{Arc, OnceLock},
    time::Instant,
};

use anyhow::{Context, Result};
use hyper::{Method, Request, Response, StatusCode, body::Incoming, header::AUTHORIZATION};
use hyper::{server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio::{net::TcpListener, task::AbortHandle};

/// The token that may register runners of the organisation `acme`.
pub(crate) const TOKEN: &str = "github_pat_good";
/// The response to any other token.
pub(crate) const REFUSAL: &str = "Bad credentials";
/// The runner's registration token.
const REGISTRATION: &str = "AABF3JGZ";

/// The server. It stops on drop.
pub(crate) struct GitHub {
    /// When a runner first fetched the job.
    job_taken_at: Arc<OnceLock<Instant>>,
    server_task: AbortHandle,
}

impl GitHub {
    /// Starts the server. `job` is the script that a runner receives.
    pub(crate) async fn start(address: SocketAddr, job: String) -> Result<Self> {
        let listener = TcpListener::bind(address).await.context("listen as GitHub")?;
        let job: Arc<str> = job.into();
        let job_taken_at = Arc::<OnceLock<Instant>>::default();
        let shared_taken = job_taken_at.clone();
        let server_task = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let job = job.clone();
                let shared_taken = shared_taken.clone();
                let respond = service_fn(move |request| {
                    let response = respond(&request, &job, &shared_taken);
                    async { Ok::<_, Infallible>(response) }
                });
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), respond));
            }
        });
        Ok(Self { job_taken_at, server_task: server_task.abort_handle() })
    }

    /// When a runner took its job, if one did.
    pub(crate) fn job_taken_at(&self) -> Option<Instant> {
        self.job_taken_at.get().copied()
    }
}

impl Drop for GitHub {
    fn drop(&mut self) {
        self.server_task.abort();
    }
}

fn respond(
    request: &Request<Incoming>,
    job: &str,
    job_taken_at: &OnceLock<Instant>,
) -> Response<String> {
    let authorization = request
        .headers()
        .get(AUTHORIZATION)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    let has_token = |token: &str| authorization.strip_prefix("Bearer ") == Some(token);
    let (status, text) = match (request.method(), request.uri().path()) {
        (&Method::POST, "/orgs/acme/actions/runners/registration-token") if has_token(TOKEN) => {
            (StatusCode::CREATED, REGISTRATION)
        }
        (&Method::POST, "/actions/runner-registration") if has_token(REGISTRATION) => {
            (StatusCode::CREATED, "")
        }
        (&Method::POST, _) => (StatusCode::UNAUTHORIZED, REFUSAL),
        (&Method::GET, "/job") => {
            job_taken_at.get_or_init(Instant::now);
            (StatusCode::OK, job)
        }
        _ => (StatusCode::NOT_FOUND, ""),
    };
    let mut response = Response::new(text.to_owned());
    *response.status_mut() = status;
    response
}
