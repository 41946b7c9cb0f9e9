//! A host that builds releases, as `nixos/builder.nix` has it. Real are systemd, its units, Nix and the command line of AWS. GitHub, its runner and
//! NixOS' module for runners are stand-ins.

use std::{fs, net::SocketAddr, path::Path, process::Command};

use anyhow::{Context, Result, ensure};
use demo::{
    programs::Programs,
    releases::{self, Recipe},
};

use super::{
    completed,
    first_boot::history,
    play_from_nothing,
    real_systemd::typed,
    userdata::{says, times},
};
use crate::{
    builder::expression,
    fleet::{Lab, instance},
    github::{GitHub, REFUSAL, TOKEN},
    layout::{Declared, Layout},
    machine::Make,
    net::US,
};

/// The modules for NixOS.
pub(super) const NIXOS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../nixos");
const BUCKET: &str = "releases";
const CHANNEL: &str = "s3://releases/web/stable";

/// What the module takes for granted on NixOS: Nix' daemon, and the command line of AWS. That of Debian has to be told where another AWS is.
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

/// Starts one more host, which is none of the fleet, with the units that the module comes to.
async fn install(lab: &mut Lab, github: SocketAddr) -> Result<usize> {
    for (package, program) in PACKAGES {
        ensure!(Path::new(program).exists(), "there is no {program}: apt-get install {package}");
    }
    let copied =
        Command::new("cp").args(["-r", NIXOS]).arg(lab.dir()).status().context("copy the modules")?;
    ensure!(copied.success(), "the modules cannot be copied: {copied}");
    let environment = vec![("GITHUB_API_URL".to_owned(), format!("http://{github}"))];
    let make = Make { systemd: Some(Programs::find()?), environment, ..Make::default() };
    let host = lab.launch(make).await?;
    lab.cloud.set_tags(&instance(lab.hosts[host].number), &Default::default()).await?;
    lab.hosts[host].switch_on()?;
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
    typed(lab, host, "bash", &["-c", &script])?;
    Ok(host)
}

#[tokio::test(flavor = "multi_thread")]
async fn s16_a_builder_registers_once_its_token_is_good_and_a_fleet_runs_what_it_publishes() -> Result<()> {
    let channel = format!("channel = {{ url = \"{CHANNEL}\", poll = \"2s\" }}\n");
    let layout = Layout::default();
    let services = layout.services.into_iter().map(|web| Declared { more: channel.clone(), ..web }).collect();
    play_from_nothing(Layout { hosts: 1, services, ..Layout::default() }, register_and_publish).await
}

async fn register_and_publish(lab: &mut Lab) -> Result<()> {
    let programs = Programs::find()?;
    let runs = lab.dir().join("migrations");
    let made = releases::write(lab.dir(), &Recipe::good("release-1"), &programs.service, &runs)?;
    let job = format!("nix-build -E '{}'\ndeployinator-publish ./result\n", expression("release-1", &made));
    let github = SocketAddr::from((US, 8093));
    let stand_in = GitHub::start(github, job).await?;

    let secret = async |name: &str, value: Vec<u8>| lab.cloud.put_object("ssm", name, value).await;
    secret("/builder/github-token", b"github_pat_expired".to_vec()).await?;
    secret("/builder/signing-key", lab.builder.secret_key()?).await?;
    lab.cloud.put_object(BUCKET, "another", Vec::new()).await.context("make a bucket")?;
    let builder = install(lab, github).await?;
    lab.boot(0)?;
    lab.wait("another try of the runner", async |lab: &Lab| Ok(times(lab, builder, REFUSAL) > 1)).await?;
    lab.cloud.put_object("ssm", "/builder/github-token", TOKEN.into()).await?;
    says(lab, builder, "published ").await?;

    // Its hosts take what is signed with that key, and nothing else.
    completed(lab, "release-1").await?;
    let began = stand_in.taken().context("nobody took the job")?;
    println!(
        "figures: builder: {:.1} s from the job's beginning to completed",
        began.elapsed().as_secs_f64()
    );
    let from = &history(lab).await?[0]["provenance"]["ci_run"];
    ensure!(from == "https://github.com/acme/web/actions/runs/7", "it was pushed by {from}");
    Ok(())
}
