//! Auto Scaling: groups, their lifecycle hooks, and the termination of an instance.

use std::sync::Arc;

use super::{Call, Reply, elb_views::seconds_at_least_one, no_such_action};
use crate::{
    api_error::ApiError,
    cloud::{Cloud, HookAnswer},
    query::Params,
    shared::Shared,
    time,
};

pub(super) const NAMESPACE: &str = "http://autoscaling.amazonaws.com/doc/2011-01-01/";

pub(super) fn execute(shared: &Arc<Shared>, cloud: &Cloud, call: &Call) -> Result<Reply, ApiError> {
    let params = &call.params;
    match call.action.as_str() {
        "DescribeAutoScalingGroups" => groups(cloud, params),
        "DescribeLifecycleHooks" => hooks(cloud, params),
        "RecordLifecycleActionHeartbeat" => answer_hook(shared, call, HookAnswer::Heartbeat),
        "CompleteLifecycleAction" => match params.require("LifecycleActionResult")? {
            "CONTINUE" => answer_hook(shared, call, HookAnswer::Continue),
            "ABANDON" => answer_hook(shared, call, HookAnswer::Abandon),
            result => {
                Err(ApiError::validation(format!("Invalid Lifecycle Action Result: {result}")))
            }
        },
        "TerminateInstanceInAutoScalingGroup" => terminate(shared, call),
        _ => Err(no_such_action(call)),
    }
}

fn answer_hook(shared: &Arc<Shared>, call: &Call, answer: HookAnswer) -> Result<Reply, ApiError> {
    let param = |name| call.params.require(name);
    let group = param("AutoScalingGroupName")?;
    let hook = param("LifecycleHookName")?;
    let instance = param("InstanceId")?;
    shared.update(|cloud, now| cloud.answer_hook(group, hook, instance, answer, now))?;
    Ok(Reply::query(NAMESPACE, &call.action, |_| ()))
}

fn terminate(shared: &Arc<Shared>, call: &Call) -> Result<Reply, ApiError> {
    let instance = call.params.require("InstanceId")?;
    call.params.require("ShouldDecrementDesiredCapacity")?;
    shared.update(|cloud, now| cloud.scale_in(instance, now))?;
    Ok(Reply::query(NAMESPACE, &call.action, |_| ()))
}

/// Describes the named groups, or all of them. Unknown names are skipped.
fn groups(cloud: &Cloud, params: &Params) -> Result<Reply, ApiError> {
    let names = params.list("AutoScalingGroupNames.member");
    let found = cloud
        .scaling
        .iter()
        .filter(|group| names.is_empty() || names.contains(&group.name.as_str()));
    Ok(Reply::query(NAMESPACE, "DescribeAutoScalingGroups", |xml| {
        xml.list("AutoScalingGroups", "member", found, |xml, group| {
            xml.leaf("AutoScalingGroupName", &group.name);
            xml.leaf("CreatedTime", time::iso(cloud.started_at - group.options.age));
            xml.leaf("DesiredCapacity", cloud.member_count(&group.name));
            xml.leaf("HealthCheckType", if group.options.checks_balancer { "ELB" } else { "EC2" });
            xml.list("Tags", "member", [&group.name], |xml, name| {
                xml.leaf("Key", "Name");
                xml.leaf("Value", name);
            });
        });
    }))
}

fn hooks(cloud: &Cloud, params: &Params) -> Result<Reply, ApiError> {
    let group = cloud.scaling_group(params.require("AutoScalingGroupName")?)?;
    let launching =
        group.options.launch_hooks.iter().map(|it| (&it.name, "LAUNCHING", it.timeout, None));
    let terminating = group
        .options
        .hooks
        .iter()
        .map(|it| (&it.name, "TERMINATING", it.timeout, it.notifies.as_ref()));
    let hooks = launching.chain(terminating);
    Ok(Reply::query(NAMESPACE, "DescribeLifecycleHooks", |xml| {
        xml.list(
            "LifecycleHooks",
            "member",
            hooks,
            |xml, (name, transition, timeout, notifies)| {
                xml.leaf("LifecycleHookName", name);
                xml.leaf("AutoScalingGroupName", &group.name);
                xml.leaf("LifecycleTransition", format!("autoscaling:EC2_INSTANCE_{transition}"));
                xml.optional_leaf("NotificationTargetARN", notifies);
                xml.leaf("HeartbeatTimeout", seconds_at_least_one(timeout));
                xml.leaf("DefaultResult", "ABANDON");
            },
        );
    }))
}
