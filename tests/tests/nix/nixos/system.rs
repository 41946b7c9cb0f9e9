//! The NixOS module with `settings.system`, which enables releases of the whole operating system.

use std::{fs, path::Path, process::Command};

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::{CONFIG_ATTR, LISTEN, NixosFixture, ROOT, STORE, WEB, host};

/// The module of a host without services. `keys` goes into `settings.system`, and `extra` at the
/// top level.
pub(super) fn system_host(keys: &str, extra: &str) -> String {
    host(&format!("{LISTEN} {STORE} system = {{ {keys} }};"), extra)
}

/// Builds the system, and reads its `deployinator.json`.
pub(super) fn manifest(fixture: &NixosFixture, module: &str) -> Result<Value> {
    Ok(serde_json::from_slice(&fs::read(format!(
        "{}/deployinator.json",
        fixture.system(module)?
    ))?)?)
}

#[test]
fn system_has_its_manifest_and_resumes_the_guard() -> Result<()> {
    let fixture = NixosFixture::new()?;
    let agent = fixture.nix.path("programs/bin/deployinatord");
    let userdata = "services.deployinator.requiredFiles = [ \"20-fleet.toml\" ];";
    for (keys, extra, name) in
        [("", "", Some("h1")), ("name = \"web\";", userdata, Some("web")), ("", userdata, None)]
    {
        let expected = json!({ "name": name, "agent": agent, "trial_boot_obstacles": [], "pre_switch_checks": null });
        assert_eq!(manifest(&fixture, &system_host(keys, extra))?, expected);
    }

    let settings = format!("{LISTEN} {STORE} system = {{ }}; agent.state_dir = \"/srv/state\";");
    let module = host(&settings, "");
    assert_eq!(
        fixture.eval(&module, "boot.kernelParams")?,
        json!(["panic=1", "boot.panic_on_fail"])
    );
    let units = format!("{}/etc/systemd/system", fixture.system(&module)?);
    let unit = fs::read_to_string(format!(
        "{units}/sysinit.target.wants/deployinator-guard-resume.service"
    ))?;
    for expected in [
        r#"ExecStart="/srv/state/system/guard" guard --dir "/srv/state/system""#,
        "DefaultDependencies=no",
        "IgnoreOnIsolate=yes",
        "X-RestartIfChanged=no",
        "RemainAfterExit=yes",
    ] {
        assert!(unit.contains(expected), "{expected} is not in {unit}");
    }

    let plain = host(&[LISTEN, STORE, WEB].concat(), "system.autoUpgrade.enable = true;");
    assert!(!Path::new(&fixture.system(&plain)?).join("deployinator.json").exists());
    assert_eq!(fixture.eval(&plain, "boot.kernelParams")?, json!([]));
    Ok(())
}

#[test]
fn manifest_names_the_program_with_the_pre_switch_checks() -> Result<()> {
    let fixture = NixosFixture::new()?;
    let host = system_host("", r#"system.preSwitchChecks.boot = ''test "$1 $2" = "/new boot"'';"#);
    let module = format!("{{ imports = [ {ROOT}/nixos/tests/pre-switch-checks.nix {host} ]; }}");
    let manifest = manifest(&fixture, &module)?;
    let program = manifest["pre_switch_checks"].as_str().context("missing path")?;
    for (action, passes) in [("boot", true), ("switch", false)] {
        assert_eq!(
            Command::new(program).args(["/new", action]).status()?.success(),
            passes,
            "{action}"
        );
    }
    Ok(())
}

#[test]
fn default_logins_are_the_administrators_plain_keys() -> Result<()> {
    let fixture = NixosFixture::new()?;
    let users = r##"users.users = {
        root.openssh.authorizedKeys.keys = [ "ssh-rsa AAAAroot a comment" "from=\"10.0.0.9\" ssh-rsa AAAAfrom" ];
        ann.openssh.authorizedKeys.keyFiles = [ (builtins.toFile "keys" "# ssh-rsa AAAAold\nssh-rsa AAAAann\n") ];
        git.openssh.authorizedKeys.keys = [ "ssh-rsa AAAAgit" ];
    };"##;
    let wheel = "users.users.ann.extraGroups = [ \"wheel\" ];";
    let no_root = "settings.PermitRootLogin = \"no\";";
    for (keys, sshd, more, logins, port) in [
        ("", "ports = [ 2222 ];", wheel, "ann root", 2222),
        ("", no_root, wheel, "ann", 22),
        ("", no_root, "", "ann git", 22),
        ("ssh = [ ];", "listenAddresses = [ { port = 23; } ];", "", "", 23),
    ] {
        let extra = format!("{users} {more} services.openssh = {{ enable = true; {sshd} }};");
        let written = fs::read_to_string(fixture.build(&system_host(keys, &extra), CONFIG_ATTR)?)?;
        let login = |user| format!(r#"{{ "key" = "ssh-rsa AAAA{user}", "user" = "{user}" }}"#);
        let logins = logins.split_whitespace().map(login).collect::<Vec<_>>().join(", ");
        assert!(
            written.contains(&format!(r#""ssh" = [{logins}], "ssh_port" = {port} "#)),
            "{written}"
        );
    }
    let without_sshd = fs::read_to_string(fixture.build(&system_host("", users), CONFIG_ATTR)?)?;
    assert!(without_sshd.contains(r#""system" = { "kind" = "nixos" }"#), "{without_sshd}");
    Ok(())
}

#[test]
fn settings_that_defeat_system_releases_are_refused() -> Result<()> {
    let fixture = NixosFixture::new()?;
    for (keys, extra, expected) in [
        ("", "system.autoUpgrade.enable = true;", "system.autoUpgrade would replace"),
        (
            "",
            "systemd.services.deployinatord.serviceConfig.User = \"web\";",
            "system releases need root",
        ),
        ("kind = \"script\";", "", "takes only NixOS systems"),
        ("channel.url = \"https://example.com/system\";", "", "set system.signatures"),
    ] {
        fixture.assert_refused(&system_host(keys, extra), &[expected])?;
    }
    Ok(())
}
