//! A Rust client for the control API.

use std::{collections::BTreeMap, error::Error, net::SocketAddr, time::Duration};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{Method, Request, StatusCode};
use localbalancer::http::{SendError, send};
use serde::{Serialize, de::DeserializeOwned};

use crate::wire::{
    AccessKey, BalancerView, CallCount, Counters, Credentials, ErrorBody, Fault, GroupOptions,
    GroupView, InstanceAction, InstanceView, LifecycleState, ListenerView, MetadataAddress,
    NewBalancer, NewInstance, NewKey, NewListener, Rate, Sample, ScalingOptions, TargetName,
    TargetView,
};

/// Timeout of a call, including its response body.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// A client for a running server's control API.
#[derive(Debug, Clone)]
pub struct Control {
    /// Host and port.
    authority: String,
}

/// A failed control API call.
#[derive(Debug, thiserror::Error)]
#[error("{method} {path} at the control API of fakeaws")]
pub struct ControlError {
    method: Method,
    path: String,
    source: Box<dyn Error + Send + Sync>,
}

#[derive(Debug, thiserror::Error)]
enum Cause {
    #[error("no answer within {} s", CALL_TIMEOUT.as_secs())]
    TimedOut,
    #[error(transparent)]
    SendError(#[from] SendError),
    #[error("answered {}: {text}", status.as_u16())]
    Status { status: StatusCode, text: String },
}

impl Control {
    /// Creates a client for `url` (`http://HOST:PORT`) without connecting.
    #[must_use]
    pub fn new(url: &str) -> Self {
        Self { authority: url.trim_start_matches("http://").trim_end_matches('/').to_owned() }
    }

    /// The time since the server was started, on the same clock as `Sample::at_ms`.
    pub async fn now(&self) -> Result<Duration, ControlError> {
        self.call(Method::GET, "/now", &()).await.map(Duration::from_millis)
    }

    /// Launches an instance.
    ///
    /// # Errors
    /// When the call fails, or an id or address is in use.
    pub async fn launch(&self, new: &NewInstance) -> Result<InstanceView, ControlError> {
        self.call(Method::POST, "/instances", new).await
    }

    /// Lists the instances, including recently terminated ones.
    pub async fn instances(&self) -> Result<Vec<InstanceView>, ControlError> {
        self.call(Method::GET, "/instances", &()).await
    }

    /// Terminates, stops, starts or forgets an instance.
    ///
    /// # Errors
    /// When the call fails, or the instance's state does not allow the action.
    pub async fn act(&self, instance: &str, action: InstanceAction) -> Result<(), ControlError> {
        self.call(Method::POST, &format!("/instances/{instance}/{}", action.label()), &()).await
    }

    /// Replaces all tags of an instance.
    ///
    /// # Errors
    /// When the call fails, or there is no such instance.
    pub async fn set_tags(
        &self,
        instance: &str,
        tags: &BTreeMap<String, String>,
    ) -> Result<(), ControlError> {
        self.call(Method::PUT, &format!("/instances/{instance}/tags"), tags).await
    }

    /// Sets the target lifecycle state in an instance's metadata, such as `InService` or
    /// `Terminated`.
    ///
    /// # Errors
    /// When the call fails, or there is no such instance.
    pub async fn set_lifecycle(
        &self,
        instance: &str,
        state: Option<&str>,
    ) -> Result<(), ControlError> {
        self.call(Method::PUT, &format!("/instances/{instance}/lifecycle"), &state).await
    }

    /// Creates or updates an Auto Scaling group. Instances join it by
    /// [`SCALING_TAG`](crate::SCALING_TAG).
    pub async fn put_scaling_group(
        &self,
        name: &str,
        options: &ScalingOptions,
    ) -> Result<(), ControlError> {
        self.call(Method::PUT, &format!("/scaling/{name}"), options).await
    }

    /// The states of an Auto Scaling group's instances, by id.
    ///
    /// # Errors
    /// When the call fails, or there is no such group.
    pub async fn lifecycle_states(
        &self,
        group: &str,
    ) -> Result<BTreeMap<String, LifecycleState>, ControlError> {
        self.call(Method::GET, &format!("/scaling/{group}"), &()).await
    }

    /// Makes an instance wait for the launch hooks of its Auto Scaling group. It is terminated if
    /// one times out.
    ///
    /// # Errors
    /// When the call fails, or the instance has no such group.
    pub async fn scale_out(&self, instance: &str) -> Result<(), ControlError> {
        self.call(Method::POST, &format!("/instances/{instance}/scale-out"), &()).await
    }

    /// Scales an instance in. It is terminated after its group's termination hooks have ended.
    ///
    /// # Errors
    /// When the call fails, or the instance has no such group.
    pub async fn scale_in(&self, instance: &str) -> Result<(), ControlError> {
        self.call(Method::POST, &format!("/instances/{instance}/scale-in"), &()).await
    }

    /// Announces that EC2 will `terminate`, `stop` or `hibernate` a spot instance. `None` withdraws
    /// the notice.
    ///
    /// # Errors
    /// When the call fails, or there is no such instance.
    pub async fn interrupt(
        &self,
        instance: &str,
        action: Option<&str>,
    ) -> Result<(), ControlError> {
        self.call(Method::PUT, &format!("/instances/{instance}/interruption"), &action).await
    }

    /// Starts a dedicated metadata service for an instance, and returns its address.
    ///
    /// # Errors
    /// When the call fails, or the address cannot be listened on.
    pub async fn open_metadata(
        &self,
        instance: &str,
        address: SocketAddr,
    ) -> Result<SocketAddr, ControlError> {
        let path = format!("/instances/{instance}/metadata");
        let MetadataAddress { address } =
            self.call(Method::POST, &path, &MetadataAddress { address }).await?;
        Ok(address)
    }

    /// Creates or updates a target group. An update keeps the target type.
    ///
    /// # Errors
    /// When the call fails, or the name cannot be used.
    pub async fn put_group(
        &self,
        name: &str,
        options: &GroupOptions,
    ) -> Result<GroupView, ControlError> {
        self.call(Method::PUT, &format!("/groups/{name}"), options).await
    }

    /// The registered and draining targets of a group.
    ///
    /// # Errors
    /// When the call fails, or there is no such group.
    pub async fn targets(&self, group: &str) -> Result<Vec<TargetView>, ControlError> {
        self.call(Method::GET, &format!("/groups/{group}/targets"), &()).await
    }

    /// A group's request counters since the last reset.
    ///
    /// # Errors
    /// When the call fails, or there is no such group.
    pub async fn counters(&self, group: &str) -> Result<Counters, ControlError> {
        self.call(Method::GET, &format!("/groups/{group}/counters"), &()).await
    }

    /// A group's target counts by state since the last reset, with one sample per change.
    ///
    /// # Errors
    /// When the call fails, or there is no such group.
    pub async fn samples(&self, group: &str) -> Result<Vec<Sample>, ControlError> {
        self.call(Method::GET, &format!("/groups/{group}/samples"), &()).await
    }

    /// Resets a group's request counters, and keeps only the latest sample.
    ///
    /// # Errors
    /// When the call fails, or there is no such group.
    pub async fn reset(&self, group: &str) -> Result<(), ControlError> {
        self.call(Method::POST, &format!("/groups/{group}/reset"), &()).await
    }

    /// Deregisters a target, which then drains, as an Auto Scaling group does before it terminates
    /// an instance.
    ///
    /// # Errors
    /// When the call fails, or there is no such group.
    pub async fn deregister(&self, group: &str, id: &str, port: u16) -> Result<(), ControlError> {
        let target = TargetName { id: id.to_owned(), port };
        self.call(Method::POST, &format!("/groups/{group}/deregister"), &target).await
    }

    /// Removes a target immediately, without draining.
    ///
    /// # Errors
    /// When the call fails, or there is no such group.
    pub async fn drop_target(&self, group: &str, id: &str, port: u16) -> Result<(), ControlError> {
        let target = TargetName { id: id.to_owned(), port };
        self.call(Method::POST, &format!("/groups/{group}/drop"), &target).await
    }

    /// Detaches a group from all load balancers.
    ///
    /// # Errors
    /// When the call fails, or there is no such group.
    pub async fn detach(&self, group: &str) -> Result<(), ControlError> {
        self.call(Method::DELETE, &format!("/groups/{group}/listeners"), &()).await
    }

    /// Deletes a group with its targets and listeners.
    ///
    /// # Errors
    /// When the call fails, or there is no such group.
    pub async fn delete_group(&self, group: &str) -> Result<(), ControlError> {
        self.call(Method::DELETE, &format!("/groups/{group}"), &()).await
    }

    /// Creates a load balancer.
    ///
    /// # Errors
    /// When the call fails, or the name cannot be used.
    pub async fn make_balancer(&self, new: &NewBalancer) -> Result<BalancerView, ControlError> {
        self.call(Method::POST, "/balancers", new).await
    }

    /// Creates a listener that forwards to a target group.
    ///
    /// # Errors
    /// When the call fails, the address cannot be listened on, or one of the names is unknown.
    pub async fn listen(
        &self,
        balancer: &str,
        new: &NewListener,
    ) -> Result<ListenerView, ControlError> {
        self.call(Method::POST, &format!("/balancers/{balancer}/listeners"), new).await
    }

    /// Adds a fault. If several match a call, the oldest applies.
    pub async fn add_fault(&self, fault: &Fault) -> Result<(), ControlError> {
        self.call(Method::POST, "/faults", fault).await
    }

    /// Removes all faults.
    pub async fn clear_faults(&self) -> Result<(), ControlError> {
        self.call(Method::DELETE, "/faults", &()).await
    }

    /// The active faults, with their remaining call counts.
    pub async fn faults(&self) -> Result<Vec<Fault>, ControlError> {
        self.call(Method::GET, "/faults", &()).await
    }

    /// Replaces the rate limits. An empty list disables throttling.
    pub async fn set_rates(&self, rates: &[Rate]) -> Result<(), ControlError> {
        self.call(Method::PUT, "/rates", &rates).await
    }

    /// Sets the zones with an outage. EC2 then describes only instances in other zones, and only by
    /// id.
    pub async fn set_disrupted_zones(&self, zones: &[&str]) -> Result<(), ControlError> {
        self.call(Method::PUT, "/disrupted", &zones).await
    }

    /// Sets the IAM actions that roles may call, such as `ec2:DescribeInstances` or `s3:*`. `None`
    /// allows all. User keys and unknown keys always have all permissions.
    pub async fn allow(&self, actions: Option<&[&str]>) -> Result<(), ControlError> {
        self.call(Method::PUT, "/allowed", &actions).await
    }

    /// Sets the kind of credentials that the metadata service issues.
    pub async fn set_credentials(&self, credentials: Credentials) -> Result<(), ControlError> {
        self.call(Method::PUT, "/credentials", &credentials).await
    }

    /// Creates an access key. Session keys expire like those from the metadata service.
    ///
    /// # Errors
    /// When the call fails, or a name is invalid on AWS.
    pub async fn make_key(&self, new: &NewKey) -> Result<AccessKey, ControlError> {
        self.call(Method::POST, "/keys", new).await
    }

    /// Deletes and recreates a role. It gets a new id, and its session keys become invalid.
    pub async fn recreate_role(&self, role: &str) -> Result<(), ControlError> {
        self.call(Method::POST, &format!("/roles/{role}/remake"), &()).await
    }

    /// Puts an object, and returns its ETag, with the quotes.
    pub async fn put_object(
        &self,
        bucket: &str,
        key: &str,
        bytes: Vec<u8>,
    ) -> Result<String, ControlError> {
        let path = format!("/objects/{bucket}/{key}");
        self.exchange(Method::PUT, &path, bytes).await
    }

    /// Removes an object; its bucket stays.
    pub async fn remove_object(&self, bucket: &str, key: &str) -> Result<(), ControlError> {
        let path = format!("/objects/{bucket}/{key}");
        self.call::<String>(Method::DELETE, &path, &()).await.map(drop)
    }

    /// Call counts by caller and action.
    pub async fn calls(&self) -> Result<Vec<CallCount>, ControlError> {
        self.call(Method::GET, "/calls", &()).await
    }

    /// Resets the call counts.
    pub async fn reset_calls(&self) -> Result<(), ControlError> {
        self.call(Method::DELETE, "/calls", &()).await
    }

    async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, ControlError> {
        match serde_json::to_vec(body) {
            Ok(body) => self.exchange(method, path, body).await,
            Err(error) => Err(ControlError { method, path: path.to_owned(), source: error.into() }),
        }
    }

    async fn exchange<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> Result<T, ControlError> {
        let result =
            tokio::time::timeout(CALL_TIMEOUT, self.send_request(method.clone(), path, body)).await;
        result.unwrap_or_else(|_| Err(Cause::TimedOut.into())).map_err(|source| ControlError {
            method,
            path: path.to_owned(),
            source,
        })
    }

    async fn send_request<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> Result<T, Box<dyn Error + Send + Sync>> {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", &self.authority)
            .body(Full::new(Bytes::from(body)))?;
        let answer = send(&self.authority, request).await.map_err(Cause::from)?;
        let (head, body) = answer.response.into_parts();
        let body = body.collect().await?.to_bytes();
        if head.status != StatusCode::OK {
            let text = serde_json::from_slice(&body).map_or_else(
                |_| String::from_utf8_lossy(&body).trim().to_owned(),
                |ErrorBody { error }| error,
            );
            return Err(Cause::Status { status: head.status, text }.into());
        }
        Ok(serde_json::from_slice(&body)?)
    }
}
