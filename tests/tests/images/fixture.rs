//! Images with BusyBox and the demo's service, and fleets that run them.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::OnceLock,
};

use anyhow::{Context, Result, ensure};
use demo::{fleet::SERVICE_PORT, programs::Programs};
use ociimage::fake::{Image, Layer};
use serde_json::{Value, json};
use tests::{AgentCommand, TestFleet, WAIT_TIMEOUT, run_ok, wait_for_output};
use tokio::time::timeout;

/// The start of a manifest whose `web` runs the image's command.
pub(crate) const WEB: &str =
    "version = 1\n[service.web]\nport = 8100\nprobe = { kind = 'http', path = '/healthz' }\n";
/// The start of a manifest whose `web` has no port.
pub(crate) const HEADLESS: &str = "version = 1\n[service.web]\n";

/// Runs a shell script on this machine, and returns its output.
pub(crate) fn sh(script: &str) -> Result<String> {
    let output = Command::new("sh").args(["-ec", script]).stdin(Stdio::null()).output()?;
    ensure!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

fn build_base() -> Result<Vec<u8>> {
    let service = Programs::find()?.service.display().to_string();
    let busybox = sh("command -v busybox")?;
    let stripped = tempfile::NamedTempFile::new()?;
    sh(&format!("strip -o {} {service}", stripped.path().display()))?;
    let mut layer =
        Layer::default().folder("bin", 0o755).file("bin/busybox", 0o755, fs::read(busybox.trim())?);
    for applet in sh("busybox --list")?.lines().filter(|applet| *applet != "busybox") {
        layer = layer.link(&format!("bin/{applet}"), "busybox");
    }
    let libraries =
        sh(&format!("ldd {service} {} | grep -o '/[^ :]*\\.so[^ ]*' | sort -u", busybox.trim()))?;
    for library in libraries.lines() {
        layer = layer.file(library, 0o755, fs::read(library)?);
    }
    let passwd = "root:x:0:0::/root:/bin/sh\napp:x:1000:1000::/home/app:/bin/sh\n";
    layer = layer.file("etc/passwd", 0o644, passwd).file(
        "etc/group",
        0o644,
        "app:x:1000:\nstaff:x:50:app\n",
    );
    Ok(layer.file("bin/demo-service", 0o755, fs::read(stripped.path())?).finish())
}

/// Builds an image with `name` in the file `/app/name`, and with `manifest`, unless empty, as its
/// `deployinator.toml`. `config` overrides keys of the image configuration.
pub(crate) fn image(name: &str, manifest: &str, config: &Value) -> Image {
    static BASE: OnceLock<Vec<u8>> = OnceLock::new();
    let base = BASE.get_or_init(|| build_base().expect("build the base layer")).clone();
    let mut top =
        Layer::default().file("app/name", 0o644, name).file("app/cache/seed", 0o644, "seed\n");
    if !manifest.is_empty() {
        top = top.file("app/deployinator.toml", 0o644, manifest);
    }
    let mut merged = json!({ "Cmd": ["demo-service"], "WorkingDir": "/app", "User": "app", "Env": ["PATH=/bin"] });
    config.as_object().into_iter().flatten().for_each(|(key, value)| merged[key] = value.clone());
    Image::new(merged, vec![base, top.finish()])
}

/// Writes the image as `docker save` does, and returns the file's path.
pub(crate) fn save(fixture: &TestFleet, image: &Image) -> Result<String> {
    let bytes = image.docker_archive();
    let path = fixture.dir().join(format!("image-{}.tar", ociimage::fake::sha256(&bytes)));
    fs::write(&path, bytes)?;
    Ok(path.display().to_string())
}

/// Pushes a new [`image`], and waits for its rollout.
pub(crate) async fn deploy(
    fixture: &TestFleet,
    name: &str,
    manifest: &str,
    config: &Value,
) -> Result<String> {
    run_ok(
        fixture,
        &[0],
        &format!("push {} --wait", save(fixture, &image(name, manifest, config))?),
    )
    .await
}

/// Replaces the port and probe of `web` on every host with `keys`.
pub(crate) fn configure(fixture: &TestFleet, keys: &str) -> Result<()> {
    fixture.fleet.agents.iter().try_for_each(|agent| {
        let daemon = AgentCommand::new(fixture.agent_program(), &agent.config);
        daemon.replace(&format!("port = {SERVICE_PORT}\n"), "")?;
        daemon.replace("probe = { kind = \"http\", path = \"/healthz\" }", keys)
    })
}

pub(crate) async fn start(mut fixture: TestFleet, keys: &str) -> Result<TestFleet> {
    configure(&fixture, keys)?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    wait_for_output(&fixture, "cluster show", &format!("level {}", model::fleet::SUPPORTED_LEVEL))
        .await?;
    fixture.set_policy("deadlines.healthy = '8s'").await?;
    Ok(fixture)
}

/// Builds a `deployinator run` command that runs a shell script for `service`.
pub(crate) fn shell(fixture: &TestFleet, service: &str, script: &str) -> tokio::process::Command {
    let mut command = tokio::process::Command::from(fixture.fleet.cli());
    command.args(["run", "--service", service, "--", "sh", "-c", script]);
    command.stdin(Stdio::null()).kill_on_drop(true);
    command
}

/// Runs a script in the image of `web`, and returns its output.
pub(crate) async fn run_in_image(fixture: &TestFleet, script: &str) -> Result<String> {
    let output = timeout(WAIT_TIMEOUT, shell(fixture, "web", script).output()).await??;
    ensure!(output.status.success(), "{script}: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

/// The pids of the container's init process and of the service's program, on the first host.
pub(crate) async fn pids(fixture: &mut TestFleet) -> Result<(u32, u32)> {
    let init = *fixture.pids().await?.values().next().context("missing process")?;
    let children = fs::read_to_string(format!("/proc/{init}/task/{init}/children"))?;
    Ok((init, children.split_whitespace().next_back().context("missing program")?.parse()?))
}

/// A folder to which every account can write.
pub(crate) fn world_writable_dir(fixture: &TestFleet, name: &str) -> Result<PathBuf> {
    let path = fixture.dir().join(name);
    fs::create_dir(&path)?;
    fs::set_permissions(&path, fs::Permissions::from_mode(0o777))?;
    Ok(path)
}

pub(crate) fn write_script(path: &Path, text: &str) -> Result<()> {
    fs::write(path, format!("#!/bin/sh\n{text}\n"))?;
    Ok(fs::set_permissions(path, fs::Permissions::from_mode(0o755))?)
}

/// The id of the release that `web` has completed.
pub(crate) async fn completed_release(fixture: &TestFleet) -> Result<String> {
    let status = fixture.fleet.status().await?;
    Ok(tests::web(&status).and_then(|web| web.completed.clone()).context("missing release")?.id)
}
