//! The NixOS module for CI build machines, and the system that Terraform configures with it.

use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::{NixosFixture, ROOT, stdout_of};
use crate::test_nix::{Recipe, hash, path_str};

const RUNNER: &str = "services.github-runners.deployinator";

fn builder(fixture: &NixosFixture, extra: &str) -> String {
    format!(
        r#"{{
          imports = [ {ROOT}/nixos/builder.nix ];
          services.deployinator.builder = {{
            enable = true; organisation = "acme"; tokenSecret = "/ci/token"; signingKeySecret = "/ci/key";
            cache = "{}"; channel = "s3://releases/web";
          }};
          {extra}
        }}"#,
        fixture.nix.cache()
    )
}

#[test]
fn builder_signs_uploads_and_updates_the_channel() -> Result<()> {
    let fixture = NixosFixture::new()?;
    let nix = &fixture.nix;
    let module = builder(&fixture, "");
    let runner = fixture.eval(&module, "services.github-runners.deployinator")?;
    assert_eq!(runner["url"], "https://github.com/acme");
    let secrets = fixture.eval(&module, "systemd.services.deployinator-builder-secrets")?;
    assert_eq!(secrets["requiredBy"], json!(["github-runner-deployinator.service"]));

    // A fake AWS CLI, which prints a secret or records its arguments and input.
    let sent = nix.path("sent");
    let run = nix.path("run");
    fs::create_dir_all(&run)?;
    let aws = format!(
        "[ $1 = ssm ] && echo \"secret of $5\" && exit\necho \"$@\" > {0}; cat >> {0}",
        sent.display()
    );
    let path = fixture.fake("aws", &aws)?;

    let script = secrets["script"]
        .as_str()
        .context("missing script")?
        .replace("/run/deployinator-builder", path_str(&run));
    stdout_of(
        std::process::Command::new("bash").args(["-euc", &script]).env("PATH", &path).output()?,
    )?;
    assert_eq!(fs::read_to_string(run.join("token"))?, "secret of /ci/token");
    assert_eq!(fs::read_to_string(run.join("signing-key"))?, "secret of /ci/key");

    let publish = fixture.build(&module, "services.github-runners.deployinator.extraPackages")?;
    let release = nix.build(&Recipe { serve: "exit".into(), ..Recipe::default() });
    let link = nix.path("result");
    std::os::unix::fs::symlink(&release, &link)?;
    let publish = |arguments: &[&str]| {
        let mut command = nix.command(&format!("{publish}/bin/deployinator-publish"));
        command
            .env("PATH", &path)
            .env("SIGNING_KEY", nix.path("cache-1.sec"))
            .env("GITHUB_SHA", "1a2b");
        command.env_remove("GITHUB_RUN_ID").env_remove("GITHUB_ACTOR").args(arguments).output()
    };
    let link = path_str(&link);
    stdout_of(publish(&[link])?)?;
    let narinfo =
        fs::read_to_string(nix.path("cache").join(format!("{}.narinfo", hash(&release))))?;
    ensure!(
        narinfo.contains("\nSig: cache-1:") && narinfo.contains("\nCompression: zstd"),
        "{narinfo}"
    );
    let channel_entry = format!("{{\"path\":\"{release}\",\"git_rev\":\"1a2b\"}}\n");
    assert_eq!(fs::read_to_string(&sent)?, format!("s3 cp - s3://releases/web\n{channel_entry}"));

    // Terraform outputs the channel URL with a `region` parameter, so the script must accept that
    // form.
    stdout_of(publish(&["--channel", "s3://releases/jobs?region=eu-west-1", link])?)?;
    assert_eq!(fs::read_to_string(&sent)?, format!("s3 cp - s3://releases/jobs\n{channel_entry}"));

    fs::remove_file(&sent)?;
    let other = nix.build(&Recipe { serve: "exit 0".into(), ..Recipe::default() });
    stdout_of(publish(&["--no-channel", &other])?)?;
    assert!(nix.path("cache").join(format!("{}.narinfo", hash(&other))).exists());
    assert!(!sent.exists(), "--no-channel wrote the channel");

    for arguments in
        [&[link, "another"][..], &["--channel"], &["--channel", link], &["--channel", "jobs", link]]
    {
        let refused = publish(arguments)?;
        assert_eq!(refused.status.code(), Some(64), "{refused:?}");
    }
    Ok(())
}

#[test]
fn runner_uses_host_name_and_builds_flakes_on_disk() -> Result<()> {
    let fixture = NixosFixture::new()?;
    let module = builder(&fixture, "");
    // Building the system also runs ShellCheck on the module's scripts.
    let system = fixture.system(&module)?;
    let unit = fs::read_to_string(format!(
        "{system}/etc/systemd/system/github-runner-deployinator.service"
    ))?;
    for expected in [
        " configure https://github.com/acme %H\n",
        "\nWorkingDirectory=/var/cache/deployinator-builder\n",
        "\nCacheDirectory=deployinator-builder\n",
        "\nUser=github-runner-deployinator\n",
    ] {
        assert!(unit.contains(expected), "{expected} is not in {unit}");
    }
    assert_eq!(
        fixture.eval(&module, "users.users.github-runner-deployinator.isSystemUser")?,
        json!(true)
    );
    let options = fixture.eval(&module, "nix.extraOptions")?;
    assert_eq!(options, "extra-experimental-features = nix-command flakes");

    let overridden =
        builder(&fixture, &format!(r#"{RUNNER} = {{ name = "a"; user = "b"; workDir = "/c"; }};"#));
    let runner = fixture.eval(&overridden, RUNNER)?;
    assert_eq!([&runner["name"], &runner["user"], &runner["workDir"]], ["a", "b", "/c"]);
    Ok(())
}

/// The configuration that Terraform's userdata writes, for a disk of 100 GB.
fn terraform_builder() -> Result<String> {
    let template = fs::read_to_string(format!("{ROOT}/terraform/builder/userdata.sh.tftpl"))?;
    let (_, rest) =
        template.split_once("cat > configuration.nix <<'END_OF_FILE'\n").context("missing file")?;
    let (module, _) = rest.split_once("END_OF_FILE").context("missing end of the file")?;
    // Render the Terraform template, replacing each variable with its own name.
    Ok(module
        .replace("%{ if cli_source != null ~}", "")
        .replace("%{ endif ~}", "")
        .replace(r#"builtins.fetchTarball "${cli_source}""#, ROOT)
        .replace("${disk_gb}", "100")
        .replace("${token_secret}", "token_secret")
        .replace("${", "")
        .replace("}\"", "\"")
        .replace("./image.nix", "")
        .replace("./deployinator/", &format!("{ROOT}/nixos/")))
}

#[test]
fn terraform_builder_collects_garbage_on_a_short_disk() -> Result<()> {
    let settings = NixosFixture::new()?.eval(&terraform_builder()?, "nix.settings")?;
    assert_eq!(settings["min-free"], 10_u64 << 30);
    assert_eq!(settings["max-free"], 25_u64 << 30);
    Ok(())
}

#[test]
fn terraform_builder_logs_its_start_to_the_console() -> Result<()> {
    let units = NixosFixture::new()?.eval(&terraform_builder()?, "systemd.services")?;
    for name in ["deployinator-builder-secrets", "github-runner-deployinator"] {
        let service = &units[name]["serviceConfig"];
        assert_eq!(service["StandardOutput"], "journal+console", "{name}");
        assert!(service["StandardError"].is_null(), "{name} should send errors there too");
    }
    Ok(())
}

#[test]
fn terraform_builder_has_auto_upgrade_name_and_label() -> Result<()> {
    let fixture = NixosFixture::new()?;
    let module = terraform_builder()?;
    assert_eq!(fixture.eval(&module, "system.autoUpgrade.enable")?, json!(true));
    let runner = fixture.eval(&module, RUNNER)?;
    assert_eq!(
        (&runner["name"], &runner["extraLabels"]),
        (&json!("runner_name"), &json!(["label"]))
    );
    assert_eq!(
        runner["extraEnvironment"],
        json!({ "AWS_REGION": "region", "BUILDER_CHANNEL": "channel" })
    );
    let packages = runner["extraPackages"].as_array().context("missing packages")?;
    for package in [path_str(&fixture.nix.path("programs")), "/programs/awscli2"] {
        assert!(packages.contains(&json!(package)), "{package} should be on the PATH");
    }
    Ok(())
}
