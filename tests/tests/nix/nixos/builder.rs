//! The module for builders, and the system that Terraform makes with it.

use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::{Bench, ROOT, said};
use crate::nixery::{Recipe, hash, text};

const RUNNER: &str = "services.github-runners.deployinator";

fn builder(bench: &Bench, more: &str) -> String {
    format!(
        r#"{{
          imports = [ {ROOT}/nixos/builder.nix ];
          services.deployinator.builder = {{
            enable = true; organisation = "acme"; tokenSecret = "/ci/token"; signingKeySecret = "/ci/key";
            cache = "{}"; channel = "s3://releases/web";
          }};
          {more}
        }}"#,
        bench.nixery.cache()
    )
}

#[test]
fn a_builder_publishes_what_it_has_signed_and_then_names_it_in_the_channel() -> Result<()> {
    let bench = Bench::new()?;
    let nixery = &bench.nixery;
    let module = builder(&bench, "");
    let runner = bench.evaluated(&module, "services.github-runners.deployinator")?;
    assert_eq!(runner["url"], "https://github.com/acme");
    let secrets = bench.evaluated(&module, "systemd.services.deployinator-builder-secrets")?;
    assert_eq!(secrets["requiredBy"], json!(["github-runner-deployinator.service"]));

    // In place of AWS' command line: it keeps what it gets, or says a secret.
    let sent = nixery.path("sent");
    let run = nixery.path("run");
    fs::create_dir_all(&run)?;
    let aws = format!(
        "[ $1 = ssm ] && echo \"secret of $5\" && exit\necho \"$@\" > {0}; cat >> {0}",
        sent.display()
    );
    let path = bench.fake("aws", &aws)?;

    let script =
        secrets["script"].as_str().context("a script")?.replace("/run/deployinator-builder", text(&run));
    said(std::process::Command::new("bash").args(["-euc", &script]).env("PATH", &path).output()?)?;
    assert_eq!(fs::read_to_string(run.join("token"))?, "secret of /ci/token");
    assert_eq!(fs::read_to_string(run.join("signing-key"))?, "secret of /ci/key");

    let publish = bench.built(&module, "services.github-runners.deployinator.extraPackages")?;
    let release = nixery.build(&Recipe { serve: "exit".into(), ..Recipe::default() });
    let link = nixery.path("result");
    std::os::unix::fs::symlink(&release, &link)?;
    let publish = |words: &[&str]| {
        let mut command = nixery.command(&format!("{publish}/bin/deployinator-publish"));
        command.env("PATH", &path).env("SIGNING_KEY", nixery.path("cache-1.sec")).env("GITHUB_SHA", "1a2b");
        command.env_remove("GITHUB_RUN_ID").env_remove("GITHUB_ACTOR").args(words).output()
    };
    let link = text(&link);
    said(publish(&[link])?)?;
    let about = fs::read_to_string(nixery.path("cache").join(format!("{}.narinfo", hash(&release))))?;
    ensure!(about.contains("\nSig: cache-1:") && about.contains("\nCompression: zstd"), "{about}");
    let named = format!("{{\"path\":\"{release}\",\"git_rev\":\"1a2b\"}}\n");
    assert_eq!(fs::read_to_string(&sent)?, format!("s3 cp - s3://releases/web\n{named}"));

    // In the form of Terraform's output, which names the region.
    said(publish(&["--channel", "s3://releases/jobs?region=eu-west-1", link])?)?;
    assert_eq!(fs::read_to_string(&sent)?, format!("s3 cp - s3://releases/jobs\n{named}"));

    fs::remove_file(&sent)?;
    let other = nixery.build(&Recipe { serve: "exit 0".into(), ..Recipe::default() });
    said(publish(&["--no-channel", &other])?)?;
    assert!(nixery.path("cache").join(format!("{}.narinfo", hash(&other))).exists());
    assert!(!sent.exists(), "it wrote the channel");

    for words in [&[link, "another"][..], &["--channel"], &["--channel", link], &["--channel", "jobs", link]]
    {
        let refused = publish(words)?;
        assert_eq!(refused.status.code(), Some(64), "{refused:?}");
    }
    Ok(())
}

#[test]
fn a_runner_has_the_name_of_its_host_and_builds_flakes_on_the_disk() -> Result<()> {
    let bench = Bench::new()?;
    let module = builder(&bench, "");
    // Building it also runs ShellCheck on its scripts.
    let system = bench.system(&module)?;
    let unit = fs::read_to_string(format!("{system}/etc/systemd/system/github-runner-deployinator.service"))?;
    for expected in [
        " configure https://github.com/acme %H\n",
        "\nWorkingDirectory=/var/cache/deployinator-builder\n",
        "\nCacheDirectory=deployinator-builder\n",
        "\nUser=github-runner-deployinator\n",
    ] {
        assert!(unit.contains(expected), "{expected} is not in {unit}");
    }
    assert_eq!(bench.evaluated(&module, "users.users.github-runner-deployinator.isSystemUser")?, json!(true));
    let options = bench.evaluated(&module, "nix.extraOptions")?;
    assert_eq!(options, "extra-experimental-features = nix-command flakes");

    let own = builder(&bench, &format!(r#"{RUNNER} = {{ name = "a"; user = "b"; workDir = "/c"; }};"#));
    let runner = bench.evaluated(&own, RUNNER)?;
    assert_eq!([&runner["name"], &runner["user"], &runner["workDir"]], ["a", "b", "/c"]);
    Ok(())
}

#[test]
fn the_builder_of_terraform_updates_itself_and_has_a_name_and_a_label() -> Result<()> {
    let bench = Bench::new()?;
    let template = fs::read_to_string(format!("{ROOT}/terraform/builder/userdata.sh.tftpl"))?;
    let (_, rest) = template.split_once("cat > configuration.nix <<'END_OF_FILE'\n").context("a file")?;
    let (module, _) = rest.split_once("END_OF_FILE").context("its end")?;
    // Each variable stands for its own name.
    let module = module
        .replace("%{ if cli_source != null ~}", "")
        .replace("%{ endif ~}", "")
        .replace(r#"builtins.fetchTarball "${cli_source}""#, ROOT)
        .replace("\"${", "\"")
        .replace("}\"", "\"")
        .replace("./image.nix", "")
        .replace("./deployinator/", &format!("{ROOT}/nixos/"));
    assert_eq!(bench.evaluated(&module, "system.autoUpgrade.enable")?, json!(true));
    let runner = bench.evaluated(&module, RUNNER)?;
    assert_eq!((&runner["name"], &runner["extraLabels"]), (&json!("runner_name"), &json!(["label"])));
    assert_eq!(runner["extraEnvironment"], json!({ "AWS_REGION": "region" }));
    assert_eq!(runner["extraPackages"][1], text(&bench.nixery.path("programs")), "the CLI is on its PATH");
    Ok(())
}
