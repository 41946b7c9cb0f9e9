//! A stand-in for the boot loader, which sets `/run/booted-system`. A kernel is only a link's
//! target.

use std::{fs, os::unix::fs::symlink};

use anyhow::{Result, ensure};

use crate::{fleet::Lab, machine::Machine, scenarios::userdata};

pub(super) const IMAGE_KERNEL: &str = "/linux-1";
pub(super) const NEW_KERNEL: &str = "/linux-2";

/// Runs in the folder of the host's disk, and records each boot's kernel.
const BOOT_SCRIPT: &str = r#"system=/nix/var/nix/profiles/system
if [ ! -e $system ] || [ -e stuck ]; then system=image; fi
ln -s "$(readlink -f $system)" /run/booted-system
readlink $system/kernel >> kernels
"#;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BootLoader {
    Working,
    /// Always boots the image's kernel.
    Stuck,
}

impl BootLoader {
    pub(super) fn install(self, host: &Machine) -> Result<()> {
        let image = host.disk.join("image");
        fs::create_dir(&image)?;
        symlink(IMAGE_KERNEL, image.join("kernel"))?;
        symlink("/initrd", image.join("initrd"))?;
        symlink("/kernel-modules", image.join("kernel-modules"))?;
        fs::write(image.join("kernel-params"), "")?;
        if self == Self::Stuck {
            fs::write(host.disk.join("stuck"), "")?;
        }

        fs::write(host.disk.join("boot.sh"), BOOT_SCRIPT)?;
        let unit = format!(
            "[Service]\nType=oneshot\nRemainAfterExit=yes\nWorkingDirectory={}\nExecStart=/bin/sh -e boot.sh\n",
            host.disk.display()
        );
        let wants = host.units().join("multi-user.target.wants");
        fs::create_dir_all(&wants)?;
        fs::write(host.units().join("boot-loader.service"), unit)?;
        Ok(symlink("../boot-loader.service", wants.join("boot-loader.service"))?)
    }
}

/// Waits for the end of a host's userdata, and asserts the kernel of each of its boots.
pub(super) async fn assert_boots(lab: &Lab, host: usize, expected: &[&str]) -> Result<()> {
    userdata::wait_for_console(lab, host, "deployinator: this host has joined its cluster").await?;
    let host = &lab.hosts[host];
    let kernels = fs::read_to_string(host.disk.join("kernels"))?;
    let kernels: Vec<&str> = kernels.lines().collect();
    ensure!(kernels == expected, "h{} booted {kernels:?}, not {expected:?}", host.number);
    Ok(())
}

/// The hosts whose console warns of their kernel.
pub(super) fn hosts_with_warning(lab: &Lab) -> Vec<usize> {
    let warning = "deployinator: warning: the running kernel";
    (0..lab.hosts.len())
        .filter(|host| userdata::count_in_console(lab, *host, warning) > 0)
        .collect()
}
