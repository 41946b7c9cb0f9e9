//! Stands in for GitHub: registers runners of an organisation, and has one job for those that are.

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

/// Who may register runners of the organisation `acme`.
pub(crate) const TOKEN: &str = "github_pat_good";
/// What it says to anybody else.
pub(crate) const REFUSAL: &str = "Bad credentials";
/// What a runner registers itself with.
const REGISTRATION: &str = "AABF3JGZ";

/// The stand-in. Dropping it ends it.
pub(crate) struct GitHub {
    /// When its job was taken.
    taken: Arc<OnceLock<Instant>>,
    serving: AbortHandle,
}

impl GitHub {
    /// Listens there, with a job whose steps are this script.
    pub(crate) async fn start(address: SocketAddr, job: String) -> Result<Self> {
        let listener = TcpListener::bind(address).await.context("listen as GitHub")?;
        let job: Arc<str> = job.into();
        let taken = Arc::<OnceLock<Instant>>::default();
        let takes = taken.clone();
        let serving = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let job = job.clone();
                let takes = takes.clone();
                let answer = service_fn(move |request| {
                    let answer = answer(&request, &job, &takes);
                    async { Ok::<_, Infallible>(answer) }
                });
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), answer));
            }
        });
        Ok(Self { taken, serving: serving.abort_handle() })
    }

    /// When a runner took its job, if one did.
    pub(crate) fn taken(&self) -> Option<Instant> {
        self.taken.get().copied()
    }
}

impl Drop for GitHub {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

fn answer(request: &Request<Incoming>, job: &str, taken: &OnceLock<Instant>) -> Response<String> {
    let said = request.headers().get(AUTHORIZATION).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let has = |token: &str| said.strip_prefix("Bearer ") == Some(token);
    let (status, text) = match (request.method(), request.uri().path()) {
        (&Method::POST, "/orgs/acme/actions/runners/registration-token") if has(TOKEN) => {
            (StatusCode::CREATED, REGISTRATION)
        }
        (&Method::POST, "/actions/runner-registration") if has(REGISTRATION) => (StatusCode::CREATED, ""),
        (&Method::POST, _) => (StatusCode::UNAUTHORIZED, REFUSAL),
        (&Method::GET, "/job") => {
            taken.get_or_init(Instant::now);
            (StatusCode::OK, job)
        }
        _ => (StatusCode::NOT_FOUND, ""),
    };
    let mut response = Response::new(text.to_owned());
    *response.status_mut() = status;
    response
}
