//! A plain `reboot` of a host behind Caddy.

use std::fs;

use anyhow::{Result, ensure};
use tests::{Visitors, poll_until};

use super::manifest;
use crate::{
    https::{ACME, DOMAIN, Internet, write_site_release},
    system::assert_contains,
    workstation::{Workstation, run_scenario},
};

const SERVICE_PID: &str = "pgrep -u web -f bin/serve";
/// Turns the agent's unit into one that has no shutdown step, as earlier releases wrote it.
const USE_OLD_UNIT: &str = "cd /etc/systemd/system
systemctl disable --now deployinator-drain
rm -f deployinatord.service.d/10-shutdown.conf deployinator-drain.service
sed -i 's/ deployinator-drain.service//' deployinatord.service
sed -i -E '/^(ExecStopPost|TimeoutStopSec|After=(dbus|postgresql))/d' deployinatord.service
systemctl daemon-reload";
/// A stand-in for a local database, which counts the service's processes when it stops. It also
/// restores the service's account, because a lab host loses its root file system at each boot.
const ADD_DATABASE: &str = r"cp -a /etc/passwd /etc/group /var/lib/deployinator-homes /usr/local/
cat > /etc/systemd/system/postgresql.service <<END
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/sh -c 'cd /usr/local; cp passwd group /etc/; cp -a deployinator-homes /var/lib/'
ExecStop=-/bin/sh -c 'pgrep -c -u web > /usr/local/clients'
[Install]
WantedBy=default.target
END
systemctl daemon-reload
systemctl enable --now postgresql";
/// A stand-in for a VPN, which none of our units names. It counts the service's processes too.
const ADD_VPN: &str = "cd /etc/systemd/system
sed '/^ExecStart/d; s/clients/vpn-clients/' postgresql.service > vpn.service
systemctl enable --now vpn";
/// Reads the configuration as needrestart does, and prints the units that it would not restart.
const DEFERRED_RESTARTS: &str = r"cat /etc/needrestart/conf.d/deployinator* | perl -Mstrict -e '
my %nrconf; eval join q(), <STDIN>; die $@ if $@;
while (my ($pattern, $restart) = each %{$nrconf{override_rc}}) {
    print grep { /$pattern/ && !$restart } qw(caddy.service ssh.service);
}'";

#[tokio::test(flavor = "multi_thread")]
async fn plain_reboot_fails_no_request() -> Result<()> {
    run_scenario(2, async |user: &mut Workstation| {
        let internet = Internet::start(user, 0).await?;
        for host in 0..2 {
            user.shell(host, "mkdir -p /etc/needrestart/conf.d")?;
        }
        user.setup(
            &format!("h1 h2 --service web --port 8080 --probe / --domain {DOMAIN} {ACME} --install"),
            0,
        )
        .await?;
        ensure!(user.shell(0, DEFERRED_RESTARTS)? == "caddy.service", "needrestart would close the site");
        ensure!(user.shell(1, DEFERRED_RESTARTS)?.is_empty(), "a host without a site defers a restart");

        fs::write(user.home.join("prod.env"), "TOKEN=survives-a-reboot")?;
        user.cli("secrets import prod.env --service web", 0).await?;
        // The second release runs on the blue-green port.
        for name in ["one", "two"] {
            write_site_release(user, name, Some(&manifest(8080)))?;
            user.cli(&format!("push ./{name} --wait"), 0).await?;
        }
        user.shell(1, "echo photo > /var/lib/deployinator/data/web/uploads/picture")?;
        user.shell(1, ADD_DATABASE)?;
        user.shell(1, ADD_VPN)?;
        user.shell(
            1,
            "cd /etc/systemd/system; test ! -e deployinatord.service.d; cp deployinatord.service /usr/local/",
        )?;
        let one_process = async || user.shell(1, SERVICE_PID).ok().filter(|pids| pids.lines().count() == 1);
        let pid = poll_until("the old release has stopped", one_process).await?;

        let load = internet.start_load();
        assert_old_units_get_shutdown_step(user).await?;
        user.shell(1, "for verb in restart stop start; do systemctl $verb deployinatord deployinator-drain; done")?;
        poll_until("the fleet is healthy", async || user.cli("status --check", 0).await.ok()).await?;
        ensure!(user.shell(1, SERVICE_PID)? == pid, "the service was restarted");
        reboot(user).await?;
        load.assert_no_failures("a reboot with an upgraded unit")?;
        internet.judge(user, Visitors::Served).await?;

        user.shell(
            1,
            "cd /etc/systemd/system; rm -r deployinatord.service.*; cp /usr/local/deployinatord.service .",
        )?;
        user.shell(1, "systemctl daemon-reload")?;
        user.shell(0, "systemctl stop deployinatord")?;
        reboot(user).await?;
        user.shell(0, "systemctl start deployinatord")?;
        poll_until("the fleet is healthy", async || user.cli("status --check", 0).await.ok()).await?;
        internet.judge(user, Visitors::Served).await?;
        load.assert_no_failures("a reboot without a majority")
    })
    .await
}

async fn assert_old_units_get_shutdown_step(user: &Workstation) -> Result<()> {
    // `hosts upgrade` skips hosts that are up to date, so delete one of h2's programs first.
    for (prepare, command) in
        [("true", "setup h2"), ("rm /usr/local/bin/deployinator", "hosts upgrade")]
    {
        user.shell(1, &format!("{USE_OLD_UNIT}; {prepare}"))?;
        user.shell(1, "rm /etc/needrestart/conf.d/deployinator*")?;
        user.cli_over_ssh(command, 0).await?;
        user.shell(1, "ls /etc/needrestart/conf.d/deployinator*")?;
        let is_active = async || user.shell(1, "systemctl is-active deployinator-drain").ok();
        poll_until("the drain unit is active", is_active).await?;
        assert_contains(
            &user.shell(1, "systemctl show -p ExecStopPost -p Wants deployinatord")?,
            &["deployinatord shutdown", "deployinator-drain"],
        )?;
    }
    Ok(())
}

/// Reboots h2 while it gets requests, and waits until it serves again with its secret and its file.
async fn reboot(user: &mut Workstation) -> Result<()> {
    let address = user.hosts[1].address;
    // Caddy's checks use another port, so this is a client's connection.
    let has_client = format!("ss -Htn state established dst {address}:8180 | grep .");
    poll_until("h2 gets requests", async || user.shell(0, &has_client).ok()).await?;
    user.hosts[1].reboot()?;
    let clients = user.shell(1, "cat /usr/local/clients; rm /usr/local/clients")?;
    ensure!(clients == "0\n", "the database stopped before the service");
    let clients = user.shell(1, "cat /usr/local/vpn-clients; rm /usr/local/vpn-clients")?;
    ensure!(clients == "0\n", "the VPN stopped before the service");
    poll_until("h2 gets requests again", async || user.shell(0, &has_client).ok()).await?;
    let output =
        user.shell(1, &format!("cd /proc/$({SERVICE_PID}); cat environ cwd/uploads/picture"))?;
    assert_contains(&output, &["TOKEN=survives-a-reboot", "photo"])
}
