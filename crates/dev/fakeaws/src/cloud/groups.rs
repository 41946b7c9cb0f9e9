//! Target groups: registration, health checks and routing.

use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use super::{
    Cloud, Health, Member, Now, RegistrationId, Target, TargetAttributes, TargetState,
    instances::is_instance_id, targets::Failure,
};
use crate::{
    api_error::ApiError,
    wire::{CheckBy, GroupOptions, TargetType},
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
pub(crate) enum Plan {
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
    pub(crate) by: CheckBy,
    pub(crate) path: String,
    pub(crate) healthy: (u16, u16),
    pub(crate) timeout: Duration,
    pub(crate) interval: Duration,
}

impl Group {
    /// Deregisters the matching targets. Returns whether there were any.
    pub(super) fn leave_where(&mut self, now: Now, leaves: impl Fn(&Target) -> bool) -> bool {
        let delay = self.options.deregistration_delay;
        let mut any = false;
        for target in self.targets.iter_mut().filter(|target| target.leaving.is_none() && leaves(target)) {
            target.leave(delay, now);
            any = true;
        }
        any
    }

    /// Removes the targets whose deregistration delay has passed.
    pub(super) fn expire(&mut self, now: Now) -> Vec<Member> {
        self.targets.extract_if(.., |target| target.is_gone(now)).map(|target| target.member).collect()
    }

    pub(crate) fn target(&self, id: &str, port: u16, now: Now) -> Option<&Target> {
        self.targets.iter().find(|target| target.id == id && target.port == port && !target.is_gone(now))
    }
}

impl Cloud {
    pub(crate) fn make_group(&mut self, name: &str, options: GroupOptions) -> Result<&mut Group, ApiError> {
        check_name("Target group", name)?;
        if self.groups.iter().any(|group| group.name == name) {
            let text =
                format!("A target group with the same name '{name}' exists, but with different settings");
            return Err(ApiError::new("DuplicateTargetGroupName", text));
        }
        let digits = self.digits();
        let arn = self.arn(&format!("targetgroup/{name}/{digits}"));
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
        self.groups.iter().find(|group| group.arn == arn).ok_or_else(no_group)
    }

    pub(crate) fn group_mut(&mut self, arn: &str) -> Result<&mut Group, ApiError> {
        check_arn(arn, ":targetgroup/")?;
        self.groups.iter_mut().find(|group| group.arn == arn).ok_or_else(no_group)
    }

    pub(crate) fn group_named(&self, name: &str) -> Result<&Group, ApiError> {
        self.groups.iter().find(|group| group.name == name).ok_or_else(no_group)
    }

    /// Registers all targets or none. Returns the new registrations, which need health checks.
    pub(crate) fn register(
        &mut self,
        arn: &str,
        targets: &[(String, Option<u16>)],
        now: Now,
    ) -> Result<Vec<RegistrationId>, ApiError> {
        let group = self.group(arn)?;
        let kind = group.options.target_type;
        let port = group.options.port;
        match kind {
            TargetType::Instance => self.check_instances(targets, now)?,
            TargetType::Ip => check_ips(targets)?,
        }
        let numbers: Vec<u64> = targets.iter().map(|_| self.number()).collect();
        let group = self.group_mut(arn)?;
        let mut registrations = Vec::new();
        for ((id, port_override), number) in targets.iter().zip(numbers) {
            let port = port_override.unwrap_or(port);
            let known = group.targets.iter_mut().find(|target| target.id == *id && target.port == port);
            match known {
                Some(target) if target.leaving.is_none() => continue,
                Some(target) => target.begin(RegistrationId(number), now),
                None => group.targets.push(Target::new(id, port, number, now)),
            }
            registrations.push(RegistrationId(number));
        }
        Ok(registrations)
    }

    /// Stores the optional attributes of registered targets.
    pub(crate) fn describe(
        &mut self,
        arn: &str,
        targets: &[(String, Option<u16>)],
        attributes: Vec<TargetAttributes>,
    ) -> Result<(), ApiError> {
        let group = self.group_mut(arn)?;
        for ((id, port_override), attributes) in targets.iter().zip(attributes) {
            let port = port_override.unwrap_or(group.options.port);
            let known = group.targets.iter_mut().find(|target| target.id == *id && target.port == port);
            if let Some(target) = known {
                target.attributes = attributes;
            }
        }
        Ok(())
    }

    fn check_instances(&self, targets: &[(String, Option<u16>)], now: Now) -> Result<(), ApiError> {
        if let Some((id, _)) = targets.iter().find(|(id, _)| !is_instance_id(id)) {
            return Err(ApiError::validation(format!("Instance ID '{id}' is not valid")));
        }
        let named = |ids: Vec<&str>| format!("'{}'", ids.join("', '"));
        let ids = || targets.iter().map(|(id, _)| id.as_str());
        let unknown: Vec<&str> = ids().filter(|id| self.instance(id, now).is_err()).collect();
        if !unknown.is_empty() {
            let text = format!("The following targets are not valid instances: {}", named(unknown));
            return Err(ApiError::new("InvalidTarget", text));
        }
        let is_down = |id: &&str| self.instance(id, now).is_ok_and(|instance| !instance.is_running(now));
        let down: Vec<&str> = ids().filter(is_down).collect();
        if !down.is_empty() {
            let text = format!(
                "The following targets are not in a running state and cannot be registered: {}",
                named(down)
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
        now: Now,
    ) -> Result<(), ApiError> {
        let group = self.group_mut(arn)?;
        let port = group.options.port;
        group.leave_where(now, |target| {
            targets
                .iter()
                .any(|(id, port_override)| target.id == *id && target.port == port_override.unwrap_or(port))
        });
        Ok(())
    }

    /// Removes a target without draining, which the AWS API cannot do, and returns it.
    pub(crate) fn drop_target(&mut self, arn: &str, id: &str, port: u16) -> Result<Vec<Member>, ApiError> {
        let targets = &mut self.group_mut(arn)?.targets;
        let gone = targets.extract_if(.., |target| target.id == id && target.port == port);
        Ok(gone.map(|target| target.member).collect())
    }

    /// A target's state as the API reports it.
    pub(crate) fn state(&self, group: &Group, target: &Target, now: Now) -> TargetState {
        if target.is_gone(now) {
            return TargetState::NotRegistered;
        }
        if target.leaving.is_some() {
            return TargetState::Draining;
        }
        if !self.is_in_use(group, target) {
            return TargetState::NotInUse;
        }
        if !self.can_run(group, target, now) {
            return TargetState::InvalidState;
        }
        match &target.health {
            Health::Healthy => TargetState::Healthy,
            Health::Unhealthy(failure) => TargetState::Unhealthy(failure.clone()),
            Health::Unchecked if now < target.registered + self.settings.registration => {
                TargetState::Registering
            }
            Health::Unchecked => TargetState::Checking,
        }
    }

    fn can_run(&self, group: &Group, target: &Target, now: Now) -> bool {
        let named = self.instances.iter().find(|instance| instance.id == target.id);
        group.options.target_type == TargetType::Ip || named.is_some_and(|instance| instance.is_running(now))
    }

    /// Whether a load balancer sends to this group, in the target's zone.
    fn is_in_use(&self, group: &Group, target: &Target) -> bool {
        let zone = self.zone(target);
        self.balancers_of(group).any(|balancer| zone.is_none_or(|zone| balancer.zones.contains(zone)))
    }

    /// Whether a zonal shift keeps requests away from the target. This does not affect its health.
    pub(crate) fn is_shifted(&self, group: &Group, target: &Target) -> bool {
        self.zone(target).is_some_and(|zone| group.options.shifted_zones.contains(zone))
    }

    fn zone(&self, target: &Target) -> Option<&String> {
        self.instances.iter().find(|instance| instance.id == target.id).map(|instance| &instance.zone)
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
    pub(crate) fn plan(&self, arn: &str, registration_id: RegistrationId, now: Now) -> Plan {
        let found = self.group(arn).ok();
        let found = found.and_then(|g| {
            g.targets.iter().find(|t| t.registration_id == registration_id).map(|target| (g, target))
        });
        let Some((group, target)) = found else { return Plan::End };
        let options = &group.options;
        match (self.state(group, target, now), self.address(target)) {
            (TargetState::Draining | TargetState::NotRegistered, _) => Plan::End,
            (TargetState::Registering, _) => {
                Plan::Wait((target.registered + self.settings.registration).saturating_sub(now))
            }
            (TargetState::NotInUse | TargetState::InvalidState, _) | (_, None) => {
                Plan::Idle(options.health_interval)
            }
            (TargetState::Checking | TargetState::Healthy | TargetState::Unhealthy(_), Some(address)) => {
                Plan::Check(Check {
                    address: SocketAddr::new(address.ip(), options.health_port.unwrap_or(target.port)),
                    by: options.check_by,
                    path: options.health_path.clone(),
                    healthy: options.healthy_codes,
                    timeout: options.health_timeout,
                    interval: options.health_interval,
                })
            }
        }
    }

    /// Records a health check. `None` means that the target cannot be checked, and resets its health.
    /// Returns whether the health changed.
    pub(crate) fn checked(
        &mut self,
        arn: &str,
        registration_id: RegistrationId,
        outcome: Option<Result<(), Failure>>,
        now: Now,
    ) -> bool {
        let Ok(group) = self.group_mut(arn) else { return false };
        let thresholds = (group.options.healthy_threshold, group.options.unhealthy_threshold);
        let Some(target) = group.targets.iter_mut().find(|target| target.registration_id == registration_id)
        else {
            return false;
        };
        match outcome {
            Some(outcome) => target.checked(outcome, thresholds, now),
            None if target.health == Health::Unchecked => {
                target.registered = now;
                false
            }
            None => {
                target.begin(registration_id, now);
                true
            }
        }
    }

    /// The targets that may receive a request, and whether they are healthy. Without healthy targets, the group fails
    /// open to the unhealthy ones.
    pub(crate) fn routable(&self, arn: &str, now: Now) -> (Vec<(Member, SocketAddr)>, bool) {
        let Ok(group) = self.group(arn) else { return (Vec::new(), true) };
        let propagation = group.options.propagation;
        let with_address = |target: &Target| Some((target.member, self.address(target)?));
        let choose = |wanted: &dyn Fn(&Target) -> bool| {
            let here = group.targets.iter().filter(|target| !self.is_shifted(group, target));
            here.filter(|target| wanted(target)).filter_map(with_address).collect::<Vec<_>>()
        };
        let healthy = choose(&|target| match self.state(group, target, now) {
            TargetState::Healthy => target.since + propagation <= now,
            TargetState::Draining => {
                target.leaving.is_some_and(|leaving| leaving.was_healthy && now < leaving.since + propagation)
            }
            _ => false,
        });
        if !healthy.is_empty() {
            return (healthy, true);
        }
        let unhealthy = choose(&|target| matches!(self.state(group, target, now), TargetState::Unhealthy(_)));
        let open = unhealthy.is_empty();
        (unhealthy, open)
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
    let ok = arn.starts_with("arn:aws") && arn.contains(":elasticloadbalancing:") && arn.contains(part);
    if ok {
        return Ok(());
    }
    let what = match part {
        ":targetgroup/" => "target group",
        ":listener/" => "listener",
        _ => "load balancer",
    };
    Err(ApiError::validation(format!("'{arn}' is not a valid {what} ARN")))
}

pub(super) fn check_name(what: &str, name: &str) -> Result<(), ApiError> {
    let ok = matches!(name.len(), 1..=32) && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
    let text = format!("{what} name '{name}' must be 1 to 32 letters, digits and hyphens");
    if ok { Ok(()) } else { Err(ApiError::validation(text)) }
}

pub(crate) fn no_group() -> ApiError {
    ApiError::new("TargetGroupNotFound", "One or more target groups not found")
}
