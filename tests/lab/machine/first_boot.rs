//! Hosts that have nothing of ours when they boot for the first time, but userdata. What reads it is real on Debian: cloud-init, from the stand-in
//! for the metadata service. NixOS has `amazon-init` for that, which a unit of the lab stands in for.

use std::{fs, os::unix::fs::symlink, path::Path};

use anyhow::{Context, Result};

/// What runs the userdata.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum By {
    /// Debian's cloud-init: at the first boot only.
    CloudInit,
    /// What does as NixOS's `amazon-init`: at each boot.
    AmazonInit,
}

/// A first boot.
#[derive(Debug, Clone)]
pub(crate) struct FirstBoot {
    /// What runs it.
    pub(crate) by: By,
    /// As EC2 hands it out.
    pub(crate) userdata: Vec<u8>,
}

/// What Debian's image for EC2 says, and what spares time: the host has its address already, and nobody logs in.
const CLOUD: &str = r#"datasource_list: [Ec2]
datasource: {Ec2: {metadata_urls: ["http://169.254.169.254"], strict_id: false}}
network: {config: disabled}
ssh_genkeytypes: [ed25519]
"#;
/// Its units, as its package enables them. Absent is `cloud-init-local`, which asks for an address by DHCP.
const CLOUD_UNITS: [&str; 3] = ["cloud-init.service", "cloud-config.service", "cloud-final.service"];
/// After everything else, as root, by bash. Like some of NixOS' images, it does not unpack userdata.
const AMAZON: &str = r#"[Unit]
Description=Stand-in for NixOS's amazon-init
After=multi-user.target
[Service]
Type=oneshot
RemainAfterExit=yes
Environment=HOME=/root
Environment=PATH=/usr/sbin:/usr/bin:/sbin:/bin:/run/current-system/sw/bin
ExecStart=/bin/bash -ec '\
    at=http://169.254.169.254/latest; \
    token=$$(curl -sf -X PUT -H "x-aws-ec2-metadata-token-ttl-seconds: 60" $$at/api/token); \
    curl -sf -H "x-aws-ec2-metadata-token: $$token" $$at/user-data > /run/user-data; \
    exec bash /run/user-data'
[Install]
WantedBy=multi-user.target
"#;

impl FirstBoot {
    /// Prepares the host's disk, and says what of it is where: what userdata installs has to outlive a reboot.
    pub(super) fn prepare(&self, disk: &Path) -> Result<Vec<String>> {
        let units = disk.join("units");
        let enable = |unit: &str, target: &str, from: &Path| -> Result<()> {
            let wants = units.join(format!("{target}.wants"));
            fs::create_dir_all(&wants).context("make a folder for units")?;
            // At the second boot it is there.
            match symlink(from.join(unit), wants.join(unit)) {
                Err(error) if error.kind() != std::io::ErrorKind::AlreadyExists => {
                    Err(error).with_context(|| format!("enable {unit}"))
                }
                _ => Ok(()),
            }
        };
        for folder in ["local", "cloud"] {
            fs::create_dir_all(disk.join(folder)).context("make a disk")?;
        }
        let mut words = vec![format!("--bind={}:/usr/local", disk.join("local").display())];
        match self.by {
            By::CloudInit => {
                fs::write(disk.join("lab.cfg"), CLOUD).context("configure cloud-init")?;
                for unit in CLOUD_UNITS {
                    enable(unit, "cloud-init.target", Path::new("/lib/systemd/system"))?;
                }
                words.push(format!("--bind={}:/var/lib/cloud", disk.join("cloud").display()));
                words.push(format!(
                    "--bind-ro={}:/etc/cloud/cloud.cfg.d/99_lab.cfg",
                    disk.join("lab.cfg").display()
                ));
            }
            By::AmazonInit => {
                fs::write(units.join("amazon-init.service"), AMAZON).context("write a unit")?;
                enable("amazon-init.service", "multi-user.target", Path::new("/etc/systemd/system"))?;
                // For `metadata = false`, the agent adds a firewall rule in the host's network namespace.
                words.push("--capability=CAP_NET_ADMIN".to_owned());
            }
        }
        Ok(words)
    }

    /// What the kernel is told about cloud-init, whatever this machine has set.
    pub(super) fn cloud_init(this: Option<&Self>) -> String {
        let wanted = this.is_some_and(|first| first.by == By::CloudInit);
        format!("cloud-init={}", if wanted { "enabled" } else { "disabled" })
    }
}
