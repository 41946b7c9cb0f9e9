//! The control API, for setup and fault injection, as JSON over HTTP/1.1. Faults never apply to it.
//!
//! ```text
//! GET    /now                                      milliseconds since the start, as in samples
//! GET    /instances            POST /instances                    NewInstance -> InstanceView
//! POST   /instances/ID/{terminate|stop|start|forget}
//! PUT    /instances/ID/tags                        replaces all tags
//! PUT    /instances/ID/lifecycle                   target state: "InService", "Terminated", ...; null: no group
//! POST   /instances/ID/scale-out                   starts the launch hooks; a timeout terminates the instance
//! POST   /instances/ID/scale-in                    runs the termination hooks, then terminates the instance
//! PUT    /instances/ID/interruption                two-minute spot notice: "terminate", "stop", ...; null: none
//! PUT    /scaling/NAME         ScalingOptions: creates or updates the Auto Scaling group of the tagged instances
//! GET    /scaling/NAME         the LifecycleState of each of its instances, by id
//! POST   /instances/ID/metadata  {address}         starts a dedicated metadata service -> {address}
//! PUT    /groups/NAME          GroupOptions -> GroupView: creates or updates the group
//! GET    /groups/NAME/targets | counters | samples
//! POST   /groups/NAME/reset                        resets counters and samples
//! POST   /groups/NAME/deregister {id, port}        drains the target, like DeregisterTargets
//! POST   /groups/NAME/drop      {id, port}         removes the target immediately, and aborts its requests
//! POST   /balancers             NewBalancer -> BalancerView
//! POST   /balancers/NAME/listeners  NewListener -> ListenerView
//! DELETE /groups/NAME                              deletes the group and its listeners
//! DELETE /groups/NAME/listeners                    detaches the group; its listeners respond with 503
//! GET    /faults   POST /faults  Fault   DELETE /faults
//! PUT    /rates                  [Rate]: rate limits; empty: unlimited
//! PUT    /disrupted              ["eu-central-1a"]: zones with an outage of EC2's API
//! PUT    /allowed                IAM actions that roles may call: ["ec2:DescribeInstances", "s3:*"]; null: all
//! PUT    /credentials            "valid" | "expired" | "missing"
//! POST   /keys                   NewKey -> AccessKey: for a user or a role session, in any account
//! POST   /roles/NAME/remake      deletes and recreates the role, which invalidates its keys
//! PUT    /objects/BUCKET/KEY     the bytes         DELETE /objects/BUCKET/KEY
//! GET    /calls   DELETE /calls
//! ```

pub(crate) mod client;

use std::{convert::Infallible, net::SocketAddr, sync::Arc};

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{Method, Request, Response, StatusCode, body::Incoming};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    api_error::ApiError,
    cloud::Cloud,
    keys::Owner,
    plane::millis,
    query::decode,
    server::{listen, listen_for_metadata},
    shared::Shared,
    wire::{
        AccessKey, BalancerView, Credentials, ErrorBody, Fault, GroupOptions, GroupView,
        InstanceAction, ListenerView, MetadataAddress, NewBalancer, NewInstance, NewKey,
        NewListener, Rate, TargetName, TargetView,
    },
};

const BODY_LIMIT_BYTES: usize = 256 * 1024 * 1024;

type Outcome = Result<Bytes, (StatusCode, String)>;

/// Handles one request.
pub(crate) async fn handle(
    shared: Arc<Shared>,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let (status, body) = match route(&shared, request).await {
        Ok(body) => (StatusCode::OK, body),
        Err((status, error)) => (status, json(&ErrorBody { error }).unwrap_or_default()),
    };
    let mut response = Response::new(Full::new(body));
    *response.status_mut() = status;
    response.headers_mut().insert(
        hyper::header::CONTENT_TYPE,
        hyper::header::HeaderValue::from_static("application/json"),
    );
    Ok(response)
}

async fn route(shared: &Arc<Shared>, request: Request<Incoming>) -> Outcome {
    let (head, body) = request.into_parts();
    let body = Limited::new(body, BODY_LIMIT_BYTES)
        .collect()
        .await
        .map_err(|error| (StatusCode::BAD_REQUEST, format!("read the body: {error}")))?
        .to_bytes();
    let path: Vec<&str> = head.uri.path().trim_matches('/').split('/').collect();
    match path.as_slice() {
        ["instances", rest @ ..] => instances(shared, &head.method, rest, &body).await,
        ["groups", name, rest @ ..] => groups(shared, &head.method, name, rest, &body),
        ["balancers", rest @ ..] => balancers(shared, &head.method, rest, &body).await,
        ["objects", bucket, key @ ..] => {
            objects(shared, &head.method, bucket, &decode(&key.join("/")), body)
        }
        rest => other_routes(shared, &head.method, rest, &body),
    }
}

async fn instances(shared: &Arc<Shared>, method: &Method, path: &[&str], body: &Bytes) -> Outcome {
    match (method, path) {
        (&Method::GET, []) => {
            let now = shared.now();
            let world = shared.lock();
            json(&world.cloud().listed(now).map(|instance| instance.view(now)).collect::<Vec<_>>())
        }
        (&Method::POST, []) => {
            let new: NewInstance = parse(body)?;
            let created = shared.update(|cloud, now| Ok(cloud.launch(new, now)?.view(now)));
            json(&created.map_err(conflict)?)
        }
        (&Method::PUT, [id, "tags"]) => {
            let tags = parse(body)?;
            let set = |cloud: &mut Cloud, now| {
                cloud.instance_mut(id, now)?.spec.tags = tags;
                Ok(())
            };
            json(&shared.update(set).map_err(conflict)?)
        }
        (&Method::PUT, [id, "lifecycle"]) => {
            let lifecycle = parse(body)?;
            json(
                &shared
                    .update(|cloud, now| cloud.set_lifecycle(id, lifecycle, now))
                    .map_err(conflict)?,
            )
        }
        (&Method::PUT, [id, "interruption"]) => {
            let action = parse(body)?;
            json(&shared.update(|cloud, now| cloud.interrupt(id, action, now)).map_err(conflict)?)
        }
        (&Method::POST, [id, "scale-out"]) => {
            json(&shared.update(|cloud, now| cloud.scale_out(id, now)).map_err(conflict)?)
        }
        (&Method::POST, [id, "scale-in"]) => {
            json(&shared.update(|cloud, now| cloud.scale_in(id, now)).map_err(conflict)?)
        }
        (&Method::POST, [id, "metadata"]) => {
            let MetadataAddress { address } = parse(body)?;
            shared.update(|cloud, now| cloud.instance(id, now).map(drop)).map_err(conflict)?;
            let instance = Some(Arc::from(*id));
            let address = listen_for_metadata(shared, address, instance)
                .await
                .map_err(bind_error(address))?;
            json(&MetadataAddress { address })
        }
        (&Method::POST, [id, segment]) => match InstanceAction::from_label(segment) {
            Some(action) => {
                shared.apply_action(id, action).map_err(conflict)?;
                json(&())
            }
            None => no_such_call(method, path),
        },
        _ => no_such_call(method, path),
    }
}

fn groups(
    shared: &Arc<Shared>,
    method: &Method,
    name: &str,
    path: &[&str],
    body: &Bytes,
) -> Outcome {
    if (method, path) == (&Method::PUT, &[]) {
        let options: GroupOptions = parse(body)?;
        let created = shared.update(|cloud, _| put_group(cloud, name, options));
        return json(&created.map_err(conflict)?);
    }
    let arn =
        shared.lock().cloud().group_named(name).map(|group| group.arn.clone()).map_err(conflict)?;
    match (method, path) {
        (&Method::GET, ["targets"]) => json(&targets(shared, &arn)),
        (&Method::GET, ["counters"]) => json(&shared.lock().plane.counters(&arn)),
        (&Method::GET, ["samples"]) => json(&shared.lock().plane.samples(&arn)),
        (&Method::POST, ["reset"]) => {
            shared.lock().plane.reset(&arn);
            json(&())
        }
        (&Method::POST, ["deregister"]) => {
            let TargetName { id, port } = parse(body)?;
            let deregister =
                |cloud: &mut Cloud, now| cloud.deregister(&arn, &[(id, Some(port))], now);
            json(&shared.update(deregister).map_err(conflict)?)
        }
        (&Method::POST, ["drop"]) => {
            let TargetName { id, port } = parse(body)?;
            json(&shared.drop_target(&arn, &id, port).map_err(conflict)?)
        }
        (&Method::DELETE, ["listeners"]) => {
            let detach = |cloud: &mut Cloud, _| {
                cloud.listeners.retain(|listener| listener.group != arn);
                Ok(())
            };
            json(&shared.update(detach).map_err(conflict)?)
        }
        (&Method::DELETE, []) => {
            let delete = |cloud: &mut Cloud, _| {
                cloud.listeners.retain(|listener| listener.group != arn);
                cloud.groups.retain(|group| group.arn != arn);
                Ok(())
            };
            json(&shared.update(delete).map_err(conflict)?)
        }
        _ => no_such_call(method, path),
    }
}

fn put_group(cloud: &mut Cloud, name: &str, options: GroupOptions) -> Result<GroupView, ApiError> {
    let existing = cloud.group_named(name).map(|group| group.arn.clone());
    let group = match existing {
        Ok(arn) => {
            let group = cloud.group_mut(&arn)?;
            group.options = GroupOptions { target_type: group.options.target_type, ..options };
            group
        }
        Err(_) => cloud.make_group(name, options)?,
    };
    Ok(GroupView { name: group.name.clone(), arn: group.arn.clone() })
}

fn targets(shared: &Shared, arn: &str) -> Vec<TargetView> {
    let now = shared.now();
    let world = shared.lock();
    let Ok(group) = world.cloud().group(arn) else { return Vec::new() };
    let existing = group.targets.iter().filter(|target| !target.is_drained(now));
    let view = existing.map(|target| {
        let state = world.cloud().state(group, target, now);
        let (state, reason, _) = state.api_fields();
        TargetView {
            id: target.id.clone(),
            port: target.port,
            state: state.to_owned(),
            reason: reason.map(str::to_owned),
            in_flight: world.plane.in_flight(target.member),
        }
    });
    view.collect()
}

async fn balancers(shared: &Arc<Shared>, method: &Method, path: &[&str], body: &Bytes) -> Outcome {
    match (method, path) {
        (&Method::POST, []) => {
            let new: NewBalancer = parse(body)?;
            let created = shared.update(|cloud, _| {
                let created = cloud.make_balancer(new)?;
                Ok(BalancerView { name: created.name.clone(), arn: created.arn.clone() })
            });
            json(&created.map_err(conflict)?)
        }
        (&Method::POST, [balancer, "listeners"]) => {
            let NewListener { address, group } = parse(body)?;
            let view = listen(shared, balancer, address, &group).await;
            let ListenerView { arn, address } =
                view.map_err(bind_error(address))?.map_err(conflict)?;
            json(&ListenerView { arn, address })
        }
        _ => no_such_call(method, path),
    }
}

fn objects(shared: &Shared, method: &Method, bucket: &str, key: &str, body: Bytes) -> Outcome {
    let result = match *method {
        Method::PUT => {
            shared.update(|cloud, now| Ok(cloud.objects.put(bucket, key, body, now).etag.clone()))
        }
        Method::DELETE => shared.update(|cloud, _| {
            cloud.objects.remove(bucket, key);
            Ok(String::new())
        }),
        _ => return no_such_call(method, &["objects", bucket, key]),
    };
    json(&result.map_err(conflict)?)
}

fn other_routes(shared: &Shared, method: &Method, path: &[&str], body: &Bytes) -> Outcome {
    let now = shared.now();
    match (method, path) {
        (&Method::GET, ["now"]) => return json(&millis(now)),
        (&Method::GET, ["faults"]) => return json(&shared.lock().faults.list(now)),
        (&Method::POST, ["faults"]) => {
            let fault: Fault = parse(body)?;
            shared.lock().faults.add(fault, now);
        }
        (&Method::DELETE, ["faults"]) => shared.lock().faults.clear(),
        (&Method::GET, ["scaling", name]) => {
            return json(&shared.lock().cloud().lifecycle_states(name, now).map_err(conflict)?);
        }
        (&Method::PUT, ["scaling", name]) => {
            let options = parse(body)?;
            let put = |cloud: &mut Cloud, _| {
                cloud.put_scaling_group(name, options);
                Ok(())
            };
            shared.update(put).map_err(conflict)?;
        }
        (&Method::PUT, ["rates"]) => {
            let rates: Vec<Rate> = parse(body)?;
            shared.lock().rates.set(rates, now);
        }
        (&Method::PUT, ["disrupted"]) => {
            let zones = parse(body)?;
            let set = |cloud: &mut Cloud, _| {
                cloud.disrupted_zones = zones;
                Ok(())
            };
            shared.update(set).map_err(conflict)?;
        }
        (&Method::PUT, ["allowed"]) => {
            let allowed: Option<Vec<String>> = parse(body)?;
            shared.lock().allowed = allowed;
        }
        (&Method::PUT, ["credentials"]) => {
            let mode: Credentials = parse(body)?;
            shared.lock().keys.set(mode, now);
        }
        (&Method::POST, ["keys"]) => {
            return json(&make_key(shared, parse(body)?).map_err(conflict)?);
        }
        (&Method::POST, ["roles", name, "remake"]) => {
            let mut world = shared.lock();
            let account = world.cloud().settings.account.clone();
            world.keys.recreate_role(&account, name);
        }
        (&Method::GET, ["calls"]) => return json(&shared.calls()),
        (&Method::DELETE, ["calls"]) => shared.reset_calls(),
        _ => return no_such_call(method, path),
    }
    json(&())
}

fn make_key(
    shared: &Shared,
    NewKey { account, role, name }: NewKey,
) -> Result<AccessKey, ApiError> {
    let now = shared.now();
    let mut world = shared.lock();
    let settings = &world.cloud().settings;
    let account = account.unwrap_or_else(|| settings.account.clone());
    let lifetime = settings.credentials;
    let owner = Owner { account, role, name };
    owner.check()?;
    Ok(world.keys.make(owner, lifetime, now).view())
}

fn no_such_call(method: &Method, path: &[&str]) -> Outcome {
    Err((StatusCode::NOT_FOUND, format!("no such call: {method} .../{}", path.join("/"))))
}

fn conflict(ApiError { code, message, .. }: ApiError) -> (StatusCode, String) {
    (StatusCode::CONFLICT, format!("{code}: {message}"))
}

fn bind_error(address: SocketAddr) -> impl Fn(std::io::Error) -> (StatusCode, String) {
    move |error| (StatusCode::CONFLICT, format!("listen on {address}: {error}"))
}

fn parse<T: DeserializeOwned>(body: &Bytes) -> Result<T, (StatusCode, String)> {
    serde_json::from_slice(body)
        .map_err(|error| (StatusCode::BAD_REQUEST, format!("read the body: {error}")))
}

fn json<T: Serialize>(value: &T) -> Outcome {
    serde_json::to_vec(value)
        .map(Bytes::from)
        .map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, format!("write the answer: {error}")))
}
