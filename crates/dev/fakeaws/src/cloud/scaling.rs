//! Auto Scaling groups and their lifecycle hooks. A group launches no instance: a test does that, and then adds it.

use std::collections::{BTreeMap, BTreeSet};

use super::{Cloud, Now};
use crate::{
    api_error::ApiError,
    wire::{Act, LifecycleState, NewInstance, SCALING_TAG, ScalingOptions},
};

#[derive(Debug, Clone)]
pub(crate) struct ScalingGroup {
    pub(crate) name: String,
    pub(crate) options: ScalingOptions,
    launching: Vec<LaunchAction>,
    leaving: Vec<Leaving>,
}

/// A new instance's wait for one launch hook.
#[derive(Debug, Clone)]
struct LaunchAction {
    instance: String,
    hook: String,
    /// When the instance is abandoned.
    until: Now,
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
struct Leaving {
    instance: String,
    /// When the termination hooks start.
    waits_from: Now,
    /// The pending hooks and their deadlines.
    hooks: Vec<(String, Now)>,
}

impl Leaving {
    fn is_over(&self, now: Now) -> bool {
        self.waits_from <= now && self.hooks.iter().all(|(_, until)| *until <= now)
    }
}

impl ScalingGroup {
    /// Returns whether the instance was waiting for a launch hook of this name.
    fn answer_launch_hook(&mut self, hook: &str, instance: &str, answer: HookAnswer, now: Now) -> bool {
        let is_active = |it: &LaunchAction| it.instance == instance && it.hook == hook && it.until > now;
        let Some(index) = self.launching.iter().position(is_active) else { return false };
        let Some(hook) = self.options.launch_hooks.iter().find(|it| it.name == hook) else { return false };
        match answer {
            HookAnswer::Heartbeat => self.launching[index].until = now + hook.timeout,
            HookAnswer::Abandon => self.launching[index].until = now,
            HookAnswer::Continue => drop(self.launching.remove(index)),
        }
        true
    }
}

impl Cloud {
    /// Creates or updates an Auto Scaling group. Instances that are already being scaled in are not affected.
    pub(crate) fn put_scaling_group(&mut self, name: &str, options: ScalingOptions) {
        match self.scaling.iter_mut().find(|group| group.name == name) {
            Some(group) => group.options = options,
            None => {
                let name = name.to_owned();
                self.scaling.push(ScalingGroup { name, options, launching: Vec::new(), leaving: Vec::new() });
            }
        }
    }

    pub(crate) fn scaling_group(&self, name: &str) -> Result<&ScalingGroup, ApiError> {
        self.scaling.iter().find(|group| group.name == name).ok_or_else(|| no_group(name))
    }

    /// The number of a group's instances that are not being scaled in.
    pub(crate) fn members_of(&self, name: &str) -> usize {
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
        now: Now,
    ) -> Result<BTreeMap<String, LifecycleState>, ApiError> {
        let group = self.scaling_group(name)?;
        let members = self.listed(now).filter(|it| it.spec.tags.get(SCALING_TAG) == Some(&group.name));
        let states = members.map(|instance| {
            let state = if instance.is_ending(now) {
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

    fn scaling_group_of(&mut self, id: &str, now: Now) -> Result<&mut ScalingGroup, ApiError> {
        let name = self.instance(id, now)?.spec.tags.get(SCALING_TAG).cloned().unwrap_or_default();
        self.scaling.iter_mut().find(|group| group.name == name).ok_or_else(|| no_group(&name))
    }

    /// Makes an instance wait for its group's launch hooks. As on AWS, its metadata already has the target
    /// state `InService`.
    pub(crate) fn scale_out(&mut self, id: &str, now: Now) -> Result<(), ApiError> {
        let group = self.scaling_group_of(id, now)?;
        group.launching.extend(group.options.launch_hooks.iter().map(|hook| LaunchAction {
            instance: id.to_owned(),
            hook: hook.name.clone(),
            until: now + hook.timeout,
        }));
        self.set_lifecycle(id, Some("InService".to_owned()), now)
    }

    /// Starts a scale-in, which the instance's metadata announces. It is terminated after its hooks have ended.
    pub(crate) fn scale_in(&mut self, id: &str, now: Now) -> Result<(), ApiError> {
        let group = self.scaling_group_of(id, now)?;
        group.launching.retain(|action| action.instance != id);
        let waits_from = now + group.options.before_hooks;
        let hooks = group.options.hooks.iter().map(|hook| (hook.name.clone(), waits_from + hook.timeout));
        group.leaving.push(Leaving { instance: id.to_owned(), waits_from, hooks: hooks.collect() });
        self.instance_mut(id, now)?.spec.lifecycle = Some("Terminated".to_owned());
        Ok(())
    }

    /// Sets an instance's target lifecycle state, and cancels its scale-in.
    pub(crate) fn set_lifecycle(
        &mut self,
        id: &str,
        lifecycle: Option<String>,
        now: Now,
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
        now: Now,
    ) -> Result<(), ApiError> {
        let group =
            self.scaling.iter_mut().find(|known| known.name == group).ok_or_else(|| no_group(group))?;
        if group.answer_launch_hook(hook, instance, answer, now) {
            return Ok(());
        }
        let timeout = group.options.hooks.iter().find(|known| known.name == hook).map(|known| known.timeout);
        let leaving = group.leaving.iter_mut();
        let leaving = leaving.filter(|leaving| leaving.instance == instance && leaving.waits_from <= now);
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
    pub(super) fn abandoned(&self, now: Now) -> impl Iterator<Item = &String> {
        let actions = self.scaling.iter().flat_map(|group| &group.launching);
        actions.filter(move |action| action.until <= now).map(|action| &action.instance)
    }

    /// Starts the termination of abandoned instances, which runs the termination hooks.
    pub(super) fn terminate_abandoned(&mut self, now: Now) {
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
    pub(super) fn is_scaling_in(&self, now: Now) -> bool {
        self.scaling.iter().flat_map(|group| &group.leaving).any(|leaving| leaving.is_over(now))
    }

    /// Terminates the instances that have finished their termination hooks.
    pub(super) fn finish_scaling_in(&mut self, now: Now) {
        let groups = self.scaling.iter_mut();
        let over = groups.flat_map(|group| group.leaving.extract_if(.., move |leaving| leaving.is_over(now)));
        let over: Vec<String> = over.map(|leaving| leaving.instance).collect();
        for instance in over {
            // The instance may have been terminated already.
            let _ = self.act(&instance, Act::Terminate, now);
        }
    }
}

fn no_group(name: &str) -> ApiError {
    ApiError::validation(format!("AutoScalingGroup name not found - AutoScalingGroup {name} not found"))
}
