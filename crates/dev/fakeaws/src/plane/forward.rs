//! The ALB listener, which forwards each request to one target and never retries.

use std::{
    convert::Infallible,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use http_body_util::BodyExt;
use hyper::{Request, Response, StatusCode, body::Incoming};
use localbalancer::proxy::{
    FromTarget, InFlight, RequestOutcome, ResponseBody, Route, error_response, forward_request,
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use super::idle::{IdleTracker, TrackedBody};
use crate::shared::Shared;

/// Answers a request that arrived at the listener with this ARN.
pub(crate) async fn forward(
    shared: Arc<Shared>,
    listener: Arc<str>,
    request: Request<Incoming>,
    caller: SocketAddr,
) -> Result<Response<ResponseBody>, Infallible> {
    let Some(RoutedRequest { group, route, in_flight, idle_timeout, idle_expired }) =
        pick(&shared, &listener)
    else {
        return Ok(error_response(StatusCode::SERVICE_UNAVAILABLE, "no target is healthy"));
    };
    let idle = IdleTracker::default();
    let idle_timer =
        spawn_idle_timer(idle.clone(), idle_timeout, route.abort.clone(), idle_expired.clone());
    let request = request.map(|body| TrackedBody::new(body, idle.clone(), None));
    let response = forward_request(route, in_flight, request, caller).await;
    let is_from_target = response.extensions().get::<FromTarget>().is_some();
    if !is_from_target && idle_expired.load(Ordering::SeqCst) {
        return Ok(error_response(
            StatusCode::GATEWAY_TIMEOUT,
            "the target did not answer in time",
        ));
    }
    if is_from_target && response.status().is_server_error() {
        shared.lock().plane.record_5xx(&group);
    }
    Ok(response.map(|body| TrackedBody::new(body, idle, Some(idle_timer)).boxed_unsync()))
}

/// A request that was given a target.
pub(super) struct RoutedRequest {
    group: String,
    pub(super) route: Route,
    pub(super) in_flight: InFlight,
    idle_timeout: Duration,
    /// Whether the idle timeout aborted the request.
    idle_expired: Arc<AtomicBool>,
}

pub(super) fn pick(shared: &Arc<Shared>, listener: &str) -> Option<RoutedRequest> {
    let now = shared.now();
    let mut world = shared.lock();
    let (cloud, plane) = world.with_plane();
    let listener = cloud.listeners.iter().find(|known| known.arn == listener)?;
    let idle_timeout = cloud.balancer(&listener.balancer).ok()?.idle_timeout;
    let group = listener.group.clone();
    let (member, Route { address, abort }) = plane.pick(cloud, &group, now)?;
    let idle_expired = Arc::new(AtomicBool::new(false));
    let state = shared.clone();
    let group_arn = group.clone();
    let expired = idle_expired.clone();
    let in_flight = InFlight::new(move |end| {
        let timed_out = end == RequestOutcome::Aborted && expired.load(Ordering::SeqCst);
        state.lock().plane.record_outcome(&group_arn, member, end, timed_out);
    });
    // A child token lets this request be aborted without the others.
    let route = Route { address, abort: abort.child_token() };
    Some(RoutedRequest { group, route, in_flight, idle_timeout, idle_expired })
}

/// Aborts the request once it has been idle for `timeout`.
fn spawn_idle_timer(
    idle: IdleTracker,
    timeout: Duration,
    abort: CancellationToken,
    idle_expired: Arc<AtomicBool>,
) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(tokio::spawn(async move {
        idle.wait_for_timeout(timeout).await;
        idle_expired.store(true, Ordering::SeqCst);
        abort.cancel();
    }))
}
