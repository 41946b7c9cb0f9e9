//! Applies the example to a mock provider, and reads the lab's settings from the resulting state.

use std::{collections::BTreeMap, fs, time::Duration};

use anyhow::{Context, Result, ensure};
use fakeaws::{GroupOptions, LaunchHook, ScalingOptions, Settings, TerminationHook};
use serde_json::Value;

use super::{PROPAGATION, SYSTEM_CHANNEL};
use crate::{
    fleet::{Lab, WEB},
    layout,
};

const TEST_FILE: &str = include_str!("lab.tftest.hcl");

/// Terraform's state after the apply.
pub(super) struct TerraformState {
    state: Value,
}

impl TerraformState {
    /// Reads the result of the last `terraform apply`.
    pub(super) fn read(lab: &Lab) -> Result<Self> {
        let state = fs::read(lab.dir().join("terraform.json"))?;
        Ok(Self { state: serde_json::from_slice(&state).context("parse Terraform's state")? })
    }

    pub(super) fn userdata(&self) -> Result<String> {
        let userdata = text(&self.state["outputs"]["userdata"]["value"])?;
        // More would be compressed, which not every NixOS image supports.
        ensure!(userdata.len() <= 16 * 1024, "the userdata has {} bytes", userdata.len());
        Ok(userdata)
    }

    pub(super) fn target_group(&self) -> Result<GroupOptions> {
        let group = self.resource("module.web.aws_lb_target_group.service[0]")?;
        let check = &group["health_check"][0];
        Ok(GroupOptions {
            port: number(&group["port"])?,
            deregistration_delay: Duration::from_secs(
                text(&group["deregistration_delay"])?.parse()?,
            ),
            health_path: text(&check["path"])?,
            health_interval: Duration::from_secs(number(&check["interval"])?),
            health_timeout: Duration::from_secs(number(&check["timeout"])?),
            healthy_threshold: number(&check["healthy_threshold"])?,
            unhealthy_threshold: number(&check["unhealthy_threshold"])?,
            propagation: PROPAGATION,
            ..GroupOptions::default()
        })
    }

    /// The actions that the hosts' role allows.
    pub(super) fn host_permissions(&self) -> Result<Vec<String>> {
        let policy = text(&self.resource("module.fleet.aws_iam_role_policy.host")?["policy"])?;
        let policy: Value = serde_json::from_str(&policy)?;
        items(&policy["Statement"])
            .flat_map(|statement| items(&statement["Action"]))
            .map(text)
            .collect()
    }

    pub(super) fn group_name(&self) -> Result<String> {
        text(&self.scaling_group()?["name"])
    }

    pub(super) fn group_size(&self) -> Result<usize> {
        number(&self.scaling_group()?["desired_capacity"])
    }

    pub(super) fn instance_tags(&self) -> Result<BTreeMap<String, String>> {
        let tags =
            items(&self.scaling_group()?["tag"]).filter(|tag| tag["propagate_at_launch"] == true);
        tags.map(|tag| Ok((text(&tag["key"])?, text(&tag["value"])?))).collect()
    }

    pub(super) fn hooks(&self) -> Result<ScalingOptions> {
        let termination = &self.scaling_group()?["initial_lifecycle_hook"][0];
        let launch = self.resource("module.fleet.aws_autoscaling_lifecycle_hook.launch[0]")?;
        let timeout = |hook: &Value| number(&hook["heartbeat_timeout"]).map(Duration::from_secs);
        Ok(ScalingOptions {
            hooks: vec![TerminationHook {
                name: text(&termination["name"])?,
                timeout: timeout(termination)?,
                notifies: None,
            }],
            launch_hooks: vec![LaunchHook {
                name: text(&launch["name"])?,
                timeout: timeout(launch)?,
            }],
            ..ScalingOptions::default()
        })
    }

    fn scaling_group(&self) -> Result<&Value> {
        self.resource("module.fleet.aws_autoscaling_group.fleet")
    }

    /// The attributes of a resource in one of the example's modules.
    fn resource(&self, address: &str) -> Result<&Value> {
        let modules = items(&self.state["root_module"]["child_modules"]);
        let mut resources = modules.flat_map(|module| items(&module["resources"]));
        let resource = resources.find(|resource| resource["address"] == address);
        Ok(&resource.with_context(|| format!("the example has no {address}"))?["values"])
    }
}

/// Writes the mock provider's settings, which `terraform.sh` applies.
pub(super) async fn write_mocks(lab: &Lab) -> Result<()> {
    let Settings { account, region, .. } = Settings::default();
    let values = [
        ("@CACHE@", lab.cache.url.clone()),
        ("@FRONT@", lab.frontends[WEB].to_string()),
        ("@PUBLIC_KEY@", lab.builder.public_key.clone()),
        ("@ROLES@", format!("arn:aws:iam::{account}:role")),
        ("@SYSTEM@", format!("{SYSTEM_CHANNEL}?region={region}")),
        ("@TARGET_GROUP@", lab.cloud.put_group(WEB, &layout::instance_target_group()).await?.arn),
    ];
    let file =
        values.iter().fold(TEST_FILE.to_owned(), |file, (name, value)| file.replace(name, value));
    Ok(fs::write(lab.dir().join("lab.tftest.hcl"), file)?)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> Result<String> {
    value.as_str().map(str::to_owned).with_context(|| format!("{value} is not a string"))
}

fn number<T: TryFrom<u64>>(value: &Value) -> Result<T> {
    let number = value.as_u64().and_then(|number| number.try_into().ok());
    number.with_context(|| format!("{value} is not a valid number"))
}
