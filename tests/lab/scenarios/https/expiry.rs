//! A site's certificate expires, because its front host cannot reach the CA.

use std::time::Duration;

use anyhow::{Result, ensure};
use tests::{Visitors, poll_until, poll_with_timeout};

use super::{SITE, install_recent_caddy};
use crate::{
    https::{ACME, DOMAIN, Internet, write_site_release},
    system::assert_contains,
    workstation::{Workstation, run_scenario},
};

const LIFETIME: Duration = Duration::from_secs(75);
const BLOCK_CA: &str = "nft 'add table inet f; add chain inet f o { type filter hook output priority 0; }; add rule inet f o tcp dport 14000 reject'";
const UNBLOCK_CA: &str = "nft delete table inet f";

/// h2 is the front host, and runs no service.
async fn let_certificate_expire(user: &Workstation, internet: &Internet) -> Result<()> {
    user.setup("h1 h2 --service web --port 8080 --probe /", 0).await?;
    user.cli_over_ssh("remove web --host h2 --yes", 0).await?;
    write_site_release(user, "one", None)?;
    user.cli("push ./one --wait", 0).await?;
    user.setup(&format!("--service web --domain {DOMAIN} {ACME} --front h2 --install"), 0).await?;
    user.shell(1, BLOCK_CA)?;
    assert_served(user, internet).await?;

    let is_refused = async || internet.get(SITE).err();
    let refusal = poll_with_timeout("visitors are refused", 2 * LIFETIME, is_refused).await?;
    ensure!(refusal.to_string().contains("expired"), "{refusal}");
    internet.judge(user, Visitors::Refused).await?;
    let check = poll_until("the check fails", async || {
        user.cli("status --check", 1).await.ok().filter(|text| text.contains("expired"))
    });
    assert_contains(&check.await?, &["h2: turns visitors away", DOMAIN])?;
    assert_contains(&user.shell(1, "deployinator status")?, &["h2: turns visitors away"])
}

async fn assert_served(user: &Workstation, internet: &Internet) -> Result<()> {
    internet.judge(user, Visitors::Served).await?;
    let check = poll_until("the check passes", async || user.cli("status --check", 0).await.ok());
    ensure!(!check.await?.contains("certificate"), "the warning remains");
    Ok(())
}

async fn assert_recover_renews(user: &Workstation, internet: &Internet) -> Result<()> {
    let_certificate_expire(user, internet).await?;
    assert_contains(
        &user.cli_over_ssh("recover --yes", 1).await?,
        &["on h2 expired on", "connection refused"],
    )?;

    user.shell(1, UNBLOCK_CA)?;
    user.cli_over_ssh("recover --yes", 0).await?;
    ensure!(internet.get(SITE)? == "one 200");
    assert_served(user, internet).await
}

#[tokio::test(flavor = "multi_thread")]
async fn recover_renews_an_expired_certificate() -> Result<()> {
    run_scenario(2, async |user: &mut Workstation| {
        let internet = Internet::with_lifetime(user, 1, LIFETIME).await?;
        assert_recover_renews(user, &internet).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn recover_renews_with_a_recent_caddy() -> Result<()> {
    run_scenario(2, async |user: &mut Workstation| {
        let internet = Internet::with_lifetime(user, 1, LIFETIME).await?;
        install_recent_caddy(user, 1, "{\n\tgrace_period 5s\n}\n")?;
        assert_recover_renews(user, &internet).await
    })
    .await
}
