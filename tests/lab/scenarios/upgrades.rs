//! Upgrades the package on one host at a time, with the commands from the guide.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Instant,
};

use anyhow::{Context, Result, ensure};

use super::{real_systemd::run_on_host, run_ok, userdata::package, wait_for_release};
use crate::{
    fleet::{AGENT_PORT, Lab},
    traffic::Traffic,
};

const GUIDE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/guide/upgrade.md");
/// The prefixes of the guide's commands for a tarball upgrade.
const STEPS: [&str; 2] = ["tar -xzf deployinator-", "systemctl daemon-reload && systemctl restart"];
const AGENT: &str = "deployinatord";
const KEEPER: &str = "deployinatord-keeper";

/// The guide's text from `prefix` to the end of that line.
fn guide_command(prefix: &str) -> Result<String> {
    let text = fs::read_to_string(GUIDE).context("read the guide")?;
    let found = text.lines().find_map(|line| line.find(prefix).map(|at| line[at..].to_owned()));
    found.with_context(|| format!("{GUIDE} does not contain: {prefix}"))
}

/// The only process of this program on a host, and a path to its executable that works after the
/// file is replaced.
fn find_process(lab: &Lab, host: usize, program: &str) -> Result<(i32, PathBuf)> {
    let has_name = |pid: &i32| {
        let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        // The kernel truncates names to 15 bytes.
        name.trim() == &program[..program.len().min(15)]
    };
    let pids: Vec<i32> = lab.hosts[host].pids_of(program)?.into_iter().filter(has_name).collect();
    ensure!(pids.len() == 1, "{program} has the processes {pids:?} on h{}", lab.hosts[host].number);
    Ok((pids[0], format!("/proc/{}/exe", pids[0]).into()))
}

fn same_contents(one: &Path, other: &Path) -> Result<bool> {
    let read = |path: &Path| fs::read(path).with_context(|| format!("read {}", path.display()));
    Ok(read(one)? == read(other)?)
}

/// The process of the service on a host.
fn service_pids(lab: &Lab, host: usize) -> Result<Vec<i32>> {
    let pids = lab.hosts[host].pids_of("demo-service --start-ms")?;
    ensure!(pids.len() == 1, "expected one service process, found {pids:?}");
    Ok(pids)
}

/// Upgrades all running hosts under load, and then restarts the service so that the new keepers
/// take over.
pub(super) async fn upgrade_hosts(lab: &Lab) -> Result<()> {
    let version = "0.1.1";
    let folder = lab.dir().join("upgrade");
    fs::create_dir_all(&folder).context("create a folder")?;
    let archive = package(lab, version)?;
    fs::write(folder.join(format!("deployinator-{version}-x86_64.tar.gz")), archive)
        .context("copy a package")?;
    let new = lab.dir().join(format!("package-{version}/bin"));
    let steps = STEPS.into_iter().map(guide_command).collect::<Result<Vec<_>>>()?.join("\n");
    let script = format!("set -e\ncd {}\n{steps}", folder.display());

    let hosts: Vec<usize> = (0..lab.hosts.len()).filter(|host| lab.hosts[*host].is_on()).collect();
    let traffic = Traffic::start(lab).await?;
    let began = Instant::now();
    for host in hosts.iter().copied() {
        let (agent, program) = find_process(lab, host, AGENT)?;
        let before = service_pids(lab, host)?;
        ensure!(!same_contents(&program, &new.join(AGENT))?, "the packages do not differ");
        run_on_host(lab, host, "sh", &["-c", &script])?;
        let address = format!("{}:{AGENT_PORT}", lab.hosts[host].address);
        lab.wait(&format!("the agent at {address}"), async |lab: &Lab| {
            Ok(lab.run_cli(&["--agent", &address, "status"]).await?.status.success())
        })
        .await?;
        let (next, program) = find_process(lab, host, AGENT)?;
        ensure!(
            next != agent && same_contents(&program, &new.join(AGENT))?,
            "the agent at {address} is the old one"
        );
        ensure!(
            service_pids(lab, host)? == before,
            "the upgrade at {address} changed the service's process"
        );
    }
    // The old keepers run until the service restarts.
    run_ok(lab, &["restart", "--service", "web", "--wait"]).await?;
    for host in hosts.iter().copied() {
        let (_, program) = find_process(lab, host, KEEPER)?;
        ensure!(
            same_contents(&program, &new.join(KEEPER))?,
            "h{} has its old keeper",
            lab.hosts[host].number
        );
    }
    wait_for_release(lab, "").await?;
    traffic.assert_no_outage(lab, "upgrade of the package", hosts.len() - 1, began.elapsed()).await
}
