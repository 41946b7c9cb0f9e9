//! The files and settings of a test system, which stands in for a real NixOS or Debian system.

use std::{
    collections::BTreeMap,
    env, fs,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::Path,
};

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::{CHECK_INTERVAL, CHECK_PORT, FILES, SERVICE_PORT};
use crate::{
    fleet::AGENT_PORT,
    net::{self, LAB_ADDRESS},
};

pub(crate) const SETTINGS: &str = "etc/deployinator/10-nixos.toml";
pub(crate) const AUTHORIZED_KEYS: &str = "etc/ssh/authorized_keys";
pub(crate) const AGENT_OVERRIDES: &str =
    "etc/systemd/system/deployinatord.service.d/overrides.conf";
const UNITS: &str = "etc/systemd/system";
const PACKAGED_UNITS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/systemd");

/// The counterpart of a `configuration.nix`. In its files, `@package@` is the store path of our
/// programs.
#[derive(Clone)]
pub(crate) struct Definition {
    pub(crate) settings: Value,
    /// The kernel's version, or `panics` or `hangs` for a kernel that fails to boot.
    pub(super) kernel: &'static str,
    files: BTreeMap<String, String>,
    omitted: Vec<&'static str>,
}

impl Definition {
    /// The files that NixOS and Debian hosts have in common.
    pub(super) fn debian(hosts: u8, ssh_key: &str) -> Result<Self> {
        let sshd = format!(
            "HostKey /etc/ssh/ssh_host_ed25519_key\nAuthorizedKeysFile /{AUTHORIZED_KEYS}\nStrictModes no\n"
        );
        let (files, omitted) = Default::default();
        let mut system = Self { settings: settings(hosts, ssh_key), kernel: "1", files, omitted }
            .static_inventory(hosts)
            .file("etc/ssh/sshd_config", &sshd)
            .file(AUTHORIZED_KEYS, ssh_key)
            .file("etc/fstab", "")
            .file("etc/systemd/journald.conf", "[Journal]\nForwardToConsole=yes\n");
        for name in ["network", "sshd", "timeline"] {
            system =
                system.unit(name, &fs::read_to_string(format!("{FILES}/units/{name}.service"))?);
        }
        for name in ["deployinatord", "deployinator-services"] {
            system =
                system.unit(name, &fs::read_to_string(format!("{PACKAGED_UNITS}/{name}.service"))?);
        }
        Ok(system)
    }

    /// Adds the files of NixOS and of our module.
    pub(super) fn nixos(self, nix_conf: &str) -> Result<Self> {
        let resume =
            fs::read_to_string(format!("{FILES}/units/deployinator-guard-resume.service"))?;
        Ok(self
            .set("system.kind", "nixos")
            .named("web")
            .file("system", &format!("{}-linux", env::consts::ARCH))
            .file("kernel-params", "panic=1")
            .file("init-interface-version", "systemd 2")
            .file("etc/nix/nix.conf", nix_conf)
            // As on NixOS, a unit without its own PATH finds no programs.
            .file("etc/systemd/system.conf", "[Manager]\nDefaultEnvironment=PATH=/var/empty\n")
            .file(
                AGENT_OVERRIDES,
                "[Service]\nEnvironment=PATH=@package@/bin:/usr/sbin:/usr/bin\nX-StopIfChanged=false\n",
            )
            .file(
                &format!("{UNITS}/deployinator-services.service.d/overrides.conf"),
                "[Unit]\nX-StopOnRemoval=false\n[Service]\nEnvironment=PATH=/usr/bin\nX-RestartIfChanged=false\n",
            )
            .unit("deployinator-guard-resume", &resume))
    }

    pub(crate) fn named(self, name: &str) -> Self {
        let manifest = json!({ "name": name, "agent": "@package@/bin/deployinatord" });
        self.set("system.name", name).file("deployinator.json", &manifest.to_string())
    }

    /// Sets a field of the manifest that the NixOS module writes.
    pub(crate) fn manifest_field(self, field: &str, value: impl Into<Value>) -> Self {
        let mut manifest: Value = serde_json::from_str(&self.files["deployinator.json"])
            .expect("the manifest should be JSON");
        manifest[field] = value.into();
        self.file("deployinator.json", &manifest.to_string())
    }

    /// Adds shell commands as `system.preSwitchChecks`.
    pub(crate) fn pre_switch_checks(self, commands: &str) -> Self {
        self.file("pre-switch-checks", &format!("#!/bin/sh\n{commands}\n"))
            .manifest_field("pre_switch_checks", "@out@/pre-switch-checks")
    }

    /// Sets a static inventory of this many hosts.
    pub(crate) fn static_inventory(self, hosts: u8) -> Self {
        let host = |it| json!({ "host": net::namespace(it), "address": format!("{}:{AGENT_PORT}", net::address(it)) });
        self.set(
            "inventory",
            json!({ "kind": "static", "hosts": (1..=hosts).map(host).collect::<Value>() }),
        )
    }

    /// Sets a dotted key of the agent's configuration. Null removes it.
    pub(crate) fn set(mut self, key: &str, value: impl Into<Value>) -> Self {
        *key.split('.').fold(&mut self.settings, |table, name| &mut table[name]) = value.into();
        self
    }

    pub(crate) fn kernel(self, kernel: &'static str) -> Self {
        Self { kernel, ..self }
    }

    pub(crate) fn file(mut self, path: &str, text: &str) -> Self {
        self.files.insert(path.to_owned(), text.to_owned());
        self
    }

    /// Adds or replaces an enabled service.
    pub(crate) fn unit(self, name: &str, text: &str) -> Self {
        self.file(&format!("{UNITS}/{name}.service"), text)
    }

    /// Adds shell commands to the activation script.
    pub(crate) fn on_activation(self, commands: &str) -> Self {
        self.file("activation-snippet", commands)
    }

    /// Omits all files whose path contains `part`.
    pub(crate) fn without(mut self, part: &'static str) -> Self {
        self.omitted.push(part);
        self
    }

    pub(crate) fn toml(&self) -> String {
        toml_pairs(&self.settings).join("\n") + "\n"
    }

    pub(super) fn write(&self, root: &Path) -> Result<()> {
        let mut files = self.files.clone();
        files.insert(SETTINGS.to_owned(), self.toml());
        // Like the NixOS module's restart trigger: new settings change the agent's unit, so a
        // switch restarts it.
        files
            .entry(AGENT_OVERRIDES.to_owned())
            .and_modify(|text| *text += &format!("# {}\n", self.settings));
        files.retain(|path, _| !self.omitted.iter().any(|part| path.contains(part)));
        let wants = root.join(UNITS).join("multi-user.target.wants");
        fs::create_dir_all(&wants)?;
        for (path, text) in files {
            write_file(&root.join(&path), &text)?;
            if let Some((UNITS, unit)) = path.rsplit_once('/') {
                symlink(format!("../{unit}"), wants.join(unit))?;
            }
        }
        Ok(())
    }
}

/// Writes a file and its folders. A script becomes executable.
pub(super) fn write_file(file: &Path, text: &str) -> Result<()> {
    fs::create_dir_all(file.parent().context("missing parent directory")?)?;
    fs::write(file, text).with_context(|| format!("write {}", file.display()))?;
    let mode = if text.starts_with("#!") { 0o755 } else { 0o644 };
    Ok(fs::set_permissions(file, fs::Permissions::from_mode(mode))?)
}

fn settings(hosts: u8, ssh_key: &str) -> Value {
    json!({
        "cluster": { "name": "lab", "bootstrap_expect": hosts },
        "transport": { "tls": "/etc/deployinator/tls" },
        "people": { "ann": { "role": "admin" } },
        "store": { "kind": "directory" },
        "system": {
            "kind": "script",
            "ssh": [{ "user": "root", "key": ssh_key }],
            "deadlines": { "activate": "20s", "confirm": "15s", "boot": "30s" },
        },
        "service": { "web": {
            "port": SERVICE_PORT,
            "environment": { "DEMO_BIND": "0.0.0.0", "DEMO_DIE_ON_TERM": "1" },
            "probe": { "kind": "http", "timeout": "5s" },
            "balancer": {
                "kind": "check", "port": CHECK_PORT, "interval": CHECK_INTERVAL, "fall": 2, "rise": 2, "from": [LAB_ADDRESS],
            },
        } },
    })
}

fn toml_pairs(table: &Value) -> Vec<String> {
    let entries = table.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
    entries.map(|(key, value)| format!("{key} = {}", inline_toml(value))).collect()
}

fn inline_toml(value: &Value) -> String {
    match value {
        Value::Object(_) => format!("{{ {} }}", toml_pairs(value).join(", ")),
        Value::Array(items) => {
            format!("[{}]", items.iter().map(inline_toml).collect::<Vec<_>>().join(", "))
        }
        _ => value.to_string(),
    }
}
