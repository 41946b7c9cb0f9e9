//! Target groups: registration, health checks and routing.

use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use super::{
    Cloud, Health, MemberId, RegistrationId, Target, TargetAttributes, TargetState, Uptime,
    instances::is_instance_id, targets::Failure,
};
use crate::{
    api_error::ApiError,
    wire::{CheckProtocol, GroupOptions, TargetType},
};

#[derive(Debug, Clone)]
pub(crate) struct Group {
    pub(crate) name: String,
    pub(crate) arn: String,
    pub(crate) options: GroupOptions,
    pub(crate) targets: Vec<Target>,
}

/// A health checker's next step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CheckStep {
    /// The registration has ended.
    End,
    /// The first check is due after this delay.
    Wait(Duration),
    /// There is nothing to check; poll again after this delay.
    Idle(Duration),
    Check(Check),
}

/// One health check, and the pause after it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Check {
    pub(crate) address: SocketAddr,
    pub(crate) protocol: CheckProtocol,
    pub(crate) path: String,
    pub(crate) healthy_codes: (u16, u16),
    pub(crate) timeout: Duration,
    pub(crate) interval: Duration,
}

impl Group {
    /// Deregisters the matching targets. Returns whether there were any.
    pub(super) fn deregister_where(
        &mut self,
        now: Uptime,
        predicate: impl Fn(&Target) -> bool,
    ) -> bool {
        let delay = self.options.deregistration_delay;
        let mut any = false;
        for target in self
            .targets
            .iter_mut()
            .filter(|target| target.deregistration.is_none() && predicate(target))
        {
            target.deregister(delay, now);
            any = true;
        }
        any
    }

    /// Removes the targets whose deregistration delay has passed.
    pub(super) fn expire(&mut self, now: Uptime) -> Vec<MemberId> {
        self.targets
            .extract_if(.., |target| target.is_drained(now))
            .map(|target| target.member)
            .collect()
    }

    pub(crate) fn target(&self, id: &str, port: u16, now: Uptime) -> Option<&Target> {
        self.targets
            .iter()
            .find(|target| target.id == id && target.port == port && !target.is_drained(now))
    }
}

impl Cloud {
    pub(crate) fn make_group(
        &mut self,
        name: &str,
        options: GroupOptions,
    ) -> Result<&mut Group, ApiError> {
        check_name("Target group", name)?;
        if self.groups.iter().any(|group| group.name == name) {
            let text = format!(
                "A target group with the same name '{name}' exists, but with different settings"
            );
            return Err(ApiError::new("DuplicateTargetGroupName", text));
        }
        let suffix = self.next_arn_suffix();
        let arn = self.arn(&format!("targetgroup/{name}/{suffix}"));
        self.groups.push(Group { name: name.to_owned(), arn, options, targets: Vec::new() });
        let last = self.groups.len() - 1;
        Ok(&mut self.groups[last])
    }

    pub(super) fn arn(&self, resource: &str) -> String {
        let region = &self.settings.region;
        let account = &self.settings.account;
        format!("arn:aws:elasticloadbalancing:{region}:{account}:{resource}")
    }

    /// The group with this ARN.
    pub(crate) fn group(&self, arn: &str) -> Result<&Group, ApiError> {
        check_arn(arn, ":targetgroup/")?;
        self.groups.iter().find(|group| group.arn == arn).ok_or_else(group_not_found)
    }

    pub(crate) fn group_mut(&mut self, arn: &str) -> Result<&mut Group, ApiError> {
        check_arn(arn, ":targetgroup/")?;
        self.groups.iter_mut().find(|group| group.arn == arn).ok_or_else(group_not_found)
    }

    pub(crate) fn group_named(&self, name: &str) -> Result<&Group, ApiError> {
        self.groups.iter().find(|group| group.name == name).ok_or_else(group_not_found)
    }

    /// Registers all targets or none. Returns the new registrations, which need health checks.
    pub(crate) fn register(
        &mut self,
        arn: &str,
        targets: &[(String, Option<u16>)],
        now: Uptime,
    ) -> Result<Vec<RegistrationId>, ApiError> {
        let group = self.group(arn)?;
        let kind = group.options.target_type;
        let port = group.options.port;
        match kind {
            TargetType::Instance => self.check_instances(targets, now)?,
            TargetType::Ip => check_ips(targets)?,
        }
        let numbers: Vec<u64> = targets.iter().map(|_| self.next_number()).collect();
        let group = self.group_mut(arn)?;
        let mut registrations = Vec::new();
        for ((id, port_override), number) in targets.iter().zip(numbers) {
            let port = port_override.unwrap_or(port);
            let existing =
                group.targets.iter_mut().find(|target| target.id == *id && target.port == port);
            match existing {
                Some(target) if target.deregistration.is_none() => continue,
                Some(target) => target.reset(RegistrationId(number), now),
                None => group.targets.push(Target::new(id, port, number, now)),
            }
            registrations.push(RegistrationId(number));
        }
        Ok(registrations)
    }

    /// Stores the optional attributes of registered targets.
    pub(crate) fn set_attributes(
        &mut self,
        arn: &str,
        targets: &[(String, Option<u16>)],
        attributes: Vec<TargetAttributes>,
    ) -> Result<(), ApiError> {
        let group = self.group_mut(arn)?;
        for ((id, port_override), attributes) in targets.iter().zip(attributes) {
            let port = port_override.unwrap_or(group.options.port);
            let existing =
                group.targets.iter_mut().find(|target| target.id == *id && target.port == port);
            if let Some(target) = existing {
                target.attributes = attributes;
            }
        }
        Ok(())
    }

    fn check_instances(
        &self,
        targets: &[(String, Option<u16>)],
        now: Uptime,
    ) -> Result<(), ApiError> {
        if let Some((id, _)) = targets.iter().find(|(id, _)| !is_instance_id(id)) {
            return Err(ApiError::validation(format!("Instance ID '{id}' is not valid")));
        }
        let quote_list = |ids: Vec<&str>| format!("'{}'", ids.join("', '"));
        let ids = || targets.iter().map(|(id, _)| id.as_str());
        let unknown: Vec<&str> = ids().filter(|id| self.instance(id, now).is_err()).collect();
        if !unknown.is_empty() {
            let text =
                format!("The following targets are not valid instances: {}", quote_list(unknown));
            return Err(ApiError::new("InvalidTarget", text));
        }
        let is_down =
            |id: &&str| self.instance(id, now).is_ok_and(|instance| !instance.is_running(now));
        let down: Vec<&str> = ids().filter(is_down).collect();
        if !down.is_empty() {
            let text = format!(
                "The following targets are not in a running state and cannot be registered: {}",
                quote_list(down)
            );
            return Err(ApiError::new("InvalidTarget", text));
        }
        Ok(())
    }

    /// Deregisters targets. Unregistered ones are ignored.
    pub(crate) fn deregister(
        &mut self,
        arn: &str,
        targets: &[(String, Option<u16>)],
        now: Uptime,
    ) -> Result<(), ApiError> {
        let group = self.group_mut(arn)?;
        let port = group.options.port;
        group.deregister_where(now, |target| {
            targets.iter().any(|(id, port_override)| {
                target.id == *id && target.port == port_override.unwrap_or(port)
            })
        });
        Ok(())
    }

    /// Removes a target without draining, which the AWS API cannot do, and returns it.
    pub(crate) fn drop_target(
        &mut self,
        arn: &str,
        id: &str,
        port: u16,
    ) -> Result<Vec<MemberId>, ApiError> {
        let targets = &mut self.group_mut(arn)?.targets;
        let removed = targets.extract_if(.., |target| target.id == id && target.port == port);
        Ok(removed.map(|target| target.member).collect())
    }

    /// A target's state as the API reports it.
    pub(crate) fn state(&self, group: &Group, target: &Target, now: Uptime) -> TargetState {
        if target.is_drained(now) {
            return TargetState::NotRegistered;
        }
        if target.deregistration.is_some() {
            return TargetState::Draining;
        }
        if !self.is_in_use(group, target) {
            return TargetState::NotInUse;
        }
        if !self.is_target_running(group, target, now) {
            return TargetState::InvalidState;
        }
        match &target.health {
            Health::Healthy => TargetState::Healthy,
            Health::Unhealthy(failure) => TargetState::Unhealthy(failure.clone()),
            Health::Unchecked if now < target.registered_at + self.settings.registration => {
                TargetState::Registering
            }
            Health::Unchecked => TargetState::Checking,
        }
    }

    fn is_target_running(&self, group: &Group, target: &Target, now: Uptime) -> bool {
        let instance = self.instances.iter().find(|instance| instance.id == target.id);
        group.options.target_type == TargetType::Ip
            || instance.is_some_and(|instance| instance.is_running(now))
    }

    /// Whether a load balancer sends to this group, in the target's zone.
    fn is_in_use(&self, group: &Group, target: &Target) -> bool {
        let zone = self.zone(target);
        self.balancers_of(group)
            .any(|balancer| zone.is_none_or(|zone| balancer.zones.contains(zone)))
    }

    /// Whether a zonal shift keeps requests away from the target. This does not affect its health.
    pub(crate) fn is_shifted(&self, group: &Group, target: &Target) -> bool {
        self.zone(target).is_some_and(|zone| group.options.shifted_zones.contains(zone))
    }

    fn zone(&self, target: &Target) -> Option<&String> {
        self.instances
            .iter()
            .find(|instance| instance.id == target.id)
            .map(|instance| &instance.zone)
    }

    /// The address to forward a target's requests to.
    pub(crate) fn address(&self, target: &Target) -> Option<SocketAddr> {
        let ip = match target.id.parse::<IpAddr>() {
            Ok(ip) => ip,
            Err(_) => {
                let instance = self.instances.iter().find(|instance| instance.id == target.id)?;
                instance.spec.private_ipv4?.into()
            }
        };
        Some(SocketAddr::new(ip, target.port))
    }

    /// The next step of a registration's health checker.
    pub(crate) fn next_check(
        &self,
        arn: &str,
        registration_id: RegistrationId,
        now: Uptime,
    ) -> CheckStep {
        let found = self.group(arn).ok();
        let found = found.and_then(|g| {
            g.targets
                .iter()
                .find(|t| t.registration_id == registration_id)
                .map(|target| (g, target))
        });
        let Some((group, target)) = found else { return CheckStep::End };
        let options = &group.options;
        match (self.state(group, target, now), self.address(target)) {
            (TargetState::Draining | TargetState::NotRegistered, _) => CheckStep::End,
            (TargetState::Registering, _) => CheckStep::Wait(
                (target.registered_at + self.settings.registration).saturating_sub(now),
            ),
            (TargetState::NotInUse | TargetState::InvalidState, _) | (_, None) => {
                CheckStep::Idle(options.health_interval)
            }
            (
                TargetState::Checking | TargetState::Healthy | TargetState::Unhealthy(_),
                Some(address),
            ) => CheckStep::Check(Check {
                address: SocketAddr::new(address.ip(), options.health_port.unwrap_or(target.port)),
                protocol: options.check_by,
                path: options.health_path.clone(),
                healthy_codes: options.healthy_codes,
                timeout: options.health_timeout,
                interval: options.health_interval,
            }),
        }
    }

    /// Records a health check. `None` means that the target cannot be checked, and resets its
    /// health. Returns whether the health changed.
    pub(crate) fn record_check(
        &mut self,
        arn: &str,
        registration_id: RegistrationId,
        outcome: Option<Result<(), Failure>>,
        now: Uptime,
    ) -> bool {
        let Ok(group) = self.group_mut(arn) else { return false };
        let thresholds = (group.options.healthy_threshold, group.options.unhealthy_threshold);
        let Some(target) =
            group.targets.iter_mut().find(|target| target.registration_id == registration_id)
        else {
            return false;
        };
        match outcome {
            Some(outcome) => target.record_check(outcome, thresholds, now),
            None if target.health == Health::Unchecked => {
                target.registered_at = now;
                false
            }
            None => {
                target.reset(registration_id, now);
                true
            }
        }
    }

    /// The targets that may receive a request, and whether they are healthy. Without healthy
    /// targets, the group fails open to the unhealthy ones.
    pub(crate) fn routable(&self, arn: &str, now: Uptime) -> (Vec<(MemberId, SocketAddr)>, bool) {
        let Ok(group) = self.group(arn) else { return (Vec::new(), true) };
        let propagation = group.options.propagation;
        let with_address = |target: &Target| Some((target.member, self.address(target)?));
        let choose = |predicate: &dyn Fn(&Target) -> bool| {
            let unshifted = group.targets.iter().filter(|target| !self.is_shifted(group, target));
            unshifted
                .filter(|target| predicate(target))
                .filter_map(with_address)
                .collect::<Vec<_>>()
        };
        let healthy = choose(&|target| match self.state(group, target, now) {
            TargetState::Healthy => target.since + propagation <= now,
            TargetState::Draining => target
                .deregistration
                .is_some_and(|leaving| leaving.was_healthy && now < leaving.since + propagation),
            _ => false,
        });
        if !healthy.is_empty() {
            return (healthy, true);
        }
        let unhealthy =
            choose(&|target| matches!(self.state(group, target, now), TargetState::Unhealthy(_)));
        let is_empty = unhealthy.is_empty();
        (unhealthy, is_empty)
    }
}

fn check_ips(targets: &[(String, Option<u16>)]) -> Result<(), ApiError> {
    match targets.iter().find(|(id, _)| id.parse::<IpAddr>().is_err()) {
        Some((id, _)) => {
            Err(ApiError::validation(format!("The IP address '{id}' is not a valid IPv4 address")))
        }
        None => Ok(()),
    }
}

pub(crate) fn check_arn(arn: &str, part: &str) -> Result<(), ApiError> {
    let ok =
        arn.starts_with("arn:aws") && arn.contains(":elasticloadbalancing:") && arn.contains(part);
    if ok {
        return Ok(());
    }
    let resource = match part {
        ":targetgroup/" => "target group",
        ":listener/" => "listener",
        _ => "load balancer",
    };
    Err(ApiError::validation(format!("'{arn}' is not a valid {resource} ARN")))
}

pub(super) fn check_name(resource: &str, name: &str) -> Result<(), ApiError> {
    let ok = matches!(name.len(), 1..=32)
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
    let text = format!("{resource} name '{name}' must be 1 to 32 letters, digits and hyphens");
    if ok { Ok(()) } else { Err(ApiError::validation(text)) }
}

pub(crate) fn group_not_found() -> ApiError {
    ApiError::new("TargetGroupNotFound", "One or more target groups not found")
}
