//! Hosts whose first process is a real systemd. It runs in a container (`systemd-nspawn`) whose root is this machine's own, with a layer above
//! it that each boot begins anew. What stays is on the host's disk: units, configuration, state and Nix store.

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

use super::{FirstBoot, Machine, Power, children, foreign, inside};
use crate::net;

/// Longest wait until it is up, or down.
const PATIENCE: Duration = Duration::from_secs(60);
/// Pause between two looks at a host that comes up or goes down.
const LOOK: Duration = Duration::from_millis(50);
/// What `systemd-nspawn` ends with when the host is to boot again, by its manual.
const BOOTS_AGAIN: i32 = 133;
/// `cargo lab` removes the cgroups whose names begin with this: they outlive all namespaces.
const CGROUPS: &str = "LAB_CGROUPS";

/// What a systemd says that has started all that it starts at a boot. A unit of this machine that fails in a container is no matter of the lab's.
const UP: [&str; 2] = ["running", "degraded"];
/// The same of one that may still do so.
const UNDER_WAY: [&str; 3] = ["starting", "running", "degraded"];
/// Systemd divides the cgroup that it is started in, of each version that there is. What `systemd-nspawn` notes in `/run` ends with it.
const BOOT: &str = r#"set -e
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
    /// Where its administrator puts units.
    pub(crate) fn units(&self) -> PathBuf {
        self.disk.join("units")
    }

    /// Boots it anew, as its administrator does.
    ///
    /// # Errors
    /// It is off, does not go down, or does not come up again.
    pub(crate) fn reboot(&mut self) -> Result<()> {
        // Its answer may be lost with the host.
        self.command(Path::new("systemctl"))?.arg("reboot").output().context("reboot a host")?;
        let power = self.power.as_mut().with_context(|| format!("h{} is off", self.number))?;
        let ended =
            end_of(&mut power.outside).with_context(|| format!("h{} does not go down", self.number))?;
        self.power = None;
        ensure!(ended.code() == Some(BOOTS_AGAIN), "h{} went down for ever: {ended}", self.number);
        self.switch_on()
    }

    /// Boots systemd, which starts what is enabled.
    pub(super) fn boot_systemd(&self, programs: &Programs) -> Result<Power> {
        let root = self.disk.join("system");
        for folder in [&root, &self.units(), &self.disk.join("conf")] {
            fs::create_dir_all(folder).context("make a disk")?;
        }
        fs::write(self.disk.join("conf/lab.conf"), self.settings()).context("configure systemd")?;
        let log = File::options().create(true).append(true).open(self.log()).context("open a host's log")?;
        let mut outside = Command::new("unshare");
        cloud::without_own_account(&mut outside);
        outside.args(["--mount", "--propagation", "private", "bash", "-c", BOOT, "boot"]);
        if self.make.root.is_some() {
            // Since version 256, systemd refuses the first version of cgroups.
            outside.env("SYSTEMD_NSPAWN_UNIFIED_HIERARCHY", "1");
        }
        outside.arg(self.make.root.as_deref().unwrap_or(Path::new("/")));
        outside.arg(&root).arg(cgroup()?).args(self.container(&root, programs)?);
        outside.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let mut outside = outside.spawn().context("switch a host on")?;
        // Userdata may wait for something that the lab has not done yet, and the boot with it.
        let enough = if self.make.first_boot.is_some() { &UNDER_WAY[..] } else { &UP };
        match first_of(&mut outside, enough) {
            Ok(first) => Ok(Power { outside, first, agent: None }),
            Err(error) => {
                let _ = outside.kill();
                let _ = outside.wait();
                Err(error.context(format!("h{} does not come up: see {}", self.number, self.log().display())))
            }
        }
    }

    /// What `systemd-nspawn` is told. The agent's programs are where a user copies them to.
    fn container(&self, root: &Path, programs: &Programs) -> Result<Vec<String>> {
        let name = net::namespace(self.number);
        let lab = self.disk.parent().context("the lab's folder")?;
        let built = programs.agent.parent().context("the folder of the programs")?;
        let keeper = built.join("deployinatord-keeper");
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
        let mut words: Vec<String> = fixed.into_iter().map(str::to_owned).collect();
        words.push(format!("--directory={}", root.display()));
        words.push(format!("--machine={name}"));
        words.push(format!("--network-namespace-path=/run/netns/{name}"));
        let own = [
            ("nix", "/nix"),
            ("state", "/var/lib/deployinator"),
            ("etc", "/etc/deployinator"),
            ("units", "/etc/systemd/system"),
            ("conf", "/etc/systemd/system.conf.d"),
        ];
        let own = own.map(|(folder, place)| format!("--bind={}:{place}", self.disk.join(folder).display()));
        words.extend(own);
        if self.make.root.is_none() {
            words.extend(foreign::hidden()?);
        } else {
            // For ufw.
            words.push("--capability=CAP_NET_ADMIN".to_owned());
        }
        // Releases name the demo's service and the lab's files by their paths. Without what is mounted below: this host's root is.
        words.push(format!("--bind={lab}:{lab}:norbind", lab = lab.display()));
        words.push(format!("--bind-ro={}", built.display()));
        if let Some(first) = &self.make.first_boot {
            words.extend(first.prepare(&self.disk)?);
        } else if self.make.bare {
            let local = self.disk.join("local");
            fs::create_dir_all(local.join("bin")).context("make a disk")?;
            words.push(format!("--bind={}:/usr/local", local.display()));
        } else {
            for program in [&programs.agent, &keeper, &programs.cli] {
                let file = program.file_name().context("a program")?.display();
                words.push(format!("--bind-ro={}:/usr/local/bin/{file}", program.display()));
            }
        }
        words.push(FirstBoot::cloud_init(self.make.first_boot.as_ref()));
        // So that the lab shows what the agent logged.
        words.push("systemd.journald.forward_to_console=1".to_owned());
        Ok(words)
    }

    /// All units get the environment that the lab gives to agents, and so the units themselves stay as they are.
    fn settings(&self) -> String {
        let named = self.make.environment.iter().map(|(name, value)| format!("{name}={value}"));
        // Systemd reads quotes and escapes as Rust writes them.
        let quoted: Vec<String> = named.map(|variable| format!("{variable:?}")).collect();
        format!("[Manager]\nDefaultEnvironment={}\n", quoted.join(" "))
    }
}

/// The name of a cgroup that nobody else has.
pub(crate) fn cgroup() -> Result<String> {
    let run = env::var(CGROUPS).with_context(|| {
        format!("a host with systemd needs a cgroup that is removed later: run it by `cargo lab`, which sets {CGROUPS}")
    })?;
    let unique = fs::read_to_string("/proc/sys/kernel/random/uuid").context("draw a name")?;
    Ok(format!("{run}-{}", unique.trim()))
}

/// The host's systemd, once it says one of these of itself.
fn first_of(outside: &mut Child, enough: &[&str]) -> Result<i32> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        if let Some(status) = outside.try_wait().context("look at systemd-nspawn")? {
            bail!("systemd-nspawn ended: {status}");
        }
        if let Some(first) = children(outside.id())?.into_iter().find(|child| says(*child, enough)) {
            return Ok(first);
        }
        ensure!(Instant::now() < deadline, "its units are not started after {} s", PATIENCE.as_secs());
        thread::sleep(LOOK);
    }
}

/// Whether this is a systemd that says one of these of itself.
fn says(first: i32, enough: &[&str]) -> bool {
    let said = inside(first).args(["systemctl", "is-system-running"]).output();
    said.is_ok_and(|said| enough.iter().any(|word| word.as_bytes() == said.stdout.trim_ascii()))
}

fn end_of(outside: &mut Child) -> Result<ExitStatus> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        if let Some(status) = outside.try_wait().context("look at systemd-nspawn")? {
            return Ok(status);
        }
        ensure!(Instant::now() < deadline, "it still runs after {} s", PATIENCE.as_secs());
        thread::sleep(LOOK);
    }
}
