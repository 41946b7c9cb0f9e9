//! A client for the local instance's Auto Scaling group.
//!
//! Four small calls do not justify the build time of `aws-sdk-autoscaling`.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use aws_sdk_ec2::types::Instance;
use aws_smithy_query::QueryWriter;
use aws_smithy_types::{DateTime, date_time::Format};
use aws_smithy_xml::decode::{Document, XmlDecodeError, try_data};
use httpclient::Client;
use ports::{Fault, FaultKind, fault::Chain};

use super::{
    Api, IdentityError, Session, root_cause,
    signed::{CredentialCache, Service, endpoint, post, send, sign_request},
};
use crate::{
    error::CallError,
    permissions::Action,
    scaling::{
        Hook, TAG, agent_hook, bootstrap_size_warning, health_check_warning, hook_warning,
        is_no_active_action, launch_hook,
    },
};

/// The Auto Scaling API version.
const VERSION: &str = "2011-01-01";
/// Maximum response size. Group descriptions are requested without their instances.
const LIMIT_BYTES: usize = 1024 * 1024;

/// The Auto Scaling group that this host's instance belongs to.
#[derive(Debug)]
pub struct ScalingGroup {
    name: String,
    instance: String,
    url: String,
    region: String,
    client: Client,
    credential_cache: CredentialCache,
    api: Arc<Api>,
}

/// The name of the instance's Auto Scaling group, if it has one.
pub(super) fn group_name(instance: &Instance) -> Option<String> {
    let tag = instance.tags().iter().find(|tag| tag.key() == Some(TAG))?;
    tag.value().map(str::to_owned)
}

impl Session {
    /// The local instance's Auto Scaling group, if it has one.
    ///
    /// # Errors
    /// The instance's id or tags cannot be read, or the API endpoint cannot be resolved.
    pub async fn scaling_group(&self) -> Result<Option<ScalingGroup>, Fault> {
        let attempted = "find the Auto Scaling group of this instance";
        let Some(metadata) = &self.instance else { return Ok(None) };
        let transient = |error: IdentityError| Fault::new(FaultKind::Transient, attempted, error);
        let instance = metadata.id().await.map_err(transient)?;
        let name = match metadata.tag(TAG).await.map_err(transient)? {
            Some(name) => Some(name),
            // Tags in instance metadata are opt-in, so fall back to the EC2 API.
            None => self.group_of(&instance).await?,
        };
        let Some(name) = name else { return Ok(None) };
        self.group(name, instance).await.map(Some)
    }

    /// When an Auto Scaling group was created, in seconds since 1970.
    ///
    /// # Errors
    /// The request failed, or the answer has no valid time.
    pub async fn group_created(&self, name: &str) -> Result<u64, Fault> {
        // Only lifecycle actions name an instance.
        let group = self.group(name.to_owned(), String::new()).await?;
        creation_time(&group.description().await?)
    }

    async fn group(&self, name: String, instance: String) -> Result<ScalingGroup, Fault> {
        let attempted = "find the endpoint of Auto Scaling";
        let permanent = |message: String| Fault::new(FaultKind::Permanent, attempted, message);
        let region = self
            .region()
            .ok_or_else(|| permanent("the region is unknown: set AWS_REGION".to_owned()))?;
        let url = endpoint(&self.config, Service::AutoScaling, region).await.map_err(permanent)?;
        Ok(ScalingGroup {
            name,
            instance,
            url,
            region: region.to_owned(),
            client: Client::new(),
            credential_cache: CredentialCache::new(self.config.credentials_provider()),
            api: self.api.clone(),
        })
    }

    /// Whether the instance's metadata shows that it is in an Auto Scaling group. This needs no API
    /// call.
    ///
    /// # Errors
    /// The metadata service does not answer.
    pub async fn has_lifecycle_state(&self) -> Result<bool, Fault> {
        let Some(metadata) = &self.instance else { return Ok(false) };
        let state = metadata.lifecycle().await;
        state.map(|state| state.is_some()).map_err(|error| {
            Fault::new(FaultKind::Transient, "read the lifecycle state of this instance", error)
        })
    }

    async fn group_of(&self, instance: &str) -> Result<Option<String>, Fault> {
        let request =
            aws_sdk_ec2::Client::new(&self.config).describe_instances().instance_ids(instance);
        let response = self.api.call(Action::DescribeInstances, request.send()).await;
        let attempted = || format!("ask for the tags of {instance}");
        let response =
            response.map_err(|error| error.into_fault(Action::DescribeInstances, attempted()))?;
        let mut instances =
            response.reservations().iter().flat_map(|reservation| reservation.instances());
        Ok(instances.find_map(group_name))
    }

    /// Configuration warnings for the local instance's Auto Scaling group. `expected` is
    /// `cluster.bootstrap_expect`. Empty if the host is not in a group, or if the metadata
    /// service is unavailable.
    pub async fn scaling_warnings(&self, expected: usize) -> Vec<String> {
        // The request fails outside EC2.
        if !self.has_lifecycle_state().await.unwrap_or(false) {
            return Vec::new();
        }
        match self.scaling_group().await {
            Ok(Some(group)) => group.warnings(expected).await,
            Ok(None) => Vec::new(),
            Err(fault) => vec![Chain(&fault).to_string()],
        }
    }
}

impl ScalingGroup {
    /// The agent's termination hook, if the group has one.
    ///
    /// # Errors
    /// The request failed.
    pub async fn hook(&self) -> Result<Option<Hook>, Fault> {
        Ok(agent_hook(&self.hooks().await?).cloned())
    }

    /// The agent's launch hook, if the group has one.
    ///
    /// # Errors
    /// The request failed.
    pub async fn launch_hook(&self) -> Result<Option<Hook>, Fault> {
        Ok(launch_hook(&self.hooks().await?).cloned())
    }

    /// The number of instances that the group is meant to have.
    ///
    /// # Errors
    /// The request failed.
    pub async fn desired_capacity(&self) -> Result<Option<usize>, Fault> {
        Ok(self.description().await?.get("DesiredCapacity").and_then(|size| size.parse().ok()))
    }

    async fn description(&self) -> Result<BTreeMap<String, String>, Fault> {
        let parameters =
            [("AutoScalingGroupNames.member.1", self.name.as_str()), ("IncludeInstances", "false")];
        let groups =
            self.describe(Action::DescribeAutoScalingGroups, "AutoScalingGroups", &parameters);
        Ok(groups.await?.into_iter().next().unwrap_or_default())
    }

    async fn hooks(&self) -> Result<Vec<Hook>, Fault> {
        let parameters = [("AutoScalingGroupName", self.name.as_str())];
        let request = self.describe(Action::DescribeLifecycleHooks, "LifecycleHooks", &parameters);
        let hook = |fields: BTreeMap<String, String>| {
            let field = |name: &str| fields.get(name).cloned().unwrap_or_default();
            Hook {
                name: field("LifecycleHookName"),
                transition: field("LifecycleTransition"),
                timeout: Duration::from_secs(field("HeartbeatTimeout").parse().unwrap_or_default()),
            }
        };
        Ok(request.await?.into_iter().map(hook).collect())
    }

    /// Restarts the hook's timeout. Returns whether a lifecycle action is active.
    ///
    /// # Errors
    /// The request failed.
    pub async fn heartbeat(&self, hook: &Hook) -> Result<bool, Fault> {
        self.lifecycle_action(Action::RecordLifecycleActionHeartbeat, hook, &[]).await
    }

    /// Completes the lifecycle action. Returns whether one was active.
    ///
    /// # Errors
    /// The request failed.
    pub async fn complete(&self, hook: &Hook) -> Result<bool, Fault> {
        self.lifecycle_action(
            Action::CompleteLifecycleAction,
            hook,
            &[("LifecycleActionResult", "CONTINUE")],
        )
        .await
    }

    async fn lifecycle_action(
        &self,
        action: Action,
        hook: &Hook,
        extra_parameters: &[(&'static str, &str)],
    ) -> Result<bool, Fault> {
        let parameters = [
            ("AutoScalingGroupName", self.name.as_str()),
            ("LifecycleHookName", hook.name.as_str()),
            ("InstanceId", self.instance.as_str()),
        ];
        match self.query(action, &[&parameters[..], extra_parameters].concat()).await {
            Ok(_) => Ok(true),
            Err(error) if is_no_active_action(&error) => Ok(false),
            Err(error) => Err(self.fault(action, error)),
        }
    }

    fn fault(&self, action: Action, error: CallError) -> Fault {
        let attempted = match action {
            Action::DescribeLifecycleHooks => "list the lifecycle hooks",
            Action::RecordLifecycleActionHeartbeat => "extend the termination hook",
            Action::CompleteLifecycleAction => "complete the lifecycle hook",
            _ => "read the settings",
        };
        error.into_fault(action, format!("{attempted} of Auto Scaling group {}", self.name))
    }

    async fn warnings(&self, expected: usize) -> Vec<String> {
        let mut warnings = Vec::new();
        let mut failed = |fault: Fault| warnings.push(Chain(&fault).to_string());
        let hooks = self.hooks().await.map_err(&mut failed);
        let group = self.description().await.map_err(&mut failed).unwrap_or_default();
        // No lifecycle action is active now, so this heartbeat only tests the permission.
        if let Some(hook) = hooks.as_deref().ok().and_then(agent_hook)
            && let Err(fault) = self.heartbeat(hook).await
        {
            failed(fault);
        }
        warnings.extend(hooks.ok().and_then(|hooks| hook_warning(&self.name, &hooks)));
        let health = group.get("HealthCheckType");
        warnings.extend(health.and_then(|health| health_check_warning(&self.name, health)));
        let size = group.get("DesiredCapacity").and_then(|size| size.parse().ok());
        warnings.extend(size.and_then(|size| bootstrap_size_warning(&self.name, size, expected)));
        warnings
    }

    /// Calls `action` and returns the text fields of each member of `list`.
    async fn describe(
        &self,
        action: Action,
        list: &str,
        parameters: &[(&'static str, &str)],
    ) -> Result<Vec<BTreeMap<String, String>>, Fault> {
        let response = self.query(action, parameters).await.and_then(|response| {
            members(&response, list)
                .map_err(|error| CallError::Transport { message: root_cause(&error).to_string() })
        });
        response.map_err(|failure| self.fault(action, failure))
    }

    async fn query(
        &self,
        action: Action,
        parameters: &[(&'static str, &str)],
    ) -> Result<String, CallError> {
        let mut body = String::new();
        let mut form = QueryWriter::new(&mut body, action.name(), VERSION);
        for (name, value) in parameters {
            form.prefix(name).string(value);
        }
        form.finish();
        let call = async {
            let credentials = self.credential_cache.credentials().await?;
            let mut request = post(&self.url, "application/x-www-form-urlencoded", body)
                .map_err(|message| CallError::Transport { message })?;
            sign_request(&mut request, Service::AutoScaling, credentials, &self.region)
                .map_err(|message| CallError::Transport { message })?;
            let (response, bytes) = send(&self.client, request, LIMIT_BYTES).await?;
            let text = String::from_utf8_lossy(&bytes).into_owned();
            match response.status().as_u16() {
                200 => Ok(text),
                status => Err(CallError::read(status, &text)),
            }
        };
        let result = self.api.rate_limited(action, call).await;
        result.inspect_err(|error| self.credential_cache.invalidate_if_rejected(&self.api, error))
    }
}

/// Parses the `Response/Result/LIST/member` elements. Fields that are not plain text are skipped.
fn members(xml: &str, list: &str) -> Result<Vec<BTreeMap<String, String>>, XmlDecodeError> {
    let mut document = Document::new(xml);
    let mut response = document.root_element()?;
    let mut members = Vec::new();
    while let Some(mut result) = response.next_tag() {
        while let Some(mut element) = result.next_tag() {
            if !element.start_el().matches(list) {
                continue;
            }
            while let Some(mut member) = element.next_tag() {
                let mut fields = BTreeMap::new();
                while let Some(mut field) = member.next_tag() {
                    let name = field.start_el().local().to_owned();
                    if let Ok(text) = try_data(&mut field) {
                        fields.insert(name, text.into_owned());
                    }
                }
                members.push(fields);
            }
        }
    }
    Ok(members)
}

fn creation_time(group: &BTreeMap<String, String>) -> Result<u64, Fault> {
    let text = group.get("CreatedTime").map_or("", String::as_str);
    let time = DateTime::from_str(text, Format::DateTimeWithOffset).ok();
    time.and_then(|time| u64::try_from(time.secs()).ok()).ok_or_else(|| {
        let message = format!("its CreatedTime is {text:?}, which is not a time");
        Fault::new(FaultKind::Transient, "read the age of the Auto Scaling group", message)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_or_invalid_creation_time_is_a_fault() {
        let read = |text: &str| creation_time(&[("CreatedTime".into(), text.into())].into()).ok();
        for text in
            ["1970-01-02T00:00:01Z", "1970-01-02T00:00:01.382Z", "1970-01-02T01:00:01+01:00"]
        {
            assert_eq!(read(text), Some(86_401), "{text}");
        }
        assert_eq!(read("yesterday"), None);
        assert!(creation_time(&BTreeMap::new()).is_err());
    }
}
