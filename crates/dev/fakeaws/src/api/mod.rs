//! The AWS APIs: EC2, ELBv2, Auto Scaling and STS over the Query protocol, path-style S3, and
//! secrets and alarms over JSON.
//!
//! Guarantees: every response comes from the shared state, or from a past snapshot if a fault
//! requests that.
//!
//! The access key identifies the caller. STS always verifies signatures, and S3 does for keys that
//! this server issued.
//!
//! Out of scope: signature verification in the other services.

mod answer;
mod caller;
mod cloudwatch;
mod ec2;
mod elb;
mod elb_views;
mod s3;
mod scaling;
mod secrets;
mod signature;
mod signer;
mod sts;

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::{HeaderMap, Method, Request, Response, StatusCode, body::Incoming};
use localbalancer::proxy::ResponseBody;

pub(crate) use self::answer::{CloseConnection, Reply};
use self::caller::Caller;
use crate::{api_error::ApiError, query::Params, shared::Shared, wire::FaultKind};

const BODY_LIMIT_BYTES: usize = 1024 * 1024;

/// Which API a call is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Service {
    Ec2,
    Elb,
    Scaling,
    Sts,
    S3,
    Ssm,
    SecretsManager,
    CloudWatch,
}

impl Service {
    /// The service's prefix in IAM policies.
    fn prefix(self) -> &'static str {
        match self {
            Self::Ec2 => "ec2",
            Self::Elb => "elasticloadbalancing",
            Self::Scaling => "autoscaling",
            Self::Sts => "sts",
            Self::S3 => "s3",
            Self::Ssm => "ssm",
            Self::SecretsManager => "secretsmanager",
            Self::CloudWatch => "cloudwatch",
        }
    }
}

/// A parsed API request.
struct Call {
    service: Service,
    /// The action, without the service's prefix.
    action: String,
    params: Params,
    method: Method,
    path: String,
    /// The raw query string.
    query: String,
    headers: HeaderMap,
    body: Bytes,
}

impl Call {
    /// The action as in an IAM policy.
    fn iam_action(&self) -> String {
        format!("{}:{}", self.service.prefix(), self.action)
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// An error in the service's format.
    fn error_reply(&self, api_error: &ApiError) -> Reply {
        match self.service {
            Service::Sts => sts::error_reply(self, api_error),
            service => Reply::api_error(service, api_error),
        }
    }
}

/// Handles one request.
pub(crate) async fn handle(
    shared: Arc<Shared>,
    request: Request<Incoming>,
    from: SocketAddr,
) -> Result<Response<ResponseBody>, CloseConnection> {
    let call = match read(request).await {
        Ok(call) => call,
        Err(api_error) => return Ok(Reply::api_error(Service::Sts, &api_error).into_response()),
    };
    let caller = Caller::identify(&shared, &call, from);
    let fault = shared.record_call(&call.iam_action(), &caller.name, caller.has_expired());
    let staleness = match fault {
        Some(FaultKind::Slow { ms }) => {
            tokio::time::sleep(Duration::from_millis(ms)).await;
            Duration::ZERO
        }
        Some(FaultKind::Stale { ms }) => Duration::from_millis(ms),
        Some(FaultKind::Drop) => return Err(CloseConnection),
        _ => Duration::ZERO,
    };
    if let Some(reply) = fault.and_then(|kind| answer::fault_reply(kind, &call, &caller)) {
        return Ok(reply.into_response());
    }
    let result = caller.check(call.service).and_then(|()| verify_signature(&call, &caller));
    let result = result.and_then(|()| authorize(&shared, &call, &caller));
    let result = result.and_then(|()| execute(&shared, &call, &caller, staleness));
    let reply = result.unwrap_or_else(|api_error| call.error_reply(&api_error));
    match fault {
        Some(FaultKind::LoseAnswer) => Err(CloseConnection),
        Some(FaultKind::CutAnswer) => Ok(reply.into_truncated_response()),
        _ => Ok(reply.into_response()),
    }
}

async fn read(request: Request<Incoming>) -> Result<Call, ApiError> {
    let (head, body) = request.into_parts();
    let path = head.uri.path().to_owned();
    let query = head.uri.query().unwrap_or_default().to_owned();
    let query_params = Params::parse(&query);
    let unreadable = |error| ApiError::new("MalformedInput", format!("read the body: {error}"));
    let body = Limited::new(body, BODY_LIMIT_BYTES).collect().await.map_err(unreadable)?.to_bytes();
    let method = head.method;
    let headers = head.headers;
    if method != Method::POST && query_params.get("Action").is_none() {
        let service = Service::S3;
        let action = s3::action(&method, &path).to_owned();
        return Ok(Call {
            service,
            action,
            params: query_params,
            method,
            path,
            query,
            headers,
            body,
        });
    }
    let target = headers.get("x-amz-target").and_then(|value| value.to_str().ok());
    if let Some((service, action)) = target.and_then(secrets::action) {
        let params = secrets::params(&body)?;
        return Ok(Call { service, action, params, method, path, query, headers, body });
    }
    let form = Params::parse(&String::from_utf8_lossy(&body));
    let params = if form.get("Action").is_some() { form } else { query_params };
    let service = match params.get("Version") {
        Some("2016-11-15") => Service::Ec2,
        Some("2015-12-01") => Service::Elb,
        Some("2011-01-01") => Service::Scaling,
        Some("2011-06-15") => Service::Sts,
        version => {
            let text = format!("there is no API of version {version:?} here");
            return Err(ApiError::new("NoSuchVersion", text));
        }
    };
    let action = params.get("Action").unwrap_or_default().to_owned();
    Ok(Call { service, action, params, method, path, query, headers, body })
}

/// Verifies the signature of an S3 request. Skips keys that this server did not issue, whose
/// secrets are unknown.
fn verify_signature(call: &Call, caller: &Caller) -> Result<(), ApiError> {
    if call.service != Service::S3 {
        return Ok(());
    }
    // Chunked signatures cannot be verified.
    s3::reject_chunked(call)?;
    caller.key.as_ref().map_or(Ok(()), |key| signature::check(call, key, SystemTime::now()))
}

/// Enforces role permissions and denies other accounts. STS is open to all callers.
fn authorize(shared: &Shared, call: &Call, caller: &Caller) -> Result<(), ApiError> {
    let refused =
        caller.is_foreign() || caller.has_role() && !shared.is_allowed(&call.iam_action());
    if refused && call.service != Service::Sts { Err(answer::denied(call, caller)) } else { Ok(()) }
}

fn execute(
    shared: &Arc<Shared>,
    call: &Call,
    caller: &Caller,
    staleness: Duration,
) -> Result<Reply, ApiError> {
    let (cloud, now) = shared.as_of(staleness);
    match call.service {
        Service::Ec2 => ec2::execute(&cloud, call, now),
        Service::Elb => elb::execute(shared, &cloud, call, now),
        Service::Scaling => scaling::execute(shared, &cloud, call),
        Service::Sts => sts::execute(&cloud, call, caller),
        Service::S3 => s3::execute(shared, &cloud, call),
        Service::Ssm | Service::SecretsManager => secrets::execute(&cloud, call),
        Service::CloudWatch => cloudwatch::execute(&cloud, call),
    }
}

/// The error for an unknown or unimplemented action.
fn no_such_action(call: &Call) -> ApiError {
    let text = format!("The action {} is not valid for this web service.", call.action);
    ApiError::with_status(StatusCode::BAD_REQUEST, "InvalidAction", text)
}
