//! Hosts that install themselves from userdata. On Debian, the real cloud-init reads it from the
//! fake metadata service. A unit of the lab stands in for NixOS's `amazon-init`.

use std::{fs, os::unix::fs::symlink, path::Path};

use anyhow::{Context, Result};

/// The program that runs the userdata.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UserdataRunner {
    /// Debian's cloud-init: at the first boot only.
    CloudInit,
    /// A stand-in for NixOS's `amazon-init`: at each boot.
    AmazonInit,
}

#[derive(Debug, Clone)]
pub(crate) struct FirstBoot {
    pub(crate) runner: UserdataRunner,
    /// The bytes that EC2 would serve.
    pub(crate) userdata: Vec<u8>,
}

/// The settings of Debian's EC2 image. To save time, it skips network setup and most SSH host keys.
const CLOUD_INIT_CONFIG: &str = r#"datasource_list: [Ec2]
datasource: {Ec2: {metadata_urls: ["http://169.254.169.254"], strict_id: false}}
network: {config: disabled}
ssh_genkeytypes: [ed25519]
"#;
/// The units that cloud-init's package enables, except `cloud-init-local`, which uses DHCP.
const CLOUD_UNITS: [&str; 3] =
    ["cloud-init.service", "cloud-config.service", "cloud-final.service"];
/// A unit that runs the userdata at the end of the boot, as root, with bash. Like some NixOS
/// images, it does not decompress the userdata.
const AMAZON_INIT_UNIT: &str = r#"[Unit]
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
    /// Prepares the host's disk. Returns the `systemd-nspawn` arguments that keep installed files
    /// across reboots.
    pub(super) fn prepare(&self, disk: &Path) -> Result<Vec<String>> {
        let units = disk.join("units");
        let enable = |unit: &str, target: &str, from: &Path| -> Result<()> {
            let wants = units.join(format!("{target}.wants"));
            fs::create_dir_all(&wants).context("create a folder for units")?;
            // The link already exists at the second boot.
            match symlink(from.join(unit), wants.join(unit)) {
                Err(error) if error.kind() != std::io::ErrorKind::AlreadyExists => {
                    Err(error).with_context(|| format!("enable {unit}"))
                }
                _ => Ok(()),
            }
        };
        for folder in ["local", "cloud"] {
            fs::create_dir_all(disk.join(folder)).context("create a disk")?;
        }
        let mut arguments = vec![format!("--bind={}:/usr/local", disk.join("local").display())];
        match self.runner {
            UserdataRunner::CloudInit => {
                fs::write(disk.join("lab.cfg"), CLOUD_INIT_CONFIG)
                    .context("configure cloud-init")?;
                for unit in CLOUD_UNITS {
                    enable(unit, "cloud-init.target", Path::new("/lib/systemd/system"))?;
                }
                arguments.push(format!("--bind={}:/var/lib/cloud", disk.join("cloud").display()));
                arguments.push(format!(
                    "--bind-ro={}:/etc/cloud/cloud.cfg.d/99_lab.cfg",
                    disk.join("lab.cfg").display()
                ));
            }
            UserdataRunner::AmazonInit => {
                fs::write(units.join("amazon-init.service"), AMAZON_INIT_UNIT)
                    .context("write a unit")?;
                enable(
                    "amazon-init.service",
                    "multi-user.target",
                    Path::new("/etc/systemd/system"),
                )?;
                // For `metadata = false`, the agent adds a firewall rule in the host's network
                // namespace.
                arguments.push("--capability=CAP_NET_ADMIN".to_owned());
            }
        }
        Ok(arguments)
    }

    /// The kernel argument that enables or disables cloud-init, overriding this machine's setting.
    pub(super) fn cloud_init_arg(first_boot: Option<&Self>) -> String {
        let is_enabled = first_boot.is_some_and(|first| first.runner == UserdataRunner::CloudInit);
        format!("cloud-init={}", if is_enabled { "enabled" } else { "disabled" })
    }
}
