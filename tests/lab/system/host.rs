//! A lab host: a container that can reboot itself.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use model::system::trial::Trial;
use rustix::process::Signal;

use super::{FILES, SHARED, TMPFS};
use crate::{
    machine::{cgroup, children, kill},
    net::{self, Net},
};

const PATH: &str = "/usr/local/bin:/usr/sbin:/usr/bin";

pub(crate) struct Host {
    pub(crate) name: String,
    /// The root of the host's disk. Absolute links under it resolve only inside the host.
    pub(super) root: PathBuf,
    programs: PathBuf,
    firmware: Option<Child>,
}

impl Host {
    pub(super) fn new(net: &Net, number: u8, disk_dir: &Path, programs: &Path) -> Result<Self> {
        let name = net::namespace(number);
        let address = net.add_host(number)?.to_string();
        let dir = format!("{TMPFS}/{name}");
        let disk_dir = disk_dir.join(&name).display().to_string();
        net::run(&[&format!("{FILES}/create-disk"), &dir, &disk_dir, &address])?;
        let root = Path::new(&dir).join("root");
        fs::copy(format!("{FILES}/boot-loader"), root.join("boot-loader"))?;
        Ok(Self { name, root, programs: programs.to_owned(), firmware: None })
    }

    /// Does the work of `nixos-install`.
    pub(super) fn install(&self, system: &str) -> Result<()> {
        fs::write(self.root.join("etc/NIXOS"), "")?;
        let root = self.root.display();
        let script = format!(
            "export HOME=/root NIX_CONFIG='build-users-group ='
             nix-store --export $(nix-store --query --requisites {system}) | nix-store --store {root} --import
             mount --rbind /dev {root}/dev
             mount -t proc proc {root}/proc
             chroot {root} nix-env --profile /nix/var/nix/profiles/system --set {system}
             chroot {root} {system}/install-boot-loader"
        );
        net::run(&["unshare", "--mount", "sh", "-ec", &script]).map(drop)
    }

    /// Returns before the host is up.
    pub(crate) fn power_on(&mut self) -> Result<()> {
        ensure!(self.firmware.is_none(), "{} is already on", self.name);
        let log = File::options().create(true).append(true).open(self.console())?;
        let mut command = Command::new("unshare");
        command.args(["--mount", &format!("{FILES}/firmware"), &self.name, &cgroup()?]);
        command.arg("--directory").arg(&self.root).arg("--bind-ro").arg(&self.programs);
        command.args(["--bind-ro", SHARED, "/boot-loader"]).env_clear().env("PATH", PATH);
        self.firmware =
            Some(command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?);
        Ok(())
    }

    pub(crate) fn cut_power(&mut self) -> Result<()> {
        // Take the link down first, so that the host's connections time out instead of being reset.
        net::run(&["ip", "-n", &self.name, "link", "set", "eth0", "down"])?;
        kill(self.init_pid()?, Signal::KILL)?;
        self.firmware.take().context("the host is off")?.wait()?;
        Ok(())
    }

    /// The pid of the host's init process. Fails until that process has switched to the host's root
    /// directory.
    fn init_pid(&self) -> Result<i32> {
        let nspawn = children(self.firmware.as_ref().context("the host is off")?.id())?;
        let mut inner =
            nspawn.into_iter().flat_map(|pid| children(pid.unsigned_abs()).unwrap_or_default());
        let init = inner.rfind(|pid| Path::new(&format!("/proc/{pid}/root/etc/lab-host")).exists());
        init.with_context(|| format!("{} is rebooting", self.name))
    }

    /// Runs a script as root, and returns its trimmed output.
    pub(crate) fn shell(&self, script: &str) -> Result<String> {
        let init = self.init_pid()?.to_string();
        let path = format!("PATH={PATH}");
        let output =
            net::run(&["env", "-i", &path, "nsenter", "--all", "-t", &init, "sh", "-ec", script]);
        Ok(output.with_context(|| self.name.clone())?.trim().to_owned())
    }

    /// Checks that the host runs this system, and that its next boot would start it.
    pub(crate) fn assert_current_and_default(&self, system: &str) -> Result<()> {
        let actual = self.shell(
            "readlink -f /run/current-system /nix/var/nix/profiles/system
             grep -o -m 1 'init=[^ ]*' /boot/grub/grub.cfg
             sed -n '/^next_entry=./p' /boot/grub/grubenv",
        )?;
        let expected = format!("{system}\n{system}\ninit={system}/init");
        ensure!(
            actual == expected,
            "{} should run and boot {system}, but has:\n{actual}",
            self.name
        );
        Ok(())
    }

    pub(crate) fn service_pid(&self) -> Result<String> {
        self.shell("pidof demo-service")
    }

    pub(crate) fn trial(&self) -> Option<Trial> {
        serde_json::from_str(&self.read("var/lib/deployinator/system/trial.json")).ok()
    }

    pub(crate) fn boot_count(&self) -> usize {
        self.read("var/log/lab-boots").lines().count()
    }

    /// Whether the host has ever activated or booted this system.
    pub(crate) fn has_tried(&self, system: &str) -> bool {
        self.timeline().contains(system) || self.read("var/log/lab-boots").contains(system)
    }

    /// Lines of `SECONDS begin|end WHAT`, for each switch and reboot.
    pub(crate) fn timeline(&self) -> String {
        self.read("var/log/lab-timeline")
    }

    /// The content of a file; empty if it is missing.
    pub(crate) fn read(&self, path: &str) -> String {
        fs::read_to_string(self.root.join(path)).unwrap_or_default()
    }

    pub(super) fn console(&self) -> PathBuf {
        self.root.with_file_name("console")
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        // This fails for a host that is between two boots. Such a host ends with the scenario's
        // namespaces.
        let _ = self.cut_power();
    }
}
