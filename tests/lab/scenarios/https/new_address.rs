//! Hosts that lose their address, and get another one.

use std::{fs, net::Ipv4Addr};

use anyhow::{Context, Result, ensure};
use tests::{Visitors, poll_until};

use super::{SITE, manifest};
use crate::{
    https::{ACME, DOMAIN, Internet, point_dns_to_addresses, write_site_release},
    net,
    system::assert_contains,
    workstation::{Workstation, run_scenario},
};

#[tokio::test(flavor = "multi_thread")]
async fn printed_command_moves_a_host_to_its_new_address() -> Result<()> {
    run_scenario(3, async |user: &mut Workstation| {
        let user = &*user;
        let internet = Internet::start(user, 0).await?;
        let site = format!("--service web --port 8080 --probe / --domain {DOMAIN} {ACME}");
        user.setup(&format!("h1 h2 h3 {site} --install"), 0).await?;
        write_site_release(user, "one", Some(&manifest(8080)))?;
        user.cli("push ./one --wait", 0).await?;
        internet.judge(user, Visitors::Served).await?;

        // First a voter behind the front host, and then the front host.
        for host in [1, 0] {
            let address = change_address(user, host)?;
            if host == 0 {
                point_dns_to_addresses(user, &[address])?;
            }
            let before = user.snapshot()?;
            let command = format!("setup h{} --address {address}", host + 1);
            for refused in ["recover --yes", "setup"] {
                let output = user.cli_over_ssh(refused, 5).await?;
                assert_contains(
                    &output,
                    &["may only be late", &format!("`deployinator {command}`")],
                )?;
            }
            ensure!(user.snapshot()? == before, "a refusal has changed a host");

            user.cli(&command, 0).await?;
            ensure!(internet.get(SITE)? == "one 200");
            poll_until("all hosts serve", async || user.cli("status --check", 0).await.ok())
                .await?;
            assert_contains(&user.cli("recover", 0).await?, &["nothing to do"])?;
            internet.judge(user, Visitors::Served).await?;
        }
        write_site_release(user, "two", Some(&manifest(8080)))?;
        user.cli("push ./two --wait", 0).await?;
        ensure!(internet.get(SITE)? == "two 200");
        Ok(())
    })
    .await
}

/// Replaces a running host's address, as a DHCP server may, and points its SSH alias there.
fn change_address(user: &Workstation, host: usize) -> Result<Ipv4Addr> {
    let machine = &user.hosts[host];
    let (old, namespace) = (machine.address, net::namespace(machine.number));
    net::run(&["ip", "-n", &namespace, "addr", "del", &format!("{old}/16"), "dev", "eth0"])?;
    let new = net::add_public_address(machine.number)?;

    let file = user.home.join("ssh_config");
    let config = fs::read_to_string(&file)?
        .replace(&format!("HostName {old}\n"), &format!("HostName {new}\nHostKeyAlias {old}\n"));
    fs::write(file, config).context("write the SSH configuration")?;
    Ok(new)
}
