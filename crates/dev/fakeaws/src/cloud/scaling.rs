//! Auto Scaling groups: how they take instances away. They launch none.

use super::{Cloud, Now};
use crate::{
    refusal::Refusal,
    wire::{Act, NewInstance, SCALING_TAG, ScalingOptions},
};

#[derive(Debug, Clone)]
pub(crate) struct ScalingGroup {
    pub(crate) name: String,
    pub(crate) options: ScalingOptions,
    leaving: Vec<Leaving>,
}

/// An instance that is being taken away.
#[derive(Debug, Clone)]
struct Leaving {
    instance: String,
    /// When it begins to wait.
    waits_from: Now,
    /// The hooks that it waits for, each with the time at which that ends.
    hooks: Vec<(String, Now)>,
}

impl Leaving {
    fn is_over(&self, now: Now) -> bool {
        self.waits_from <= now && self.hooks.iter().all(|(_, until)| *until <= now)
    }
}

impl Cloud {
    /// Makes an Auto Scaling group, or changes it. Who is being taken away already is not affected.
    pub(crate) fn put_scaling_group(&mut self, name: &str, options: ScalingOptions) {
        match self.scaling.iter_mut().find(|group| group.name == name) {
            Some(group) => group.options = options,
            None => {
                self.scaling.push(ScalingGroup { name: name.to_owned(), options, leaving: Vec::new() });
            }
        }
    }

    pub(crate) fn scaling_group(&self, name: &str) -> Result<&ScalingGroup, Refusal> {
        self.scaling.iter().find(|group| group.name == name).ok_or_else(|| no_group(name))
    }

    /// How many instances a group has that it does not take away.
    pub(crate) fn members_of(&self, name: &str) -> usize {
        let is_member = |made: &NewInstance| {
            made.tags.get(SCALING_TAG).is_some_and(|group| group == name)
                && made.lifecycle.as_deref() != Some("Terminated")
        };
        self.instances.iter().filter(|instance| is_member(&instance.made)).count()
    }

    /// An instance's group takes it away: its metadata says so, and it is terminated once it waits for no hook any more.
    pub(crate) fn scale_in(&mut self, id: &str, now: Now) -> Result<(), Refusal> {
        let name = self.instance(id, now)?.made.tags.get(SCALING_TAG).cloned().unwrap_or_default();
        let group = self.scaling.iter_mut().find(|group| group.name == name);
        let group = group.ok_or_else(|| no_group(&name))?;
        let waits_from = now + group.options.before_hooks;
        let hooks = group.options.hooks.iter().map(|hook| (hook.name.clone(), waits_from + hook.timeout));
        group.leaving.push(Leaving { instance: id.to_owned(), waits_from, hooks: hooks.collect() });
        self.instance_mut(id, now)?.made.lifecycle = Some("Terminated".to_owned());
        Ok(())
    }

    /// Sets what an instance's group wants of it. One that was being taken away stays.
    pub(crate) fn set_lifecycle(
        &mut self,
        id: &str,
        lifecycle: Option<String>,
        now: Now,
    ) -> Result<(), Refusal> {
        self.instance_mut(id, now)?.made.lifecycle = lifecycle;
        for group in &mut self.scaling {
            group.leaving.retain(|leaving| leaving.instance != id);
        }
        Ok(())
    }

    /// An instance that waits for a hook does so for the hook's whole time again; or no more, if that is completed.
    pub(crate) fn answer_hook(
        &mut self,
        group: &str,
        hook: &str,
        instance: &str,
        completed: bool,
        now: Now,
    ) -> Result<(), Refusal> {
        let group =
            self.scaling.iter_mut().find(|known| known.name == group).ok_or_else(|| no_group(group))?;
        let timeout = group.options.hooks.iter().find(|known| known.name == hook).map(|known| known.timeout);
        let leaving = group.leaving.iter_mut();
        let leaving = leaving.filter(|leaving| leaving.instance == instance && leaving.waits_from <= now);
        let mut waits = leaving.flat_map(|leaving| leaving.hooks.iter_mut());
        let wait = waits.find(|(name, until)| name == hook && now < *until);
        let (Some((_, until)), Some(timeout)) = (wait, timeout) else {
            let text = format!("No active Lifecycle Action found with instance ID {instance}");
            return Err(Refusal::validation(text));
        };
        *until = if completed { now } else { now + timeout };
        Ok(())
    }

    /// Whether an instance waits for nothing any more.
    pub(super) fn is_scaling_in(&self, now: Now) -> bool {
        self.scaling.iter().flat_map(|group| &group.leaving).any(|leaving| leaving.is_over(now))
    }

    /// Terminates those that wait for nothing any more.
    pub(super) fn finish_scaling_in(&mut self, now: Now) {
        let groups = self.scaling.iter_mut();
        let over = groups.flat_map(|group| group.leaving.extract_if(.., move |leaving| leaving.is_over(now)));
        let over: Vec<String> = over.map(|leaving| leaving.instance).collect();
        for instance in over {
            // Somebody else may have terminated it.
            let _ = self.act(&instance, Act::Terminate, now);
        }
    }
}

fn no_group(name: &str) -> Refusal {
    Refusal::validation(format!("AutoScalingGroup name not found - AutoScalingGroup {name} not found"))
}
