//! Settings that the NixOS module refuses, and the defaults that it fills in.

use std::fs;

use anyhow::Result;
use serde_json::json;

use super::{CONFIG_ATTR, LISTEN, NixosFixture, STORE, WEB, host};
use crate::test_nix::path_str;

#[test]
fn secret_paths_are_refused_and_stay_out_of_the_store() -> Result<()> {
    let fixture = NixosFixture::new()?;
    let secret = fixture.nix.path("private");
    fs::write(&secret, "PASSWORD=made-up\n")?;
    let module = |setting: &str, value: &str| {
        let setting = setting.replace('@', value);
        host(&[LISTEN, STORE, WEB, "people.ann.role = \"admin\";", &setting].concat(), "")
    };
    for (key, setting) in [
        ("service.web.environment_files", "service.web.environment_files = [ \"/run/keys/a\" @ ];"),
        ("transport.tls", "transport.tls = @;"),
        ("transport.tls", "transport.tls = [ \"aws\" @ ];"),
        ("store.headers", "store.headers = [ { url = \"https://example.com/\"; file = @; } ];"),
        ("alarms.headers", "alarms.headers = [ { url = \"https://example.com/\"; file = @; } ];"),
        ("notify.team.url_file", "notify.team.url_file = @;"),
        ("notify.team.secret_file", "notify.team.secret_file = @;"),
    ] {
        fixture.assert_refused(&module(setting, path_str(&secret)), &[key, "in quotes"])?;
        // A quoted store path is accepted, because the user has put that file in the store
        // deliberately.
        fixture.eval(
            &module(setting, "\"/nix/store/00000000000000000000000000000000-a\""),
            CONFIG_ATTR,
        )?;
    }
    for entry in fs::read_dir(fixture.nix.store_dir())? {
        let path = entry?.path();
        assert!(!path_str(&path).ends_with("-private"), "{} is in the store", path.display());
    }
    Ok(())
}

#[test]
fn aws_settings_need_a_package_with_aws() -> Result<()> {
    let fixture = NixosFixture::new()?;
    let with_settings = |more: &str| host(&[LISTEN, STORE, WEB, more].concat(), "");
    let on_ec2 = with_settings("people.ann.role = \"admin\";");
    let on_ec2 = format!(
        r#"{{ lib, ... }}: {{
          imports = [ {on_ec2} ];
          services.deployinator.settings.inventory = lib.mkForce {{ kind = "ec2"; tags.fleet = "prod"; }};
        }}"#
    );
    for module in [
        on_ec2,
        with_settings("service.web.channel.url = \"s3://releases/web/stable\";"),
        with_settings("service.web.secrets.TOKEN = \"ssm:/web/token\";"),
    ] {
        fixture.assert_refused(&module, &["AWS", "10-nixos.toml.drv"])?;
    }
    Ok(())
}

#[test]
fn mk_default_overrides_a_services_path() -> Result<()> {
    let fixture = NixosFixture::new()?;
    let module = host(
        &[LISTEN, STORE, WEB, "service.web.environment.PATH = lib.mkDefault \"/opt/bin\";"]
            .concat(),
        "",
    );
    let written =
        fs::read_to_string(fixture.build(&format!("{{ lib, ... }}: {module}"), CONFIG_ATTR)?)?;
    assert!(written.contains(r#""PATH" = "/opt/bin""#), "{written}");
    Ok(())
}

#[test]
fn metrics_and_their_firewall_port_are_opt_in() -> Result<()> {
    let fixture = NixosFixture::new()?;
    let module = |settings: &str, extra| host(&[LISTEN, STORE, WEB, settings].concat(), extra);
    let metrics_enabled = "metrics.listen = \"[::]:7101\";";
    let open = "services.deployinator.openMetricsFirewall = true;";
    for (settings, extra, ports) in [
        ("", "", json!([])),
        (metrics_enabled, "services.deployinator.openFirewall = true;", json!([7100])),
        (metrics_enabled, open, json!([7101])),
    ] {
        let module = module(settings, extra);
        assert_eq!(fixture.eval(&module, "networking.firewall.allowedTCPPorts")?, ports);
        let written = fs::read_to_string(fixture.build(&module, CONFIG_ATTR)?)?;
        assert_eq!(written.contains("metrics"), settings == metrics_enabled, "{written}");
    }
    fixture.assert_refused(&module("", open), &["metrics port", "settings.metrics.listen"])
}

const AS_DEPLOY: &str = "systemd.services.deployinatord.serviceConfig.User = \"deploy\";";

#[test]
fn agent_that_is_not_root_gets_its_state_directory() -> Result<()> {
    let fixture = NixosFixture::new()?;
    let explicit_state_dir = format!(
        "{AS_DEPLOY} systemd.services.deployinatord.serviceConfig.StateDirectory = \"deployinator\";"
    );
    for (settings, extra, expected) in [
        ("", "", json!([])),
        ("", AS_DEPLOY, json!(["d \"/var/lib/deployinator\" 0711 deploy"])),
        ("agent.state_dir = \"/srv/agent\";", AS_DEPLOY, json!(["d \"/srv/agent\" 0711 deploy"])),
        ("", &explicit_state_dir, json!([])),
    ] {
        let module = host(&[LISTEN, STORE, WEB, settings].concat(), extra);
        assert_eq!(fixture.eval(&module, "systemd.tmpfiles.rules")?, expected, "{module}");
    }
    Ok(())
}

#[test]
fn agent_that_nix_trusts_by_its_group_may_choose_caches() -> Result<()> {
    let fixture = NixosFixture::new()?;
    let caches = "store = { kind = \"nix\"; substituters = [ \"https://cache.example.com\" ]; };";
    let module = |trusted: &str, more: &str| {
        let extra = format!("{AS_DEPLOY} nix.settings.trusted-users = [ \"{trusted}\" ]; {more}");
        host(&[LISTEN, WEB, caches].concat(), &extra)
    };
    for member in [
        "users.users.deploy.group = \"ops\";",
        "users.users.deploy.extraGroups = [ \"ops\" ];",
        "users.groups.ops.members = [ \"deploy\" ];",
        "systemd.services.deployinatord.serviceConfig.Group = \"ops\";",
    ] {
        fixture.eval(&module("@ops", member), CONFIG_ATTR)?;
        fixture.assert_refused(
            &module("@wheel", member),
            &["Add deploy to nix.settings.trusted-users"],
        )?;
    }
    fixture.eval(&module("*", ""), CONFIG_ATTR)?;
    Ok(())
}
