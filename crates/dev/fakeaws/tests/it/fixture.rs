//! The shared fixture: a server, raw HTTP requests, and a target service.

use std::{
    convert::Infallible,
    future::Future,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU16, AtomicU64, Ordering},
    },
    time::{Duration, Instant, SystemTime},
};

use bytes::Bytes;
use fakeaws::{
    AccessKey, Control, GroupOptions, GroupView, InstanceView, ListenerView, NewBalancer,
    NewInstance, NewListener, Options, Server, Settings,
};
use http_body_util::{BodyExt, Full};
use hyper::{HeaderMap, Request, Response, body::Incoming};
use localbalancer::{Tasks, http::send};
use tokio::net::TcpListener;

/// Timeout of all waits and requests.
const DEADLINE: Duration = Duration::from_secs(20);

/// A server and its control client.
pub(crate) struct Fixture {
    pub(crate) server: Server,
    pub(crate) control: Control,
}

#[derive(Debug)]
pub(crate) struct RawResponse {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) body: String,
}

impl RawResponse {
    /// The text of the first element with this name.
    pub(crate) fn text(&self, element: &str) -> Option<&str> {
        self.texts(element).into_iter().next()
    }

    /// The texts of all elements with this name.
    pub(crate) fn texts(&self, element: &str) -> Vec<&str> {
        let open = format!("<{element}>");
        let close = format!("</{element}>");
        let parts = self.body.split(open.as_str()).skip(1);
        parts.filter_map(|part| part.split(close.as_str()).next()).collect()
    }

    /// Status and error code.
    pub(crate) fn error(&self) -> (u16, &str) {
        (self.status, self.text("Code").unwrap_or_default())
    }
}

pub(crate) const AUTHORIZATION: &str = "AWS4-HMAC-SHA256 Credential=AKIDTEST/20260101/eu-central-1/any/aws4_request, SignedHeaders=host, Signature=0";

impl Fixture {
    pub(crate) async fn new() -> Self {
        Self::with_settings(Settings { pending: Duration::ZERO, ..Settings::default() }).await
    }

    /// Disables rate limits, because the tests poll faster than AWS allows.
    pub(crate) async fn with_settings(settings: Settings) -> Self {
        let settings = Settings { rates: vec![], ..settings };
        let server = Server::start(Options { settings, ..Options::default() })
            .await
            .expect("start the server");
        let control = server.control();
        Self { server, control }
    }

    /// Launches an instance with this address.
    pub(crate) async fn launch_instance(&self, address: SocketAddr) -> InstanceView {
        let std::net::IpAddr::V4(ip) = address.ip() else { panic!("{address} is not IPv4") };
        let new = NewInstance { private_ipv4: Some(ip), ..NewInstance::default() };
        self.control.launch(&new).await.expect("launch an instance")
    }

    /// Creates a group behind a new load balancer.
    pub(crate) async fn create_group(
        &self,
        name: &str,
        options: GroupOptions,
    ) -> (GroupView, ListenerView) {
        let group = self.control.put_group(name, &options).await.expect("create a group");
        let balancer = NewBalancer { name: format!("lb-{name}"), ..NewBalancer::default() };
        self.control.make_balancer(&balancer).await.expect("create a load balancer");
        let listener = NewListener { address: ([127, 0, 0, 1], 0).into(), group: name.to_owned() };
        let listener = self.control.listen(&balancer.name, &listener).await.expect("listen");
        (group, listener)
    }

    pub(crate) async fn ec2(&self, form: &str) -> RawResponse {
        self.query(&format!("Version=2016-11-15&{form}")).await.expect("missing response from EC2")
    }

    pub(crate) async fn elb(&self, form: &str) -> RawResponse {
        self.query(&format!("Version=2015-12-01&{form}"))
            .await
            .expect("missing response from ELBv2")
    }

    pub(crate) async fn query(&self, form: &str) -> Result<RawResponse, String> {
        let url = self.server.api_url();
        request(&url, "POST", "/", &[("authorization", AUTHORIZATION)], form.to_owned()).await
    }

    /// The credentials of an instance with the role `host`, if its metadata have any.
    pub(crate) async fn credentials(&self, instance: &str) -> Option<AccessKey> {
        let url = self.server.metadata_url();
        let fetch = async |method, path: &str, header| {
            let path = format!("/{instance}/latest/{path}");
            request(&url, method, &path, &[header], String::new())
                .await
                .expect("missing metadata response")
        };
        let token =
            fetch("PUT", "api/token", ("x-aws-ec2-metadata-token-ttl-seconds", "60")).await.body;
        let path = "meta-data/iam/security-credentials/host";
        let raw = fetch("GET", path, ("x-aws-ec2-metadata-token", &token)).await;
        let json: serde_json::Value = serde_json::from_str(&raw.body).ok()?;
        let text = |name: &str| json[name].as_str().map(str::to_owned);
        Some(AccessKey {
            id: text("AccessKeyId")?,
            secret: text("SecretAccessKey")?,
            token: text("Token"),
        })
    }

    /// Calls `GetCallerIdentity` with this key.
    pub(crate) async fn identity(&self, key: &AccessKey) -> RawResponse {
        let mut request = self.identity_request(&[]);
        key.sign(&mut request, "eu-central-1", "sts", SystemTime::now()).expect("sign the request");
        self.send(request).await
    }

    /// An unsigned `GetCallerIdentity` request.
    pub(crate) fn identity_request(&self, headers: &[(&str, &str)]) -> Request<Bytes> {
        let mut request = Request::post("/")
            .header("host", self.server.api_url().trim_start_matches("http://"))
            .header("content-type", "application/x-www-form-urlencoded; charset=utf-8");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        request
            .body("Action=GetCallerIdentity&Version=2011-06-15".into())
            .expect("build the request")
    }

    /// Sends a request to the AWS APIs unchanged.
    pub(crate) async fn send(&self, request: Request<Bytes>) -> RawResponse {
        let url = self.server.api_url();
        exchange(url.trim_start_matches("http://"), request).await.expect("missing response")
    }

    /// A target's state and reason, from `DescribeTargetHealth`.
    pub(crate) async fn health(&self, group: &GroupView, id: &str, port: u16) -> (String, String) {
        let form = format!(
            "Action=DescribeTargetHealth&TargetGroupArn={}&Targets.member.1.Id={id}&Targets.member.1.Port={port}",
            group.arn
        );
        let raw = self.elb(&form).await;
        let field = |element| raw.text(element).unwrap_or_default().to_owned();
        assert_eq!((field("Id"), field("Port")), (id.to_owned(), port.to_string()), "{}", raw.body);
        (field("State"), field("Reason"))
    }

    pub(crate) async fn wait_for_state(
        &self,
        group: &GroupView,
        id: &str,
        port: u16,
        wanted: &str,
    ) {
        wait_for(&format!("{id}:{port} to be {wanted}"), || async {
            self.health(group, id, port).await.0 == wanted
        })
        .await;
    }

    /// Registers or deregisters a target.
    pub(crate) async fn change_target(
        &self,
        action: &str,
        group: &GroupView,
        id: &str,
        port: Option<u16>,
    ) -> RawResponse {
        let port = port.map(|port| format!("&Targets.member.1.Port={port}")).unwrap_or_default();
        let form =
            format!("Action={action}&TargetGroupArn={}&Targets.member.1.Id={id}{port}", group.arn);
        self.elb(&form).await
    }
}

/// Sends one request over a new connection.
pub(crate) async fn request(
    url: &str,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: String,
) -> Result<RawResponse, String> {
    let authority = url.trim_start_matches("http://");
    let mut request = Request::builder().method(method).uri(path).header("host", authority);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    exchange(authority, request.body(Bytes::from(body)).expect("build the request")).await
}

async fn exchange(authority: &str, request: Request<Bytes>) -> Result<RawResponse, String> {
    let description = format!("{} {}", request.method(), request.uri());
    let exchange = async {
        let answer =
            send(authority, request.map(Full::new)).await.map_err(|error| format!("{error:?}"))?;
        let (head, body) = answer.response.into_parts();
        let body =
            body.collect().await.map_err(|error| format!("read the answer: {error:?}"))?.to_bytes();
        let body = String::from_utf8_lossy(&body).into_owned();
        Ok(RawResponse { status: head.status.as_u16(), headers: head.headers, body })
    };
    tokio::time::timeout(DEADLINE, exchange)
        .await
        .map_err(|_| format!("no answer to {description}"))?
}

pub(crate) async fn get(address: SocketAddr, path: &str) -> Result<RawResponse, String> {
    request(&address.to_string(), "GET", path, &[], String::new()).await
}

/// Polls until `condition` holds.
pub(crate) async fn wait_for<F: Future<Output = bool>>(
    description: &str,
    mut condition: impl FnMut() -> F,
) {
    let began = Instant::now();
    while !condition().await {
        assert!(
            began.elapsed() < DEADLINE,
            "deadline has elapsed: waited {DEADLINE:?} for {description}"
        );
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// A service that responds with its address. `/slow` waits for `slow_ms`, and `/upload` returns the
/// body's length.
pub(crate) struct Service {
    pub(crate) address: SocketAddr,
    pub(crate) health: Arc<AtomicU16>,
    pub(crate) slow_ms: Arc<AtomicU64>,
    pub(crate) requests: Arc<AtomicU64>,
    tasks: Tasks,
}

impl Service {
    pub(crate) async fn start(ip: [u8; 4]) -> Self {
        Self::start_at((ip, 0).into()).await
    }

    pub(crate) async fn start_at(address: SocketAddr) -> Self {
        let listener = TcpListener::bind(address).await.expect("bind a service");
        let address = listener.local_addr().expect("missing address of a service");
        let health = Arc::new(AtomicU16::new(200));
        let slow_ms = Arc::new(AtomicU64::new(0));
        let requests = Arc::new(AtomicU64::new(0));
        let tasks = Tasks::default();
        let code = health.clone();
        let delay = slow_ms.clone();
        let count = requests.clone();
        tasks.listen(listener, move |request, _| {
            let code = code.load(Ordering::SeqCst);
            let delay = delay.load(Ordering::SeqCst);
            if request.uri().path() != "/healthz" {
                count.fetch_add(1, Ordering::SeqCst);
            }
            respond(address, code, delay, request)
        });
        Self { address, health, slow_ms, requests, tasks }
    }

    /// Simulates a killed process: in-flight requests get no response.
    pub(crate) fn kill(self) {
        self.tasks.stop();
    }
}

async fn respond(
    address: SocketAddr,
    health: u16,
    delay_ms: u64,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let mut response = Response::new(Full::new(Bytes::from(address.to_string())));
    match request.uri().path() {
        "/healthz" => *response.status_mut() = health.try_into().expect("missing status"),
        "/slow" => tokio::time::sleep(Duration::from_millis(delay_ms)).await,
        "/upload" => {
            let length =
                request.into_body().collect().await.map_or(0, |body| body.to_bytes().len());
            *response.body_mut() = Full::new(Bytes::from(length.to_string()));
        }
        "/error" => *response.status_mut() = hyper::StatusCode::INTERNAL_SERVER_ERROR,
        _ => (),
    }
    Ok(response)
}
