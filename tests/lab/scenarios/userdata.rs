//! Hosts with nothing installed boot from the userdata that Terraform made.

use std::{
    fs,
    io::{Seek as _, Write as _},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Instant,
};

use anyhow::{Context, Result, ensure};
use demo::{
    programs::Programs,
    releases::{self, Recipe},
};
use serde_json::{Value, json};

use super::{
    real_systemd::run_on_host,
    run_ok, run_unbooted,
    runner::NIXOS,
    scale_in::{add_to_group, make_group, scale_in},
    upgrades, wait_for_release, wait_until_in_service,
};
use crate::{
    fleet::{Lab, WEB, instance_id},
    layout::{Layout, ServiceConfig, Store},
    machine::{FirstBoot, MachineOptions, UserdataRunner},
    traffic::Traffic,
};

/// The bucket that CI publishes to.
const BUCKET: &str = "releases";
/// The object that names the release to run.
const CHANNEL: &str = "web/stable";
/// The console messages of a host that retries, and of one that is already set up.
const RETRYING: &str = "deployinator: tries again in";
const ALREADY_SET_UP: &str = "deployinator: this host is set up already";

/// Runs a program with this input, and returns its stdout.
fn pipe(command: &mut Command, input: &[u8]) -> Result<Vec<u8>> {
    let mut file = tempfile::tempfile().context("create a file")?;
    file.write_all(input).and_then(|()| file.rewind()).context("write a file")?;
    let output =
        command.stdin(Stdio::from(file)).output().with_context(|| format!("run {command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(output.stdout)
}

/// Renders a template with Terraform, and encodes it with the same function as the module.
pub(super) fn render(
    lab: &Lab,
    template: &str,
    encode: &str,
    variables: &Value,
) -> Result<Vec<u8>> {
    let file = lab.dir().join("variables.json");
    let mut variables = variables.clone();
    variables["common"] = tests::common_script()?.into();
    fs::write(&file, variables.to_string()).context("write the variables")?;
    let template = tests::templates().join(template);
    let file = file.display();
    let expression = format!(
        "{encode}(templatefile(\"{}\", jsondecode(file(\"{file}\"))))\n",
        template.display()
    );
    // Otherwise Terraform would read the current directory.
    let mut terraform = Command::new("terraform");
    terraform.arg("console").current_dir(lab.dir()).env("CHECKPOINT_DISABLE", "1");
    let text = pipe(&mut terraform, expression.as_bytes()).context(
        "rendering the template needs Terraform: install it from https://developer.hashicorp.com/terraform/install",
    )?;
    let quoted: String = serde_json::from_slice(&text).context("parse Terraform's output")?;
    pipe(Command::new("base64").arg("--decode"), quoted.as_bytes())
}

/// Lays out the built programs and the units as in a package. Each version gets distinct programs.
pub(super) fn create_package_dir(lab: &Lab, version: &str) -> Result<PathBuf> {
    let folder = lab.dir().join(format!("package-{version}"));
    let bin = folder.join("bin");
    let units = folder.join("lib/systemd/system");
    fs::create_dir_all(&bin)
        .and_then(|()| fs::create_dir_all(&units))
        .context("create a package")?;
    let programs = Programs::find()?;
    let keeper = programs.agent.with_file_name("deployinatord-keeper");
    for program in [&programs.agent, &keeper, &programs.cli] {
        let to = bin.join(program.file_name().context("missing program name")?);
        pipe(Command::new("strip").arg("-o").arg(&to).arg(program), &[])?;
        // Trailing bytes do not affect an executable.
        let file = fs::File::options().append(true).open(&to);
        file.and_then(|mut file| file.write_all(version.as_bytes())).context("mark a program")?;
    }
    tests::copy_system_units(&units)?;
    Ok(folder)
}

/// Builds a tarball like that of `cargo xtask package`.
pub(super) fn package(lab: &Lab, version: &str) -> Result<Vec<u8>> {
    let folder = create_package_dir(lab, version)?;
    let mut tar = Command::new("tar");
    tar.args(["--create", "--file=-", "--use-compress-program=gzip -1"]);
    tar.arg(format!("--transform=s,^,deployinator-{version}/,"));
    pipe(tar.arg("--directory").arg(&folder).args(["bin", "lib"]), &[])
}

/// Boots one more host with nothing but its userdata, as the Auto Scaling group would launch it.
async fn boot(lab: &mut Lab, runner: UserdataRunner, userdata: &[u8]) -> Result<usize> {
    let first_boot = Some(FirstBoot { runner, userdata: userdata.to_vec() });
    let host = lab
        .launch(MachineOptions {
            systemd: Some(Programs::find()?),
            first_boot,
            ..MachineOptions::default()
        })
        .await?;
    add_to_group(lab, host).await?;
    lab.hosts[host].power_on()?;
    Ok(host)
}

/// Counts the occurrences of `text` on a host's console.
pub(super) fn count_in_console(lab: &Lab, host: usize, text: &str) -> usize {
    let console = fs::read(lab.hosts[host].log()).unwrap_or_default();
    String::from_utf8_lossy(&console).matches(text).count()
}

pub(super) async fn wait_for_console(lab: &Lab, host: usize, text: &str) -> Result<()> {
    let description = format!("h{} to print: {text}", lab.hosts[host].number);
    lab.wait(&description, async |lab: &Lab| Ok(count_in_console(lab, host, text) > 0)).await
}

/// The hosts' configuration, in which three hosts form a cluster.
fn configuration(lab: &Lab) -> String {
    lab.configuration().replace("bootstrap_expect = 0", "bootstrap_expect = 3")
}

/// Drains, reboots and readmits a host.
async fn reboot(lab: &mut Lab, host: usize) -> Result<()> {
    let name = instance_id(lab.hosts[host].number);
    run_ok(lab, &["hosts", "drain", &name, "--wait"]).await?;
    lab.hosts[host].reboot()?;
    run_ok(lab, &["hosts", "admit", &name, "--wait"]).await?;
    wait_until_in_service(lab, host).await
}

/// Uploads an archive and updates the channel, as CI does for hosts without Nix.
async fn publish(lab: &Lab, name: &str) -> Result<()> {
    let programs = Programs::find()?;
    let migration_log = lab.dir().join("migrations");
    let folder = releases::write(lab.dir(), &Recipe::good(name), &programs.service, &migration_log);
    let folder = folder.context("write a release")?;
    let [from, to] = [&folder, lab.dir()].map(|path| path.display().to_string());
    let packed = lab.run_cli(&["pack", &from, "-o", &to]).await?;
    ensure!(packed.status.success(), "pack: {packed:?}");
    let archive = String::from_utf8_lossy(&packed.stdout).trim().to_owned();
    let file = Path::new(&archive)
        .file_name()
        .context("missing file name")?
        .to_string_lossy()
        .into_owned();
    lab.cloud.put_object(BUCKET, &file, fs::read(&archive)?).await.context("upload an archive")?;
    let pointer = format!("s3://{BUCKET}/{file}\n");
    lab.cloud
        .put_object(BUCKET, CHANNEL, pointer.into_bytes())
        .await
        .context("update the channel")?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn bare_hosts_form_a_fleet_from_userdata() -> Result<()> {
    let channel = format!("channel = {{ url = \"s3://{BUCKET}/{CHANNEL}\", poll = \"2s\" }}\n");
    let layout = Layout::default();
    let services = layout
        .services
        .into_iter()
        .map(|web| ServiceConfig { extra_config: channel.clone(), ..web })
        .collect();
    let layout = Layout { hosts: 0, services, store: Store::Directory, ..Layout::default() };
    run_unbooted(layout, cloud_init_scenario).await
}

async fn cloud_init_scenario(lab: &mut Lab) -> Result<()> {
    let package = package(lab, "0.1.0")?;
    let checksum = String::from_utf8(pipe(&mut Command::new("sha256sum"), &package)?)
        .context("decode the checksum")?;
    let config = configuration(lab);
    let checksum = &checksum[..64];
    let url = format!("s3://{BUCKET}/deployinator-0.1.0-x86_64.tar.gz");
    let variables = json!({ "config": config, "package_url": url, "package_sha256": checksum });
    let userdata = render(lab, "package.sh.tftpl", "base64gzip", &variables)?;
    let expected = tests::userdata(
        "package.sh.tftpl",
        &[("config", &config), ("package_url", &url), ("package_sha256", checksum)],
    )?;
    let plain = pipe(&mut Command::new("gunzip"), &userdata)?;
    ensure!(plain == expected.as_bytes(), "tests::userdata renders differently from Terraform");

    publish(lab, "release-1").await?;
    make_group(lab).await?;
    let began = Instant::now();
    for _ in 0..5 {
        boot(lab, UserdataRunner::CloudInit, &userdata).await?;
    }
    // The package is published late, so hosts must keep retrying.
    wait_for_console(lab, 0, RETRYING).await?;
    lab.cloud.put_object(BUCKET, "deployinator-0.1.0-x86_64.tar.gz", package).await?;
    wait_for_release(lab, "").await?;
    println!(
        "figures: userdata: 5 hosts, {:.1} s from switched on to in service",
        began.elapsed().as_secs_f64()
    );

    let traffic = Traffic::start(lab).await?;
    let began = Instant::now();
    let new = boot(lab, UserdataRunner::CloudInit, &userdata).await?;
    wait_until_in_service(lab, new).await?;
    scale_in(lab, 0).await?;
    let downloads = count_in_console(lab, 1, "deployinator: fetches");
    reboot(lab, 1).await?;
    // Wait for the last stage of cloud-init, because that stage would run the userdata again.
    lab.wait("the end of cloud-init", async |lab: &Lab| {
        Ok(run_on_host(lab, 1, "systemctl", &["is-active", "cloud-final"]).is_ok())
    })
    .await?;
    ensure!(
        downloads > 0 && count_in_console(lab, 1, "deployinator: fetches") == downloads,
        "a reboot installs the package again"
    );
    wait_for_release(lab, "").await?;
    traffic.assert_no_outage(lab, "userdata", 4, began.elapsed()).await?;
    upgrades::upgrade_hosts(lab).await
}

/// Publishes a stand-in for a prebuilt NixOS system with our module.
fn publish_default_system(lab: &Lab) -> Result<String> {
    let text = format!(
        r#"{{
          imports = [ {NIXOS}/module.nix ];
          services.deployinator = {{ enable = true; requiredFiles = [ "20-fleet.toml" ]; settings.service.{WEB} = {{ }}; }};
        }}"#
    );
    publish_system(lab, &text)
}

/// Builds a stand-in for a NixOS system from the text of a module, and copies it to the cache.
fn publish_system(lab: &Lab, text: &str) -> Result<String> {
    let programs = create_package_dir(lab, "0.1.0")?;
    let module = lab.dir().join("system.nix");
    fs::write(&module, text).context("write a module")?;
    let path = lab.builder.nix_build(&format!(
        "{NIXOS}/tests/system.nix --argstr programs {} --arg module {}",
        programs.display(),
        module.display()
    ))?;
    lab.builder.sign(&path)?;
    lab.builder.publish(&path, &lab.cache.folder)?;
    Ok(path)
}

#[tokio::test(flavor = "multi_thread")]
async fn nixos_hosts_switch_after_a_cache_outage() -> Result<()> {
    run_unbooted(Layout { hosts: 0, ..Layout::default() }, amazon_init_scenario).await
}

async fn amazon_init_scenario(lab: &mut Lab) -> Result<()> {
    let path = publish_default_system(lab)?;
    // An S3 object holds the system's store path, in the format that CI writes.
    lab.cloud
        .put_object(BUCKET, "system", format!("[{{\"out\": \"{path}\"}}]").into_bytes())
        .await?;
    let variables = json!({
        "config": configuration(lab),
        "system": format!("s3://{BUCKET}/system"),
        "substituters": [lab.cache.url],
        "trusted_public_keys": [lab.builder.public_key],
    });
    let userdata = render(lab, "nixos.sh.tftpl", "base64encode", &variables)?;
    lab.cache.set_hanging(true);
    make_group(lab).await?;
    for _ in 0..3 {
        boot(lab, UserdataRunner::AmazonInit, &userdata).await?;
    }
    wait_for_console(lab, 0, RETRYING).await?;
    lab.cache.set_hanging(false);
    lab.wait("a cluster of three", async |lab: &Lab| {
        let status = lab.status().await?;
        Ok(super::service(&status, WEB)?["hosts"].as_array().is_some_and(|hosts| hosts.len() == 3))
    })
    .await?;
    let release = lab.release(&Recipe::good("release-1"))?;
    super::push_expecting(lab, &release, super::POLICY, 0).await?;
    let traffic = Traffic::start(lab).await?;
    let began = Instant::now();
    reboot(lab, 0).await?;
    wait_for_console(lab, 0, ALREADY_SET_UP).await?;
    wait_for_release(lab, "release-1").await?;
    // Only `10-nixos.toml`, which the NixOS module writes, sets `TZDIR`.
    let pids = lab.hosts[0].pids_of("demo-service --start-ms")?;
    let pid = pids.first().context("the service is not running")?;
    let environment = fs::read(format!("/proc/{pid}/environ")).context("read an environment")?;
    let zones = b"TZDIR=/etc/zoneinfo";
    ensure!(
        environment.split(|byte| *byte == 0).any(|variable| variable == zones),
        "10-nixos.toml was ignored"
    );
    traffic.assert_no_outage(lab, "userdata, NixOS", 2, began.elapsed()).await
}
