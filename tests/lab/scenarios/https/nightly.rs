//! The nightly backup: visitors do not notice it, and a colleague's changes do not end it.

use std::fs;

use anyhow::{Context, Result, ensure};
use tests::{Visitors, poll_until};

use super::SITE;
use crate::{
    https::{ACME, DOMAIN, Internet},
    system::assert_contains,
    workstation::{Workstation, run_scenario},
};

const NOTES: &str = r#"
mkdir notes
mv notes.py notes
cat > notes/deployinator.toml <<'END'
version = 1
[service.web]
command = ["python3", "notes.py"]
persistent = ["storage"]
data = "exclusive"
END
deployinator policy set soak=100ms --service web --yes
deployinator push ./notes --wait
deployinator run web -- sh -c 'head -c 50M /dev/urandom > storage/uploads'
"#;
const CHECK_ARCHIVE: &str = r#"
tar -xf second/*/data-web@h1.tar
python3 -c '
import sqlite3
db = sqlite3.connect("web/storage/db")
print(db.execute("PRAGMA integrity_check").fetchone(), db.execute("SELECT count(*) > 0 FROM notes").fetchone())'
"#;
/// The machine of the backup keeps its copy of the fleet's folder from before these changes.
const COLLEAGUE: &str = r#"
cp -a .config earlier
deployinator setup h2 --only --service api
mkdir api
printf 'version = 1\n[service.api]\ncommand = ["sleep", "9999"]\npersistent = ["storage"]\n' > api/deployinator.toml
deployinator policy set soak=100ms --service api --yes
echo made-up-value | deployinator secrets set TOKEN --service api
deployinator push ./api --wait
deployinator run api -- touch storage/entry
rm -r .config
mv earlier .config
"#;
const TWO_APPLICATIONS: &str = r#"
for name in api blog; do
  deployinator setup h1 --service $name
  mkdir $name
  printf 'version = 1\n[service.%s]\ncommand = ["sleep", "9999"]\npersistent = ["storage"]\n' $name > $name/deployinator.toml
  deployinator policy set soak=100ms --service $name --yes
  deployinator push ./$name --wait
done
"#;
const PAUSED_ROLLOUT: &str = r#"
deployinator setup h1 --service api
mkdir api
printf 'version = 1\n[service.api]\ncommand = ["sleep", "9999"]\n' > api/deployinator.toml
deployinator policy set soak=100ms --service api --yes
deployinator push ./api --wait
deployinator freeze --reason review
touch api/second
deployinator push ./api
deployinator pause api --reason review
deployinator thaw
"#;

#[tokio::test(flavor = "multi_thread")]
async fn sqlite_site_fails_no_request_with_the_printed_hold() -> Result<()> {
    run_scenario(1, async |user: &mut Workstation| {
        let internet = Internet::start(user, 0).await?;
        user.setup(&format!("h1 --service web --port 8080 --domain {DOMAIN} {ACME} --install"), 0)
            .await?;
        fs::write(user.home.join("notes.py"), include_str!("sqlite_notes.py"))?;
        user.run_script(NOTES, 0).await?;
        internet.judge(user, Visitors::Served).await?;

        let load = internet.start_load();
        let first = user.cli("cluster backup --folder first --yes", 0).await?;
        let control = load.assert_no_failures("backup with the default hold");
        ensure!(control.is_err(), "the default hold should be too short");
        drop(load);
        assert_contains(&first, &["web was stopped for", "holds requests for only 3 s"])?;
        let command = first.split('`').find(|part| part.starts_with("deployinator setup"));
        user.run_script(&format!("{}\n", command.context("no command was printed")?), 0).await?;

        let load = internet.start_load();
        let second = user.cli("cluster backup --folder second --yes", 0).await?;
        // The held requests must have ended before they are counted.
        let before = internet.get(SITE)?;
        poll_until("the site stores notes again", async || {
            internet.get(SITE).ok().filter(|now| *now != before)
        })
        .await?;
        load.assert_no_failures("backup with the printed hold")?;
        ensure!(!second.contains("warning"), "{second}");
        assert_contains(&user.run_script(CHECK_ARCHIVE, 0).await?, &["('ok',) (1,)"])
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_has_the_service_of_a_colleagues_new_host() -> Result<()> {
    run_scenario(2, async |user: &mut Workstation| {
        user.setup("h1 --service web", 0).await?;
        user.run_script(COLLEAGUE, 0).await?;
        user.cli("cluster backup --folder nightly --secrets --yes", 0).await?;
        let read = "cd nightly/*; ls; cat secrets.json; tar -tf data-api@h2.tar\n";
        assert_contains(
            &user.run_script(read, 0).await?,
            &["release-", "made-up-value", "api/storage/entry"],
        )
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_fails_while_a_removed_service_is_back() -> Result<()> {
    run_scenario(2, async |user: &mut Workstation| {
        let _internet = Internet::start(user, 0).await?;
        user.setup("h1 --service web", 0).await?;
        user.run_script(PAUSED_ROLLOUT, 0).await?;
        user.cli("cluster backup --folder first --secrets --yes", 0).await?;
        user.run_script("mv first/* backup", 0).await?;
        user.cli("abort api", 0).await?;
        user.cli("watch api", 1).await?;
        user.cli_over_ssh("remove api --yes", 0).await?;
        user.hosts[0].power_off();

        let recover = "recover h2 --lost h1 --from backup --yes";
        let output = user.cli_over_ssh(&format!("{recover} --dry-run"), 1).await?;
        assert_contains(&output, &["the backup has an open rollout of api"])?;
        let output = user.cli_over_ssh(recover, 1).await?;
        assert_contains(&output, &["`deployinator abort api`", "`deployinator remove api`"])?;
        user.cli("abort api", 0).await?;
        user.cli_over_ssh("remove api --yes", 0).await?;
        user.cli_over_ssh(recover, 0).await?;
        user.cli("status --check", 0).await?;
        user.cli("cluster backup --folder second --secrets --yes", 0).await.map(drop)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn service_that_was_removed_after_the_backup_stays_removed() -> Result<()> {
    run_scenario(2, async |user: &mut Workstation| {
        // A rebuild installs packages.
        let _internet = Internet::start(user, 0).await?;
        user.setup("h1 --service web", 0).await?;
        user.run_script(TWO_APPLICATIONS, 0).await?;
        user.cli("cluster backup --folder first --secrets --yes", 0).await?;
        user.run_script("mv first/* backup", 0).await?;
        user.cli_over_ssh("remove blog --yes", 0).await?;
        user.cli_over_ssh("remove api --delete-data --yes", 0).await?;
        user.hosts[0].power_off();

        let output = user.cli_over_ssh("recover h2 --lost h1 --from backup --yes", 0).await?;
        assert_contains(
            &output,
            &["api was removed", "blog was removed", "now run `deployinator recover "],
        )?;
        user.cli("status --check", 0).await?;
        user.cli("cluster backup --folder second --secrets --yes", 0).await.map(drop)
    })
    .await
}
