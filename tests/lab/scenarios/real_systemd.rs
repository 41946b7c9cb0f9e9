//! A host with a real systemd and the units of this repository, set up as the guide says. Its agent
//! is restarted, and the host reboots.

use std::{fs, path::Path, time::Instant};

use anyhow::{Context, Result, ensure};
use demo::programs::Programs;
use tests::copy_system_units;

use super::{run_ok, run_with_layout, wait_for_phase, wait_for_release, wait_until_in_service};
use crate::{
    fleet::{Lab, WEB, instance_id},
    layout::{Layout, SERVICE_PORT, ServiceConfig, instance_target_group},
    machine::MachineOptions,
    traffic::{Traffic, TrafficReport},
};

/// Distinctive limits that cannot be defaults. The memory limit needs cgroup v2.
const OPEN_FILES: u32 = 12_345;
const MEMORY_BYTES: u64 = 555 << 20;
/// The files with the limits of a v2 cgroup.
const LIMITS: [&str; 3] = ["memory.max", "pids.max", "cpu.weight"];

/// The process of the service on a host.
#[derive(Debug, PartialEq, Eq)]
struct Process {
    pid: i32,
    /// Its rlimits, its cgroups, and the limits of its v2 cgroup, if any.
    limits: String,
}

impl Process {
    fn find(lab: &Lab, host: usize) -> Result<Self> {
        let pids = lab.hosts[host].pids_of("demo-service --start-ms")?;
        ensure!(pids.len() == 1, "expected one service process, found {pids:?}");
        let pid = pids[0];
        let read = |file: &str| {
            let path = format!("/proc/{pid}/{file}");
            fs::read_to_string(&path).with_context(|| format!("read {path}"))
        };
        let cgroups = read("cgroup")?;
        let mut limits = format!("{}{cgroups}", read("limits")?);
        let cgroup = cgroups.lines().find_map(|line| line.strip_prefix("0::")).unwrap_or_default();
        for file in LIMITS {
            let value = fs::read_to_string(format!("/sys/fs/cgroup{cgroup}/{file}"));
            limits.push_str(&value.map(|value| format!("{file} {value}")).unwrap_or_default());
        }
        Ok(Self { pid, limits })
    }
}

/// Runs a command on a host, and requires success.
pub(super) fn run_on_host(lab: &Lab, host: usize, program: &str, arguments: &[&str]) -> Result<()> {
    let output = lab.hosts[host]
        .command(Path::new(program))?
        .args(arguments)
        .output()
        .context("run a command")?;
    let text = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "{program} {}: {}: {text}",
        arguments.join(" "),
        output.status
    );
    Ok(())
}

/// Sets one more host up, as docs/guide/manual-install.md says, and waits until it is in service.
async fn install(lab: &mut Lab) -> Result<usize> {
    let host = lab
        .launch(MachineOptions { systemd: Some(Programs::find()?), ..MachineOptions::default() })
        .await?;
    lab.hosts[host].power_on()?;
    copy_system_units(&lab.hosts[host].units())?;
    run_on_host(lab, host, "systemctl", &["daemon-reload"])?;
    run_on_host(lab, host, "systemctl", &["enable", "--now", "deployinatord"])?;
    wait_until_in_service(lab, host).await?;
    wait_for_release(lab, "release-1").await?;
    Ok(host)
}

/// The service's process during the drain. By then, the restarted agent has adopted it.
async fn process_during_drain(lab: &Lab, host: usize) -> Result<Process> {
    let draining_host = wait_for_phase(lab, &["draining"]).await?;
    ensure!(draining_host == host, "h{} drains", lab.hosts[draining_host].number);
    Process::find(lab, host)
}

#[tokio::test(flavor = "multi_thread")]
async fn service_survives_agent_restart_and_host_reboot() -> Result<()> {
    let extra_config =
        format!("limits = {{ open_files = {OPEN_FILES}, memory_bytes = {MEMORY_BYTES} }}\n");
    let services = vec![ServiceConfig {
        extra_config,
        ..ServiceConfig::balanced(WEB, SERVICE_PORT, instance_target_group())
    }];
    run_with_layout(Layout { hosts: 2, services, ..Layout::default() }, async |lab: &mut Lab| {
        let host = install(lab).await?;
        let name = instance_id(lab.hosts[host].number);
        let traffic = Traffic::start(lab).await?;
        let began = Instant::now();
        let before = Process::find(lab, host)?;
        ensure!(
            before.limits.contains(&OPEN_FILES.to_string()),
            "the limits were not applied: {before:?}"
        );
        run_on_host(lab, host, "systemctl", &["restart", "deployinatord"])?;
        // A planned reboot, with a drain first.
        let drain = ["hosts", "drain", &name, "--wait"];
        let ((), after) = tokio::try_join!(run_ok(lab, &drain), process_during_drain(lab, host))?;
        ensure!(
            after == before,
            "the restart of the agent changed the service: {before:?}, now {after:?}"
        );
        lab.hosts[host].reboot()?;
        run_ok(lab, &["hosts", "admit", &name, "--wait"]).await?;
        traffic.assert_no_outage(lab, "systemd", lab.hosts.len() - 1, began.elapsed()).await?;
        // The service also returns after a reboot without a drain.
        lab.hosts[host].reboot()?;
        wait_until_in_service(lab, host).await?;
        wait_for_release(lab, "release-1").await?;
        assert_default_kill_mode_fails_requests(lab, host).await
    })
    .await
}

/// Negative control: with the default `KillMode`, restarting the agent kills the service.
async fn assert_default_kill_mode_fails_requests(lab: &Lab, host: usize) -> Result<()> {
    let folder = lab.hosts[host].units().join("deployinatord.service.d");
    fs::create_dir_all(&folder).context("create a folder for settings")?;
    fs::write(folder.join("control.conf"), "[Service]\nKillMode=control-group\n")
        .context("change the unit")?;
    run_on_host(lab, host, "systemctl", &["daemon-reload"])?;
    let before = Process::find(lab, host)?;
    let traffic = Traffic::start(lab).await?;
    let began = Instant::now();
    run_on_host(lab, host, "systemctl", &["restart", "deployinatord"])?;
    lab.wait("another process of the service", async |lab: &Lab| {
        Ok(Process::find(lab, host)?.pid != before.pid)
    })
    .await?;
    let TrafficReport { via_fakeaws: by_fakeaws, via_haproxy: by_haproxy, .. } =
        traffic.stop(lab, "systemd, control", began.elapsed()).await?;
    let failed = by_fakeaws.failed + by_haproxy.failed;
    ensure!(failed > 0, "the service was ended without a drain, and no request failed");
    Ok(())
}
