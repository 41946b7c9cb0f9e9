//! Runs docs/examples/stop-migrate-start.md behind Caddy.

use std::{fs, net::SocketAddr};

use anyhow::{Context, Result};
use tests::{TestFleet, poll_until};
use tokio::{
    net::TcpStream,
    process::{Child, Command},
};

use crate::{
    notes::CREATE_TABLE,
    page::Page,
    site::{BACKUPS, Site, assert_no_failures, load},
};

const PAGE: Page = Page(include_str!("../../../docs/examples/stop-migrate-start.md"));
const CADDYFILE: &str = "/etc/caddy/Caddyfile";
const CADDY_PORT: u16 = 8000;
const RENAME: &str = "ALTER TABLE notes RENAME text TO body";
const BROKEN: &str = "#!/bin/sh\necho 'cannot start'\nexit 1\n";
const BACKUP_AND_MIGRATION: [&str; 2] = ["backup-migrate", "migrate"];

struct Host {
    _caddy: Child,
    address: SocketAddr,
    site: Site,
}

impl Host {
    /// Starts the host that the example describes, and deploys a first release.
    async fn start() -> Result<Self> {
        let mut site = Site::new(TestFleet::headless(1, "")?).await?;
        let ip = site.ip();
        let address = SocketAddr::new(site.ip(), CADDY_PORT);
        // Drop the example's `user` setting, because that account may be unable to read the Python
        // virtual environment.
        let services = PAGE.file("/etc/deployinator/services.toml")?;
        site.use_services(services, &format!("environment.DEMO_BIND = '{ip}'"))?;
        site.record_steps().await?;
        site.start().await?;

        let server =
            PAGE.file(CADDYFILE)?.replace("app.example.com", &format!("http://:{CADDY_PORT}"));
        let server = server.replace("127.0.0.1", &ip.to_string());
        let options =
            format!("admin off\nauto_https off\ndefault_bind {ip}\nlog {{\nlevel error\n}}");
        site.write(CADDYFILE, &format!("{{\n{options}\n}}\n{server}"))?;
        let mut caddy = Command::new("caddy");
        caddy.args(["run", "--config"]).arg(site.path(CADDYFILE)).kill_on_drop(true);
        caddy.envs(["XDG_DATA_HOME", "XDG_CONFIG_HOME"].map(|name| (name, site.fixture.dir())));
        let caddy =
            caddy.spawn().context("start Caddy: `cargo verify --only databases` installs it")?;
        poll_until("Caddy listens", async || TcpStream::connect(address).await.ok()).await?;

        let host = Self { _caddy: caddy, address, site };
        host.build("text", CREATE_TABLE)?;
        host.site.run_section(PAGE, "Deploy", 0).await?;
        host.assert_ran_while_stopped(&BACKUP_AND_MIGRATION).await?;
        Ok(host)
    }

    fn build(&self, column: &str, migration: &str) -> Result<()> {
        self.site.write_server("dist/bin/serve", column)?;
        self.site.write_server("dist/bin/sync", column)?;
        self.site.write_step(
            "dist/bin/migrate",
            "migrate",
            &format!("#!/bin/sh\npsql -c '{migration}'\n"),
        )
    }

    /// Checks that exactly these steps have run, and that no service was connected to the database
    /// then.
    async fn assert_ran_while_stopped(&self, steps: &[&str]) -> Result<()> {
        assert_eq!(
            self.site.postgres.query("postgres", "SELECT max(clients) FROM steps").await?,
            ["0"]
        );
        assert_eq!(self.site.new_steps().await?, steps);
        Ok(())
    }

    async fn assert_both_serve(&self, release: &str) -> Result<()> {
        for (service, path) in [("web", "/"), ("sync", "/sync/")] {
            let answer =
                self.site.run(&format!("curl -sS http://{}{path}", self.address), 0).await?;
            assert_eq!(answer, format!("{service} {release}"));
        }
        Ok(())
    }

    async fn logs(&mut self, release: &str) -> Result<String> {
        self.site.variables = vec![("release", release.to_owned())];
        self.site.run_section(PAGE, "Read the logs", 0).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn joint_migration_runs_once_after_a_backup() -> Result<()> {
    let host = Host::start().await?;
    let site = &host.site;
    let load = load(host.address);
    host.build("body", RENAME)?;
    site.run_section(PAGE, "Deploy", 0).await?;
    host.assert_ran_while_stopped(&BACKUP_AND_MIGRATION).await?;
    let second = site.release().await?;
    host.assert_both_serve(&second).await?;

    fs::remove_dir_all(site.path(BACKUPS))?;
    host.build("content", "ALTER TABLE notes RENAME body TO content")?;
    assert!(site.run_section(PAGE, "Deploy", 3).await?.contains("before_migrate failed"));
    host.assert_both_serve(&second).await?;
    host.assert_ran_while_stopped(&["backup-migrate"]).await?;

    fs::create_dir(site.path(BACKUPS))?;
    site.run_section(PAGE, "If the backup fails", 0).await?;
    host.assert_ran_while_stopped(&BACKUP_AND_MIGRATION).await?;
    host.assert_both_serve(&site.release().await?).await?;
    assert_no_failures(load).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_and_restored_releases_have_separate_logs() -> Result<()> {
    let mut host = Host::start().await?;
    let first = host.site.release().await?;
    host.build("text", "ALTER TABLE notes ADD IF NOT EXISTS title text")?;
    host.site.write("dist/bin/serve", BROKEN)?;
    host.site.run_section(PAGE, "Deploy", 3).await?;
    let failed =
        host.site.fixture.history_at(0).await?.remove(0).target.context("missing release")?.id;
    host.site.run("deployinator status --check", 1).await?;
    host.site.run_section(PAGE, "If the release fails", 0).await?;
    host.assert_both_serve(&first).await?;
    host.assert_ran_while_stopped(&BACKUP_AND_MIGRATION).await?;

    let logs = host.logs(&failed).await?;
    assert!(logs.contains("cannot start") && !logs.contains("serving"), "{logs}");
    let logs = host.logs(&first).await?;
    assert!(logs.matches("serving").count() == 2 && !logs.contains("cannot start"), "{logs}");

    host.site.write("dist/deployinator.toml", "[schema]\ngeneration = 1\ntolerates = 0\n")?;
    host.site.run_section(PAGE, "Deploy", 1).await?;
    host.assert_both_serve(&first).await
}

#[tokio::test(flavor = "multi_thread")]
async fn failure_after_a_breaking_migration_needs_a_restore() -> Result<()> {
    let host = Host::start().await?;
    let site = &host.site;
    let first = host.site.release().await?;
    host.build("body", RENAME)?;
    site.write("dist/bin/serve", BROKEN)?;
    site.write("dist/deployinator.toml", "[schema]\ngeneration = 1\ntolerates = 1\n")?;
    site.run_section(PAGE, "Deploy", 3).await?;
    let backup = site.backup_in(&site.run_section(PAGE, "If the release fails", 5).await?)?;

    site.run(&format!("pg_restore --clean --create --dbname=postgres {backup}"), 0).await?;
    site.run("deployinator schema set 0 --service web --reason restored --yes", 0).await?;
    site.run_section(PAGE, "If the release fails", 0).await?;
    host.assert_both_serve(&first).await?;
    host.assert_ran_while_stopped(&BACKUP_AND_MIGRATION).await
}

/// Runs the suggested commands that start with one of these verbs, and returns their output.
async fn follow_advice(site: &Site, advice: &str, verbs: &[&str]) -> Result<String> {
    let mut output = String::new();
    for command in advice.split('`').skip(1).step_by(2) {
        if verbs.iter().any(|verb| command.starts_with(&format!("deployinator {verb} "))) {
            output += &site.run(&command.replace("WHY", "incident --yes"), 0).await?;
        }
    }
    Ok(output)
}

#[tokio::test(flavor = "multi_thread")]
async fn advice_restores_the_database_after_failed_fixes() -> Result<()> {
    let host = Host::start().await?;
    let site = &host.site;
    let first = host.site.release().await?;
    site.run("psql -c \"INSERT INTO notes (text) VALUES ('precious')\"", 0).await?;
    for partial_migration in [RENAME, "DELETE FROM notes", "DROP TABLE notes"] {
        host.build("body", &format!("{partial_migration}; COMMIT; SELECT 1/0"))?;
        site.run_section(PAGE, "Deploy", 3).await?;
    }
    host.assert_ran_while_stopped(&BACKUP_AND_MIGRATION.repeat(3)).await?;
    let backups = site.run("deployinator schema show web | grep '^  backup'", 0).await?;
    assert_eq!(
        backups.lines().map(|line| line.contains("damaged")).collect::<Vec<_>>(),
        [true, true, false, false]
    );

    let advice = site.run("deployinator status web | grep 'restore the database'", 0).await?;
    follow_advice(site, &advice, &["stop"]).await?;
    site.run(
        &format!("pg_restore --clean --create --dbname=postgres {}", site.backup_in(&advice)?),
        0,
    )
    .await?;
    let advice = follow_advice(site, &advice, &["schema set"]).await?;
    follow_advice(site, &advice, &["start", "rollback"]).await?;
    host.assert_both_serve(&first).await?;
    assert!(site.run("psql -c 'SELECT text FROM notes'", 0).await?.contains("precious"));
    assert!(site.new_steps().await?.is_empty());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn one_command_retries_a_migration_for_both_services() -> Result<()> {
    let host = Host::start().await?;
    host.build("body", &format!("SELECT FROM permit; {RENAME}"))?;
    let advice = host.site.run_section(PAGE, "Deploy", 3).await?;
    host.site.run("psql -c 'CREATE TABLE permit ()'", 0).await?;
    let retry = advice
        .split('`')
        .find(|text| text.starts_with("deployinator migration retry"))
        .context("missing advice")?;
    host.site.run(&retry.replace("WHY", "fixed --yes --wait"), 0).await?;
    host.assert_ran_while_stopped(&BACKUP_AND_MIGRATION.repeat(2)).await?;
    host.assert_both_serve(&host.site.release().await?).await
}
