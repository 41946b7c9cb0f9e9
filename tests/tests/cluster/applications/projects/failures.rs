//! After a failure, the output is short, and its advice leaves the application whole.

mod rollbacks;

use anyhow::Context as _;

use super::*;

/// The application `shop`, as seen from outside its folder. Each service writes its version to a
/// file when it starts.
struct Shop<'a>(Project<'a>);

impl<'a> Shop<'a> {
    /// Pushes the versions 1 to `count`.
    async fn deployed(fixture: &'a TestFleet, count: u8) -> Result<Self> {
        fs::write(fixture.dir().join("quick.toml"), "soak = '2s'")?;
        let shop = Self(Project { fixture, folder: "." });
        for version in 1..=count {
            shop.run(&shop.push(version, "true", &["one", "two"])?, 0, &[]).await?;
        }
        Ok(shop)
    }

    /// Writes a release, and returns the command that pushes it as the commit `ccccccN`.
    fn push(&self, version: u8, migration: &str, services: &[&str]) -> Result<String> {
        let dir = self.0.fixture.dir().display();
        let serve = format!(
            "test -e {dir}/broken-{version}-$DEPLOYINATOR_SERVICE && echo no config && exit 1; \
             printf {version} > {dir}/runs-$DEPLOYINATOR_SERVICE; exec sleep 1000"
        );
        let mut manifest =
            format!("version = 1\nname = 'shop'\nmigrate = ['sh', '-c', '{migration}']");
        for name in services {
            manifest += &format!("\n[service.{name}]\ncommand = ['sh', '-c', '{serve}']");
        }
        fs::create_dir(format!("{dir}/v{version}"))?;
        fs::write(format!("{dir}/v{version}/deployinator.toml"), manifest)?;
        Ok(format!(
            "push ./v{version} --git-rev cccccc{version}{:033} --policy quick.toml --wait",
            0
        ))
    }

    fn break_start(&self, version: u8, service: &str) -> Result<()> {
        Ok(fs::write(self.0.fixture.dir().join(format!("broken-{version}-{service}")), "")?)
    }

    fn versions(&self) -> Result<String> {
        let read = |name| fs::read_to_string(self.0.fixture.dir().join(format!("runs-{name}")));
        Ok(read("one")? + &read("two")?)
    }

    async fn run(&self, arguments: &str, code: i32, expected: &[&str]) -> Result<String> {
        self.0.assert_exit(arguments, code, expected).await
    }
}

/// The last suggested command with this verb.
fn advice<'t>(text: &'t str, verb: &str) -> Result<&'t str> {
    let mut commands = text.split('`').filter_map(|it| it.strip_prefix("deployinator "));
    commands.rfind(|it| it.starts_with(verb)).with_context(|| format!("no `{verb}` in {text}"))
}

fn own_lines(text: &str) -> usize {
    text.lines().filter(|it| !it.contains('│') && !it.starts_with("warning:")).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_push_is_short_and_named_by_its_commit() -> Result<()> {
    let fixture = start(None).await?;
    let shop = Shop::deployed(&fixture, 0).await?;
    let good = shop.run(&shop.push(1, "true", &["one", "two"])?, 0, &["two: wave 1"]).await?;
    assert!(own_lines(&good) <= 15, "{good}");

    shop.break_start(2, "two")?;
    let expected = ["│ no config", "shop still runs cccccc1; the migration ran", "next: "];
    let failed = shop.run(&shop.push(2, "true", &["one", "two"])?, 1, &expected).await?;
    assert!(own_lines(&failed) <= 12, "{failed}");
    assert_eq!(shop.versions()?, "11");
    shop.run(advice(&failed, "logs")?, 0, &["no config"]).await?;
    shop.run("status", 0, &["a failed push of shop", "quarantined cccccc2"]).await?;

    let events = shop.run("events shop", 0, &["shop: rolled back"]).await?;
    for once in ["push of cccccc2", "migration of cccccc2"] {
        assert_eq!(events.matches(once).count(), 1, "{events}");
    }
    assert!(!events.contains("wave"), "{events}");
    shop.run("events shop --details", 0, &["one: wave 1"]).await?;

    let history = shop.run("history shop", 0, &[]).await?;
    let row = history.lines().find(|it| it.contains("cccccc2")).context("no row")?;
    let (rollout, _) = row.split_once(' ').context("no rollout")?;
    shop.run(&format!("logs two --release {rollout}"), 0, &["no config"]).await?;
    let refused = shop.run("push ./v2", 5, &["--service two"]).await?;
    let lift = advice(&refused, "quarantine")?;
    let id = lift.split(' ').nth(2).context("no release")?;
    shop.run(&format!("{} --yes", lift.replace(id, "cccccc2")), 0, &[]).await?;
    shop.run("quarantine list", 0, &["no release is quarantined"]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn advice_retries_a_failed_migration_for_all_services() -> Result<()> {
    let fixture = start(None).await?;
    let shop = Shop::deployed(&fixture, 1).await?;
    let database = fixture.dir().join("database");
    let push = shop.push(2, &format!("test -e {}", database.display()), &["one", "two"])?;
    let failed = shop.run(&push, 1, &["failed in migration", "shop still runs cccccc1"]).await?;
    assert!(own_lines(&failed) <= 12, "{failed}");

    fs::write(database, "")?;
    shop.run(&format!("{} --yes --wait", advice(&failed, "migration retry")?), 0, &[]).await?;
    assert_eq!(shop.versions()?, "22");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn advice_after_a_failed_rollback_moves_all_services() -> Result<()> {
    let fixture = start(None).await?;
    let shop = Shop::deployed(&fixture, 2).await?;
    // The advice must skip version 2, which was rolled back.
    shop.run("rollback shop --wait", 0, &[]).await?;
    for version in [3, 4] {
        shop.run(&shop.push(version, "true", &["one", "two"])?, 0, &[]).await?;
    }
    shop.break_start(3, "one")?;
    let failed = shop.run("rollback shop --wait", 1, &["shop still runs cccccc4"]).await?;
    shop.run(&format!("{} --wait", advice(&failed, "rollback")?), 0, &[]).await?;
    assert_eq!(shop.versions()?, "11");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn status_and_rollback_agree_on_a_split_application() -> Result<()> {
    let fixture = start(None).await?;
    let shop = Shop::deployed(&fixture, 3).await?;
    shop.run("rollback one --wait", 0, &["leaves two on cccccc3"]).await?;

    let split = ["shop is split: one runs cccccc2, two runs cccccc3"];
    let status = shop.run("status --check", 0, &split).await?;
    assert!(!status.contains("no problems"), "{status}");
    let refusal = shop.run("rollback shop", 5, &split).await?;
    assert_eq!(advice(&status, "rollback")?, advice(&refusal, "rollback")?);

    shop.run(&format!("{} --wait", advice(&status, "rollback")?), 0, &[]).await?;
    assert_eq!(shop.versions()?, "22");
    assert!(!shop.run("status", 0, &[]).await?.contains("split"));

    // Without an earlier release for `one`, a plain rollback reunites them.
    shop.run("rollback one --wait", 0, &[]).await?;
    let reunion = shop.run("rollback shop --wait", 0, &[]).await?;
    assert!(!reunion.contains("stop one"), "{reunion}");
    assert_eq!(shop.versions()?, "11");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn status_names_a_service_that_the_manifest_has_dropped() -> Result<()> {
    let fixture = start(None).await?;
    let shop = Shop::deployed(&fixture, 1).await?;
    shop.run(&shop.push(2, "true", &["two"])?, 0, &[]).await?;

    let expected = ["one still runs, but shop no longer defines it", "deployinator remove one"];
    assert!(!shop.run("status --check", 0, &expected).await?.contains("split"));
    shop.run("run shop -- printenv DEPLOYINATOR_SERVICE", 0, &["two"]).await?;

    shop.run("stop shop --reason test --yes --wait", 0, &["one is draining"]).await?;
    let started = shop.run("start shop --wait", 0, &["one, so it stays stopped"]).await?;
    assert!(
        started.contains("two is starting") && !started.contains("one is starting"),
        "{started}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn fix_for_a_stuck_service_goes_to_the_whole_application() -> Result<()> {
    let fixture = start(None).await?;
    let shop = Shop::deployed(&fixture, 1).await?;
    shop.break_start(1, "two")?;
    shop.run("restart two --wait", 2, &["two is out of service"]).await?;

    let status = wait_for_output(&fixture, "status", "push RELEASE").await?;
    shop.push(2, "true", &["one", "two"])?;
    shop.run(&advice(&status, "push")?.replace("RELEASE", "./v2 --wait"), 0, &[]).await?;
    assert_eq!(shop.versions()?, "22");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn fix_for_a_dropped_service_leaves_its_partners_alone() -> Result<()> {
    let fixture = start(None).await?;
    let shop = Shop::deployed(&fixture, 1).await?;
    shop.run(&shop.push(2, "true", &["one"])?, 0, &[]).await?;
    shop.break_start(1, "two")?;
    shop.run("restart two --wait", 2, &["two is out of service"]).await?;

    let status = wait_for_output(&fixture, "status", "push RELEASE").await?;
    assert_eq!(advice(&status, "push")?, "push RELEASE --service two");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn rollback_names_the_newer_secrets_that_it_keeps() -> Result<()> {
    let fixture = start(None).await?;
    let shop = Shop::deployed(&fixture, 2).await?;
    fs::write(fixture.dir().join("values"), "DATABASE_URL=made-up-value")?;
    shop.run("secrets import values --service one --wait", 0, &[]).await?;
    shop.run("history shop", 0, &["change of secrets"]).await?;
    shop.run("rollback shop --dry-run", 0, &["one keeps its newer secrets: DATABASE_URL"]).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn application_name_controls_rollouts_and_services() -> Result<()> {
    let fixture = start(None).await?;
    let shop = Shop::deployed(&fixture, 1).await?;
    let output = shop.run("run shop -- printenv DEPLOYINATOR_SERVICE", 0, &[]).await?;
    assert_eq!(
        output.lines().filter(|it| ["one", "two"].contains(it)).collect::<Vec<_>>(),
        ["one"]
    );
    shop.run("stop shop --reason test --yes --wait", 0, &["one is draining", "two is draining"])
        .await?;
    shop.run("start shop --wait", 0, &["one is starting", "two is starting"]).await?;

    let gate = "[[gate]]\nname = 'review'\nat = 'start'\napprovals = 1\nself_approval = true";
    fs::write(fixture.dir().join("quick.toml"), format!("{POLICY}{gate}"))?;
    shop.run("policy set quick.toml --service one --yes", 0, &[]).await?;
    shop.run("policy set quick.toml --service two --yes", 0, &[]).await?;
    let push = shop.push(2, "true", &["one", "two"])?.replace("--wait", "--until held");
    shop.run(&push, 3, &[]).await?;
    shop.run("abort shop", 0, &["all services of the push"]).await?;

    shop.run(&push, 3, &[]).await?;
    let paused = shop.run("pause shop", 0, &["of one", "of two"]).await?;
    let rollout = paused.split(' ').nth(1).context("no rollout")?;
    shop.run(&format!("approve {rollout} shop"), 0, &["of one", "of two"]).await?;
    shop.run("resume shop", 0, &[]).await?;
    shop.run("watch shop", 0, &[]).await?;
    assert_eq!(shop.versions()?, "22");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn strict_script_is_refused_where_a_terminal_would_ask() -> Result<()> {
    let fixture = start(None).await?;
    let shop = Shop::deployed(&fixture, 2).await?;
    shop.break_start(3, "one")?;
    shop.run(&shop.push(3, "true", &["one", "two"])?, 1, &[]).await?;
    fs::write(fixture.dir().join("gated.toml"), "[[gate]]\nname = 'review'\napprovals = 1")?;
    shop.run("policy set gated.toml --service web", 0, &[]).await?;

    let strict = [("DEPLOYINATOR_STRICT".to_owned(), "1".to_owned())];
    let ungated = format!("policy set {}/quick.toml --service web", fixture.dir().display());
    for command in ["rollback shop --wait", &ungated] {
        tests::expect_exit(&fixture, &strict, 0, command, (5, "DEPLOYINATOR_STRICT")).await?;
    }
    assert_eq!(shop.versions()?, "22");
    shop.run("policy show web", 0, &["review"]).await?;

    tests::expect_exit(&fixture, &strict, 0, "rollback shop --wait --yes", (0, "")).await?;
    assert_eq!(shop.versions()?, "11");
    Ok(())
}
