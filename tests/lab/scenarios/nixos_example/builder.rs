//! Applies the settings of Terraform's builder to the lab's Nix store.

use std::fs;

use anyhow::{Context, Result};
use fakeaws::Settings;
use serde_json::{Value, json};

use super::{ROOT, SYSTEM_CHANNEL, commands::run_ok};
use crate::{builder::NIX_CONFIG, fleet::Lab, scenarios::userdata};

/// The NixOS configuration that the builder's userdata writes.
pub(super) struct BuilderConfig {
    nix: Value,
    runner_environment: Value,
}

impl BuilderConfig {
    pub(super) async fn evaluate(lab: &Lab) -> Result<Self> {
        let variables = json!({
            "cache": lab.cache.url,
            "channel": SYSTEM_CHANNEL,
            "cli_source": null,
            "disk_gb": 100,
            "files": {},
            "label": "shop-builder",
            "organisation": "acme",
            "public_key": lab.builder.public_key,
            "region": Settings::default().region,
            "runner_name": "shop-builder",
            "signing_key_secret": "/builder/signing-key",
            "token_secret": "/builder/github-token",
        });
        let template = format!("{ROOT}/terraform/builder/userdata.sh.tftpl");
        let script =
            String::from_utf8(userdata::render(lab, &template, "base64encode", &variables)?)?;
        let (_, rest) = script.split_once("<<'END_OF_FILE'\n").context("missing configuration")?;
        let (module, _) = rest.split_once("END_OF_FILE").context("missing end of the file")?;
        let module =
            module.replace("./image.nix", "").replace("./deployinator/", &format!("{ROOT}/nixos/"));
        let file = lab.dir().join("builder.nix");
        fs::write(&file, module)?;

        let option = async |name: &str| -> Result<Value> {
            let line = format!(
                "nix-instantiate --eval --strict --json {ROOT}/nixos/tests/host.nix --arg module {} -A {name}",
                file.display()
            );
            Ok(serde_json::from_str(&run(lab, &line).await?)?)
        };
        Ok(Self {
            nix: option("nix").await?,
            runner_environment: option("services.github-runners.deployinator.extraEnvironment")
                .await?,
        })
    }

    /// The variables of a job. Nix does not get `min-free`, which would measure this machine's disk.
    pub(super) fn job_environment(&self) -> Result<Vec<(String, String)>> {
        let text = |value: &Value| value.as_str().map(str::to_owned).context("missing setting");
        let mut nix_config = format!("{NIX_CONFIG}{}\n", text(&self.nix["extraOptions"])?);
        for name in ["extra-substituters", "extra-trusted-public-keys"] {
            nix_config += &format!("{name} = {}\n", text(&self.nix["settings"][name][0])?);
        }

        let mut environment = vec![("NIX_CONFIG".to_owned(), nix_config)];
        for (name, value) in self.runner_environment.as_object().context("missing environment")? {
            environment.push((name.clone(), text(value)?));
        }
        Ok(environment)
    }

    /// Runs the command of NixOS's `nix-gc.timer`, and asserts that it expires an old system but
    /// keeps every store path.
    pub(super) async fn assert_warm_after_the_night(
        &self,
        lab: &Lab,
        old_system: &str,
    ) -> Result<()> {
        let options = self.nix["gc"]["options"].as_str().context("missing nix.gc.options")?;
        // Nix keeps the generation that was active at the age limit, which is the second.
        let script = format!(
            r#"cd /nix/var/nix/profiles
            for number in 1 2 3; do ln -s {old_system} system-$number-link; done
            ln -s system-3-link system
            touch --no-dereference --date '40 days ago' system-[12]-link
            paths=$(nix path-info --all)
            nix-collect-garbage {options}
            nix-store --check-validity $paths
            test ! -L system-1-link"#
        );
        run(lab, &script).await.map(drop)
    }
}

/// Deletes everything that has no root, as a short disk may.
pub(super) async fn collect_garbage(lab: &Lab) -> Result<()> {
    run(lab, "nix-store --gc").await.map(drop)
}

async fn run(lab: &Lab, script: &str) -> Result<String> {
    run_ok(lab.builder.command(script).into(), script).await
}
