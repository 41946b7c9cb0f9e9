//! Auto Scaling groups and their lifecycle hooks. A group never launches instances: a test launches
//! each one, and adds it to the group with a tag.

use std::collections::{BTreeMap, BTreeSet};

use super::{Cloud, Uptime};
use crate::{
    api_error::ApiError,
    wire::{InstanceAction, LifecycleState, NewInstance, SCALING_TAG, ScalingOptions},
};

#[derive(Debug, Clone)]
pub(crate) struct ScalingGroup {
    pub(crate) name: String,
    pub(crate) options: ScalingOptions,
    launching: Vec<LaunchAction>,
    leaving: Vec<Termination>,
}

/// A new instance's wait for one launch hook.
#[derive(Debug, Clone)]
struct LaunchAction {
    instance: String,
    hook: String,
    /// When the instance is abandoned.
    until: Uptime,
}

/// A response to a lifecycle action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HookAnswer {
    Heartbeat,
    Continue,
    Abandon,
}

/// An instance that is being scaled in.
#[derive(Debug, Clone)]
struct Termination {
    instance: String,
    /// When the termination hooks start.
    hooks_start: Uptime,
    /// The pending hooks and their deadlines.
    hooks: Vec<(String, Uptime)>,
}

impl Termination {
    fn is_finished(&self, now: Uptime) -> bool {
        self.hooks_start <= now && self.hooks.iter().all(|(_, until)| *until <= now)
    }
}

impl ScalingGroup {
    /// Returns whether the instance was waiting for a launch hook of this name.
    fn answer_launch_hook(
        &mut self,
        hook: &str,
        instance: &str,
        answer: HookAnswer,
        now: Uptime,
    ) -> bool {
        let is_active =
            |it: &LaunchAction| it.instance == instance && it.hook == hook && it.until > now;
        let Some(index) = self.launching.iter().position(is_active) else { return false };
        let Some(hook) = self.options.launch_hooks.iter().find(|it| it.name == hook) else {
            return false;
        };
        match answer {
            HookAnswer::Heartbeat => self.launching[index].until = now + hook.timeout,
            HookAnswer::Abandon => self.launching[index].until = now,
            HookAnswer::Continue => drop(self.launching.remove(index)),
        }
        true
    }
}

impl Cloud {
    /// Creates or updates an Auto Scaling group. Instances that are already being scaled in are not
    /// affected.
    pub(crate) fn put_scaling_group(&mut self, name: &str, options: ScalingOptions) {
        match self.scaling.iter_mut().find(|group| group.name == name) {
            Some(group) => group.options = options,
            None => {
                let name = name.to_owned();
                self.scaling.push(ScalingGroup {
                    name,
                    options,
                    launching: Vec::new(),
                    leaving: Vec::new(),
                });
            }
        }
    }

    pub(crate) fn scaling_group(&self, name: &str) -> Result<&ScalingGroup, ApiError> {
        self.scaling.iter().find(|group| group.name == name).ok_or_else(|| group_not_found(name))
    }

    /// The number of a group's instances that are not being scaled in.
    pub(crate) fn member_count(&self, name: &str) -> usize {
        let is_member = |spec: &NewInstance| {
            spec.tags.get(SCALING_TAG).is_some_and(|group| group == name)
                && spec.lifecycle.as_deref() != Some("Terminated")
        };
        self.instances.iter().filter(|instance| is_member(&instance.spec)).count()
    }

    /// The states of a group's instances, by id.
    pub(crate) fn lifecycle_states(
        &self,
        name: &str,
        now: Uptime,
    ) -> Result<BTreeMap<String, LifecycleState>, ApiError> {
        let group = self.scaling_group(name)?;
        let members =
            self.listed(now).filter(|it| it.spec.tags.get(SCALING_TAG) == Some(&group.name));
        let states = members.map(|instance| {
            let state = if instance.is_terminating(now) {
                LifecycleState::Terminated
            } else if group.leaving.iter().any(|leaving| leaving.instance == instance.id) {
                LifecycleState::Terminating
            } else if group.launching.iter().any(|action| action.instance == instance.id) {
                LifecycleState::Pending
            } else {
                LifecycleState::InService
            };
            (instance.id.clone(), state)
        });
        Ok(states.collect())
    }

    fn scaling_group_of(&mut self, id: &str, now: Uptime) -> Result<&mut ScalingGroup, ApiError> {
        let name = self.instance(id, now)?.spec.tags.get(SCALING_TAG).cloned().unwrap_or_default();
        self.scaling
            .iter_mut()
            .find(|group| group.name == name)
            .ok_or_else(|| group_not_found(&name))
    }

    /// Makes an instance wait for its group's launch hooks. As on AWS, its metadata already has the
    /// target state `InService`.
    pub(crate) fn scale_out(&mut self, id: &str, now: Uptime) -> Result<(), ApiError> {
        let group = self.scaling_group_of(id, now)?;
        group.launching.extend(group.options.launch_hooks.iter().map(|hook| LaunchAction {
            instance: id.to_owned(),
            hook: hook.name.clone(),
            until: now + hook.timeout,
        }));
        self.set_lifecycle(id, Some("InService".to_owned()), now)
    }

    /// Starts a scale-in, and announces it in the instance's metadata. The instance is terminated
    /// after its hooks end.
    pub(crate) fn scale_in(&mut self, id: &str, now: Uptime) -> Result<(), ApiError> {
        let group = self.scaling_group_of(id, now)?;
        group.launching.retain(|action| action.instance != id);
        let hooks_start = now + group.options.before_hooks;
        let hooks =
            group.options.hooks.iter().map(|hook| (hook.name.clone(), hooks_start + hook.timeout));
        group.leaving.push(Termination {
            instance: id.to_owned(),
            hooks_start,
            hooks: hooks.collect(),
        });
        self.instance_mut(id, now)?.spec.lifecycle = Some("Terminated".to_owned());
        Ok(())
    }

    /// Sets an instance's target lifecycle state, and cancels its scale-in.
    pub(crate) fn set_lifecycle(
        &mut self,
        id: &str,
        lifecycle: Option<String>,
        now: Uptime,
    ) -> Result<(), ApiError> {
        self.instance_mut(id, now)?.spec.lifecycle = lifecycle;
        for group in &mut self.scaling {
            group.leaving.retain(|leaving| leaving.instance != id);
        }
        Ok(())
    }

    /// Extends or ends an instance's wait for a hook.
    pub(crate) fn answer_hook(
        &mut self,
        group: &str,
        hook: &str,
        instance: &str,
        answer: HookAnswer,
        now: Uptime,
    ) -> Result<(), ApiError> {
        let group = self
            .scaling
            .iter_mut()
            .find(|known| known.name == group)
            .ok_or_else(|| group_not_found(group))?;
        if group.answer_launch_hook(hook, instance, answer, now) {
            return Ok(());
        }
        let timeout =
            group.options.hooks.iter().find(|known| known.name == hook).map(|known| known.timeout);
        let leaving = group.leaving.iter_mut();
        let leaving =
            leaving.filter(|leaving| leaving.instance == instance && leaving.hooks_start <= now);
        let mut waits = leaving.flat_map(|leaving| leaving.hooks.iter_mut());
        let wait = waits.find(|(name, until)| name == hook && now < *until);
        let (Some((_, until)), Some(timeout)) = (wait, timeout) else {
            let text = format!("No active Lifecycle Action found with instance ID {instance}");
            return Err(ApiError::validation(text));
        };
        *until = if answer == HookAnswer::Heartbeat { now + timeout } else { now };
        Ok(())
    }

    /// The instances whose launch hook has timed out or was answered with `ABANDON`.
    pub(super) fn abandoned(&self, now: Uptime) -> impl Iterator<Item = &String> {
        let actions = self.scaling.iter().flat_map(|group| &group.launching);
        actions.filter(move |action| action.until <= now).map(|action| &action.instance)
    }

    /// Starts the termination of abandoned instances, which runs the termination hooks.
    pub(super) fn terminate_abandoned(&mut self, now: Uptime) {
        let abandoned: BTreeSet<String> = self.abandoned(now).cloned().collect();
        for group in &mut self.scaling {
            group.launching.retain(|action| !abandoned.contains(&action.instance));
        }
        for instance in abandoned {
            // A test may have removed the instance or its tag.
            let _ = self.scale_in(&instance, now);
        }
    }

    /// Whether any instance has finished its termination hooks.
    pub(super) fn has_finished_termination_hooks(&self, now: Uptime) -> bool {
        self.scaling.iter().flat_map(|group| &group.leaving).any(|leaving| leaving.is_finished(now))
    }

    /// Terminates the instances that have finished their termination hooks.
    pub(super) fn finish_scaling_in(&mut self, now: Uptime) {
        let groups = self.scaling.iter_mut();
        let finished = groups.flat_map(|group| {
            group.leaving.extract_if(.., move |leaving| leaving.is_finished(now))
        });
        let finished: Vec<String> = finished.map(|leaving| leaving.instance).collect();
        for instance in finished {
            // The instance may have been terminated already.
            let _ = self.apply_action(&instance, InstanceAction::Terminate, now);
        }
    }
}

fn group_not_found(name: &str) -> ApiError {
    ApiError::validation(format!(
        "AutoScalingGroup name not found - AutoScalingGroup {name} not found"
    ))
}
