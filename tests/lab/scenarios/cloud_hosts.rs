//! `deployinator setup` on hosts with typical cloud images, and after interruptions.

use std::{fs, os::unix::fs::PermissionsExt as _};

use anyhow::{Result, bail, ensure};
use tests::{Visitors, poll_until};

use crate::{
    https::{ACME, DOMAIN, Internet, write_site_release},
    system::assert_contains,
    workstation::{Workstation, run_scenario},
};

/// An `ssh` wrapper that kills the CLI after the first step that no earlier run has completed, so
/// that each run gets one step further. A step is identified by the CLI's last line of output and
/// the number of connections since that line.
const INTERRUPTING_SSH: &str = r#"#!/bin/sh
case " $* " in *" -G "*) exec /usr/bin/ssh "$@" ;; esac
line=$(tail -n 1 output)
echo "$line" >> connections
step="$line $(grep -cxF "$line" connections)"
/usr/bin/ssh "$@" || exit
grep -sqxF "$step" steps || { echo "$step" >> steps; kill -KILL "$PPID"; }
"#;
/// Simulates the package update of a first boot: locks apt's package lists until an `apt-get` call
/// has failed.
const FIRST_BOOT_UPDATE: &str = r#"
mkdir -p /usr/local/sbin
printf '#!/bin/sh\n/usr/bin/apt-get "$@" || { touch /run/refused; exit 100; }\n' > /usr/local/sbin/apt-get
chmod +x /usr/local/sbin/apt-get
systemd-run python3 -c 'import fcntl, os, time
lock = open("/var/lib/apt/lists/lock", "w"); fcntl.lockf(lock, fcntl.LOCK_EX); open("/run/locked", "w")
while not os.path.exists("/run/refused"): time.sleep(0.1)'
until [ -e /run/locked ]; do sleep 0.1; done
"#;
const NO_PACKAGES: &str = "mkdir /empty; touch /empty/Packages; mv /etc/apt/sources.list /root; \
                           echo 'deb [trusted=yes] file:/empty ./' > /etc/apt/sources.list";

#[tokio::test(flavor = "multi_thread")]
async fn setup_finishes_after_an_interruption_at_every_step() -> Result<()> {
    run_scenario(2, async |user: &mut Workstation| {
        let internet = Internet::start(user, 0).await?;
        let ssh = user.home.join("ssh");
        fs::write(&ssh, INTERRUPTING_SSH)?;
        fs::set_permissions(ssh, fs::Permissions::from_mode(0o755))?;
        let steps = setup_with_interruptions(
            user,
            &format!("h1 --service web --port 8080 --domain {DOMAIN} --install"),
        )
        .await?;
        assert_contains(
            &steps,
            &[
                "copying the programs",
                "installing caddy",
                "configuring Caddy",
                "starting the agent",
            ],
        )?;
        assert_contains(&user.cli("policy show web", 0).await?, &["together"])?;

        fs::write(user.home.join("prod.env"), "KEY=value")?;
        user.cli("secrets import prod.env", 0).await?;
        write_site_release(user, "one", None)?;
        user.cli("push ./one --wait", 0).await?;
        assert_contains(&setup_with_interruptions(user, "h2").await?, &["h2: starting the agent"])?;
        let has_secret = async || {
            user.cli("run --host h2 -- printenv KEY", 0)
                .await
                .ok()
                .filter(|it| it.contains("value"))
        };
        poll_until("h2 has the release and its secret", has_secret).await?;
        ensure!(internet.get(&format!("https://{DOMAIN}"))? == "one 200");
        internet.judge(user, Visitors::Served).await
    })
    .await
}

/// Repeats the command until it finishes. Returns the steps after which it was killed.
async fn setup_with_interruptions(user: &Workstation, arguments: &str) -> Result<String> {
    const MAX_RUNS: usize = 50;
    let steps = user.home.join("steps");
    fs::write(&steps, "")?;
    for _ in 0..MAX_RUNS {
        let command = format!(
            "rm -f connections; deployinator setup {arguments} > output 2>&1 || echo \"code $?\"; cat output"
        );
        let output = user.run_script(&command, 0).await?;
        if !output.contains("code 137") {
            assert_contains(&output, &["is ready"])?;
            return Ok(fs::read_to_string(steps)?);
        }
    }
    bail!("setup has not finished in {MAX_RUNS} runs")
}

#[tokio::test(flavor = "multi_thread")]
async fn setup_copes_with_a_private_network_and_a_first_boot() -> Result<()> {
    run_scenario(2, async |user: &mut Workstation| {
        let _internet = Internet::start(user, 0).await?;
        for host in 0..2 {
            user.shell(
                host,
                &format!("ip address add 10.88.0.{}/24 dev eth0; {NO_PACKAGES}", host + 1),
            )?;
        }
        let first = format!(
            "h1 --address 10.88.0.1 --service web --port 8080 --domain {DOMAIN} {ACME} --install"
        );
        assert_contains(
            &user.setup(&first, 5).await?,
            &["have no caddy", "caddy-stable.list", "no host was changed"],
        )?;
        user.shell(0, &format!("mv /root/sources.list /etc/apt{FIRST_BOOT_UPDATE}"))?;
        assert_contains(
            &user.setup(&first, 0).await?,
            &["another program that uses apt", "cannot reach 10.88.0.1"],
        )?;
        user.shell(0, "test -S /run/caddy/admin.sock; echo A=b > /etc/web.env")?;

        // From here on, the fleet remembers `--ssh-config`.
        fs::write(user.home.join("env.toml"), "service.web.environment_files = ['/etc/web.env']")?;
        user.cli("hosts configure env.toml", 0).await?;
        let second = "setup h2 --address 10.88.0.2 --install";
        assert_contains(&user.cli(second, 1).await?, &["have no runc", "h2 lacks /etc/web.env"])?;
        user.shell(1, "test ! -e /etc/web.env; echo A=b > /etc/web.env")?;
        user.cli(second, 0).await?;

        write_site_release(user, "one", None)?;
        user.cli("push ./one --wait", 0).await?;
        for host in ["h1", "h2"] {
            assert_contains(
                &user.cli(&format!("run --host {host} -- printenv DEPLOYINATOR_HOST"), 0).await?,
                &[host],
            )?;
        }
        Ok(())
    })
    .await
}
