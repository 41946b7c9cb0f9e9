//! A host's address appears only after its agent has first started, as that of a VPN does.

use anyhow::Result;
use tests::{Visitors, poll_until};

use crate::{
    https::{ACME, DOMAIN, Internet, write_site_release},
    net,
    scenarios::small_fleets::{persist_account, start_sshd},
    workstation::{Workstation, run_scenario},
};

#[tokio::test(flavor = "multi_thread")]
async fn site_returns_after_a_clean_reboot() -> Result<()> {
    run_scenario(2, async |user: &mut Workstation| {
        // A lab host loses its packages at each boot, so Caddy runs on the host that stays up.
        let internet = Internet::start(user, 0).await?;
        user.setup("h1 --service idle", 0).await?;
        user.setup("h2 --only --service web --port 8080 --probe /", 0).await?;
        user.setup(&format!("--service web --domain {DOMAIN} {ACME} --install"), 0).await?;
        internet.judge(user, Visitors::RefusedOnPurpose).await?;
        write_site_release(user, "one", None)?;
        user.cli("push ./one --service web --wait", 0).await?;
        internet.judge(user, Visitors::Served).await?;

        persist_account(user, 1)?;
        // The shutdown may kill the command.
        let _ = user.shell(1, "systemctl reboot");
        let is_off = async || user.hosts[1].has_shut_down().ok()?.then_some(());
        poll_until("h2 has shut down", is_off).await?;
        change_address("delete")?;
        user.hosts[1].finish_reboot()?;
        let started_without_agent = "ss -Hltn | grep -E ':8[01]80 '; \
                                     test $(systemctl show -P NRestarts deployinatord) -gt 0";
        poll_until("web runs without the agent", async || {
            user.shell(1, started_without_agent).ok()
        })
        .await?;
        internet.judge(user, Visitors::Refused).await?;

        change_address("add")?;
        start_sshd(user, 1).await?;
        internet.judge(user, Visitors::Served).await?;
        poll_until("the fleet is healthy", async || user.cli("status --check", 0).await.ok())
            .await?;
        user.cli_over_ssh("recover --yes", 0).await?;
        internet.judge(user, Visitors::Served).await
    })
    .await
}

/// Adds or deletes the address of h2.
fn change_address(verb: &str) -> Result<()> {
    let address = format!("{}/16", net::address(2));
    net::run(&["ip", "-n", &net::namespace(2), "address", verb, &address, "dev", "eth0"]).map(drop)
}
