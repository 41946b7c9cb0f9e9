//! Hosts that take releases with `bin/apply`.

use anyhow::{Result, ensure};

use crate::system::{Definition, Fleet, SETTINGS, assert_contains, run_scenario};

/// Writes a release that installs its own agent and configuration, and then runs `extra_script`. It
/// appends `name` to the agent's binary, so that a test can tell which release installed the
/// running agent.
fn write_release(
    fleet: &Fleet,
    name: &str,
    system: Definition,
    extra_script: &str,
) -> Result<String> {
    let programs = fleet.user.programs.display();
    // Install the programs with an atomic rename, because systemd may start the agent at any time.
    let apply = format!(
        "#!/bin/sh -e
         install '{programs}/deployinatord' '{programs}/deployinatord-keeper' /usr/local
         printf '\\n{name}' >>/usr/local/deployinatord
         mv /usr/local/deployinatord* /usr/local/bin
         cp settings.toml /{SETTINGS}
         {extra_script}\n"
    );
    fleet.user.write(&format!("{name}/bin/apply"), &apply)?;
    let settings = system.set("service.web.environment.APPLIED", name).toml();
    fleet.user.write(&format!("{name}/settings.toml"), &settings)?;
    Ok(format!("./{name}"))
}

/// Checks that the running agents are those of this release, and have started the service with its
/// configuration.
async fn assert_applied(fleet: &Fleet, name: &str) -> Result<()> {
    for host in &fleet.hosts {
        let agent =
            host.shell("tail -n 1 /proc/$(systemctl show --value -p MainPID deployinatord)/exe")?;
        ensure!(agent == name, "{} runs the agent of {agent}", host.name);
        host.shell(&format!("grep -qzx APPLIED={name} /proc/{}/environ", host.service_pid()?))?;
    }
    fleet.wait_until_serving().await
}

#[tokio::test(flavor = "multi_thread")]
async fn apply_replaces_the_agent_and_reverts_on_failure() -> Result<()> {
    const NOTICE: &str = "no previous";
    run_scenario(3, async |fleet| {
        fleet.start_debian().await?;
        let traffic = fleet.start_traffic();
        let failing = write_release(fleet, "failing", fleet.system(), "echo no such package; false")?;
        assert_contains(&fleet.user.cli(&format!("system push {failing} --dry-run"), 0).await?, &[NOTICE])?;
        assert_contains(&fleet.push(&failing, 3).await?, &["no such package", "not undone"])?;

        fleet.push(&write_release(fleet, "first", fleet.system(), "")?, 0).await?;
        assert_applied(fleet, "first").await?;

        let break_agent =
            "install /bin/false /usr/local/bin/deployinatord; rm /usr/local/bin/deployinatord-keeper";
        let broken = write_release(fleet, "broken", fleet.system(), break_agent)?;
        ensure!(!fleet.user.cli(&format!("system push {broken} --dry-run"), 0).await?.contains(NOTICE));
        let misspelt = write_release(fleet, "misspelt", fleet.system().set("service.web.prot", 80), "")?;
        for (release, logged) in [(broken, "status=1/FAILURE"), (misspelt, "service.web.prot")] {
            assert_contains(&fleet.push(&release, 1).await?, &["the agent did not start", logged])?;
            assert_applied(fleet, "first").await?;
        }
        ensure!(fleet.boot_counts() == [1, 1, 1]);

        let needs_reboot = "[ $(cat /etc/hostname) != h2 ] || touch /run/reboot-required";
        fleet.push(&write_release(fleet, "second", fleet.system(), needs_reboot)?, 0).await?;
        assert_applied(fleet, "second").await?;
        fleet.user.cli("system rollback --wait", 0).await?;
        assert_applied(fleet, "first").await?;

        fleet.hosts[2].shell("touch /run/reboot-required")?;
        fleet.user.cli("system reboot --if-needed --wait", 0).await?;
        ensure!(fleet.boot_counts() == [1, 2, 2]);
        assert_applied(fleet, "first").await?;
        traffic.assert_no_failures().await
    })
    .await
}

/// Holds dpkg's lock, as unattended-upgrades does, for as long as `/run/upgrading` exists.
const UPGRADE: &str = "import fcntl, os, time
lock = open('/var/lib/dpkg/lock-frontend', 'w')
fcntl.lockf(lock, fcntl.LOCK_EX)
open('/run/upgrading', 'w').close()
while os.path.exists('/run/upgrading'): time.sleep(0.1)
";

#[tokio::test(flavor = "multi_thread")]
async fn hosts_wait_for_dpkg_and_detect_new_kernels() -> Result<()> {
    run_scenario(3, async |fleet| {
        fleet.start_debian().await?;
        let traffic = fleet.start_traffic();
        let host = &fleet.hosts[0];
        host.shell(&format!("cat >/usr/local/upgrade.py <<'END'\n{UPGRADE}END"))?;
        let upgrade = "systemd-run --quiet /usr/bin/python3 /usr/local/upgrade.py; until [ -e /run/upgrading ]; do sleep 0.1; done";
        let kernel = |version| format!("touch /boot/vmlinuz-{version}.$(uname -r)");

        // The host stays in service while the lock is held. It does not reboot for a kernel that it
        // already had.
        host.shell(&format!("{upgrade}; {}", kernel(98)))?;
        let pid = host.service_pid()?;
        let first = write_release(fleet, "first", fleet.system(), "")?;
        tokio::try_join!(fleet.push(&first, 0), async {
            fleet.wait_for_output("system status", "holds dpkg's lock").await?;
            ensure!(host.service_pid()? == pid, "the host has drained");
            host.shell("rm /run/upgrading")
        })?;
        ensure!(fleet.boot_counts() == [1, 1, 1]);
        fleet.wait_for_output("system status", "the newer kernel 98.").await?;
        fleet.user.cli("system reboot --if-needed --wait", 0).await?;
        ensure!(fleet.boot_counts() == [2, 1, 1]);

        // An unattended upgrade takes dpkg's lock after the drain, so the release's `apt-get`
        // fails. That must be recognised even though the host's language is German.
        host.shell("systemctl set-environment LANG=C.UTF-8 LANGUAGE=de")?;
        let on_h1 = |name: &str, by_upgrade: &str, by_script: &str| {
            let script = format!(
                "[ $(cat /etc/hostname) = h1 ] || exit 0
                 [ -e /run/{name} ] || {{ touch /run/{name}; {upgrade}; systemd-run --quiet /bin/sh -c \"sleep 3; {by_upgrade}; rm /run/upgrading\"; }}
                 apt-get check
                 {by_script}"
            );
            write_release(fleet, name, fleet.system(), &script)
        };
        fleet.push(&on_h1("second", "true", &kernel(99))?, 0).await?;
        ensure!(fleet.boot_counts() == [3, 1, 1]);
        fleet.push(&on_h1("third", &kernel(100), "true")?, 0).await?;
        ensure!(fleet.boot_counts() == [3, 1, 1], "it rebooted for the upgrade's kernel");
        assert_applied(fleet, "third").await?;
        traffic.assert_no_failures().await
    })
    .await
}
