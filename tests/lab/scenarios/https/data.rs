//! Runs docs/guide/data.md, with real PostgreSQL.

use std::fs;

use anyhow::{Result, bail};
use tests::{Visitors, code_blocks};

use super::SITE;
use crate::{
    https::{ACME, DOMAIN, Internet, point_dns_to, write_site_release},
    system::assert_contains,
    workstation::{Workstation, run_scenario},
};

const PAGE: &str = include_str!("../../../../docs/guide/data.md");

#[tokio::test(flavor = "multi_thread")]
async fn data_guide_restores_and_moves_to_a_bigger_server() -> Result<()> {
    run_scenario(2, async |user: &mut Workstation| {
        let internet = Internet::start(user, 0).await?;
        let keys = code_blocks(PAGE, "# Back up and move data").concat();
        write_site_release(user, "site", Some(&format!("version = 1\n{keys}")))?;
        user.setup(&format!("h1 --service web --port 8080 --domain {DOMAIN} {ACME} --install"), 0)
            .await?;
        // The guide starts web many times.
        fs::write(user.home.join("policy.toml"), "soak = '100ms'")?;
        user.cli("policy set policy.toml --service web --yes", 0).await?;
        user.cli("push ./site --wait", 0).await?;
        in_web(user, "echo photo > storage/upload").await?;

        let [plain, compressed] = blocks("Back up and restore")?;
        user.run_script(&(plain + &compressed), 0).await?;
        internet.judge(user, Visitors::Served).await?;

        let [install, dump] = blocks("Run PostgreSQL on one of the hosts")?;
        user.run_script(&install, 0).await?;
        in_web(user, r#"psql "$DATABASE_URL" -c "CREATE TABLE orders AS SELECT 4711""#).await?;
        user.run_script(&dump, 0).await?;
        assert_contains(&fs::read_to_string(user.home.join("shop.sql"))?, &["4711"])?;

        let [add, moves, retire] = blocks("Move to a bigger server")?;
        user.run_script(&add, 0).await?;
        assert_contains(
            &user.cli_over_ssh("remove db --host h1 --dry-run", 0).await?,
            &["data/db/data", "`deployinator data move db --to h2`"],
        )?;
        user.run_script(&moves, 0).await?;
        internet.judge(user, Visitors::Served).await?;
        assert_eq!(internet.get(SITE)?, "site 200");
        assert_contains(
            &user.cli_over_ssh("hosts uninstall h2 --dry-run", 0).await?,
            &["data/web/storage", "`deployinator data move web --to h1`"],
        )?;

        point_dns_to(user, &[1])?;
        assert!(!user.run_script(&retire, 0).await?.contains("only h1 has"));
        internet.judge(user, Visitors::Served).await?;
        assert_eq!(internet.get(SITE)?, "site 200");
        let read = r#"cat storage/upload; psql "$DATABASE_URL" -c "TABLE orders""#;
        assert_contains(&in_web(user, read).await?, &["photo", "4711"])
    })
    .await
}

/// All code blocks of a section, for the lab's SSH aliases.
pub(super) fn blocks<const N: usize>(heading: &str) -> Result<[String; N]> {
    let Ok(blocks) = <[&str; N]>::try_from(code_blocks(PAGE, heading)) else {
        bail!("expected {N} code blocks under {heading:?}");
    };
    Ok(blocks.map(|block| block.replace("root@", "")))
}

async fn in_web(user: &Workstation, script: &str) -> Result<String> {
    user.run_script(&format!("deployinator run web -- sh -ec '{script}'\n"), 0).await
}
