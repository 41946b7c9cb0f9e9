//! The part of an Auto Scaling group that fakeaws lacks: it boots new instances, and switches
//! terminated ones off.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use demo::programs::Programs;
use fakeaws::{LifecycleState, SCALING_TAG};
use tokio::{task::JoinHandle, time::sleep};

use super::{kernel::BootLoader, terraform::TerraformState};
use crate::{
    fleet::{Lab, instance_id},
    machine::{FirstBoot, MachineOptions, UserdataRunner},
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Shorter than the timeouts of the example's lifecycle hooks, so the test passes only if the
/// agents complete the hooks.
const TIMEOUT: Duration = Duration::from_secs(280);

pub(super) struct Group {
    pub(super) size: usize,
    name: String,
    tags: BTreeMap<String, String>,
    userdata: String,
}

impl Group {
    pub(super) async fn create(lab: &Lab, terraform: &TerraformState) -> Result<Self> {
        let name = terraform.group_name()?;
        lab.cloud.put_scaling_group(&name, &terraform.hooks()?).await?;
        let mut tags = terraform.instance_tags()?;
        tags.insert(SCALING_TAG.to_owned(), name.clone());
        Ok(Self { size: terraform.group_size()?, name, tags, userdata: terraform.userdata()? })
    }

    /// Gives later instances the userdata of the last `terraform apply`.
    pub(super) fn update_launch_template(&mut self, terraform: &TerraformState) -> Result<()> {
        self.userdata = terraform.userdata()?;
        Ok(())
    }

    pub(super) async fn in_service(&self, lab: &Lab) -> Result<BTreeSet<String>> {
        let states = lab.cloud.lifecycle_states(&self.name).await?.into_iter();
        Ok(states
            .filter(|(_, state)| *state == LifecycleState::InService)
            .map(|(id, _)| id)
            .collect())
    }

    /// Waits until the group has its size, and no instance waits for a hook.
    pub(super) async fn wait_for_capacity(&self, lab: &mut Lab) -> Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        while !self.reconcile(lab).await? {
            let states = lab.cloud.lifecycle_states(&self.name).await?;
            ensure!(Instant::now() < deadline, "instances still wait for a hook: {states:?}");
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Replaces terminated instances until the task ends.
    pub(super) async fn maintain_during<T>(
        &self,
        lab: &mut Lab,
        task: JoinHandle<Result<T>>,
    ) -> Result<T> {
        while !task.is_finished() {
            self.reconcile(lab).await?;
            sleep(POLL_INTERVAL).await;
        }
        task.await?
    }

    /// An instance refresh that launches before it terminates, without a warm-up time. Each new
    /// instance gets one of the boot loaders.
    pub(super) async fn refresh(&self, lab: &mut Lab, loaders: &[BootLoader]) -> Result<()> {
        let instances = self.in_service(lab).await?;
        ensure!(instances.len() == loaders.len(), "the group has {instances:?}");
        for (old, loader) in instances.into_iter().zip(loaders) {
            self.launch(lab, *loader).await?;
            self.wait_for_capacity(lab).await?;
            lab.cloud.scale_in(&old).await?;
            self.wait_for_capacity(lab).await?;
        }
        Ok(())
    }

    /// Switches terminated instances off, and launches an instance if the group is too small.
    /// Returns whether the group is stable: at full size, with no instance launching or
    /// terminating.
    async fn reconcile(&self, lab: &mut Lab) -> Result<bool> {
        let states = lab.cloud.lifecycle_states(&self.name).await?;
        for host in &mut lab.hosts {
            if states.get(&instance_id(host.number)) == Some(&LifecycleState::Terminated) {
                host.power_off();
            } else if host.has_shut_down()? {
                let has_state = host.disk.join("state").read_dir()?.next().is_some();
                ensure!(!has_state, "h{} rebooted after its agent had started", host.number);
                host.finish_reboot()?;
            }
        }
        let count = |state| states.values().filter(|it| **it == state).count();
        let pending = count(LifecycleState::Pending);
        if pending + count(LifecycleState::InService) < self.size {
            self.launch(lab, BootLoader::Working).await?;
            return Ok(false);
        }
        Ok(pending == 0 && count(LifecycleState::Terminating) == 0)
    }

    async fn launch(&self, lab: &mut Lab, loader: BootLoader) -> Result<()> {
        let options = MachineOptions {
            systemd: Some(Programs::find()?),
            first_boot: Some(FirstBoot {
                runner: UserdataRunner::AmazonInit,
                userdata: self.userdata.clone().into_bytes(),
            }),
            has_public_address: true,
            ..MachineOptions::default()
        };
        let host = lab.launch(options).await?;
        let id = instance_id(lab.hosts[host].number);
        lab.cloud.set_tags(&id, &self.tags).await?;
        lab.cloud.scale_out(&id).await?;
        loader.install(&lab.hosts[host])?;
        lab.hosts[host].power_on()
    }
}
