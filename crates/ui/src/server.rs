//! The HTTP server.

use std::{convert::Infallible, io, net::Ipv4Addr, sync::Arc, time::Duration};

use api::{Client, v1::StatusResponse};
use http::{HeaderValue, Request, Response, StatusCode};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::sleep,
};

use crate::{
    guard::{self, Guard},
    pages::Page,
    poller::Poller,
    route::{self, Route},
};

/// Leaves file descriptors for the connections to agents: macOS allows 256 by default.
const MAX_CONNECTIONS: usize = 128;
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// The page's server, bound to a port of 127.0.0.1.
pub struct Server {
    listener: TcpListener,
    guard: Guard,
}

struct App {
    guard: Guard,
    poller: Poller,
    instance: String,
    fleet_options: Vec<String>,
}

impl Server {
    /// Binds `port`, or a free port if it is 0.
    ///
    /// # Errors
    /// The port is in use or not permitted.
    pub async fn bind(port: u16) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
        let guard = Guard { port: listener.local_addr()?.port(), token: guard::secret() };
        Ok(Self { listener, guard })
    }

    /// The page's address. It contains the token, so keep it out of other programs' arguments.
    #[must_use]
    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}/{}/", self.guard.port, self.guard.token)
    }

    /// Serves until it is dropped, starting from `status`. Each command on the page gets
    /// `fleet_options` as arguments.
    pub async fn serve(
        self,
        client: &Client,
        status: StatusResponse,
        fleet_options: Vec<String>,
    ) -> Infallible {
        let app = Arc::new(App {
            guard: self.guard,
            poller: Poller::new(status),
            instance: guard::secret(),
            fleet_options,
        });
        tokio::select! {
            never = app.poller.run(client) => never,
            never = accept(&self.listener, &app) => never,
        }
    }
}

async fn accept(listener: &TcpListener, app: &Arc<App>) -> Infallible {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            Some(_) = connections.join_next() => (),
            accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => match accepted {
                Ok((stream, _)) => drop(connections.spawn(Arc::clone(app).serve_connection(stream))),
                // An aborted connection or a lack of file descriptors is temporary.
                Err(_) => sleep(ACCEPT_RETRY).await,
            },
        }
    }
}

impl App {
    async fn serve_connection(self: Arc<Self>, stream: TcpStream) {
        let app = &*self;
        let service =
            service_fn(|request| async move { Ok::<_, Infallible>(app.respond(request).await) });
        let mut builder = http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
        // The page reports a broken connection itself.
        let _ = builder.serve_connection(TokioIo::new(stream), service).await;
    }

    async fn respond(&self, request: Request<Incoming>) -> Response<String> {
        let path = match self.guard.admit(&request) {
            Ok(path) => path,
            Err(refusal) => {
                return response(refusal.status, "text/plain; charset=utf-8", refusal.text);
            }
        };
        if let Some((media_type, content)) = route::asset(path) {
            return response(StatusCode::OK, media_type, content.to_owned());
        }
        let snapshot = self.poller.latest().await;
        let page = Page {
            snapshot: &snapshot,
            token: &self.guard.token,
            instance: &self.instance,
            fleet_options: &self.fleet_options,
            shows_all: request.uri().query() == Some("all"),
        };
        let (status, html) = match Route::parse(path).and_then(|route| page.render(route)) {
            Some(html) => (StatusCode::OK, html),
            None => (StatusCode::NOT_FOUND, page.not_found()),
        };
        response(status, "text/html; charset=utf-8", html.into_string())
    }
}

fn response(status: StatusCode, media_type: &'static str, body: String) -> Response<String> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    for (name, value) in guard::HEADERS.into_iter().chain([("content-type", media_type)]) {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}
