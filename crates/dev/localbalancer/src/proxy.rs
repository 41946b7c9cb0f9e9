//! The data path: streams a request to a target, and the response back.

use std::{
    error::Error,
    fmt,
    net::SocketAddr,
    pin::Pin,
    task::{Context, Poll, ready},
};

use ::http::{
    HeaderMap, HeaderName, HeaderValue, Uri, Version,
    header::{
        CONNECTION, PROXY_AUTHENTICATE, PROXY_AUTHORIZATION, TE, TRAILER, TRANSFER_ENCODING,
        UPGRADE,
    },
};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, combinators::UnsyncBoxBody};
use hyper::{
    Request, Response, StatusCode,
    body::{Body, Frame, Incoming, SizeHint},
};
use tokio_util::{
    sync::{CancellationToken, WaitForCancellationFutureOwned},
    task::AbortOnDropHandle,
};

use crate::http::{self, SendError, TargetResponse};

type BoxError = Box<dyn Error + Send + Sync>;

/// The body of a response to the caller.
pub type ResponseBody = UnsyncBoxBody<Bytes, BoxError>;

/// Headers that apply to a single connection and are not forwarded.
const HOP_BY_HOP: [HeaderName; 7] =
    [CONNECTION, PROXY_AUTHENTICATE, PROXY_AUTHORIZATION, TE, TRAILER, TRANSFER_ENCODING, UPGRADE];

/// The destination of one request.
#[derive(Debug, Clone)]
pub struct Route {
    pub address: SocketAddr,
    /// Cancelled when the target is removed while the request is in flight.
    pub abort: CancellationToken,
}

/// The outcome of a forwarded request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestOutcome {
    /// The whole response was forwarded, with any status.
    Completed,
    /// The connection to the target failed.
    Unreachable,
    /// The target disconnected before sending response headers.
    NoAnswer,
    /// The target disconnected during the response body.
    BrokenAnswer,
    /// Still in flight when the target was removed.
    Aborted,
    /// The caller disconnected.
    CallerGone,
}

/// Tracks an in-flight request. Dropping it early reports that the caller disconnected.
pub struct InFlight(Option<Box<dyn FnOnce(RequestOutcome) + Send>>);

impl InFlight {
    /// `on_finish` is called exactly once, with the outcome.
    pub fn new(on_finish: impl FnOnce(RequestOutcome) + Send + 'static) -> Self {
        Self(Some(Box::new(on_finish)))
    }

    /// Reports the outcome. Later calls are ignored.
    pub fn end(&mut self, outcome: RequestOutcome) {
        if let Some(on_finish) = self.0.take() {
            on_finish(outcome);
        }
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.end(RequestOutcome::CallerGone);
    }
}

impl fmt::Debug for InFlight {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Flight").field("is_over", &self.0.is_none()).finish()
    }
}

/// A response extension that distinguishes a target's responses from those that the balancer
/// generates.
#[derive(Debug, Clone, Copy)]
pub struct FromTarget;

/// Forwards a request and returns the target's response, or 502 if there is none.
pub async fn forward_request<B>(
    route: Route,
    mut in_flight: InFlight,
    request: Request<B>,
    caller: SocketAddr,
) -> Response<ResponseBody>
where
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    let result = tokio::select! {
        () = route.abort.cancelled() => Err((RequestOutcome::Aborted, "the target was removed")),
        result = send_to_target(route.address, request, caller) => result,
    };
    match result {
        Ok(answer) => forward_response(answer, in_flight, route.abort),
        Err((outcome, why)) => {
            in_flight.end(outcome);
            error_response(StatusCode::BAD_GATEWAY, why)
        }
    }
}

async fn send_to_target<B>(
    address: SocketAddr,
    request: Request<B>,
    caller: SocketAddr,
) -> Result<TargetResponse, (RequestOutcome, &'static str)>
where
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    let (mut head, body) = request.into_parts();
    let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
    head.uri = path.parse().unwrap_or_else(|_| Uri::from_static("/"));
    head.version = Version::HTTP_11;
    strip_hop_by_hop(&mut head.headers);
    if let Ok(caller) = HeaderValue::from_str(&caller.ip().to_string()) {
        head.headers.insert("x-forwarded-for", caller);
    }
    http::send(address, Request::from_parts(head, body)).await.map_err(|error| {
        tracing::debug!(target = %address, error = %ports::fault::Chain(&error), "no answer");
        match error {
            SendError::Connect(_) => (RequestOutcome::Unreachable, "the target cannot be reached"),
            SendError::Exchange(_) => {
                (RequestOutcome::NoAnswer, "the target closed the connection before it answered")
            }
        }
    })
}

fn forward_response(
    answer: TargetResponse,
    mut in_flight: InFlight,
    abort: CancellationToken,
) -> Response<ResponseBody> {
    let TargetResponse { response, connection } = answer;
    let (mut head, inner) = response.into_parts();
    head.version = Version::HTTP_11;
    strip_hop_by_hop(&mut head.headers);
    head.extensions.insert(FromTarget);
    if inner.is_end_stream() {
        in_flight.end(RequestOutcome::Completed);
    }
    let abort = Box::pin(abort.cancelled_owned());
    let body = ForwardedBody { inner, in_flight, abort, _connection: connection };
    Response::from_parts(head, body.boxed_unsync())
}

fn strip_hop_by_hop(headers: &mut HeaderMap) {
    let values = headers.get_all(CONNECTION).iter().filter_map(|value| value.to_str().ok());
    let names = values.flat_map(|value| value.split(','));
    let connection_headers: Vec<HeaderName> =
        names.filter_map(|name| name.trim().parse().ok()).collect();
    for name in HOP_BY_HOP.into_iter().chain(connection_headers) {
        headers.remove(name);
    }
    headers.remove("keep-alive");
}

/// Builds a plain-text error response.
#[must_use]
pub fn error_response(status: StatusCode, why: &'static str) -> Response<ResponseBody> {
    let body = Full::new(Bytes::from(format!("{why}\n"))).map_err(|never| match never {});
    let mut response = Response::new(body.boxed_unsync());
    *response.status_mut() = status;
    response
}

/// A response body that is being forwarded. The request is in flight until the body ends.
struct ForwardedBody {
    inner: Incoming,
    in_flight: InFlight,
    abort: Pin<Box<WaitForCancellationFutureOwned>>,
    /// Keeps the connection open until the body is dropped.
    _connection: AbortOnDropHandle<()>,
}

impl Body for ForwardedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = &mut *self;
        if this.abort.as_mut().poll(cx).is_ready() {
            this.in_flight.end(RequestOutcome::Aborted);
            return Poll::Ready(Some(Err("the target was removed".into())));
        }
        let frame = ready!(Pin::new(&mut this.inner).poll_frame(cx));
        match &frame {
            Some(Err(_)) => this.in_flight.end(RequestOutcome::BrokenAnswer),
            // Check `is_end_stream` now, because hyper may not poll again after the last frame.
            Some(Ok(_)) if !this.inner.is_end_stream() => (),
            Some(Ok(_)) | None => this.in_flight.end(RequestOutcome::Completed),
        }
        Poll::Ready(frame.map(|frame| frame.map_err(Into::into)))
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}
