//! A suggested rollback names all services of the application, even if the command named only one.

use super::*;

const BOTH: &str = "rollback --service one --service two";

impl Shop<'_> {
    /// The suggested rollback, which must be the same in JSON. The command must change nothing.
    async fn suggested_rollback(&self, arguments: &str, code: i32) -> Result<String> {
        let text = self.run(arguments, code, &[]).await?;
        let command = advice(&text, "rollback")?;
        ensure!(command.starts_with(BOTH), "`{arguments}` splits the application: {text}");

        let json = self.run(&format!("{arguments} --output json"), code, &[]).await?;
        assert_eq!(api::format::shortened(advice(&json, "rollback")?), command);
        Ok(command.to_owned())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_suggest_a_rollback_of_all_services() -> Result<()> {
    let fixture = start(None).await?;
    let shop = Shop::deployed(&fixture, 2).await?;
    let quarantine = "quarantine add cccccc2 --service two --reason bad";
    shop.run(&(shop.suggested_rollback(quarantine, 5).await? + " --wait"), 0, &[]).await?;
    assert_eq!(shop.versions()?, "11");
    let list = shop.run("quarantine list --output json", 0, &[]).await?;
    assert_eq!(list.matches("WHY").count(), 2, "both should quarantine the release: {list}");

    // No earlier release is left.
    shop.run(&shop.push(3, "true", &["one", "two"])?, 0, &[]).await?;
    shop.run("rollback shop --wait", 0, &[]).await?;
    let command = shop.suggested_rollback("rollback one", 5).await?;
    shop.run(&command.replace("RELEASE", "cccccc3 --wait"), 0, &[]).await?;
    assert_eq!(shop.versions()?, "33");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn rollback_after_a_failed_push_names_all_services() -> Result<()> {
    let fixture = start(None).await?;
    let shop = Shop::deployed(&fixture, 2).await?;
    shop.break_start(3, "one")?;
    shop.run(&shop.push(3, "true", &["one", "two"])?, 1, &[]).await?;

    let for_scripts = shop.suggested_rollback("rollback one --dry-run", 0).await?;
    shop.run(&for_scripts, 0, &["nothing to do"]).await?;

    let command = shop.suggested_rollback("rollback one --quarantine --reason bad", 5).await?;
    shop.run(&command.replace("RELEASE", "cccccc2 --wait"), 0, &[]).await?;
    assert_eq!(shop.versions()?, "11");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn rollback_after_a_restore_names_all_services() -> Result<()> {
    let fixture = start(None).await?;
    let shop = Shop::deployed(&fixture, 2).await?;
    let id = shop.run("run one -- printenv DEPLOYINATOR_RELEASE", 0, &[]).await?;
    shop.run("stop shop --reason restore --yes --wait", 0, &[]).await?;
    let set = format!("schema set 0 --service one --undo {} --reason restore --yes", id.trim());
    let recorded = shop.run(&set, 0, &[BOTH]).await?;
    assert_eq!(recorded.matches("deployinator rollback").count(), 1, "{recorded}");

    let refused = shop.0.command("start one").env("DEPLOYINATOR_STRICT", "1").output().await?;
    let warning = String::from_utf8(refused.stdout)?;
    assert!(!refused.status.success() && warning.contains(BOTH), "{warning}");

    wait_for_output(&fixture, "status", "deployinator rollback").await?;
    let command = shop.suggested_rollback("status", 0).await?;
    shop.run("status one --output json", 0, &[r#""also":["two"]"#]).await?;
    assert_eq!(advice(&recorded, "rollback")?, format!("{command} --wait"));
    shop.run(&format!("{command} --wait"), 0, &[]).await?;
    assert_eq!(shop.versions()?, "11");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn suggested_rollback_leaves_out_a_new_or_dropped_service() -> Result<()> {
    let fixture = start(None).await?;
    let shop = Shop::deployed(&fixture, 0).await?;
    for (version, services) in [(1, &["one"][..]), (2, &["one", "two"]), (3, &["one"])] {
        shop.run(&shop.push(version, "true", services)?, 0, &[]).await?;
        let quarantine = format!("quarantine add cccccc{version} --service one --reason bad");
        let refusal = shop.run(&quarantine, 5, &[]).await?;
        assert!(!advice(&refusal, "rollback")?.contains("two"), "{refusal}");
    }
    Ok(())
}
