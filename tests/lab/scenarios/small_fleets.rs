//! Recovery of one- and two-host fleets after the admin's machine or a host is lost. The tests run
//! the commands that the CLI's output suggests.

use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tests::{Visitors, poll_until};

use crate::{
    https::{ACME, DOMAIN, Internet, point_dns_to, write_site_release},
    net,
    system::assert_contains,
    workstation::{Workstation, run_scenario},
};

const WEB_ARGS: &str = "--service web --port 8080 --probe /";
const SETUP_DIR: &str = ".config/deployinator/setup/prod";
const SECRET: &str = "only-the-hosts-have-this";
const UPLOAD: &str = "/var/lib/deployinator/data/web/storage/upload";

/// Writes a release that answers with its name, its secret and its persistent files.
fn write_release(user: &Workstation, name: &str) -> Result<()> {
    write_site_release(user, name, Some("version = 1\n[service.web]\npersistent = ['storage']\n"))?;
    let serve = user.home.join(name).join("bin/serve");
    let body =
        r#"" ".join([open("name").read(), os.environ["TOKEN"], *os.listdir("storage")]).encode()"#;
    Ok(fs::write(
        &serve,
        fs::read_to_string(&serve)?.replace(r#"open("name", "rb").read()"#, body),
    )?)
}

/// Deploys the release `one` with a secret, and gives the first `hosts` hosts a persistent file.
async fn deploy(user: &Workstation, hosts: usize) -> Result<()> {
    write_release(user, "one")?;
    write_release(user, "two")?;
    fs::write(user.home.join("env"), format!("TOKEN={SECRET}\n"))?;
    user.cli("secrets import env --service web", 0).await?;
    user.cli("push ./one --wait", 0).await?;
    (0..hosts).try_for_each(|host| user.shell(host, &format!("touch {UPLOAD}")).map(drop))
}

async fn wait_for_page(user: &Workstation, internet: &Internet, page: &str) -> Result<()> {
    let served = poll_until(&format!("the site answers {page:?}"), async || {
        internet.get(&format!("https://{DOMAIN}/")).ok().filter(|it| *it == format!("{page} 200"))
    })
    .await;
    user.cli("status", 0).await?;
    served?;
    internet.judge(user, Visitors::Served).await
}

/// The arguments of the commands that the output suggests, in order.
fn suggestions(output: &str) -> impl Iterator<Item = &str> {
    output.split('`').filter_map(|part| part.strip_prefix("deployinator "))
}

fn suggested_command(output: &str, start: &str) -> Result<String> {
    let command = suggestions(output).find(|it| it.starts_with(start));
    command.map(str::to_owned).with_context(|| format!("no `{start}` is suggested in: {output}"))
}

fn service_pids(user: &Workstation) -> Result<Vec<Vec<i32>>> {
    user.hosts.iter().map(|host| host.pids_of("bin/serve")).collect()
}

/// Returns bob's command that accepts the invitation.
async fn invite_bob(user: &Workstation) -> Result<String> {
    user.cli_over_ssh(
        &suggested_command(&user.cli_as("bob", "people join", 0).await?, "people add")?,
        0,
    )
    .await?;
    Ok(format!("people join {SETUP_DIR}/people/bob/prod-bob.json"))
}

#[tokio::test(flavor = "multi_thread")]
async fn root_takes_over_a_fleet_after_the_laptop_is_lost() -> Result<()> {
    run_scenario(2, async |user: &mut Workstation| {
        let internet = Internet::start(user, 0).await?;
        user.setup(&format!("h1 h2 {WEB_ARGS} --domain {DOMAIN} {ACME} --install"), 0).await?;
        deploy(user, 2).await?;
        user.cli_as("bob", &invite_bob(user).await?, 0).await?;
        let pids = service_pids(user)?;
        let load = internet.start_load();

        fs::rename(user.home.join(".config"), user.home.join("lost"))?;
        let before = user.snapshot()?;
        let recover =
            suggested_command(&user.setup(&format!("root@h1 {WEB_ARGS}"), 5).await?, "recover")?;
        let partial = recover.replace("recover", "ca replace");
        let replace = suggested_command(&user.cli_over_ssh(&partial, 5).await?, "ca replace")?;
        assert_contains(
            &user.cli_over_ssh(&format!("{replace} --dry-run"), 0).await?,
            &["bob (deployer)"],
        )?;
        assert_contains(&user.cli_over_ssh(&replace, 64).await?, &["--yes"])?;
        ensure!(user.snapshot()? == before, "a host was changed without confirmation");

        // h2 cannot create a key, so the run ends while the hosts have certificates of different
        // CAs.
        let replace = format!("{replace} --yes --admin carol");
        user.shell(1, "chmod -x /usr/local/bin/deployinator")?;
        assert_contains(&user.cli_over_ssh(&replace, 1).await?, &["may still be trusted"])?;
        user.shell(1, "chmod +x /usr/local/bin/deployinator; deployinator cluster show")?;
        assert_contains(&user.cli_over_ssh(&replace, 0).await?, &["ann (admin), bob (deployer)"])?;
        assert_contains(&user.cli("whoami", 0).await?, &["carol, admin"])?;
        assert_old_admin_is_refused(user).await?;
        ensure!(service_pids(user)? == pids, "a service was restarted");

        let join = invite_bob(user).await?;
        user.cli_as(
            "bob",
            &suggested_command(&user.cli_as("bob", &join, 5).await?, "fleets remove")?,
            0,
        )
        .await?;
        user.cli_as("bob", &join, 0).await?;
        user.cli_as("bob", "push ./two --wait", 0).await?;
        wait_for_page(user, &internet, &format!("two {SECRET} upload")).await?;
        user.cli_over_ssh("ca renew --days 20", 0).await?;
        assert_contains(
            &user.cli_as("bob", "history", 0).await?,
            &["warning: the certificate of h", "ca renew"],
        )?;
        load.assert_no_failures("a new CA, a push and a renewal")?;
        drop(load);
        replace_ca_without_dead_host(user).await
    })
    .await
}

/// The old admin trusts the new CA here, so that the refusal comes from the agents.
async fn assert_old_admin_is_refused(user: &Workstation) -> Result<()> {
    const OLD: &str = "lost/deployinator/setup/prod/people/ann";
    let trusted = user.home.join(OLD).join("ca.crt");
    let new_ca = fs::read_to_string(user.home.join(SETUP_DIR).join("ca/ca.crt"))?;
    fs::write(&trusted, fs::read_to_string(&trusted)? + &new_ca)?;
    for host in &user.hosts {
        let output = user.cli(&format!("whoami --tls {OLD} --agent {}", host.address), 5).await?;
        assert_contains(&output, &["cannot authenticate the caller"])?;
    }
    Ok(())
}

async fn replace_ca_without_dead_host(user: &mut Workstation) -> Result<()> {
    let dead = 1 - voter(user)?;
    user.hosts[dead].power_off();
    let without = format!("--without h{}", dead + 1);
    assert_contains(&user.cli_over_ssh("ca replace --yes", 5).await?, &[&without])?;
    let replace = format!("ca replace --yes {without}");
    suggested_command(&user.cli_over_ssh(&replace, 1).await?, "recover --lost")?;
    assert_contains(
        &user.cli_over_ssh("ca renew", 5).await?,
        &["replacement of the CA is unfinished"],
    )?;
    user.cli(&format!("hosts remove h{} --reason dead --yes", dead + 1), 0).await?;
    user.cli_over_ssh(&replace, 0).await.map(drop)
}

/// The index of the only voter of two hosts.
fn voter(user: &Workstation) -> Result<usize> {
    let cluster: Value =
        serde_json::from_str(&user.shell(0, "deployinator cluster show --output json")?)?;
    Ok(usize::from(cluster["leader"] == "h2"))
}

#[tokio::test(flavor = "multi_thread")]
async fn setup_rebuilds_the_only_host_with_or_without_a_backup() -> Result<()> {
    run_scenario(4, async |user: &mut Workstation| {
        let internet = Internet::start(user, 0).await?;
        let setup = format!("h1 {WEB_ARGS} --domain {DOMAIN} {ACME} --install");
        let backup = suggested_command(&user.setup(&setup, 0).await?, "cluster backup")?;
        deploy(user, 1).await?;
        user.cli(&format!("{} --yes", backup.replace("~/", "")), 0).await?;
        user.cli("cluster backup --to fleet.backup", 0).await?;
        lose_the_only_log(user).await?;
        let ca = fs::read_to_string(user.home.join(SETUP_DIR).join("ca/ca.crt"))?;
        let rebuild = format!("{setup} --rebuild");
        assert_contains(&user.setup(&rebuild, 5).await?, &["needs no rebuild"])?;

        for (index, release, has_backup) in [(1, "one", true), (2, "two", true), (3, "one", false)]
        {
            if index == 2 {
                user.setup(&write_directives(user)?, 0).await?;
            }
            move_h1_to(user, index)?;
            assert_contains(&user.setup(&rebuild, 5).await?, &["still answers"])?;
            user.hosts[index - 1].power_off();
            if index == 1 {
                assert_contains(&user.cli("status", 69).await?, &["`deployinator recover`"])?;
                assert_contains(&user.setup(&setup, 69).await?, &["`deployinator recover`"])?;
                fail_with_a_damaged_backup(user, &rebuild).await?;
            }
            let from = if has_backup { " --from fleet.backup" } else { "" };
            // A backup makes the site a deployed one, which is down until its release is back.
            let code = i32::from(has_backup);
            let output = if index == 2 {
                let output = recover(user, &format!("h1 --lost h1{from}"), code).await?;
                assert_is_protected(&internet)?;
                output
            } else {
                user.setup(&format!("{rebuild}{from}"), code).await?
            };
            ensure!(output.contains("(TOKEN)") == has_backup, "the secrets are not listed");
            ensure!(user.cli("history", 0).await?.contains("completed") == has_backup);
            ensure!(
                user.shell(index, "cat /etc/deployinator/tls/ca.crt")? == ca,
                "the CA has changed"
            );
            for step in suggestions(&output)
                .filter(|it| it.starts_with("push") || it.starts_with("secrets"))
            {
                user.cli(
                    &step.replace("FILE", "env").replace("FOLDER", &format!("./{release}")),
                    0,
                )
                .await?;
            }
            wait_for_page(user, &internet, &format!("{release} {SECRET}")).await?;
        }
        Ok(())
    })
    .await
}

async fn recover(user: &Workstation, arguments: &str, code: i32) -> Result<String> {
    user.cli_over_ssh(format!("recover --yes {arguments}").trim(), code).await
}

/// Returns the option for `setup`.
fn write_directives(user: &Workstation) -> Result<String> {
    fs::write(user.home.join("private.caddy"), "respond /private \"denied\" 401\n")?;
    Ok("--directives private.caddy".to_owned())
}

fn assert_is_protected(internet: &Internet) -> Result<()> {
    assert_contains(&internet.get(&format!("https://{DOMAIN}/private"))?, &["denied 401"])
}

async fn assert_recovered(user: &Workstation) -> Result<()> {
    poll_until("the fleet is healthy", async || user.cli("status --check", 0).await.ok()).await?;
    assert_contains(&recover(user, "", 0).await?, &["nothing to do"])
}

async fn lose_the_only_log(user: &Workstation) -> Result<()> {
    let pids = service_pids(user)?;
    user.shell(0, "systemctl stop deployinatord; rm /var/lib/deployinator/raft/raft.redb; systemctl start deployinatord")?;
    recover(user, "", 0).await?;
    assert_recovered(user).await?;
    ensure!(service_pids(user)? == pids, "the service was restarted");
    Ok(())
}

/// Points the SSH alias `h1` and the domain at the next machine.
fn move_h1_to(user: &Workstation, index: usize) -> Result<()> {
    let file = user.home.join("ssh_config");
    let entry = |index: usize| format!("Host h1\nHostName {}\n", user.hosts[index].address);
    fs::write(&file, fs::read_to_string(&file)?.replace(&entry(index - 1), &entry(index)))?;
    point_dns_to(user, &[index])
}

/// A corrupt backup is refused at once. One that claims a later format fails halfway, because the
/// command line leaves its checksum to the new agent.
async fn fail_with_a_damaged_backup(user: &Workstation, rebuild: &str) -> Result<()> {
    let backup = fs::read_to_string(user.home.join("fleet.backup"))?;
    fs::write(user.home.join("damaged"), backup.replace("TOKEN", "TAKEN"))?;
    assert_contains(&user.setup(&format!("{rebuild} --from damaged"), 64).await?, &["checksum"])?;

    fs::write(user.home.join("later"), backup.replacen(r#""format":2"#, r#""format":99"#, 1))?;
    assert_contains(&user.setup(&format!("{rebuild} --from later"), 1).await?, &["checksum"])?;
    assert_contains(&user.setup("h1", 64).await?, &["unfinished"])
}

#[tokio::test(flavor = "multi_thread")]
async fn second_host_takes_over_from_a_lost_voter() -> Result<()> {
    run_scenario(2, async |user: &mut Workstation| {
        user.setup(&format!("h1 h2 {WEB_ARGS}"), 0).await?;
        let lost = voter(user)?;
        let survivor = 1 - lost;
        let internet = Internet::start(user, survivor).await?;
        user.setup(&format!("--domain {DOMAIN} {ACME} --install"), 0).await?;
        deploy(user, 2).await?;
        persist_account(user, lost)?;
        let pids = user.hosts[survivor].pids_of("bin/serve")?;

        // Start the load only once the host is fully down, because the power cut would fail
        // requests in flight there. The host's processes take a moment to die.
        user.hosts[lost].power_off();
        poll_until("the lost host accepts no connection", async || {
            let address = (user.hosts[lost].address, 8080).into();
            std::net::TcpStream::connect_timeout(&address, std::time::Duration::from_secs(1)).err()
        })
        .await?;
        let load = internet.start_load();
        let preview = poll_until("status suggests a recovery", async || {
            suggested_command(&user.cli("status", 69).await.ok()?, "recover --lost").ok()
        })
        .await?;
        assert_contains(&user.cli("logs web", 69).await?, &["its lines are missing"])?;
        assert_contains(&recover(user, "", 5).await?, &["power it off"])?;
        assert_contains(&user.cli(&preview, 0).await?, &["rebuild the cluster", "dry run"])?;
        user.cli(&preview.replace("--dry-run", "--yes"), 0).await?;
        load.assert_only_reloads_failed(user, "a recovery, which reloads Caddy", 1)?;
        ensure!(user.hosts[survivor].pids_of("bin/serve")? == pids, "the service was restarted");
        user.cli("push ./two --wait", 0).await?;
        let page = format!("two {SECRET} upload");
        wait_for_page(user, &internet, &page).await?;
        load.assert_no_failures("a push")?;

        // Removing the old voter revoked its access to the secrets, so it needs a new grant when it
        // returns.
        boot_again(user, lost).await?;
        poll_until("status names the old voter", async || {
            suggested_command(&user.cli("status --check", 1).await.ok()?, "recover USER@").ok()
        })
        .await?;
        assert_contains(&recover(user, "", 5).await?, &["removed as lost", "if you trust it"])?;
        user.cli_over_ssh("setup", 0).await?;
        let cluster: Value = serde_json::from_str(
            &user.shell(survivor, "deployinator cluster show --output json")?,
        )?;
        ensure!(cluster["hosts"].as_array().map(Vec::len) == Some(1), "{cluster}");
        load.assert_no_failures("the boot of the old voter")?;
        take_back(user, lost).await?;
        poll_until("the old voter serves the new release", async || {
            [8080, 8180].into_iter().find(|port| {
                let url = format!("http://{}:{port}/", user.hosts[lost].address);
                net::run(&["curl", "-fsS", "--noproxy", "*", "-m", "5", &url])
                    .is_ok_and(|it| it == page)
            })
        })
        .await?;
        assert_recovered(user).await?;
        load.assert_only_reloads_failed(user, "its return to Caddy's hosts", 1)?;
        internet.judge(user, Visitors::Served).await?;
        drop(load);

        restore_voter_from_snapshot(user, survivor).await?;
        internet.judge(user, Visitors::Served).await?;
        lose_laptop_and_voter(user, lost).await?;
        wait_for_page(user, &internet, &page).await
    })
    .await
}

async fn take_back(user: &Workstation, host: usize) -> Result<()> {
    let output = recover(user, &format!("h{}", host + 1), 0).await?;
    assert_contains(&output, &["the secrets of web: TOKEN"])
}

/// Afterwards, the other host votes.
async fn restore_voter_from_snapshot(user: &Workstation, host: usize) -> Result<()> {
    let while_stopped = |script: &str| {
        user.shell(host, &format!("systemctl stop deployinatord; cd /var/lib/deployinator; {script}; systemctl start deployinatord"))
    };
    while_stopped("tar -cf /run/snapshot raft checkpoints.json")?;
    poll_until("the voter leads", async || user.cli("freeze --reason newer", 0).await.ok()).await?;
    poll_until("the learner has the freeze", async || {
        user.shell(1 - host, "grep -q newer /var/lib/deployinator/checkpoints.json").ok()
    })
    .await?;
    while_stopped("tar -xf /run/snapshot")?;

    let keep = poll_until("status suggests a choice", async || {
        suggested_command(&user.cli("status", 69).await.ok()?, "recover --keep").ok()
    })
    .await?;
    assert_contains(&recover(user, "", 5).await?, &["--keep"])?;
    user.cli(&format!("{keep} --yes"), 0).await?;
    assert_contains(&user.cli("status", 0).await?, &["newer"])?;
    user.cli("thaw", 0).await?;
    assert_recovered(user).await
}

async fn lose_laptop_and_voter(user: &mut Workstation, lost: usize) -> Result<()> {
    ensure!(voter(user)? == lost);
    user.hosts[lost].power_off();
    fs::rename(user.home.join(".config"), user.home.join("lost"))?;
    let name = format!("h{}", lost + 1);
    let arguments = format!("h{} --lost {name}", 2 - lost);
    assert_contains(&recover(user, &arguments, 5).await?, &["--replace-ca"])?;
    recover(user, &format!("{arguments} --replace-ca"), 0).await?;

    boot_again(user, lost).await?;
    user.cli(&format!("ban add --host {name} --reason unknown"), 0).await?;
    assert_contains(&recover(user, &name, 5).await?, &["banned"])?;
    user.cli(&format!("ban lift --host {name} --reason checked"), 0).await?;
    take_back(user, lost).await?;
    assert_old_admin_is_refused(user).await?;
    assert_recovered(user).await
}

#[tokio::test(flavor = "multi_thread")]
async fn recover_survives_either_host_during_a_migration() -> Result<()> {
    run_scenario(2, async |user: &mut Workstation| {
        user.setup(&format!("h1 h2 {WEB_ARGS}"), 0).await?;
        let lost = voter(user)?;
        let internet = Internet::start(user, lost).await?;
        let directives = write_directives(user)?;
        user.setup(&format!("--domain {DOMAIN} {ACME} --install {directives}"), 0).await?;
        deploy(user, 2).await?;

        // The host is first lost as the voter and front host, and then as the learner.
        persist_account(user, lost)?;
        for release in ["two", "three"] {
            let migrator = start_migration(user, release).await?;
            user.hosts[lost].power_off();
            point_dns_to(user, &[1 - lost])?;
            let output = recover(user, &format!("--lost h{}", lost + 1), 0).await?;
            assert_is_protected(&internet)?;

            user.shell(1 - lost, &format!("touch /run/{release}"))?;
            if migrator == lost {
                let resolve = suggested_command(&output, "migration resolve")?;
                let resolve = resolve.replace("|failed|retry", "");
                user.cli(&format!("{resolve} --yes"), 0).await?;
            }
            poll_until("the rollout ends", async || {
                let status = user.cli("status", 0).await.ok()?;
                if let Ok(resume) = suggested_command(&status, "resume") {
                    user.cli(&resume, 0).await.ok()?;
                }
                user.cli("watch", 0).await.ok()
            })
            .await?;
            wait_for_page(user, &internet, &format!("{release} {SECRET} upload")).await?;

            boot_again(user, lost).await?;
            take_back(user, lost).await?;
            assert_recovered(user).await?;
            internet.judge(user, Visitors::Served).await?;
        }
        Ok(())
    })
    .await
}

/// Pushes a release whose migration runs until `/run/RELEASE` exists. Returns its host.
async fn start_migration(user: &Workstation, release: &str) -> Result<usize> {
    write_release(user, release)?;
    let script = user.home.join(release).join("bin/migrate");
    fs::copy(script.with_file_name("serve"), &script)?;
    fs::write(script, format!("#!/bin/sh\nuntil [ -e /run/{release} ]; do sleep 1; done\n"))?;
    user.cli(&format!("push ./{release}"), 0).await?;
    poll_until("the migration runs", async || {
        user.hosts.iter().position(|it| it.pids_of("bin/migrate").is_ok_and(|it| !it.is_empty()))
    })
    .await
}

/// Boots a host after [`persist_account`], with SSH.
async fn boot_again(user: &mut Workstation, host: usize) -> Result<()> {
    user.hosts[host].power_on()?;
    start_sshd(user, host).await
}

/// Starts sshd again after a boot.
pub(super) async fn start_sshd(user: &Workstation, host: usize) -> Result<()> {
    let config = user.hosts[host].disk.join("sshd_config");
    let sshd = format!("/usr/sbin/sshd -D -e -f '{}'", config.display());
    user.shell(host, &format!("mkdir -p /run/sshd; systemd-run --unit lab-sshd {sshd}"))?;
    let address = (user.hosts[host].address, 22);
    poll_until("sshd listens", async || std::net::TcpStream::connect(address).ok().map(drop)).await
}

/// Makes the accounts and logins survive a reboot. Unlike a real host, a lab host loses `/etc/passwd`
/// at each boot.
pub(super) fn persist_account(user: &Workstation, host: usize) -> Result<()> {
    let script = r"
tar -C / -cf /usr/local/accounts.tar etc/passwd etc/group etc/shadow etc/hosts etc/sudoers.d/lab etc/ssh/lab_keys var/lib/deployinator-homes
mkdir -p /etc/systemd/system/deployinatord.service.d
printf '[Service]\nExecStartPre=/usr/bin/tar -C / -xf /usr/local/accounts.tar\n' > /etc/systemd/system/deployinatord.service.d/lab.conf";
    user.shell(host, script).map(drop)
}
