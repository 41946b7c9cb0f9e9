//! `setup --domain`, with a real Caddy under systemd, and certificates by ACME.

mod backup;
mod data;
mod expiry;
mod features;
mod fleet_file;
mod fronts;
mod hold;
mod late_address;
mod new_address;
mod nightly;
mod reboot;

use std::{env, fs};

use anyhow::{Context, Result, ensure};
use tests::{Visitors, poll_until};

use crate::{
    https::{
        ACME, DOMAIN, Internet, MISDIRECTED_DOMAIN, leftovers, point_dns_to, write_site_release,
    },
    system::assert_contains,
    workstation::{Workstation, run_scenario},
};

const SITE: &str = "https://shop.example.com/";

fn manifest(port: u16) -> String {
    format!("version = 1\n[service.web]\nport = {port}\npersistent = ['uploads']\n")
}

#[tokio::test(flavor = "multi_thread")]
async fn bare_host_serves_https_through_rollouts() -> Result<()> {
    run_scenario(1, async |user: &mut Workstation| {
        let user = &*user;
        let initial_snapshot = user.snapshot()?;
        let internet = Internet::start(user, 0).await?;
        let base = "h1 --service web --port 8080 --probe /";
        assert_contains(
            &user.setup(&format!("{base} --domain no.example.com --install"), 5).await?,
            &["no address in DNS"],
        )?;
        let command = format!("{base} --domain {DOMAIN} {ACME}");
        assert_contains(&user.setup(&command, 5).await?, &["it lacks caddy", "--install"])?;
        assert_contains(
            &user.setup(&format!("{command} --install --dry-run"), 0).await?,
            &["install the package caddy"],
        )?;
        ensure!(user.snapshot()? == initial_snapshot, "a host was changed");

        let output = user.setup(&format!("{command} --install"), 0).await?;
        assert_contains(&output, &["has a certificate from", "Pebble"])?;
        ensure!(!output.contains("warning"), "the configuration has warnings");
        ensure!(!user.shell(0, "ss -Hltn")?.contains(":2019"), "Caddy's admin endpoint is public");
        assert_contains(&internet.get(SITE)?, &["Down for maintenance", " 503"])?;
        internet.judge(user, Visitors::RefusedOnPurpose).await?;
        for name in ["one", "two", "three"] {
            write_site_release(user, name, Some(&manifest(8080)))?;
        }
        user.cli("push ./one --wait", 0).await?;
        ensure!(internet.get(&format!("http://{DOMAIN}/"))? == "one 200");

        let load = internet.start_load();
        for name in ["two", "three"] {
            user.cli(&format!("push ./{name} --wait"), 0).await?;
            ensure!(internet.get(SITE)? == format!("{name} 200"));
        }
        fs::write(user.home.join("page.html"), "Back at noon")?;
        user.setup("--maintenance-page page.html", 0).await?;
        load.assert_no_failures("two rollouts on one host")?;
        internet.judge(user, Visitors::Served).await?;
        drop(load);

        user.cli("stop web --reason test --yes --wait", 0).await?;
        ensure!(internet.get(SITE)? == "Back at noon 503");
        internet.judge(user, Visitors::RefusedOnPurpose).await?;
        user.cli("start web --wait", 0).await?;
        ensure!(internet.get(SITE)? == "three 200");
        internet.judge(user, Visitors::Served).await?;

        let misdirected = user.setup(&format!("--domain {DOMAIN},{MISDIRECTED_DOMAIN}"), 1).await?;
        assert_contains(
            &misdirected,
            &["which h1 does not have", "misdirected.example.com has no certificate", "10.77.0.1:"],
        )?;
        user.shell(0, "systemctl stop caddy")?;
        assert_contains(&user.setup("h1", 1).await?, &["Caddy on h1 is stopped"])?;
        user.setup(&format!("--domain {DOMAIN} --front h1"), 0).await?;
        internet.judge(user, Visitors::Served).await?;
        assert_uninstall_keeps_data(user).await
    })
    .await
}

async fn assert_setup_keeps_revocation(user: &Workstation) -> Result<()> {
    let file = user.home.join("prod.env");
    std::fs::write(&file, "KEY=value")?;
    user.cli(&format!("secrets import {} --service web", file.display()), 0).await?;
    user.cli("secrets revoke h1 --service web", 0).await?;
    assert_contains(&user.setup("h1 --service web", 1).await?, &["not ready", "h1 has no grant"])?;
    assert_contains(&user.cli("secrets list --service web", 0).await?, &["not granted: h1"])
}

async fn assert_uninstall_keeps_data(user: &Workstation) -> Result<()> {
    const UPLOAD: &str = "/var/lib/deployinator/data/web/uploads/picture";
    user.shell(0, &format!("touch {UPLOAD}"))?;
    assert_contains(
        &user.cli_over_ssh("hosts uninstall --all", 64).await?,
        &["all services stop", "--yes"],
    )?;
    assert_contains(
        &user.cli_over_ssh("hosts uninstall --all --yes", 0).await?,
        &["h1 keeps /var/lib/deployinator/data"],
    )?;
    let is_data = |line: &&str| {
        ["/var/lib/deployinator/data", "/var/lib/deployinator-homes", "web:"]
            .iter()
            .any(|it| line.starts_with(it))
    };
    let remaining = leftovers(user, 0)?;
    ensure!(
        remaining.contains(UPLOAD) && remaining.lines().all(|line| is_data(&line)),
        "{remaining}"
    );

    user.setup("h1 --service web", 0).await?;
    user.shell(0, &format!("test -e {UPLOAD}"))?;
    assert_setup_keeps_revocation(user).await?;
    const MOUNTS: &str = "'/var/lib/deployinator/data/web/disk 1' /var/lib/deployinator/backups";
    let mount = r#"mkdir "$folder" && mount --bind /tmp/disk "$folder""#;
    user.shell(
        0,
        &format!("mkdir -p /tmp/disk/photos && for folder in {MOUNTS}; do {mount}; done"),
    )?;
    let output = user.cli_over_ssh("hosts uninstall h1 --yes --delete-data", 0).await?;
    assert_contains(&output, &["disk 1 (mounted)", "backups (mounted)"])?;
    user.shell(
        0,
        &format!("rmdir /tmp/disk/photos && umount {MOUNTS} && find /var/lib/deployinator -mindepth 1 -type d -delete"),
    )?;
    let remaining = leftovers(user, 0)?;
    ensure!(remaining.is_empty(), "{remaining}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn setup_names_a_damaged_acme_account() -> Result<()> {
    const ACCOUNTS: &str = "/var/lib/caddy/.local/share/caddy/acme";
    run_scenario(1, async |user: &mut Workstation| {
        let _internet = Internet::start(user, 0).await?;
        let site = format!("h1 --service web --port 8080 --domain {DOMAIN} {ACME} --install");
        user.setup(&site, 0).await?;

        user.shell(
            0,
            &format!("for file in {ACCOUNTS}/*/users/*/*.json; do echo }} >> $file; done"),
        )?;
        let command = format!("--domain {DOMAIN},www.{DOMAIN}");
        assert_contains(&user.setup(&command, 1).await?, &["rename the CA's folder", ACCOUNTS])?;

        user.shell(0, &format!("cd {ACCOUNTS}; mv * damaged; systemctl reload caddy"))?;
        assert_contains(
            &user.setup(&command, 0).await?,
            &[&format!("www.{DOMAIN} has a certificate")],
        )
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn site_is_added_to_an_existing_caddy() -> Result<()> {
    const EXISTING_CADDYFILE: &str = "http://blog.example.com {\n\trespond blog\n}\nhttps://www.shop.example.com {\n\ttls internal\n}\n";
    run_scenario(2, async |user: &mut Workstation| {
        let user = &*user;
        let internet = Internet::start(user, 1).await?;
        install_recent_caddy(user, 1, EXISTING_CADDYFILE)?;
        let blog = || user.shell(1, "curl -sS --noproxy '*' -H 'Host: blog.example.com' http://127.0.0.1/");
        user.setup("h1 h2 --service web", 0).await?;
        write_site_release(user, "one", Some(&manifest(8080)))?;
        write_site_release(user, "moved", Some(&manifest(9000)))?;
        user.cli("push ./one --wait", 0).await?;

        let installed = user.snapshot()?;
        assert_contains(&user.setup(&format!("--domain www.{DOMAIN} {ACME}"), 1).await?, &["Caddy rejects", "its old Caddy configuration again"])?;
        ensure!(user.snapshot()? == installed && user.shell(1, "cat /etc/caddy/Caddyfile")? == EXISTING_CADDYFILE);

        let output = user.setup(&format!("--domain {DOMAIN} {ACME}"), 0).await?;
        assert_contains(&output, &["through Caddy on h2", "admin endpoint", "the site is down if h2 is"])?;
        ensure!(internet.get(SITE)? == "one 200" && blog()? == "blog");
        internet.judge(user, Visitors::Served).await?;
        assert_contains(&user.shell(1, "cat /etc/caddy/deployinator/web.caddy")?, &["health_fails 1"])?;
        assert_contains(&user.cli_over_ssh("hosts uninstall h2 --yes", 5).await?, &["the only host that serves", "--front"])?;

        let load = internet.start_load();
        assert_contains(&user.cli("push ./moved --wait", 5).await?, &["deployinator setup --service web --port 9000"])?;
        user.setup("--service web --port 9000", 0).await?;
        load.assert_only_reloads_failed(user, "a new port", 1)?;
        user.cli("push ./moved --wait", 0).await?;
        load.assert_no_failures("the rollout to the new port")?;
        drop(load);
        ensure!(internet.get(SITE)? == "moved 200" && user.shell(0, "ss -Hltn")?.contains(":9000"));
        internet.judge(user, Visitors::Served).await?;

        user.shell(0, "nft 'add table inet f; add chain inet f c { type filter hook input priority 0; }; add rule inet f c tcp dport 8079 drop'")?;
        assert_contains(&user.setup("--service web", 1).await?, &["cannot reach port 8079 of h1"])?;

        user.setup("--no-domain", 0).await?;
        ensure!(user.shell(1, "cat /etc/caddy/Caddyfile")? == EXISTING_CADDYFILE && blog()? == "blog");
        user.cli("restart web --wait", 0).await.map(drop)
    })
    .await
}

/// Installs Debian's Caddy package on a host for its systemd unit, and replaces the binary with
/// Caddy 2.9 or later.
fn install_recent_caddy(user: &Workstation, host: usize, caddyfile: &str) -> Result<()> {
    let path = env::var_os("LAB_PATH_WITH_CADDY")
        .context("LAB_PATH_WITH_CADDY is not set: run this with `cargo lab`")?;
    let recent = env::split_paths(&path)
        .map(|folder| folder.join("caddy"))
        .find(|it| it.is_file())
        .context("find Caddy")?;
    let shared = user.shared_dir();
    fs::copy(recent, shared.join("caddy"))?;
    fs::write(shared.join("Caddyfile"), caddyfile)?;
    let script = "dpkg --install repository/*.deb; install caddy /usr/bin/; cp Caddyfile /etc/caddy/; systemctl restart caddy";
    user.shell(host, &format!("cd '{}'; {script}", shared.display())).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn front_host_uninstalls_only_after_its_site_moves() -> Result<()> {
    run_scenario(2, async |user: &mut Workstation| {
        let user = &*user;
        let internet = Internet::start(user, 0).await?;
        user.setup(&format!("h1 h2 --service web --port 8080 --domain {DOMAIN} {ACME} --install"), 0).await?;
        write_site_release(user, "one", None)?;
        user.cli("push ./one --wait", 0).await?;

        assert_contains(&user.setup("--no-front h1", 5).await?, &["the only host that serves"])?;
        let firewall = |rule: &str| {
            let chain = "add table inet f; add chain inet f c { type filter hook input priority 0; }; flush chain inet f c";
            user.shell(1, &format!("nft '{chain}; add rule inet f c {rule}'"))
        };
        let command = format!("--domain {DOMAIN} --front h2 --install");
        firewall("tcp dport 80 reject with tcp reset")?;
        assert_contains(&user.setup(&format!("{command} --dry-run"), 0).await?, &["allow TCP port 80 from h1 on h2"])?;
        assert_contains(&user.setup("--front h2 --install", 5).await?, &["allow TCP port 80 from h1 on h2", "no host was changed"])?;

        // h2 cannot reach the CA.
        firewall("accept")?;
        user.shell(1, "nft 'add chain inet f o { type filter hook output priority 0; }; add rule inet f o tcp dport 14000 reject'")?;
        for _ in 0..2 {
            assert_contains(&user.setup(&format!("{command} --timeout 20s"), 1).await?, &["has no certificate on h2"])?;
        }
        assert_contains(&user.setup(&command, 1).await?, &["2 have failed in the last hour", "systemctl reload caddy"])?;
        assert_contains(&user.cli_over_ssh("hosts uninstall h1 --yes", 5).await?, &["the only host that serves"])?;

        // The domain still points only to h1.
        user.shell(1, "nft delete table inet f; systemctl reload caddy")?;
        poll_until("h2 gets its certificate", async || user.setup(&command, 0).await.ok()).await?;
        point_dns_to(user, &[0, 1])?;
        assert_contains(&user.cli_over_ssh("hosts uninstall h1 --yes", 5).await?, &["still points to it"])?;
        assert_contains(&user.setup("--no-front h1", 5).await?, &["still points to it"])?;
        point_dns_to(user, &[1])?;
        let load = internet.start_load();
        user.cli_over_ssh("hosts uninstall h1 --yes", 0).await?;
        internet.judge(user, Visitors::Served).await?;
        load.assert_only_reloads_failed(user, "the old front host uninstalled", 1)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn closed_ports_are_found_and_fast_rollouts_fail_no_request() -> Result<()> {
    run_scenario(2, async |user: &mut Workstation| {
        let user = &*user;
        let internet = Internet::start(user, 0).await?;
        let firewall = |rule: &str| {
            let chain = "add table inet f; add chain inet f c { type filter hook input priority 0; }; flush chain inet f c";
            user.shell(1, &format!("nft '{chain}; add rule inet f c iif != lo {rule}'"))
        };
        let command = format!("h1 h2 --service web --port 8080 --probe / --domain {DOMAIN} {ACME} --install");
        firewall("tcp dport 8080 drop")?;
        assert_contains(&user.setup(&command, 5).await?, &["cannot reach port 8080 of h2", "no host was changed"])?;
        firewall("tcp dport 8180 reject")?;
        assert_contains(&user.setup(&command, 0).await?, &["cannot reach port 8180 of h2", "no blue-green", "--fast"])?;
        ensure!(!user.shell(0, "cat /etc/caddy/deployinator/web.caddy")?.contains("8180"));
        for name in ["one", "two"] {
            write_site_release(user, name, None)?;
        }
        user.cli("push ./one --wait", 0).await?;

        // The health checks of h2 still pass, so Caddy keeps trying it.
        firewall("tcp dport 8080 reject with tcp reset")?;
        for number in 1..=12 {
            let response = internet.post(SITE)?;
            ensure!(response == "one 200", "request {number}: {response}");
        }
        firewall("accept")?;
        assert_contains(&internet.post(&format!("{SITE}cut"))?, &[" 503"])?;
        ensure!(user.cli("logs web", 0).await?.matches("cut off").count() == 1, "the POST was repeated");

        let load = internet.start_load();
        user.setup("--service web --fast", 0).await?;
        load.assert_only_reloads_failed(user, "setup --fast", 1)?;
        assert_contains(&user.cli("push ./two --wait --details", 0).await?, &["starting: beside", "web is live"])?;
        user.cli("rollback --urgent --wait", 0).await?;
        ensure!(internet.get(SITE)? == "one 200");
        load.assert_no_failures("an update and a rollback")?;
        internet.judge(user, Visitors::Served).await?;

        firewall("tcp dport 8181 drop")?;
        fs::write(user.home.join("scale.toml"), "service.web.instances = 2")?;
        assert_contains(&user.cli_over_ssh("hosts configure scale.toml", 0).await?, &["warning", "cannot reach port 8181 of h2"])
    })
    .await
}
