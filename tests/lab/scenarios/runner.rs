//! A build host configured by `nixos/builder.nix`. Systemd, the units, Nix and the AWS CLI are
//! real. GitHub, its runner and the NixOS module for runners are stand-ins.

use std::{fs, net::SocketAddr, path::Path, process::Command};

use anyhow::{Context, Result, ensure};
use demo::{
    programs::Programs,
    releases::{self, Recipe},
};

use super::{
    first_boot::history,
    real_systemd::run_on_host,
    run_unbooted,
    userdata::{count_in_console, wait_for_console},
    wait_for_release,
};
use crate::{
    builder::expression,
    fleet::{Lab, instance_id},
    github::{GitHub, REFUSAL, TOKEN},
    layout::{Layout, ServiceConfig},
    machine::MachineOptions,
    net::LAB_ADDRESS,
};

/// The modules for NixOS.
pub(super) const NIXOS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../nixos");
const BUCKET: &str = "releases";
const CHANNEL: &str = "s3://releases/web/stable";

/// Provides the Nix daemon and the AWS CLI, which the module expects. Debian's CLI needs an
/// explicit endpoint.
const SYSTEM: &str = r#"set -e
cat > /etc/systemd/system/nix-daemon.socket <<'END'
[Socket]
ListenStream=/nix/var/nix/daemon-socket/socket
END
cat > /etc/systemd/system/nix-daemon.service <<'END'
[Service]
ExecStart=/usr/bin/env nix-daemon --daemon
END
mkdir -p /programs/awscli2/bin
cat > /programs/awscli2/bin/aws <<'END'
#!/bin/sh
exec /usr/bin/aws --endpoint-url "${AWS_ENDPOINT_URL:?}" "$@"
END
chmod +x /programs/awscli2/bin/aws
"#;

/// Debian's packages that the host needs, each with its program.
const PACKAGES: [(&str, &str); 2] = [("awscli", "/usr/bin/aws"), ("jq", "/usr/bin/jq")];

/// Boots a host outside the fleet, with the units that the module generates.
async fn install(lab: &mut Lab, github: SocketAddr) -> Result<usize> {
    for (package, program) in PACKAGES {
        ensure!(Path::new(program).exists(), "there is no {program}: apt-get install {package}");
    }
    let copied = Command::new("cp")
        .args(["-r", NIXOS])
        .arg(lab.dir())
        .status()
        .context("copy the modules")?;
    ensure!(copied.success(), "the modules cannot be copied: {copied}");
    let environment = vec![("GITHUB_API_URL".to_owned(), format!("http://{github}"))];
    let options = MachineOptions {
        systemd: Some(Programs::find()?),
        environment,
        ..MachineOptions::default()
    };
    let host = lab.launch(options).await?;
    lab.cloud.set_tags(&instance_id(lab.hosts[host].number), &Default::default()).await?;
    lab.hosts[host].power_on()?;
    let dir = lab.dir().display();
    let cache = &lab.cache.url;
    let module = format!(
        r#"{{
          imports = [ {dir}/nixos/builder.nix ];
          services.deployinator.builder = {{
            enable = true; organisation = "acme"; tokenSecret = "/builder/github-token"; signingKeySecret = "/builder/signing-key";
            cache = "{cache}"; channel = "{CHANNEL}";
          }};
        }}"#
    );
    fs::write(lab.dir().join("builder.nix"), module).context("write a module")?;
    let script = format!(
        "{SYSTEM}etc=$(nix-build --no-out-link {dir}/nixos/tests/etc.nix --arg module {dir}/builder.nix)\n\
         cp -r --no-preserve=mode \"$etc\"/. /etc/\nsystemd-sysusers nixos.conf\nsystemctl daemon-reload\nsystemctl start nix-daemon.socket\n\
         systemctl start --no-block github-runner-deployinator\n"
    );
    run_on_host(lab, host, "bash", &["-c", &script])?;
    Ok(host)
}

#[tokio::test(flavor = "multi_thread")]
async fn builder_retries_registration_and_publishes_a_release() -> Result<()> {
    let channel = format!("channel = {{ url = \"{CHANNEL}\", poll = \"2s\" }}\n");
    let layout = Layout::default();
    let services = layout
        .services
        .into_iter()
        .map(|web| ServiceConfig { extra_config: channel.clone(), ..web })
        .collect();
    run_unbooted(Layout { hosts: 1, services, ..Layout::default() }, register_and_publish).await
}

async fn register_and_publish(lab: &mut Lab) -> Result<()> {
    let programs = Programs::find()?;
    let migration_log = lab.dir().join("migrations");
    let folder =
        releases::write(lab.dir(), &Recipe::good("release-1"), &programs.service, &migration_log)?;
    let job = format!(
        "nix-build -E '{}'\ndeployinator-publish ./result\n",
        expression("release-1", &folder)
    );
    let github = SocketAddr::from((LAB_ADDRESS, 8093));
    let fake_github = GitHub::start(github, job).await?;

    let put_secret =
        async |name: &str, value: Vec<u8>| lab.cloud.put_object("ssm", name, value).await;
    put_secret("/builder/github-token", b"github_pat_expired".to_vec()).await?;
    put_secret("/builder/signing-key", lab.builder.secret_key()?).await?;
    lab.cloud.put_object(BUCKET, "another", Vec::new()).await.context("create a bucket")?;
    let builder = install(lab, github).await?;
    lab.boot(0)?;
    lab.wait("the runner to retry its registration", async |lab: &Lab| {
        Ok(count_in_console(lab, builder, REFUSAL) > 1)
    })
    .await?;
    lab.cloud.put_object("ssm", "/builder/github-token", TOKEN.into()).await?;
    wait_for_console(lab, builder, "published ").await?;

    // The hosts accept only signed releases, so this also shows that the builder used its signing
    // key.
    wait_for_release(lab, "release-1").await?;
    let began = fake_github.job_taken_at().context("no runner took the job")?;
    println!(
        "figures: builder: {:.1} s from the job's beginning to completed",
        began.elapsed().as_secs_f64()
    );
    let ci_run = &history(lab).await?[0]["provenance"]["ci_run"];
    ensure!(ci_run == "https://github.com/acme/web/actions/runs/7", "it was pushed by {ci_run}");
    Ok(())
}
