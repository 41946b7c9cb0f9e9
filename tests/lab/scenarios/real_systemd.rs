//! A host with a real systemd and the units of this repository, set up as the guide says. Its agent is restarted, and the host reboots.

use std::{fs, path::Path, time::Instant};

use anyhow::{Context, Result, ensure};
use demo::programs::Programs;
use tests::copy_system_units;

use super::{completed, in_service, play_in, some_host_that, told};
use crate::{
    fleet::{Lab, WEB, instance},
    layout::{Declared, Layout, SERVICE, instances},
    machine::Make,
    traffic::{Seen, Traffic},
};

/// Limits that nobody has by chance. The second needs cgroups of version 2.
const OPEN_FILES: u32 = 12_345;
const MEMORY_BYTES: u64 = 555 << 20;
/// What a cgroup of version 2 holds its processes to.
const LIMITS: [&str; 3] = ["memory.max", "pids.max", "cpu.weight"];

/// The process of the service on a host.
#[derive(Debug, PartialEq, Eq)]
struct Process {
    pid: i32,
    /// Its own limits, its cgroups, and the limits of that of version 2, where it has one.
    limits: String,
}

impl Process {
    fn of(lab: &Lab, host: usize) -> Result<Self> {
        let pids = lab.hosts[host].pids_of("demo-service --start-ms")?;
        ensure!(pids.len() == 1, "the service has the processes {pids:?}, and not one");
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

/// Types a command on a host.
pub(super) fn typed(lab: &Lab, host: usize, program: &str, words: &[&str]) -> Result<()> {
    let said = lab.hosts[host].command(Path::new(program))?.args(words).output().context("run a command")?;
    let text = String::from_utf8_lossy(&said.stderr);
    ensure!(said.status.success(), "{program} {}: {}: {text}", words.join(" "), said.status);
    Ok(())
}

/// Sets one more host up, as docs/guide/manual-install.md says, and waits until it is in service.
async fn install(lab: &mut Lab) -> Result<usize> {
    let host = lab.launch(Make { systemd: Some(Programs::find()?), ..Make::default() }).await?;
    lab.hosts[host].switch_on()?;
    copy_system_units(&lab.hosts[host].units())?;
    typed(lab, host, "systemctl", &["daemon-reload"])?;
    typed(lab, host, "systemctl", &["enable", "--now", "deployinatord"])?;
    in_service(lab, host).await?;
    completed(lab, "release-1").await?;
    Ok(host)
}

/// The service's process while the host drains. Who drains it has it in hand.
async fn draining(lab: &Lab, host: usize) -> Result<Process> {
    let found = some_host_that(lab, &["draining"]).await?;
    ensure!(found == host, "h{} drains", lab.hosts[found].number);
    Process::of(lab, host)
}

#[tokio::test(flavor = "multi_thread")]
async fn s09_a_real_systemd_restarts_the_agent_and_reboots_the_host_and_the_service_is_there() -> Result<()> {
    let more = format!("limits = {{ open_files = {OPEN_FILES}, memory_bytes = {MEMORY_BYTES} }}\n");
    let services = vec![Declared { more, ..Declared::behind(WEB, SERVICE, instances()) }];
    play_in(Layout { hosts: 2, services, ..Layout::default() }, async |lab: &mut Lab| {
        let host = install(lab).await?;
        let name = instance(lab.hosts[host].number);
        let traffic = Traffic::start(lab).await?;
        let began = Instant::now();
        let before = Process::of(lab, host)?;
        ensure!(before.limits.contains(&OPEN_FILES.to_string()), "its limits are not kept: {before:?}");
        typed(lab, host, "systemctl", &["restart", "deployinatord"])?;
        // Who reboots a host on purpose drains it before.
        let drain = ["hosts", "drain", &name, "--wait"];
        let ((), after) = tokio::try_join!(told(lab, &drain), draining(lab, host))?;
        ensure!(after == before, "the restart of the agent changed the service: {before:?}, now {after:?}");
        lab.hosts[host].reboot()?;
        told(lab, &["hosts", "admit", &name, "--wait"]).await?;
        traffic.end(lab, "systemd", lab.hosts.len() - 1, began.elapsed()).await?;
        // Who does not gets the service back all the same.
        lab.hosts[host].reboot()?;
        in_service(lab, host).await?;
        completed(lab, "release-1").await?;
        a_unit_that_is_stopped_as_others_shows_in_failed_requests(lab, host).await
    })
    .await
}

/// The control: without what is special about the agent's unit, its restart ends the service.
async fn a_unit_that_is_stopped_as_others_shows_in_failed_requests(lab: &Lab, host: usize) -> Result<()> {
    let folder = lab.hosts[host].units().join("deployinatord.service.d");
    fs::create_dir_all(&folder).context("make a folder for settings")?;
    fs::write(folder.join("control.conf"), "[Service]\nKillMode=control-group\n")
        .context("change the unit")?;
    typed(lab, host, "systemctl", &["daemon-reload"])?;
    let before = Process::of(lab, host)?;
    let traffic = Traffic::start(lab).await?;
    let began = Instant::now();
    typed(lab, host, "systemctl", &["restart", "deployinatord"])?;
    lab.wait("another process of the service", async |lab: &Lab| {
        Ok(Process::of(lab, host)?.pid != before.pid)
    })
    .await?;
    let Seen { by_plane, by_haproxy, .. } = traffic.seen(lab, "systemd, control", began.elapsed()).await?;
    let failed = by_plane.failed + by_haproxy.failed;
    ensure!(failed > 0, "the service was ended without a drain, and no request failed");
    Ok(())
}
