//! Answers health checks over HTTP/1, with or without a PROXY header.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    net::IpAddr,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use hyper::{HeaderMap, Response, StatusCode, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{
    io::AsyncReadExt,
    net::{TcpListener, TcpStream},
    sync::Semaphore,
    task::JoinSet,
    time::timeout,
};

use super::{
    checkers::Origin, probes::Probes, protocol::Rejection, proxy_header, rejections::Cause,
    state::State,
};

/// Connection limits. Clients outside the `from` networks have a separate limit, so they cannot
/// starve the balancer.
const LISTED_CONNECTIONS: usize = 384;
const UNLISTED_CONNECTIONS: usize = 128;
const HEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// The smallest buffer that hyper accepts.
const HEADER_LIMIT_BYTES: usize = 8192;
const NAME_LIMIT: usize = 64;
/// The pause after a failed accept, such as when no file descriptor is free.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// State shared by the handlers of health checks and of the agent's requests.
pub(super) struct Shared {
    state: Mutex<State>,
    pub(super) probes: Probes,
    listed: Arc<Semaphore>,
    unlisted: Arc<Semaphore>,
}

impl Shared {
    pub(super) fn new(state: State) -> Arc<Self> {
        let [listed, unlisted] =
            [LISTED_CONNECTIONS, UNLISTED_CONNECTIONS].map(Semaphore::new).map(Arc::new);
        Arc::new(Self { state: Mutex::new(state), probes: Probes::default(), listed, unlisted })
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic under this lock")
    }

    /// Accepts one connection, and spawns a task on `checks` to serve it.
    pub(super) async fn accept(self: &Arc<Self>, listener: &TcpListener, checks: &mut JoinSet<()>) {
        let Ok((stream, peer)) = listener.accept().await else {
            return tokio::time::sleep(ACCEPT_PAUSE).await;
        };
        let Ok(local) = stream.local_addr() else { return };
        let source = peer.ip().to_canonical();
        let listed = self.state().settings.is_listed(source, local.ip().to_canonical());
        let limit = if listed { &self.listed } else { &self.unlisted };
        let Ok(permit) = limit.clone().try_acquire_owned() else { return };
        while checks.try_join_next().is_some() {}
        let shared = self.clone();
        checks.spawn(async move {
            if let Err(cause) = shared.serve(stream, source, listed).await {
                shared.state().record_rejection(Rejection {
                    source,
                    listed,
                    cause: cause.to_string(),
                });
            }
            drop(permit);
        });
    }

    /// Answers the connection's request. Returns the cause if the connection carries no valid
    /// request.
    async fn serve(
        &self,
        mut stream: TcpStream,
        source: IpAddr,
        listed: bool,
    ) -> Result<(), Cause> {
        let began = Instant::now();
        let (mut reader, writer) = stream.split();
        let first_bytes = timeout(HEADER_TIMEOUT, proxy_header::skip(&mut reader))
            .await
            .map_err(|_| Cause::NoRequest)??;
        let has_request = AtomicBool::new(false);
        let service = service_fn(|request| {
            has_request.store(true, Ordering::Relaxed);
            let checker = identify(source, listed, request.headers());
            async move { Ok::<_, Infallible>(self.respond(checker).await) }
        });
        let mut server = http1::Builder::new();
        server
            .timer(TokioTimer::new())
            .header_read_timeout(HEADER_TIMEOUT.saturating_sub(began.elapsed()));
        server.keep_alive(false).half_close(true).max_buf_size(HEADER_LIMIT_BYTES);
        let stream = tokio::io::join(first_bytes.as_slice().chain(reader), writer);
        match server.serve_connection(TokioIo::new(stream), service).await {
            // A balancer may reset the connection once it has the status line.
            _ if has_request.load(Ordering::Relaxed) => Ok(()),
            Err(error) if error.is_parse_too_large() => Err(Cause::TooLarge),
            _ => Err(Cause::from_first_bytes(&first_bytes)),
        }
    }

    async fn respond(&self, checker: (Origin, Option<bool>)) -> Response<String> {
        let (settings, ports) = {
            let state = self.state();
            (state.settings.clone(), state.admitted(checker.0.port))
        };
        let probes =
            ports.iter().map(|(port, probe)| self.probes.probe(&settings, *port, probe.as_ref()));
        let results = futures_util::future::join_all(probes).await;
        let probed: BTreeMap<_, _> = ports.into_keys().zip(results).collect();
        let passes = self.state().answer(checker, &probed);
        // Omit the failure reason, because this port is open to the network. `status` shows it.
        let (status, body) = if passes {
            (StatusCode::OK, "ok\n")
        } else {
            (StatusCode::SERVICE_UNAVAILABLE, "out of service\n")
        };
        let mut response = Response::new(body.to_owned());
        *response.status_mut() = status;
        response
    }
}

/// The series that a check belongs to, and whether the balancer considers the target up. Only the
/// target's port is used, because the balancer may know the host by any address or name.
fn identify(source: IpAddr, listed: bool, headers: &HeaderMap) -> (Origin, Option<bool>) {
    let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    // "UP 1/2; address=10.0.0.1; port=8080; name=web/h1; node=lb1; …"
    let haproxy = header("x-haproxy-server-state").unwrap_or_default();
    let field = |key: &str| haproxy.split(';').find_map(|field| field.trim().strip_prefix(key));
    let target = header("target").and_then(|target| target.rsplit(':').next());
    // Caddy before 2.9 sends the same headers to all targets, except for `Host`. So a `Targets`
    // header maps each `Host` value to its target's port.
    let by_host = || {
        let (host, _) = header("host")?.rsplit_once(':')?;
        header("targets")?.split(' ').find_map(|entry| entry.strip_prefix(host)?.strip_prefix('='))
    };
    let port = target
        .or_else(by_host)
        .or_else(|| field("port="))
        .and_then(|port| port.trim().parse().ok());
    let reported_up =
        [("UP", true), ("DOWN", false)].into_iter().find(|(prefix, _)| haproxy.starts_with(prefix));
    let name = field("name=").unwrap_or_default().chars().take(NAME_LIMIT).collect();
    (Origin { source, listed, name, port }, reported_up.map(|(_, up)| up))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_is_looked_up_by_the_host_header() {
        let targets = "10.0.0.11=1 10.0.0.1=8080 [0:0:0:0:0:ffff:a00:1]=8180";
        for (host, port) in [
            ("10.0.0.1:8079", Some(8080)),
            ("[0:0:0:0:0:ffff:a00:1]:8079", Some(8180)),
            ("10.0.0.2:8079", None),
        ] {
            let headers = [("host", host), ("targets", targets)];
            let headers = HeaderMap::from_iter(
                headers.map(|(name, it)| (name.parse().unwrap(), it.parse().unwrap())),
            );
            assert_eq!(identify([10, 0, 0, 9].into(), true, &headers).0.port, port, "{host}");
        }
    }

    #[test]
    fn target_is_read_from_either_header() {
        let haproxy = "X-Haproxy-Server-State";
        for (header, value, expected) in [
            ("Target", "10.0.0.1:8080", (Some(8080), "", None)),
            ("Target", "[::1]:8180", (Some(8180), "", None)),
            ("Target", "{an.unknown.placeholder}", (None, "", None)),
            (
                haproxy,
                "UP 1/2; address=::1; port=8081; name=web/h1; node=lb",
                (Some(8081), "web/h1", Some(true)),
            ),
            (
                haproxy,
                "DOWN; address=10.0.0.1; port=8080; name=a/b",
                (Some(8080), "a/b", Some(false)),
            ),
            (haproxy, "NOLB; address=unix; port=unix; name=a/b", (None, "a/b", None)),
            ("Host", "10.0.0.1:8079", (None, "", None)),
        ] {
            let headers = HeaderMap::from_iter([(header.parse().unwrap(), value.parse().unwrap())]);
            let (origin, reported_up) = identify([10, 0, 0, 9].into(), true, &headers);
            assert_eq!((origin.port, origin.name.as_str(), reported_up), expected, "{value}");
        }
    }
}
