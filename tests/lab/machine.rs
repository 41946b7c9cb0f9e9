//! A lab host, with its own network, PID, mount and UTS namespaces. Its disk survives a power cut.

mod first_boot;
mod foreign;
mod systemd;

use std::{
    fs::{self, File},
    io::{BufRead as _, BufReader},
    net::Ipv4Addr,
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use anyhow::{Context, Result, bail, ensure};
use demo::{cloud, programs::Programs};
use rustix::process::{Pid, Signal, kill_process};

pub(crate) use self::{
    first_boot::{FirstBoot, UserdataRunner},
    systemd::cgroup,
};
use crate::net::{self, Net};

/// A minimal init, which only reaps orphans.
const INIT: &str = "trap : TERM; echo up; while :; do sleep 3600 & wait $!; done";

#[derive(Debug, Clone, Default)]
pub(crate) struct MachineOptions {
    /// The environment of the host's agent.
    pub(crate) environment: Vec<(String, String)>,
    /// A size limit for the host's Nix store.
    pub(crate) store_bytes: Option<u64>,
    /// Boots a real systemd, which runs the agent from these programs. Otherwise the lab runs the
    /// agent.
    pub(crate) systemd: Option<Programs>,
    /// With a real systemd: the host installs itself from userdata.
    pub(crate) first_boot: Option<FirstBoot>,
    /// With a real systemd: none of our programs is installed.
    pub(crate) bare: bool,
    /// With a real systemd: the host's root file system. By default it is that of the machine that
    /// runs the lab.
    pub(crate) root: Option<PathBuf>,
    /// Whether its instance also has a public address.
    pub(crate) has_public_address: bool,
}

/// A host. Dropping it cuts its power.
#[derive(Debug)]
pub(crate) struct Machine {
    /// The host's number, which determines its name and address.
    pub(crate) number: u8,
    /// The host's address in the lab's network.
    pub(crate) address: Ipv4Addr,
    /// The directory that serves as the host's disk.
    pub(crate) disk: PathBuf,
    options: MachineOptions,
    running: Option<Running>,
}

#[derive(Debug)]
struct Running {
    /// The `unshare` process. Killing it kills everything on the host.
    launcher: Child,
    /// The host's init process.
    init_pid: i32,
    /// `nsenter`, which waits for the agent.
    agent: Option<Child>,
}

impl Machine {
    /// Creates a powered-off host with an empty disk under `dir`.
    pub(crate) fn new(net: &Net, number: u8, dir: &Path, options: MachineOptions) -> Result<Self> {
        let disk = dir.join(net::namespace(number));
        for folder in ["nix/store", "state", "etc", "root"] {
            fs::create_dir_all(disk.join(folder)).context("create a disk")?;
        }
        let address = net.add_host(number)?;
        Ok(Self { number, address, disk, options, running: None })
    }

    /// The socket of its agent.
    pub(crate) fn socket(&self) -> PathBuf {
        self.disk.join("state/agent.sock")
    }

    /// Writes its configuration.
    pub(crate) fn configure(&self, text: &str) -> Result<()> {
        fs::write(self.disk.join("etc/deployinator.toml"), text).context("write a configuration")
    }

    /// Switches the host on. The agent does not run yet, unless the host has a systemd that starts
    /// it.
    pub(crate) fn power_on(&mut self) -> Result<()> {
        ensure!(self.running.is_none(), "h{} is on already", self.number);
        self.running = Some(match &self.options.systemd {
            Some(programs) => self.boot_systemd(programs)?,
            None => self.boot()?,
        });
        Ok(())
    }

    fn boot(&self) -> Result<Running> {
        let name = net::namespace(self.number);
        let disk = self.disk.display().to_string();
        let store = match self.options.store_bytes {
            Some(bytes) => {
                format!("mount -t tmpfs -o size={bytes} tmpfs /nix; mkdir -p /nix/store")
            }
            None => format!("mount --bind {disk}/nix /nix"),
        };
        let boot = new_boot_id(&disk);
        let script = format!(
            "set -e; hostname {name}; mkdir -p /nix /var/lib/deployinator /etc/deployinator; {store}; \
             mount --bind {disk}/state /var/lib/deployinator; mount --bind {disk}/etc /etc/deployinator; \
             {boot}; set +e; {INIT}"
        );
        let mut launcher = Command::new("ip");
        cloud::clear_aws_env(&mut launcher);
        let mut launcher = launcher
            .args([
                "netns", "exec", &name, "unshare", "--mount", "--uts", "--ipc", "--pid", "--fork",
            ])
            .args([
                "--kill-child",
                "--mount-proc",
                "--propagation",
                "private",
                "bash",
                "-c",
                &script,
            ])
            .env("HOME", self.disk.join("root"))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .context("switch a host on")?;
        let stdout = launcher.stdout.take().context("capture stdout")?;
        let mut line = String::new();
        BufReader::new(stdout).read_line(&mut line).context("wait for a host")?;
        if line.trim() != "up" {
            let _ = launcher.kill();
            bail!("h{} failed to start: {line}", self.number);
        }
        let init_pid = only_child(launcher.id())?;
        Ok(Running { launcher, init_pid, agent: None })
    }

    /// Whether the host has power.
    pub(crate) fn is_on(&self) -> bool {
        self.running.is_some()
    }

    /// Kills all of the host's processes at once.
    pub(crate) fn power_off(&mut self) {
        let pids = self.pids_of("").unwrap_or_default();
        let Some(mut running) = self.running.take() else { return };
        let _ = kill(running.init_pid, Signal::KILL);
        // The kernel kills the others only once init has exited, which can take a second on a busy
        // machine.
        for pid in pids {
            let _ = kill(pid, Signal::KILL);
        }
        let _ = running.launcher.kill();
        let _ = running.launcher.wait();
        if let Some(mut agent) = running.agent.take() {
            let _ = agent.kill();
            let _ = agent.wait();
        }
    }

    /// A command that runs on the host.
    pub(crate) fn command(&self, program: &Path) -> Result<Command> {
        let running = self.running.as_ref().with_context(|| format!("h{} is off", self.number))?;
        let mut command = nsenter(running.init_pid);
        command.arg(program).env("HOME", self.disk.join("root"));
        command.envs(self.options.environment.iter().cloned());
        Ok(command)
    }

    /// Starts its agent.
    pub(crate) fn start_agent(&mut self, program: &Path) -> Result<()> {
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.log())
            .context("open the agent's log")?;
        let mut command = self.command(program)?;
        command.args(["run"]).stdout(log.try_clone()?).stderr(log).process_group(0);
        let running = self.running.as_mut().context("the host is off")?;
        ensure!(running.agent.is_none(), "the agent of h{} is already running", self.number);
        running.agent = Some(command.spawn().context("start an agent")?);
        Ok(())
    }

    /// Sends a signal to its agent.
    pub(crate) fn signal_agent(&self, signal: Signal) -> Result<()> {
        let agent = self.running.as_ref().and_then(|running| running.agent.as_ref());
        let agent =
            agent.with_context(|| format!("the agent of h{} is not running", self.number))?;
        kill(only_child(agent.id())?, signal)
    }

    /// Whether its agent has exited.
    pub(crate) fn agent_has_exited(&mut self) -> Result<bool> {
        let running = self.running.as_mut().with_context(|| format!("h{} is off", self.number))?;
        let agent = running.agent.as_mut().context("the agent is not running")?;
        let ended = agent.try_wait().context("poll the agent")?.is_some();
        if ended {
            running.agent = None;
        }
        Ok(ended)
    }

    /// Kills the host's agent. The services keep running.
    pub(crate) fn kill_agent(&mut self) -> Result<()> {
        self.signal_agent(Signal::KILL)?;
        let agent = self.running.as_mut().and_then(|running| running.agent.take());
        agent.context("the agent is not running")?.wait().context("wait for the agent")?;
        Ok(())
    }

    /// Suspends or resumes all of the host's processes, as a hypervisor can.
    pub(crate) fn set_suspended(&self, suspended: bool) -> Result<()> {
        let running = self.running.as_ref().with_context(|| format!("h{} is off", self.number))?;
        let host_namespace = namespace_of(running.init_pid)?;
        let signal = if suspended { Signal::STOP } else { Signal::CONT };
        for pid in processes()? {
            // The process may already have exited.
            if namespace_of(pid).is_ok_and(|namespace| namespace == host_namespace) {
                let _ = kill(pid, signal);
            }
        }
        Ok(())
    }

    /// The host's processes whose command line contains `pattern`.
    pub(crate) fn pids_of(&self, pattern: &str) -> Result<Vec<i32>> {
        let running = self.running.as_ref().with_context(|| format!("h{} is off", self.number))?;
        let host_namespace = namespace_of(running.init_pid)?;
        let matches = |pid: &i32| {
            let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            String::from_utf8_lossy(&line).replace('\0', " ").contains(pattern)
        };
        Ok(processes()?
            .into_iter()
            .filter(|pid| namespace_of(*pid).is_ok_and(|namespace| namespace == host_namespace))
            .filter(matches)
            .collect())
    }

    /// The path of its agent's log.
    pub(crate) fn log(&self) -> PathBuf {
        self.disk.join("agent.log")
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.power_off();
    }
}

/// A shell command that sets a new boot id.
fn new_boot_id(disk: &str) -> String {
    format!(
        "cat /proc/sys/kernel/random/uuid > {disk}/boot_id; mount --bind {disk}/boot_id /proc/sys/kernel/random/boot_id"
    )
}

/// Sends a signal to a process of this lab.
pub(crate) fn kill(pid: i32, signal: Signal) -> Result<()> {
    let pid = Pid::from_raw(pid).context("invalid pid")?;
    kill_process(pid, signal).context("send a signal")
}

/// A command prefix that enters the namespaces of the process `init_pid`.
fn nsenter(init_pid: i32) -> Command {
    let mut command = Command::new("nsenter");
    cloud::clear_aws_env(&mut command);
    command.args([
        "-t",
        &init_pid.to_string(),
        "--mount",
        "--uts",
        "--ipc",
        "--net",
        "--pid",
        "--",
    ]);
    command.stdin(Stdio::null());
    command
}

fn only_child(parent: u32) -> Result<i32> {
    children(parent)?.first().copied().with_context(|| format!("process {parent} has no child"))
}

pub(crate) fn children(parent: u32) -> Result<Vec<i32>> {
    let path = format!("/proc/{parent}/task/{parent}/children");
    let children = fs::read_to_string(&path).with_context(|| format!("read {path}"))?;
    children.split_whitespace().map(|pid| pid.parse().context("parse a pid")).collect()
}

fn namespace_of(pid: i32) -> Result<PathBuf> {
    fs::read_link(format!("/proc/{pid}/ns/pid")).context("read a process's namespace")
}

fn processes() -> Result<Vec<i32>> {
    let all = fs::read_dir("/proc").context("list processes")?;
    Ok(all.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok()).collect())
}
