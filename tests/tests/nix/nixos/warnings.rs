//! Configurations that the module accepts with a warning.

use std::fs;

use anyhow::Result;
use serde_json::json;

use super::{
    LISTEN, NixosFixture, STORE, WEB, host,
    system::{manifest, system_host},
};
use crate::test_nix::path_str;

/// Options in `boot` that prevent a trial boot of a new system. Each is paired with text that its
/// warning must contain.
const OBSTACLES: &[(&str, &str)] = &[
    (r#"loader.grub.default = "saved";"#, "would boot again; remove boot.loader.grub.default"),
    ("loader.grub.default = 2;", "may not be the old system; remove boot.loader.grub.default"),
    (r#"loader.grub.users.ann.password = "made-up";"#, "boot.loader.grub.users"),
    ("loader.grub.configurationLimit = 0;", "configurationLimit to 1 or more, with lib.mkForce"),
    (
        r#"loader.grub.mirroredBoots = [ { path = "/boot"; } { path = "/boot2"; } ];"#,
        "from /boot2,",
    ),
    (
        r#"loader.grub = { extraEntriesBeforeNixOS = true; extraEntries = "menuentry A {}"; };"#,
        "BeforeNixOS",
    ),
    (r#"loader.grub.extraConfig = "menuentry A {}";"#, "move the entries"),
    (r#"loader.grub.extraConfig = "serial\n  set default=1";"#, "`set default`"),
    (r#"loader.grub.extraConfig = "set superusers=ann";"#, "`set superusers`"),
    (r#"loader.grub.extraConfig = "timeout=-1";"#, "`set timeout`"),
    ("loader.timeout = null;", "boot.loader.timeout"),
    ("loader.timeout = -1;", "boot.loader.timeout"),
    ("loader = { systemd-boot.enable = true; timeout = null; };", "boot.loader.timeout"),
    (
        r#"loader.systemd-boot = { enable = true; extraInstallCommands = "echo default @saved"; };"#,
        "@saved",
    ),
    ("lanzaboote.enable = true; loader.external.enable = true;", "boot.lanzaboote.enable"),
    ("loader.limine.enable = true;", "boot.loader.limine.enable"),
    ("loader.grub.enable = false;", "no boot loader"),
];

/// Checks that the module gives exactly one warning, and that it contains `expected`.
fn assert_warns(fixture: &NixosFixture, module: &str, expected: &str) -> Result<()> {
    let warnings: Vec<String> = serde_json::from_value(fixture.eval(module, "warnings")?)?;
    assert!(
        matches!(&warnings[..], [warning] if warning.contains(expected)),
        "{module}: {warnings:?}"
    );
    Ok(())
}

fn assert_no_warning(fixture: &NixosFixture, module: &str) -> Result<()> {
    assert_eq!(fixture.eval(module, "warnings")?, json!([]), "{module}");
    Ok(())
}

#[test]
fn each_obstacle_to_a_trial_boot_gets_a_warning() -> Result<()> {
    let fixture = NixosFixture::new()?;
    for (options, expected) in OBSTACLES {
        assert_warns(&fixture, &system_host("", &format!("boot = {{ {options} }};")), expected)?;
    }
    Ok(())
}

#[test]
fn harmless_boot_options_get_no_warning() -> Result<()> {
    let fixture = NixosFixture::new()?;
    for options in [
        "",
        "loader = { timeout = 0; grub = { default = 0; configurationLimit = 1; }; };",
        r#"loader.grub.extraEntries = "menuentry A {}";"#,
        "loader.grub.extraEntriesBeforeNixOS = true;",
        r#"loader.grub.extraConfig = "serial\n# set default=1\nset timeout=3\nset timeout_style=hidden";"#,
        r#"loader = { systemd-boot.enable = true; grub.default = "saved"; };"#,
        r#"kernelParams = [ "panic=30" ];"#,
    ] {
        assert_no_warning(&fixture, &system_host("", &format!("boot = {{ {options} }};")))?;
    }
    Ok(())
}

#[test]
fn manifest_lists_obstacles_with_warnings_off() -> Result<()> {
    let fixture = NixosFixture::new()?;
    let grub = r#"boot.loader = { grub.users.ann.password = "made-up"; timeout = null; };"#;
    let expected = json!([
        "GRUB has a password, which a trial's entry would ask for; remove boot.loader.grub.users",
        "the boot menu waits for a key forever; set boot.loader.timeout to a number of seconds",
    ]);
    let unguarded = system_host("unguarded_boot = true;", grub);
    for module in [&system_host("", grub), &unguarded] {
        assert_eq!(manifest(&fixture, module)?["trial_boot_obstacles"], expected);
    }
    assert_no_warning(&fixture, &unguarded)
}

#[test]
fn other_mistakes_get_a_warning_only_with_system_releases() -> Result<()> {
    let fixture = NixosFixture::new()?;
    let amazon = "virtualisation.amazon-init.enable = true;";
    let sshd = "services.openssh.enable = true;";
    for (extra, expected) in [
        (amazon, "virtualisation.amazon-init.enable = false"),
        (sshd, "settings.system.ssh"),
        ("system.switch.enable = false;", "system.switch.enable = true"),
        (r#"boot.kernelParams = [ "panic=0" ];"#, "Keep panic=1"),
        ("boot.kernelParams = lib.mkForce [ ];", "Keep panic=1"),
        ("boot.crashDump.enable = true;", "boot.crashDump.enable"),
    ] {
        assert_warns(&fixture, &format!("{{ lib, ... }}: {}", system_host("", extra)), expected)?;
        assert_no_warning(
            &fixture,
            &format!("{{ lib, ... }}: {}", host(&[LISTEN, STORE, WEB].concat(), extra)),
        )?;
    }
    for (keys, mistake, remedy) in [
        ("", amazon, r#"services.deployinator.requiredFiles = [ "20-fleet.toml" ];"#),
        ("", sshd, r#"users.users.root.openssh.authorizedKeys.keys = [ "ssh-rsa AAAAroot" ];"#),
        ("ssh = [ ];", sshd, ""),
    ] {
        assert_no_warning(&fixture, &system_host(keys, &[mistake, remedy].concat()))?;
    }
    Ok(())
}

#[test]
fn interpolated_path_to_secrets_gets_a_warning() -> Result<()> {
    let fixture = NixosFixture::new()?;
    let secret = fixture.nix.path("private");
    fs::write(&secret, "PASSWORD=made-up\n")?;
    let module = |file: &str| {
        let setting = format!("service.web.environment_files = [ \"{file}\" ];");
        format!("{{ pkgs, ... }}: {}", host(&[LISTEN, STORE, WEB, &setting].concat(), ""))
    };
    assert_warns(
        &fixture,
        &module(&format!("${{{}}}", path_str(&secret))),
        "service.web.environment_files",
    )?;
    assert_no_warning(&fixture, &module(path_str(&secret)))?;
    assert_no_warning(&fixture, &module("${pkgs.jq}/public.env"))
}
