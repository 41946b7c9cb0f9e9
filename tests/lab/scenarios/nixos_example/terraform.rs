//! Applies the example to a mock provider, and reads the lab's settings from the resulting state.

use std::{collections::BTreeMap, fs, path::Path, process::Stdio, time::Duration};

use anyhow::{Context, Result, ensure};
use fakeaws::{GroupOptions, LaunchHook, ScalingOptions, Settings, TerminationHook};
use serde_json::Value;
use tokio::process::Command;

use super::{PROPAGATION, ROOT, SYSTEM_CHANNEL, builder::checkout};
use crate::{
    fleet::{ENGINEER, Lab, WEB},
    layout, net,
};

const TEST_FILE: &str = include_str!("lab.tftest.hcl");

/// Terraform's state after the apply.
pub(super) struct TerraformState {
    state: Value,
}

impl TerraformState {
    pub(super) async fn apply(lab: &Lab) -> Result<Self> {
        // Work in a copy, because Terraform writes next to its configuration. Copy only tracked
        // files, to leave out any state and variables from a developer's own `terraform
        // apply`.
        let copy = checkout(lab);
        fs::create_dir(&copy)?;
        let archive = "git ls-files -z terraform nixos | tar --create --null --files-from=-";
        let script = format!("cd \"$1\" && {archive} | tar --extract --directory \"$2\"");
        net::run(&[
            "bash",
            "-o",
            "pipefail",
            "-c",
            &script,
            "copy",
            ROOT,
            &copy.display().to_string(),
        ])?;
        let example = copy.join("terraform/examples/nixos");
        fs::write(example.join("lab.tftest.hcl"), test_file(lab).await?)?;

        terraform(&example, &["init", "-backend=false", "-input=false", "-no-color"]).await?;
        let output =
            terraform(&example, &["test", "-filter=lab.tftest.hcl", "-json", "-verbose"]).await?;
        let line = output.lines().find(|line| line.contains(r#""type":"test_state""#));
        let mut message: Value = serde_json::from_str(line.context("Terraform printed no state")?)?;
        Ok(Self { state: message["test_state"].take() })
    }

    /// The same as `terraform output -json`.
    pub(super) fn outputs(&self) -> &Value {
        &self.state["outputs"]
    }

    pub(super) fn userdata(&self) -> Result<String> {
        let userdata = text(&self.outputs()["userdata"]["value"])?;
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

async fn test_file(lab: &Lab) -> Result<String> {
    let Settings { account, region, .. } = Settings::default();
    let values = [
        ("@ADMIN@", format!("arn:aws:iam::{account}:user/{ENGINEER}")),
        ("@CACHE@", lab.cache.url.clone()),
        ("@FRONT@", lab.frontends[WEB].to_string()),
        ("@PUBLIC_KEY@", lab.builder.public_key.clone()),
        ("@ROLES@", format!("arn:aws:iam::{account}:role")),
        ("@SYSTEM@", format!("{SYSTEM_CHANNEL}?region={region}")),
        ("@TARGET_GROUP@", lab.cloud.put_group(WEB, &layout::instance_target_group()).await?.arn),
        ("@REGION@", region),
    ];
    Ok(values.iter().fold(TEST_FILE.to_owned(), |file, (name, value)| file.replace(name, value)))
}

/// `cargo lab` provides Terraform, and names its provider in `TF_CLI_CONFIG_FILE`.
async fn terraform(folder: &Path, arguments: &[&str]) -> Result<String> {
    let mut command = Command::new("terraform");
    command.args(arguments).current_dir(folder).stdin(Stdio::null()).kill_on_drop(true);
    let output = command.output().await.context("run terraform")?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    let errors: Vec<&str> =
        stdout.lines().filter(|line| line.contains(r#""@level":"error""#)).collect();
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "terraform {}: {stderr}{}", arguments[0], errors.join("\n"));
    Ok(stdout)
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
