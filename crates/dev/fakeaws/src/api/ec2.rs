//! EC2's `DescribeInstances`.

use super::{Call, Reply, no_such_action};
use crate::{
    api_error::ApiError,
    cloud::{Cloud, Instance, Uptime, is_instance_id, malformed_id, unknown_instances},
    query::Params,
    time,
    wire::NewInstance,
    xml::Xml,
};

pub(super) fn execute(cloud: &Cloud, call: &Call, now: Uptime) -> Result<Reply, ApiError> {
    match call.action.as_str() {
        "DescribeInstances" => describe_instances(cloud, &call.params, now),
        _ => Err(no_such_action(call)),
    }
}

/// During a zone outage, EC2 fails unless the request lists instance ids, all in other zones. The
/// API reference documents this, but not the error code.
fn check_zones(cloud: &Cloud, params: &Params, now: Uptime) -> Result<(), ApiError> {
    let ids = params.list("InstanceId");
    let is_affected = |instance: &Instance| {
        cloud.disrupted_zones.contains(&instance.zone) && ids.contains(&instance.id.as_str())
    };
    if cloud.disrupted_zones.is_empty() || !ids.is_empty() && !cloud.listed(now).any(is_affected) {
        return Ok(());
    }
    let text = "The service is unavailable. Please try again shortly.";
    Err(ApiError::with_status(hyper::StatusCode::SERVICE_UNAVAILABLE, "Unavailable", text))
}

fn describe_instances(cloud: &Cloud, params: &Params, now: Uptime) -> Result<Reply, ApiError> {
    check_zones(cloud, params, now)?;
    let filters =
        params.structures("Filter").iter().map(Filter::read).collect::<Result<Vec<_>, _>>()?;
    let (page, next) = page(cloud, params, now)?;
    if params.get("DryRun") == Some("true") {
        let text = "Request would have succeeded, but DryRun flag is set.";
        return Err(ApiError::with_status(
            hyper::StatusCode::PRECONDITION_FAILED,
            "DryRunOperation",
            text,
        ));
    }
    // Filter after paginating, so that a page can be short or empty without being the last one.
    let found = page
        .into_iter()
        .filter(|instance| filters.iter().all(|filter| filter.matches(instance, now)));
    Ok(Reply::ec2("DescribeInstances", |xml| {
        xml.list("reservationSet", "item", found, |xml, instance| {
            reservation(xml, cloud, instance, now);
        });
        xml.optional_leaf("nextToken", next);
    }))
}

/// The requested page of instances, and the token of the next page.
fn page<'a>(
    cloud: &'a Cloud,
    params: &Params,
    now: Uptime,
) -> Result<(Vec<&'a Instance>, Option<String>), ApiError> {
    let ids = params.list("InstanceId");
    let limit = params.number::<usize>("MaxResults")?;
    if !ids.is_empty() {
        if limit.is_some() {
            let text = "The parameter instancesSet cannot be used with the parameter maxResults";
            return Err(ApiError::new("InvalidParameterCombination", text));
        }
        if let Some(id) = ids.iter().find(|id| !is_instance_id(id)) {
            return Err(malformed_id(id));
        }
        let is_known = |id: &&str| cloud.instance(id, now).is_ok();
        let missing: Vec<&str> = ids.iter().copied().filter(|id| !is_known(id)).collect();
        if !missing.is_empty() {
            return Err(unknown_instances(&missing));
        }
        return Ok((
            cloud.listed(now).filter(|instance| ids.contains(&instance.id.as_str())).collect(),
            None,
        ));
    }
    if let Some(limit) = limit.filter(|limit| !(5..=1000).contains(limit)) {
        let bound = if limit < 5 { "greater than 5" } else { "less than or equal to 1000" };
        let text = format!(
            "Value ( {limit} ) for parameter maxResults is invalid. Expecting a value {bound}."
        );
        return Err(ApiError::new("InvalidParameterValue", text));
    }
    let all: Vec<&Instance> = cloud.listed(now).collect();
    let from = match params.get("NextToken") {
        None | Some("") => 0,
        Some(token) => {
            let last = token.strip_prefix("after-").unwrap_or_default();
            1 + all.iter().position(|instance| instance.id == last).ok_or_else(|| {
                let text = "The specified pagination token is not valid or is expired.";
                ApiError::new("InvalidPaginationToken", text)
            })?
        }
    };
    let page: Vec<&Instance> = all[from..]
        .iter()
        .copied()
        .take(limit.unwrap_or(1000).min(cloud.settings.page_limit))
        .collect();
    let next = page.last().filter(|_| from + page.len() < all.len());
    let next = next.map(|instance| format!("after-{}", instance.id));
    Ok((page, next))
}

/// Matches instances that have any of the values.
struct Filter {
    field: Field,
    values: Vec<String>,
}

enum Field {
    Tag(String),
    TagKey,
    Id,
    StateName,
    StateCode,
    Zone,
    PrivateAddress,
    PublicAddress,
}

impl Filter {
    fn read(params: &Params) -> Result<Self, ApiError> {
        let name = params.get("Name").unwrap_or_default();
        let field = match (name, name.strip_prefix("tag:")) {
            (_, Some(key)) => Field::Tag(key.to_owned()),
            ("tag-key", _) => Field::TagKey,
            ("instance-id", _) => Field::Id,
            ("instance-state-name", _) => Field::StateName,
            ("instance-state-code", _) => Field::StateCode,
            ("availability-zone", _) => Field::Zone,
            ("private-ip-address", _) => Field::PrivateAddress,
            ("ip-address", _) => Field::PublicAddress,
            _ => {
                let text = format!("The filter '{name}' is invalid");
                return Err(ApiError::new("InvalidParameterValue", text));
            }
        };
        let values: Vec<String> = params.list("Value").into_iter().map(str::to_owned).collect();
        if values.is_empty() {
            let text = "The filter value cannot be empty: a filter has to have at least one value";
            return Err(ApiError::new("InvalidParameterValue", format!("'{name}': {text}")));
        }
        Ok(Self { field, values })
    }

    fn matches(&self, instance: &Instance, now: Uptime) -> bool {
        let (code, state) = instance.state(now).code_and_name();
        let spec = &instance.spec;
        let addresses = instance.addresses(now);
        let actual: Vec<String> = match &self.field {
            Field::Tag(key) => spec.tags.get(key).cloned().into_iter().collect(),
            Field::TagKey => spec.tags.keys().cloned().collect(),
            Field::Id => vec![instance.id.clone()],
            Field::StateName => vec![state.to_owned()],
            Field::StateCode => vec![code.to_string()],
            Field::Zone => vec![instance.zone.clone()],
            Field::PrivateAddress => addresses
                .and_then(|actual| actual.private_ipv4)
                .map(|ip| ip.to_string())
                .into_iter()
                .collect(),
            Field::PublicAddress => addresses
                .and_then(|actual| actual.public_ipv4)
                .map(|ip| ip.to_string())
                .into_iter()
                .collect(),
        };
        actual.iter().any(|actual| {
            self.values.iter().any(|wanted| glob_matches(wanted.as_bytes(), actual.as_bytes()))
        })
    }
}

/// Matches a glob pattern, in which `*` is any text and `?` is one character.
fn glob_matches(pattern: &[u8], text: &[u8]) -> bool {
    match (pattern, text) {
        ([], []) => true,
        ([b'*', rest @ ..], _) => (0..=text.len()).any(|from| glob_matches(rest, &text[from..])),
        ([b'\\', wanted, rest @ ..], [first, others @ ..]) => {
            wanted == first && glob_matches(rest, others)
        }
        ([b'?', rest @ ..], [_, others @ ..]) => glob_matches(rest, others),
        ([wanted, rest @ ..], [first, others @ ..]) => {
            wanted == first && glob_matches(rest, others)
        }
        _ => false,
    }
}

fn reservation(xml: &mut Xml, cloud: &Cloud, instance: &Instance, now: Uptime) {
    let number = instance.id.trim_start_matches("i-");
    xml.leaf("reservationId", format!("r-{number}"));
    xml.leaf("ownerId", &cloud.settings.account);
    xml.node("groupSet", |_| ());
    xml.list("instancesSet", "item", [instance], |xml, instance| {
        describe(xml, cloud, instance, now);
    });
}

fn describe(xml: &mut Xml, cloud: &Cloud, instance: &Instance, now: Uptime) {
    let (code, name) = instance.state(now).code_and_name();
    xml.leaf("instanceId", &instance.id);
    xml.leaf("imageId", "ami-0123456789abcdef0");
    xml.node("instanceState", |xml| {
        xml.leaf("code", code);
        xml.leaf("name", name);
    });
    let no_addresses = NewInstance::default();
    let addresses = instance.addresses(now).unwrap_or(&no_addresses);
    let host = addresses.private_ipv4.map(|ip| format!("ip-{}", ip.to_string().replace('.', "-")));
    xml.leaf(
        "privateDnsName",
        host.map(|host| format!("{host}.{}.compute.internal", cloud.settings.region))
            .unwrap_or_default(),
    );
    xml.leaf("dnsName", "");
    xml.leaf("reason", "");
    xml.leaf("amiLaunchIndex", 0);
    xml.node("productCodes", |_| ());
    xml.leaf("instanceType", "t3.micro");
    xml.leaf("launchTime", time::iso(cloud.started_at + instance.launched));
    xml.node("placement", |xml| {
        xml.leaf("availabilityZone", &instance.zone);
        xml.leaf("groupName", "");
        xml.leaf("tenancy", "default");
    });
    xml.node("monitoring", |xml| xml.leaf("state", "disabled"));
    if instance.addresses(now).is_some() {
        xml.leaf("subnetId", subnet(&instance.zone));
        xml.leaf("vpcId", VPC);
    }
    xml.optional_leaf("privateIpAddress", addresses.private_ipv4);
    xml.optional_leaf("ipAddress", addresses.public_ipv4);
    xml.optional_leaf("ipv6Address", addresses.ipv6);
    if let Some((code, message)) = instance.reason(now) {
        xml.node("stateReason", |xml| {
            xml.leaf("code", code);
            xml.leaf("message", message);
        });
    }
    xml.leaf("architecture", "x86_64");
    xml.leaf("rootDeviceType", "ebs");
    xml.leaf("virtualizationType", "hvm");
    xml.leaf("hypervisor", "xen");
    if !instance.spec.tags.is_empty() {
        xml.list("tagSet", "item", &instance.spec.tags, |xml, (key, value)| {
            xml.leaf("key", key);
            xml.leaf("value", value);
        });
    }
    if instance.addresses(now).is_some() {
        let attached = time::iso(cloud.started_at + instance.launched);
        xml.list("networkInterfaceSet", "item", [addresses], |xml, addresses| {
            interface(xml, addresses, &attached);
        });
    }
}

fn interface(xml: &mut Xml, addresses: &NewInstance, attached: &str) {
    xml.leaf("networkInterfaceId", "eni-0123456789abcdef0");
    xml.leaf("status", "in-use");
    xml.optional_leaf("privateIpAddress", addresses.private_ipv4);
    xml.leaf("sourceDestCheck", true);
    xml.node("attachment", |xml| {
        xml.leaf("deviceIndex", 0);
        xml.leaf("status", "attached");
        xml.leaf("attachTime", attached);
    });
    xml.list("ipv6AddressesSet", "item", addresses.ipv6, |xml, ip| {
        xml.leaf("ipv6Address", ip);
        xml.leaf("isPrimaryIpv6", false);
    });
}

/// The only VPC.
pub(super) const VPC: &str = "vpc-0123456789abcdef0";

/// Each zone has one subnet.
pub(super) fn subnet(zone: &str) -> String {
    format!("subnet-0{}", crate::cloud::hex(zone.as_bytes(), 8))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_patterns_support_wildcards_and_escapes() {
        for (pattern, text, expected) in [
            ("prod", "prod", true),
            ("prod", "production", false),
            ("prod*", "production", true),
            ("*d?t*", "production", false),
            ("*d?ct*", "production", true),
            ("pro?", "prod", true),
            ("a\\*", "a*", true),
            ("a\\*", "ab", false),
            ("", "", true),
        ] {
            assert_eq!(
                glob_matches(pattern.as_bytes(), text.as_bytes()),
                expected,
                "{pattern} {text}"
            );
        }
    }
}
