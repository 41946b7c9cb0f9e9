//! The instance metadata service, IMDSv2. Requests need a token, unless the instance has
//! `tokens_optional`.
//!
//! The calling instance is identified by the first of these that applies: its dedicated listener, a
//! path that starts with its id (`/i-0123456789abcdef0/latest/...`), or the request's source
//! address.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use hyper::{Method, Request, Response, StatusCode, body::Incoming};
use localbalancer::proxy::ResponseBody;
use serde_json::json;

use crate::{
    api::{CloseConnection, Reply},
    cloud::{Instance, Uptime, hex},
    keys::Owner,
    query::decode,
    shared::{Shared, World},
    time,
    wire::FaultKind,
};

const TOKEN: &str = "x-aws-ec2-metadata-token";
const TOKEN_TTL: &str = "x-aws-ec2-metadata-token-ttl-seconds";
/// The listing of `meta-data/`: the entries that every instance has.
const ROOT_LISTING: &str = "ami-id\ninstance-id\ninstance-life-cycle\ninstance-type\nlocal-hostname\nlocal-ipv4\nmac\nplacement/\nservices/";

/// The issued tokens, each with its instance and expiry time.
#[derive(Debug, Default)]
pub(crate) struct Tokens {
    issued: BTreeMap<String, (String, Uptime)>,
    counter: u64,
}

impl Tokens {
    fn issue(&mut self, instance: &str, lifetime: Duration, now: Uptime) -> String {
        self.counter += 1;
        let token = hex(format!("token {instance} {}", self.counter).as_bytes(), 20);
        self.issued.retain(|_, (_, until)| now < *until);
        self.issued.insert(token.clone(), (instance.to_owned(), now + lifetime));
        token
    }

    fn is_valid(&self, token: &str, instance: &str, now: Uptime) -> bool {
        self.issued
            .get(token)
            .is_some_and(|(issued_to, until)| issued_to == instance && now < *until)
    }
}

/// Handles one request. `listener_owner` is set for an instance's dedicated listener.
pub(crate) async fn handle(
    shared: Arc<Shared>,
    listener_owner: Option<Arc<str>>,
    request: Request<Incoming>,
    from: SocketAddr,
) -> Result<Response<ResponseBody>, CloseConnection> {
    let path = request.uri().path().trim_start_matches('/').to_owned();
    let (prefix, path) = match path.split_once('/') {
        Some((prefix, rest)) if prefix.starts_with("i-") => {
            (Some(prefix.to_owned()), rest.to_owned())
        }
        _ => (None, path),
    };
    let now = shared.now();
    let explicit_id = listener_owner.map(|id| id.to_string()).or(prefix);
    let by_address =
        || shared.lock().cloud().instance_at(from.ip(), now).map(|known| known.id.clone());
    let Some(id) = explicit_id.or_else(by_address) else {
        return Ok(text(
            StatusCode::NOT_FOUND,
            format!("{} is not the address of an instance", from.ip()),
        )
        .into_response());
    };
    let rest = match path.split_once('/') {
        Some((version, rest)) if is_version(version) => rest,
        _ => &path,
    };
    let fault = shared.record_call(&format!("imds:{rest}"), &id, false);
    if let Some(FaultKind::Slow { ms }) = fault {
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }
    let error_response = |status: StatusCode| Ok(text(status, status.to_string()).into_response());
    match fault {
        Some(FaultKind::Drop | FaultKind::LoseAnswer) => return Err(CloseConnection),
        Some(FaultKind::Throttle | FaultKind::Unavailable) => {
            return error_response(StatusCode::SERVICE_UNAVAILABLE);
        }
        Some(FaultKind::Error) => return error_response(StatusCode::INTERNAL_SERVER_ERROR),
        Some(FaultKind::Html) => return error_response(StatusCode::BAD_GATEWAY),
        Some(FaultKind::Denied) => return error_response(StatusCode::FORBIDDEN),
        Some(FaultKind::Expired | FaultKind::Invalid) => {
            return error_response(StatusCode::UNAUTHORIZED);
        }
        Some(FaultKind::Slow { .. } | FaultKind::Stale { .. } | FaultKind::CutAnswer) | None => (),
    }
    let now = shared.now();
    let reply = respond(&mut shared.lock(), &id, rest, &request, now);
    Ok(if fault == Some(FaultKind::CutAnswer) {
        reply.into_truncated_response()
    } else {
        reply.into_response()
    })
}

/// Whether a path segment is an API version: a date or `latest`. All versions serve the same data.
fn is_version(name: &str) -> bool {
    let is_date =
        || name.len() == 10 && name.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-');
    name == "latest" || is_date()
}

fn respond(
    world: &mut World,
    id: &str,
    path: &str,
    request: &Request<Incoming>,
    now: Uptime,
) -> Reply {
    let header = |name| request.headers().get(name).and_then(|value| value.to_str().ok());
    if path == "api/token" {
        if request.method() != Method::PUT {
            return text(StatusCode::METHOD_NOT_ALLOWED, "");
        }
        // A proxied request does not come from the instance itself.
        if header("x-forwarded-for").is_some() {
            return text(StatusCode::FORBIDDEN, "");
        }
        let lifetime = header(TOKEN_TTL).and_then(|seconds| seconds.parse().ok());
        let Some(seconds @ 1..=21_600) = lifetime else {
            return text(StatusCode::BAD_REQUEST, "");
        };
        let token = world.tokens.issue(id, Duration::from_secs(seconds), now);
        let mut reply = text(StatusCode::OK, token);
        reply.headers.push((TOKEN_TTL, seconds.to_string()));
        return reply;
    }
    let instance = world.cloud().instance(id, now).cloned();
    let allows_no_token = || instance.as_ref().is_ok_and(|instance| instance.spec.tokens_optional);
    if !header(TOKEN).map_or_else(allows_no_token, |token| world.tokens.is_valid(token, id, now)) {
        return text(StatusCode::UNAUTHORIZED, "");
    }
    let Ok(instance) = instance else { return text(StatusCode::NOT_FOUND, "") };
    if path == "user-data" {
        let data = instance.spec.user_data.map(Bytes::from);
        let data_reply = |body| Reply {
            content_type: "application/octet-stream",
            body,
            ..text(StatusCode::OK, "")
        };
        return data.map_or_else(|| text(StatusCode::NOT_FOUND, ""), data_reply);
    }
    let value = match path.strip_prefix("meta-data/iam/security-credentials/") {
        Some(role) => credentials(world, &instance, role, now),
        None => look_up(world, &instance, path),
    };
    value.map_or_else(|| text(StatusCode::NOT_FOUND, ""), |value| text(StatusCode::OK, value))
}

/// The value at a path. A path that ends with `/` gives a listing.
fn look_up(world: &World, instance: &Instance, path: &str) -> Option<String> {
    let spec = &instance.spec;
    let settings = &world.cloud().settings;
    let mac = "0a:00:00:00:00:01";
    if path == "dynamic/instance-identity/document" {
        let launched_at = time::iso_seconds(world.cloud().started_at + instance.launched);
        let document = json!({
            "accountId": settings.account,
            "architecture": "x86_64",
            "availabilityZone": instance.zone,
            "billingProducts": null,
            "imageId": "ami-0123456789abcdef0",
            "instanceId": instance.id,
            "instanceType": "t3.micro",
            "pendingTime": launched_at,
            "privateIp": spec.private_ipv4,
            "region": settings.region,
            "version": "2017-09-30",
        });
        return serde_json::to_string_pretty(&document).ok();
    }
    let name = path.strip_prefix("meta-data/")?;
    if let Some(key) = name.strip_prefix("tags/instance").filter(|_| spec.tags_in_metadata) {
        let key = key.trim_start_matches('/');
        if key.is_empty() {
            return Some(spec.tags.keys().cloned().collect::<Vec<_>>().join("\n"));
        }
        return spec.tags.get(&decode(key)).cloned();
    }
    if let Some(interface_path) = name.strip_prefix("network/interfaces/macs/") {
        return match interface_path.strip_prefix(mac).map(|rest| rest.trim_matches('/')) {
            None if interface_path.is_empty() => Some(format!("{mac}/")),
            Some("ipv6s") => spec.ipv6.map(|ip| ip.to_string()),
            Some("local-ipv4s") => spec.private_ipv4.map(|ip| ip.to_string()),
            Some("public-ipv4s") => spec.public_ipv4.map(|ip| ip.to_string()),
            _ => None,
        };
    }
    match name {
        "" => Some(ROOT_LISTING.to_owned()),
        "placement/" => Some("availability-zone\nregion".to_owned()),
        "services/" => Some("domain\npartition".to_owned()),
        "services/domain" => Some("amazonaws.com".to_owned()),
        "services/partition" => Some("aws".to_owned()),
        "local-hostname" => spec.private_ipv4.map(|ip| {
            format!("ip-{}.{}.compute.internal", ip.to_string().replace('.', "-"), settings.region)
        }),
        "instance-id" => Some(instance.id.clone()),
        "autoscaling/target-lifecycle-state" => spec.lifecycle.clone(),
        "spot/instance-action" => instance.interruption.as_ref().map(|(action, at)| {
            let time = time::iso_seconds(world.cloud().started_at + *at);
            json!({ "action": action, "time": time }).to_string()
        }),
        "ami-id" => Some("ami-0123456789abcdef0".to_owned()),
        "instance-type" => Some("t3.micro".to_owned()),
        "instance-life-cycle" => Some("on-demand".to_owned()),
        "local-ipv4" => spec.private_ipv4.map(|ip| ip.to_string()),
        "public-ipv4" => spec.public_ipv4.map(|ip| ip.to_string()),
        "ipv6" => spec.ipv6.map(|ip| ip.to_string()),
        "mac" => Some(mac.to_owned()),
        // The AWS CLI adds a trailing slash.
        "placement/availability-zone" | "placement/availability-zone/" => {
            Some(instance.zone.clone())
        }
        "placement/region" => Some(settings.region.clone()),
        _ => None,
    }
}

/// The role's credentials, or its name if `role` is empty.
fn credentials(world: &mut World, instance: &Instance, role: &str, now: Uptime) -> Option<String> {
    let instance_role = instance.spec.role.as_deref()?;
    let settings = &world.cloud().settings;
    let account = settings.account.clone();
    let lifetime = settings.credentials;
    let owner = Owner { account, role: Some(instance_role.to_owned()), name: instance.id.clone() };
    let key = world.keys.issue(&owner, lifetime, now)?;
    if role.is_empty() {
        return Some(instance_role.to_owned());
    }
    if role != instance_role {
        return None;
    }
    let timestamp = |moment| time::iso_seconds(world.cloud().started_at + moment);
    let document = json!({
        "Code": "Success",
        "LastUpdated": timestamp(key.issued),
        "Type": "AWS-HMAC",
        "AccessKeyId": key.id,
        "SecretAccessKey": key.secret(),
        "Token": key.token(),
        "Expiration": timestamp(key.expires),
    });
    serde_json::to_string_pretty(&document).ok()
}

fn text(status: StatusCode, text: impl Into<String>) -> Reply {
    Reply {
        status,
        content_type: "text/plain",
        headers: Vec::new(),
        body: Bytes::from(text.into()),
    }
}
