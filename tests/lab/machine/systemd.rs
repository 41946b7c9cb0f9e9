//! Hosts that boot a real systemd under `systemd-nspawn`. Their root is this machine's, with an
//! overlay that each boot discards. Units, configuration, state and the Nix store persist on the
//! host's disk.

use std::{
    env, fs,
    fs::File,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use demo::{cloud, programs::Programs};

use super::{FirstBoot, Machine, Running, children, foreign, nsenter};
use crate::net;

/// The timeout of a boot or a shutdown.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The documented exit code of `systemd-nspawn` for a reboot.
const REBOOT_EXIT_CODE: i32 = 133;
/// The variable with the prefix for cgroup names. `cargo lab` removes these cgroups, which outlive
/// all namespaces.
const CGROUP_PREFIX_VAR: &str = "LAB_CGROUPS";

/// The states of systemd after a finished boot. Units of this machine may fail in a container,
/// which is harmless.
const BOOTED_STATES: [&str; 2] = ["running", "degraded"];
/// The states during or after a boot.
const STARTED_STATES: [&str; 3] = ["starting", "running", "degraded"];
/// Gives systemd its own cgroup to subdivide in each hierarchy, and `systemd-nspawn` a temporary
/// `/run/systemd`.
const BOOT_SCRIPT: &str = r#"set -e
base=$1 root=$2 cgroup=$3
shift 3
for tree in /sys/fs/cgroup /sys/fs/cgroup/systemd /sys/fs/cgroup/unified; do
    [ -e $tree/cgroup.procs ] || continue
    mkdir $tree/$cgroup
    echo $$ > $tree/$cgroup/cgroup.procs
done
mkdir -p /run/systemd
mount -t tmpfs tmpfs /run/systemd
mount --bind "$base" "$root"
exec systemd-nspawn "$@"
"#;

impl Machine {
    /// The host's `/etc/systemd/system`.
    pub(crate) fn units(&self) -> PathBuf {
        self.disk.join("units")
    }

    /// Reboots with `systemctl reboot`, and waits until the host is up again.
    pub(crate) fn reboot(&mut self) -> Result<()> {
        // Ignore the exit status, because the shutdown may kill the command.
        self.command(Path::new("systemctl"))?.arg("reboot").output().context("reboot a host")?;
        self.finish_reboot()
    }

    /// Whether the host has power, but has shut itself down.
    pub(crate) fn has_shut_down(&mut self) -> Result<bool> {
        let Some(running) = &mut self.running else { return Ok(false) };
        Ok(running.launcher.try_wait().context("poll systemd-nspawn")?.is_some())
    }

    /// Waits for the shutdown of a rebooting host, and boots it.
    pub(crate) fn finish_reboot(&mut self) -> Result<()> {
        let running = self.running.as_mut().with_context(|| format!("h{} is off", self.number))?;
        let status = wait_for_exit(&mut running.launcher)
            .with_context(|| format!("h{} failed to shut down", self.number))?;
        self.running = None;
        ensure!(
            status.code() == Some(REBOOT_EXIT_CODE),
            "h{} halted instead of rebooting: {status}",
            self.number
        );
        self.power_on()
    }

    /// Boots systemd, which starts what is enabled.
    pub(super) fn boot_systemd(&self, programs: &Programs) -> Result<Running> {
        let root = self.disk.join("system");
        for folder in [&root, &self.units(), &self.disk.join("conf")] {
            fs::create_dir_all(folder).context("create a disk")?;
        }
        fs::write(self.disk.join("conf/lab.conf"), self.manager_config())
            .context("configure systemd")?;
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.log())
            .context("open a host's log")?;
        let mut launcher = Command::new("unshare");
        cloud::clear_aws_env(&mut launcher);
        launcher.args(["--mount", "--propagation", "private", "bash", "-c", BOOT_SCRIPT, "boot"]);
        if self.options.root.is_some() {
            // Since version 256, systemd refuses to boot with cgroup v1.
            launcher.env("SYSTEMD_NSPAWN_UNIFIED_HIERARCHY", "1");
        }
        launcher.arg(self.options.root.as_deref().unwrap_or(Path::new("/")));
        launcher.arg(&root).arg(cgroup()?).args(self.nspawn_args(&root, programs)?);
        launcher.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let mut launcher = launcher.spawn().context("switch a host on")?;
        // The boot finishes only after the userdata has run, and the userdata may wait for a later
        // step of the scenario. So for such a host, wait only until systemd has started.
        let states =
            if self.options.first_boot.is_some() { &STARTED_STATES[..] } else { &BOOTED_STATES };
        match wait_for_boot(&mut launcher, states) {
            Ok(init_pid) => Ok(Running { launcher, init_pid, agent: None }),
            Err(error) => {
                let _ = launcher.kill();
                let _ = launcher.wait();
                Err(error.context(format!(
                    "h{} failed to start: see {}",
                    self.number,
                    self.log().display()
                )))
            }
        }
    }

    /// The arguments of `systemd-nspawn`. Our programs appear where a user would install them.
    fn nspawn_args(&self, root: &Path, programs: &Programs) -> Result<Vec<String>> {
        let name = net::namespace(self.number);
        let lab = self.disk.parent().context("missing lab directory")?;
        let bin_dir = programs.agent.parent().context("missing binary directory")?;
        let keeper = bin_dir.join("deployinatord-keeper");
        let fixed = [
            "--quiet",
            "--boot",
            "--volatile=overlay",
            "--register=no",
            "--keep-unit",
            "--console=read-only",
            "--resolv-conf=off",
            "--timezone=off",
            "--link-journal=no",
            "--bind-ro=/dev/null:/etc/fstab",
        ];
        let mut arguments: Vec<String> = fixed.into_iter().map(str::to_owned).collect();
        arguments.push(format!("--directory={}", root.display()));
        arguments.push(format!("--machine={name}"));
        arguments.push(format!("--network-namespace-path=/run/netns/{name}"));
        let mounts = [
            ("nix", "/nix"),
            ("state", "/var/lib/deployinator"),
            ("etc", "/etc/deployinator"),
            ("units", "/etc/systemd/system"),
            ("conf", "/etc/systemd/system.conf.d"),
        ];
        let mounts = mounts.map(|(folder, target)| {
            format!("--bind={}:{target}", self.disk.join(folder).display())
        });
        arguments.extend(mounts);
        if self.options.root.is_none() {
            arguments.extend(foreign::mask_args()?);
        } else {
            // For ufw.
            arguments.push("--capability=CAP_NET_ADMIN".to_owned());
        }
        // Releases refer to the demo service and the lab's files by path, so mount both at the same
        // paths. `norbind` leaves out the host's own root file system, which is mounted
        // inside the lab's directory.
        arguments.push(format!("--bind={lab}:{lab}:norbind", lab = lab.display()));
        arguments.push(format!("--bind-ro={}", bin_dir.display()));
        if let Some(first_boot) = &self.options.first_boot {
            arguments.extend(first_boot.prepare(&self.disk)?);
        } else if self.options.bare {
            let local = self.disk.join("local");
            fs::create_dir_all(local.join("bin")).context("create a disk")?;
            arguments.push(format!("--bind={}:/usr/local", local.display()));
        } else {
            for program in [&programs.agent, &keeper, &programs.cli] {
                let file = program.file_name().context("missing program name")?.display();
                arguments.push(format!("--bind-ro={}:/usr/local/bin/{file}", program.display()));
            }
        }
        arguments.push(FirstBoot::cloud_init_arg(self.options.first_boot.as_ref()));
        // So that the lab shows what the agent logged.
        arguments.push("systemd.journald.forward_to_console=1".to_owned());
        Ok(arguments)
    }

    /// Sets the agent's environment as systemd's default, so that the unit files need no changes.
    fn manager_config(&self) -> String {
        let variables =
            self.options.environment.iter().map(|(name, value)| format!("{name}={value}"));
        // `Debug` formatting produces quotes and escapes that systemd understands.
        let quoted: Vec<String> = variables.map(|variable| format!("{variable:?}")).collect();
        format!("[Manager]\nDefaultEnvironment={}\n", quoted.join(" "))
    }
}

/// A unique cgroup name.
pub(crate) fn cgroup() -> Result<String> {
    let prefix = env::var(CGROUP_PREFIX_VAR).with_context(|| {
        format!("a host with systemd needs a cgroup that is removed later: run it with `cargo lab`, which sets {CGROUP_PREFIX_VAR}")
    })?;
    let unique = fs::read_to_string("/proc/sys/kernel/random/uuid").context("generate a name")?;
    Ok(format!("{prefix}-{}", unique.trim()))
}

/// Waits until the host's systemd is in one of these states, and returns its pid.
fn wait_for_boot(launcher: &mut Child, states: &[&str]) -> Result<i32> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        if let Some(status) = launcher.try_wait().context("poll systemd-nspawn")? {
            bail!("systemd-nspawn exited: {status}");
        }
        if let Some(init_pid) =
            children(launcher.id())?.into_iter().find(|child| is_in_state(*child, states))
        {
            return Ok(init_pid);
        }
        ensure!(
            Instant::now() < deadline,
            "its units are not started after {} s",
            WAIT_TIMEOUT.as_secs()
        );
        thread::sleep(POLL_INTERVAL);
    }
}

/// Whether the process is a systemd in one of these states.
fn is_in_state(init_pid: i32, states: &[&str]) -> bool {
    let output = nsenter(init_pid).args(["systemctl", "is-system-running"]).output();
    output.is_ok_and(|output| {
        states.iter().any(|state| state.as_bytes() == output.stdout.trim_ascii())
    })
}

fn wait_for_exit(launcher: &mut Child) -> Result<ExitStatus> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        if let Some(status) = launcher.try_wait().context("poll systemd-nspawn")? {
            return Ok(status);
        }
        ensure!(Instant::now() < deadline, "it still runs after {} s", WAIT_TIMEOUT.as_secs());
        thread::sleep(POLL_INTERVAL);
    }
}
