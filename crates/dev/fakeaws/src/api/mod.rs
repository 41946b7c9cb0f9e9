//! The APIs as the SDKs speak them: EC2, ELBv2, Auto Scaling and STS by the Query protocol, S3 by paths, secrets and alarms by JSON.
//!
//! Promise: every answer comes from the one state, as it is or, on demand, as it was.
//!
//! The access key in a request names its caller. Its signature is verified by S3, if the key was handed out here, and always by STS.
//! Absent on purpose: the others take every signature.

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

pub(crate) use self::answer::{Reply, Silent};
use self::caller::Caller;
use crate::{query::Params, refusal::Refusal, shared::Shared, wire::FaultKind};

/// Longest request body.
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

/// One call.
struct Call {
    service: Service,
    /// What is to be done, without the service's prefix.
    action: String,
    params: Params,
    method: Method,
    path: String,
    /// What the address has after its `?`, as it came.
    query: String,
    headers: HeaderMap,
    body: Bytes,
}

impl Call {
    /// The action as in an IAM policy.
    fn named(&self) -> String {
        format!("{}:{}", self.service.prefix(), self.action)
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// An error, as the service puts it.
    fn refuse(&self, refusal: &Refusal) -> Reply {
        match self.service {
            Service::Sts => sts::refusal(self, refusal),
            service => Reply::refusal(service, refusal),
        }
    }
}

/// Answers one request.
pub(crate) async fn answer(
    shared: Arc<Shared>,
    request: Request<Incoming>,
    from: SocketAddr,
) -> Result<Response<ResponseBody>, Silent> {
    let call = match read(request).await {
        Ok(call) => call,
        Err(refusal) => return Ok(Reply::refusal(Service::Sts, &refusal).whole()),
    };
    let caller = Caller::of(&shared, &call, from);
    let fault = shared.called(&call.named(), &caller.name, caller.has_expired());
    let ago = match fault {
        Some(FaultKind::Slow { ms }) => {
            tokio::time::sleep(Duration::from_millis(ms)).await;
            Duration::ZERO
        }
        Some(FaultKind::Stale { ms }) => Duration::from_millis(ms),
        Some(FaultKind::Drop) => return Err(Silent),
        _ => Duration::ZERO,
    };
    if let Some(reply) = fault.and_then(|kind| answer::faulty(kind, &call, &caller)) {
        return Ok(reply.whole());
    }
    let done = caller.check(call.service).and_then(|()| signed(&call, &caller));
    let done = done.and_then(|()| may(&shared, &call, &caller));
    let done = done.and_then(|()| execute(&shared, &call, &caller, ago));
    let reply = done.unwrap_or_else(|refusal| call.refuse(&refusal));
    match fault {
        Some(FaultKind::LoseAnswer) => Err(Silent),
        Some(FaultKind::CutAnswer) => Ok(reply.cut()),
        _ => Ok(reply.whole()),
    }
}

async fn read(request: Request<Incoming>) -> Result<Call, Refusal> {
    let (head, body) = request.into_parts();
    let path = head.uri.path().to_owned();
    let query = head.uri.query().unwrap_or_default().to_owned();
    let asked = Params::parse(&query);
    let unreadable = |error| Refusal::new("MalformedInput", format!("read the body: {error}"));
    let body = Limited::new(body, BODY_LIMIT_BYTES).collect().await.map_err(unreadable)?.to_bytes();
    let method = head.method;
    let headers = head.headers;
    if method != Method::POST && asked.get("Action").is_none() {
        let service = Service::S3;
        let action = s3::action(&method, &path).to_owned();
        return Ok(Call { service, action, params: asked, method, path, query, headers, body });
    }
    let target = headers.get("x-amz-target").and_then(|value| value.to_str().ok());
    if let Some((service, action)) = target.and_then(secrets::action) {
        let params = secrets::params(&body)?;
        return Ok(Call { service, action, params, method, path, query, headers, body });
    }
    let form = Params::parse(&String::from_utf8_lossy(&body));
    let params = if form.get("Action").is_some() { form } else { asked };
    let service = match params.get("Version") {
        Some("2016-11-15") => Service::Ec2,
        Some("2015-12-01") => Service::Elb,
        Some("2011-01-01") => Service::Scaling,
        Some("2011-06-15") => Service::Sts,
        version => {
            let text = format!("there is no API of version {version:?} here");
            return Err(Refusal::new("NoSuchVersion", text));
        }
    };
    let action = params.get("Action").unwrap_or_default().to_owned();
    Ok(Call { service, action, params, method, path, query, headers, body })
}

/// Whether whoever asks for an object has the secret of its key. Of keys that were not handed out here, none is known.
fn signed(call: &Call, caller: &Caller) -> Result<(), Refusal> {
    if call.service != Service::S3 {
        return Ok(());
    }
    // What is signed in parts cannot be verified.
    s3::whole(call)?;
    caller.key.as_ref().map_or(Ok(()), |key| signature::check(call, key, SystemTime::now()))
}

/// Whether the account's own roles are allowed this, and nobody of another one. Everybody may ask who he is.
fn may(shared: &Shared, call: &Call, caller: &Caller) -> Result<(), Refusal> {
    let refused = caller.is_foreign() || caller.has_role() && !shared.is_allowed(&call.named());
    if refused && call.service != Service::Sts { Err(answer::denied(call, caller)) } else { Ok(()) }
}

fn execute(shared: &Arc<Shared>, call: &Call, caller: &Caller, ago: Duration) -> Result<Reply, Refusal> {
    let (cloud, now) = shared.as_of(ago);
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

/// An action that this API has not, or that is not made here.
fn no_such_action(call: &Call) -> Refusal {
    let text = format!("The action {} is not valid for this web service.", call.action);
    Refusal::with_status(StatusCode::BAD_REQUEST, "InvalidAction", text)
}
