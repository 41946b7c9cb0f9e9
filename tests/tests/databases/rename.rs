//! Runs the rename of docs/examples/rename-a-column.md, and the restore of
//! docs/guide/migrations.md.

use anyhow::Result;

use crate::{
    notes::ALL_STEPS,
    page::GUIDE,
    site::{Site, assert_no_failures},
};

const PUSH: &str = "deployinator push ./renamed --wait";
const ROLLBACK: &str = "deployinator rollback --wait";

#[tokio::test(flavor = "multi_thread")]
async fn column_is_renamed_under_load_and_restored() -> Result<()> {
    let mut site = Site::before_rename().await?;
    let first = site.release().await?;
    let load = site.start_load()?;
    site.run(PUSH, 0).await?;
    assert_eq!(site.postgres.columns("notes").await?, ["body", "id", "text"]);
    site.run(ROLLBACK, 0).await?;
    site.fixture.wait_until_all_serve(&first).await?;
    // The rollback has cancelled the contract.
    site.run_section(GUIDE, "Contract", 5).await?;

    site.run(PUSH, 0).await?;
    site.run_section(GUIDE, "Contract", 0).await?;
    assert_eq!(site.postgres.columns("notes").await?, ["body", "id"]);
    assert_eq!(site.new_steps().await?, ALL_STEPS);
    let refusal = site.run(ROLLBACK, 5).await?;
    let backup = site.backup_in(&refusal)?;
    assert!(backup.contains("-contract-"), "{backup}");
    assert_eq!(
        site.backup_in(&site.run("deployinator schema show | grep minimum", 0).await?)?,
        backup
    );
    assert_eq!(load.snapshot().releases.len(), 2);
    let requests = assert_no_failures(load).await?;
    assert_eq!(
        site.postgres.query("app", "SELECT count(body) FROM notes").await?,
        [requests.to_string()]
    );

    let id = refusal
        .split_whitespace()
        .skip_while(|word| *word != "--backup")
        .nth(1)
        .unwrap_or_default();
    site.variables.extend([("backup", backup), ("id", id.to_owned())]);
    site.run_section(GUIDE, "Restore a backup", 0).await?;
    site.fixture.wait_until_all_serve(&first).await?;
    assert_eq!(site.new_steps().await?, [""; 0], "the restored database must not be migrated");
    assert_ne!(site.postgres.query("app", "SELECT count(text) FROM notes").await?, ["0"]);

    let load = site.start_load()?;
    site.run(PUSH, 0).await?;
    site.run_section(GUIDE, "Contract", 0).await?;
    assert_eq!(
        site.new_steps().await?,
        ALL_STEPS[2..],
        "the backup is already migrated, so only the contract should run"
    );
    assert_eq!(site.postgres.columns("notes").await?, ["body", "id"]);
    assert_no_failures(load).await.map(drop)
}
