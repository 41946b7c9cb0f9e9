//! The commands that manage a fleet over SSH after `setup`.

use std::fs;

use anyhow::{Context, Result, ensure};
use demo::programs::Released;
use model::fleet::SUPPORTED_LEVEL;
use serde_json::Value;
use tests::{Visitors, poll_until};

use crate::{
    https::{ACME, DOMAIN, Internet, SiteLoad, leftovers, write_site_release},
    net,
    system::assert_contains,
    workstation::{Workstation, run_scenario},
};

const WEB_ARGS: &str = "--service web --port 8080 --probe /";
const SETUP_DIR: &str = ".config/deployinator/setup/prod";
const SSH: &str = "--ssh-config ssh_config";

fn service_pids(user: &Workstation) -> Result<Vec<Vec<i32>>> {
    user.hosts.iter().map(|host| host.pids_of("bin/serve")).collect()
}

async fn cluster(user: &Workstation) -> Result<Value> {
    Ok(serde_json::from_str(&user.cli("cluster show --output json", 0).await?)?)
}

#[tokio::test(flavor = "multi_thread")]
async fn fleet_of_the_last_release_is_maintained_under_load() -> Result<()> {
    run_scenario(4, async |user: &mut Workstation| {
        let user = &*user;
        let old_cli = Released::LAST.agent()?.with_file_name("deployinator");
        let internet = Internet::start(user, 0).await?;
        user.run(&old_cli, "ann", &format!("setup h1 h2 h3 {WEB_ARGS} {SSH}"), 0).await?;
        write_site_release(user, "one", None)?;
        write_site_release(user, "two", None)?;
        user.cli("push ./one --wait", 0).await?;
        let pids = service_pids(user)?;
        user.setup(&format!("--domain {DOMAIN} {ACME} --install"), 0).await?;

        let load = internet.start_load();
        assert_configure_applies(user, &load).await?;
        assert_upgrade_and_downgrade(user, &load).await?;
        assert_certificates_renew(user, &load).await?;
        ensure!(service_pids(user)? == pids, "a service was restarted");
        internet.judge(user, Visitors::Served).await?;

        user.setup("h4", 0).await?;
        user.shell(3, "test -e /etc/deployinator/site.toml")?;
        assert_contains(
            &user.shell(0, "cat /etc/caddy/deployinator/web.caddy")?,
            &[&format!("{}:8080", net::address(4))],
        )?;
        load.assert_only_reloads_failed(user, "a new host", 1)?;
        internet.judge(user, Visitors::Served).await?;
        user.cli("push ./two --wait", 0).await?;
        load.assert_no_failures("a rollout on four hosts")?;

        // Shrink from four hosts to one. The voters go from three to one, and the last host
        // switches to blue-green updates.
        assert_contains(
            &user.cli_over_ssh("hosts uninstall h2 h3 h4 --dry-run", 0).await?,
            &["h3 is drained"],
        )?;
        user.cli_over_ssh("hosts uninstall h2 h3 h4 --yes --delete-data", 0).await?;
        load.assert_only_reloads_failed(user, "three hosts uninstalled", 1)?;
        ensure!(
            !user
                .shell(0, "cat /etc/caddy/deployinator/web.caddy /etc/deployinator/*.toml")?
                .contains("10.77.1.2")
        );
        user.cli("restart web --wait", 0).await?;
        load.assert_no_failures("a restart on the last host")?;
        internet.judge(user, Visitors::Served).await?;
        drop(load);

        user.cli_over_ssh("hosts uninstall --all --yes --delete-data", 0).await?;
        for host in 0..4 {
            let remaining = leftovers(user, host)?;
            ensure!(remaining.is_empty(), "h{}: {remaining}", host + 1);
        }
        ensure!(!user.home.join(SETUP_DIR).exists());
        Ok(())
    })
    .await
}

async fn assert_configure_applies(user: &Workstation, load: &SiteLoad) -> Result<()> {
    fs::write(user.home.join("site.toml"), "[metrics]\nlisten = '127.0.0.1:7401'\n")?;
    let before = user.snapshot()?;
    assert_contains(
        &user.cli_over_ssh("hosts configure site.toml --dry-run", 0).await?,
        &["(h1, h2, h3)", "+ metrics.listen"],
    )?;
    ensure!(user.snapshot()? == before, "the dry run made changes");
    user.cli_over_ssh("hosts configure site.toml", 0).await?;
    for host in 0..3 {
        user.shell(host, "curl -fsS --noproxy '*' http://127.0.0.1:7401/metrics")?;
    }
    load.assert_no_failures("a new configuration")
}

async fn assert_upgrade_and_downgrade(user: &Workstation, load: &SiteLoad) -> Result<()> {
    assert_failed_upgrade_reverts(user).await?;
    let downgrade = format!(
        "hosts upgrade --programs {}",
        Released::LAST.agent()?.with_file_name("").display()
    );
    user.cli_over_ssh("hosts upgrade --host h3", 0).await?;
    assert_contains(&user.cli_over_ssh(&downgrade, 5).await?, &["--downgrade"])?;
    assert_contains(
        &user.cli_over_ssh(&format!("{downgrade} --downgrade"), 0).await?,
        &[&format!("h3 runs deployinatord {}", Released::LAST.version)],
    )?;

    let leader = cluster(user).await?["leader"].as_str().context("missing leader")?.to_owned();
    let output = user.cli_over_ssh("hosts upgrade", 0).await?;
    let last = output.lines().rfind(|line| line.contains(": upgrading")).unwrap_or_default();
    assert_contains(last, &[&format!("{leader} (the leader)")])?;
    ensure!(output.matches(concat!("runs deployinatord ", env!("CARGO_PKG_VERSION"))).count() == 3);
    poll_until("the fleet is at the current level", async || {
        (cluster(user).await.ok()?["fleet_level"] == SUPPORTED_LEVEL).then_some(())
    })
    .await?;
    let upgraded = user.snapshot()?;
    assert_contains(
        &user.cli_over_ssh("hosts upgrade", 0).await?,
        &["h3 already has these programs"],
    )?;
    ensure!(user.snapshot()? == upgraded, "a repeated run made changes");

    // Only a higher fleet level keeps the last release from returning.
    if Released::LAST.level < SUPPORTED_LEVEL {
        let output = user.cli_over_ssh(&format!("{downgrade} --downgrade"), 5).await?;
        assert_contains(&output, &["cannot run in this fleet, which is at level"])?;
        ensure!(user.snapshot()? == upgraded, "a refused run made changes");
    }
    load.assert_no_failures("an upgrade, a downgrade and a failed upgrade")
}

/// Makes the new agent fail to start on h2, and asserts that the upgrade restores the old programs.
async fn assert_failed_upgrade_reverts(user: &Workstation) -> Result<()> {
    const DROP_IN: &str = "/etc/systemd/system/deployinatord.service.d";
    let old = Released::LAST.version;
    let start = format!(
        "deployinatord --version | grep -qF {old} && exec deployinatord run; sleep 0.5; exit 1"
    );
    let unit = format!("[Service]\\nExecStart=\\nExecStart=/bin/sh -c \"{start}\"\\n");
    user.shell(
        1,
        &format!(
            "mkdir -p {DROP_IN}; printf '{unit}' > {DROP_IN}/fail.conf; systemctl daemon-reload"
        ),
    )?;
    assert_contains(
        &user.cli_over_ssh("hosts upgrade --host h2", 1).await?,
        &["the agent exited", "its old programs again"],
    )?;
    let state = user.shell(
        1,
        "ls -A /usr/local/bin; /proc/$(systemctl show -P MainPID deployinatord)/exe --version",
    )?;
    ensure!(state.lines().count() == 4 && state.contains(old), "{state}");
    user.shell(1, &format!("rm {DROP_IN}/fail.conf; systemctl daemon-reload")).map(drop)
}

async fn assert_certificates_renew(user: &Workstation, load: &SiteLoad) -> Result<()> {
    let key = || user.shell(0, "cat /etc/deployinator/tls/tls.key");
    let stored = user.home.join(SETUP_DIR).join("hosts/h1");
    let old = key()?;
    // A fleet that 0.3.0 set up still has its hosts' keys here.
    fs::write(stored.join("tls.key"), &old)?;
    let stale = fs::read(stored.join("tls.crt"))?;
    user.cli_over_ssh("ca renew", 0).await?;
    ensure!(key()? != old && !stored.join("tls.key").exists());

    let on_host = user.hosts[0].disk.join("etc/tls/tls.crt");
    let mismatch = async || {
        Some(user.shell(0, "deployinator status").ok()?.contains("does not match tls.crt"))
    };
    fs::write(&on_host, stale)?;
    poll_until("status reports the mismatch", async || mismatch().await?.then_some(())).await?;
    // The command that the 0.3.0 docs give, which must also work without the host's key.
    user.cli(&format!("ca host h1 --ca {SETUP_DIR}/ca --into {SETUP_DIR}/hosts"), 0).await?;
    let previous_certificate = fs::read(stored.join("tls.crt"))?;
    user.cli("ca host h1", 0).await?;
    ensure!(
        fs::read(stored.join("tls.crt"))? != previous_certificate,
        "without ./ca, the CA of setup is used"
    );
    fs::copy(stored.join("tls.crt"), &on_host)?;
    poll_until("the notice ends", async || (!mismatch().await?).then_some(())).await?;
    load.assert_no_failures("new certificates")
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_configure_restores_the_previous_file() -> Result<()> {
    run_scenario(3, async |user: &mut Workstation| {
        let user = &*user;
        user.setup(&format!("h1 h2 {WEB_ARGS}"), 0).await?;
        user.setup("h3 --only --service worker", 0).await?;
        let write = |text: &str| fs::write(user.home.join("mine.toml"), text);
        // With its TLS key missing, h2 fails the configuration check on the host, although the file
        // is valid.
        user.shell(1, "mv /etc/deployinator/tls/tls.key /root/")?;
        let before = user.snapshot()?;
        let file = |host| user.shell(host, "cat /etc/deployinator/mine.toml").ok();
        for (text, cause) in [
            ("[metrcs]\nlisten = 1", "metrcs"),
            ("service.web.run = false", "--service web"),
            ("people.bob.role = 'viewer'", "h2: check the configuration"),
        ] {
            write(text)?;
            assert_contains(
                &user.cli_over_ssh("hosts configure mine.toml", 5).await?,
                &[cause, "no host was changed"],
            )?;
        }
        ensure!(user.snapshot()? == before, "a host was changed");
        user.shell(1, "mv /root/tls.key /etc/deployinator/tls/")?;

        write("service.web.run = false")?;
        user.cli_over_ssh("hosts configure mine.toml --service web", 0).await?;
        ensure!(file(1).is_some() && file(2).is_none());

        // Make h2's agent fail to start if `mine.toml` mentions metrics. The configuration check
        // still passes.
        let condition =
            "[Service]\\nExecStartPre=/bin/sh -c \"! grep -qs metrics /etc/deployinator/mine.toml\"\\n";
        let drop_in = "/etc/systemd/system/deployinatord.service.d";
        user.shell(
            1,
            &format!("mkdir {drop_in}; printf '{condition}' > {drop_in}/fail.conf; systemctl daemon-reload"),
        )?;
        write("metrics.listen = '127.0.0.1:7401'")?;
        let output = user.cli_over_ssh("hosts configure mine.toml", 1).await?;
        assert_contains(&output, &["h2 has its old configuration again", "these keep the new one: h1"])?;
        ensure!(file(1).as_deref() == Some("service.web.run = false") && file(2).is_none());
        user.shell(1, "deployinator cluster show")?;

        user.cli_over_ssh("hosts configure mine.toml --remove", 0).await?;
        ensure!((0..3).all(|host| file(host).is_none()));

        user.shell(2, "mv /usr/local/bin/deployinator* /usr/bin/")?;
        assert_contains(&user.cli_over_ssh("hosts upgrade", 0).await?, &["h3 keeps", "from a package"])?;
        user.shell(2, "test ! -e /usr/local/bin/deployinatord")?;
        assert_admin_handover(user).await
    })
    .await
}

/// Adds bob, who takes over the fleet and removes ann.
async fn assert_admin_handover(user: &Workstation) -> Result<()> {
    assert_contains(
        &user.cli_over_ssh("people add bob --role admin", 64).await?,
        &["people join"],
    )?;
    let request = user.cli_as("bob", "people join", 0).await?;
    let command = request
        .split('`')
        .find_map(|it| it.strip_prefix("deployinator "))
        .context("missing command in the output")?;
    user.cli_over_ssh(command, 0).await?;
    let invitation = format!("{SETUP_DIR}/people/bob/prod-bob.json");
    ensure!(!fs::read_to_string(user.home.join(&invitation))?.contains("PRIVATE"));
    assert_contains(
        &user.cli_as("eve", &format!("people join {invitation}"), 5).await?,
        &["not on this machine"],
    )?;
    user.cli_as("bob", &format!("people join {invitation}"), 0).await?;
    assert_contains(&user.cli_as("bob", "whoami", 0).await?, &["bob", "deployer"])?;

    user.cli("ca person ci", 0).await?;
    let as_job = format!("whoami --tls {SETUP_DIR}/people/ci");
    assert_contains(&user.cli(&as_job, 5).await?, &["ask an admin"])?;
    user.cli_over_ssh("people add ci --role viewer", 0).await?;
    assert_contains(&user.cli(&as_job, 0).await?, &["ci, viewer"])?;

    user.cli_over_ssh("people add bob --role deployer --service web", 0).await?;
    let changed = user.cli_over_ssh("people add bob --role operator", 0).await?;
    assert_contains(&changed, &["role operator of web", "before: deployer of web"])?;
    user.cli_over_ssh("people add bob --role admin --all-services", 0).await?;
    assert_contains(
        &user.cli_over_ssh("ca renew", 0).await?,
        &["prod-bob.json", "ann: your certificate is renewed"],
    )?;
    user.cli_as("bob", &format!("people join {invitation}"), 0).await?;
    assert_contains(&user.cli_over_ssh("people remove ann", 5).await?, &["lock yourself out"])?;
    user.cli_as("bob", &format!("fleets add prod --from {SETUP_DIR} --dry-run"), 0).await?;
    assert_contains(
        &user.cli_as("bob", &format!("people remove ann {SSH}"), 5).await?,
        &["--from FOLDER"],
    )?;
    let takeover = format!("fleets add prod --from {SETUP_DIR}");
    let folder = user.home.join("bob").join(SETUP_DIR);
    fs::create_dir_all(&folder)?;
    let lock = fs::File::create(folder.join("lock"))?;
    lock.lock()?;
    assert_contains(&user.cli_as("bob", &takeover, 5).await?, &["another command"])?;
    ensure!(!folder.join("ca").exists(), "a refused takeover has changed the folder");
    lock.unlock()?;
    user.cli_as("bob", &takeover, 0).await?;
    user.cli_as("bob", &format!("people remove ann {SSH}"), 0).await?;
    let people = user.cli_as("bob", &format!("people list {SSH}"), 0).await?;
    ensure!(people.contains("bob: admin") && !people.contains("ann:"), "{people}");
    assert_contains(&user.cli_as("bob", "ban list", 0).await?, &["ann"])?;
    assert_contains(&user.cli("status", 5).await?, &["person ann is banned"])
}

#[tokio::test(flavor = "multi_thread")]
async fn uninstall_keeps_a_replacement_and_works_without_a_majority() -> Result<()> {
    run_scenario(3, async |user: &mut Workstation| {
        user.setup(&format!("h1 h2 {WEB_ARGS}"), 0).await?;
        // The third machine takes over the name of the host that is not the voter.
        let old = usize::from(cluster(user).await?["leader"] == "h1");
        let name = format!("h{}", old + 1);
        let old_address = user.hosts[old].address;
        user.shell(old, "systemctl stop deployinatord")?;
        user.cli(&format!("hosts remove {name} --reason replaced --yes"), 0).await?;
        let config = fs::read_to_string(user.home.join("ssh_config"))?;
        fs::write(user.home.join("ssh_config"), config.replace(&old_address.to_string(), &net::address(3).to_string()))?;
        user.setup(&name, 0).await?;

        user.shell(old, "mkdir -p /var/lib/deployinator/data/share; mount -t tmpfs tmpfs /var/lib/deployinator/data/share; touch /var/lib/deployinator/data/share/file")?;
        let output = user.cli_over_ssh(&format!("hosts uninstall root@{old_address} --yes --delete-data"), 0).await?;
        assert_contains(&output, &["keeps /var/lib/deployinator/data"])?;
        user.shell(old, "test -e /var/lib/deployinator/data/share/file; test ! -e /usr/local/bin/deployinatord")?;
        ensure!(cluster(user).await?["hosts"].as_array().is_some_and(|hosts| hosts.len() == 2));

        user.shell(1 - old, "systemctl stop deployinatord")?;
        user.hosts[1 - old].power_off();
        assert_contains(&user.cli_over_ssh("hosts uninstall --all --yes --delete-data", 1).await?, &["not uninstalled: h"])?;
        let remaining = leftovers(user, 2)?;
        ensure!(remaining.is_empty(), "{remaining}");
        ensure!(user.home.join(SETUP_DIR).join("ca/ca.key").exists());
        user.hosts[2].power_off();
        assert_contains(&user.cli_over_ssh("hosts uninstall --all --yes", 1).await?, &["no host was uninstalled"])?;
        Ok(())
    })
    .await
}
