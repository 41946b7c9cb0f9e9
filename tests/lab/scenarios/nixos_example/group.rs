//! The part of an Auto Scaling group that fakeaws lacks: it boots new instances, and switches terminated ones off.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use demo::programs::Programs;
use fakeaws::{LifecycleState, SCALING_TAG};
use tokio::{task::JoinHandle, time::sleep};

use super::terraform::Applied;
use crate::{
    fleet::{Lab, instance},
    machine::{FirstBoot, MachineOptions, UserdataRunner},
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Shorter than the example's hooks, so only an agent can end a wait in time.
const TIMEOUT: Duration = Duration::from_secs(280);

pub(super) struct Group {
    pub(super) size: usize,
    name: String,
    tags: BTreeMap<String, String>,
    userdata: String,
}

impl Group {
    pub(super) async fn create(lab: &Lab, applied: &Applied) -> Result<Self> {
        let name = applied.group_name()?;
        lab.cloud.put_scaling_group(&name, &applied.hooks()?).await?;
        let mut tags = applied.instance_tags()?;
        tags.insert(SCALING_TAG.to_owned(), name.clone());
        Ok(Self { size: applied.group_size()?, name, tags, userdata: applied.userdata()? })
    }

    pub(super) async fn in_service(&self, lab: &Lab) -> Result<BTreeSet<String>> {
        let states = lab.cloud.lifecycle_states(&self.name).await?.into_iter();
        Ok(states.filter(|(_, state)| *state == LifecycleState::InService).map(|(id, _)| id).collect())
    }

    /// Waits until the group has its size, and no instance waits for a hook.
    pub(super) async fn reach_size(&self, lab: &mut Lab) -> Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        while !self.reconcile(lab).await? {
            let states = lab.cloud.lifecycle_states(&self.name).await?;
            ensure!(Instant::now() < deadline, "instances still wait for a hook: {states:?}");
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Replaces terminated instances until the task ends.
    pub(super) async fn maintain_during<T>(&self, lab: &mut Lab, task: JoinHandle<Result<T>>) -> Result<T> {
        while !task.is_finished() {
            self.reconcile(lab).await?;
            sleep(POLL_INTERVAL).await;
        }
        task.await?
    }

    /// An instance refresh that launches before it terminates, without a warm-up time.
    pub(super) async fn refresh(&self, lab: &mut Lab) -> Result<()> {
        for old in self.in_service(lab).await? {
            self.launch(lab).await?;
            self.reach_size(lab).await?;
            lab.cloud.scale_in(&old).await?;
            self.reach_size(lab).await?;
        }
        Ok(())
    }

    /// Returns whether there was nothing to do or to wait for.
    async fn reconcile(&self, lab: &mut Lab) -> Result<bool> {
        let states = lab.cloud.lifecycle_states(&self.name).await?;
        for host in &mut lab.hosts {
            if states.get(&instance(host.number)) == Some(&LifecycleState::Terminated) {
                host.power_off();
            }
        }
        let count = |state| states.values().filter(|it| **it == state).count();
        let pending = count(LifecycleState::Pending);
        if pending + count(LifecycleState::InService) < self.size {
            self.launch(lab).await?;
            return Ok(false);
        }
        Ok(pending == 0 && count(LifecycleState::Terminating) == 0)
    }

    async fn launch(&self, lab: &mut Lab) -> Result<()> {
        let options = MachineOptions {
            systemd: Some(Programs::find()?),
            first_boot: Some(FirstBoot {
                by: UserdataRunner::AmazonInit,
                userdata: self.userdata.clone().into_bytes(),
            }),
            has_public_address: true,
            ..MachineOptions::default()
        };
        let host = lab.launch(options).await?;
        let id = instance(lab.hosts[host].number);
        lab.cloud.set_tags(&id, &self.tags).await?;
        lab.cloud.scale_out(&id).await?;
        lab.hosts[host].power_on()
    }
}
