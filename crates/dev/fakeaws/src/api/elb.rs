//! ELBv2: target groups and their targets.

use std::sync::Arc;

use super::{
    Call, Reply,
    elb_views::{self as views, TargetDescription},
    no_such_action,
};
use crate::{
    api_error::ApiError,
    cloud::{
        Balancer, Cloud, Group, Listener, Target, TargetAttributes, TargetState, Uptime,
        balancer_not_found, group_not_found,
    },
    query::Params,
    shared::Shared,
};

pub(super) const NAMESPACE: &str = "http://elasticloadbalancing.amazonaws.com/doc/2015-12-01/";

pub(super) fn execute(
    shared: &Arc<Shared>,
    cloud: &Cloud,
    call: &Call,
    now: Uptime,
) -> Result<Reply, ApiError> {
    let params = &call.params;
    match call.action.as_str() {
        "DescribeLoadBalancers" => load_balancers(cloud, params),
        "DescribeListeners" => listeners(cloud, params),
        "DescribeRules" => rules(cloud, params),
        "DescribeTargetGroups" => target_groups(cloud, params),
        "DescribeTargetGroupAttributes" => {
            let group = cloud.group(params.require("TargetGroupArn")?)?;
            Ok(Reply::query(NAMESPACE, &call.action, |xml| views::attributes(xml, cloud, group)))
        }
        "DescribeTargetHealth" => target_health(cloud, params, now),
        "RegisterTargets" => {
            let arn = params.require("TargetGroupArn")?;
            let targets = targets(params)?;
            let attributes: Vec<TargetAttributes> =
                params.structures("Targets.member").iter().map(parse_attributes).collect();
            if cloud.group(arn)?.options.outside
                && attributes.iter().any(|attributes| attributes.zone.is_none())
            {
                return Err(ApiError::validation(
                    "You must specify an Availability Zone for IP targets",
                ));
            }
            shared.register(arn, &targets)?;
            shared.update(|cloud, _| cloud.set_attributes(arn, &targets, attributes))?;
            Ok(Reply::query(NAMESPACE, &call.action, |_| ()))
        }
        "DeregisterTargets" => {
            let arn = params.require("TargetGroupArn")?;
            let targets = targets(params)?;
            shared.update(|cloud, now| cloud.deregister(arn, &targets, now))?;
            Ok(Reply::query(NAMESPACE, &call.action, |_| ()))
        }
        _ => Err(no_such_action(call)),
    }
}

/// Parses the call's targets. At least one is required.
fn targets(params: &Params) -> Result<Vec<(String, Option<u16>)>, ApiError> {
    let members = params.structures("Targets.member");
    if members.is_empty() {
        return Err(ApiError::validation(
            "1 validation error detected: Value at 'targets' must not be null",
        ));
    }
    members.iter().map(target).collect()
}

fn target(params: &Params) -> Result<(String, Option<u16>), ApiError> {
    let port = params.number::<u32>("Port")?.map(|port| {
        u16::try_from(port).ok().filter(|port| *port > 0).ok_or_else(|| {
            ApiError::validation(format!("Port '{port}' must be between 1 and 65535"))
        })
    });
    Ok((params.require("Id")?.to_owned(), port.transpose()?))
}

fn parse_attributes(params: &Params) -> TargetAttributes {
    let param = |name| params.get(name).map(str::to_owned);
    TargetAttributes { zone: param("AvailabilityZone"), quic_server_id: param("QuicServerId") }
}

fn target_health(cloud: &Cloud, params: &Params, now: Uptime) -> Result<Reply, ApiError> {
    let group = cloud.group(params.require("TargetGroupArn")?)?;
    let requested =
        params.structures("Targets.member").iter().map(target).collect::<Result<Vec<_>, _>>()?;
    let described: Vec<TargetDescription> = if requested.is_empty() {
        let registered = group.targets.iter().filter(|target| !target.is_drained(now));
        registered.map(|target| describe(cloud, group, target, now)).collect()
    } else {
        requested
            .into_iter()
            .map(|(id, port)| describe_by_id(cloud, group, id, port, now))
            .collect()
    };
    Ok(Reply::query(NAMESPACE, "DescribeTargetHealth", |xml| {
        xml.list("TargetHealthDescriptions", "member", &described, |xml, described| {
            views::health(xml, group, described);
        });
    }))
}

fn describe_by_id(
    cloud: &Cloud,
    group: &Group,
    id: String,
    port: Option<u16>,
    now: Uptime,
) -> TargetDescription {
    let port = port.unwrap_or(group.options.port);
    match group.target(&id, port, now) {
        Some(target) => describe(cloud, group, target, now),
        None => TargetDescription {
            id,
            port,
            attributes: TargetAttributes::default(),
            state: TargetState::NotRegistered,
            is_shifted: false,
        },
    }
}

fn describe(cloud: &Cloud, group: &Group, target: &Target, now: Uptime) -> TargetDescription {
    TargetDescription {
        id: target.id.clone(),
        port: target.port,
        attributes: target.attributes.clone(),
        state: cloud.state(group, target, now),
        is_shifted: cloud.is_shifted(group, target),
    }
}

fn target_groups(cloud: &Cloud, params: &Params) -> Result<Reply, ApiError> {
    let arns = params.list("TargetGroupArns.member");
    let names = params.list("Names.member");
    let balancer = params.get("LoadBalancerArn").map(|arn| cloud.balancer(arn)).transpose()?;
    arns.iter().try_for_each(|arn| cloud.group(arn).map(drop))?;
    let found = cloud.groups.iter().filter(|group| {
        (arns.is_empty() || arns.contains(&group.arn.as_str()))
            && (names.is_empty() || names.contains(&group.name.as_str()))
            && balancer.is_none_or(|wanted| {
                cloud.balancers_of(group).any(|attached| attached.arn == wanted.arn)
            })
    });
    let found: Vec<&Group> = found.collect();
    if found.len() < names.len() {
        return Err(group_not_found());
    }
    let (page, next) = page(&found, params)?;
    Ok(Reply::query(NAMESPACE, "DescribeTargetGroups", |xml| {
        xml.list("TargetGroups", "member", page, |xml, group| views::group(xml, cloud, group));
        xml.optional_leaf("NextMarker", next);
    }))
}

fn load_balancers(cloud: &Cloud, params: &Params) -> Result<Reply, ApiError> {
    let arns = params.list("LoadBalancerArns.member");
    let names = params.list("Names.member");
    arns.iter().try_for_each(|arn| cloud.balancer(arn).map(drop))?;
    let found = cloud.balancers.iter().filter(|balancer| {
        (arns.is_empty() || arns.contains(&balancer.arn.as_str()))
            && (names.is_empty() || names.contains(&balancer.name.as_str()))
    });
    let found: Vec<&Balancer> = found.collect();
    if found.len() < names.len() {
        return Err(balancer_not_found());
    }
    let (page, next) = page(&found, params)?;
    Ok(Reply::query(NAMESPACE, "DescribeLoadBalancers", |xml| {
        xml.list("LoadBalancers", "member", page, |xml, balancer| {
            views::balancer(xml, cloud, balancer);
        });
        xml.optional_leaf("NextMarker", next);
    }))
}

fn listeners(cloud: &Cloud, params: &Params) -> Result<Reply, ApiError> {
    let arns = params.list("ListenerArns.member");
    let balancer = params.get("LoadBalancerArn").map(|arn| cloud.balancer(arn)).transpose()?;
    if balancer.is_none() && arns.is_empty() {
        return Err(ApiError::validation(
            "You must specify either listener ARNs or a load balancer ARN",
        ));
    }
    let found = cloud.listeners.iter().filter(|listener| {
        balancer.is_none_or(|balancer| listener.balancer == balancer.arn)
            && (arns.is_empty() || arns.contains(&listener.arn.as_str()))
    });
    let found: Vec<&Listener> = found.collect();
    if found.len() < arns.len() {
        return Err(ApiError::new("ListenerNotFound", "One or more listeners not found"));
    }
    Ok(Reply::query(NAMESPACE, "DescribeListeners", |xml| {
        xml.list("Listeners", "member", found, views::listener);
    }))
}

fn rules(cloud: &Cloud, params: &Params) -> Result<Reply, ApiError> {
    let arn = params.require("ListenerArn")?;
    let listener = cloud.listeners.iter().find(|listener| listener.arn == arn);
    let listener = listener
        .ok_or_else(|| ApiError::new("ListenerNotFound", "One or more listeners not found"))?;
    Ok(Reply::query(NAMESPACE, "DescribeRules", |xml| {
        xml.list("Rules", "member", [listener], views::default_rule);
    }))
}

/// The page that starts at the marker, and the marker of the next page.
fn page<'a, T>(items: &'a [T], params: &Params) -> Result<(&'a [T], Option<String>), ApiError> {
    let size = params.number::<usize>("PageSize")?.unwrap_or(400);
    if !(1..=400).contains(&size) {
        return Err(ApiError::validation(format!("PageSize '{size}' must be between 1 and 400")));
    }
    let from = params.number::<usize>("Marker")?.unwrap_or(0).min(items.len());
    let to = items.len().min(from + size);
    Ok((&items[from..to], (to < items.len()).then(|| to.to_string())))
}
