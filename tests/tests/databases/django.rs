//! Runs docs/examples/django.md.

use std::net::SocketAddr;

use anyhow::Result;
use demo::fleet::SERVICE_PORT;
use tests::{TestFleet, poll_until, query_release};

use crate::{
    page::Page,
    site::{BACKUPS, Site, assert_no_failures, load},
};

const PAGE: Page = Page(include_str!("../../../docs/examples/django.md"));
/// Stands in for the page's `setup`, which needs the lab. It also turns backups on.
const SERVICES: &str = r#"
[service.web]
user = "app"
before_migrate = ["/usr/local/bin/backup-db"]

[service.worker]
user = "app"
"#;
const ROLLBACK: &str = "deployinator rollback --wait";

/// Waits until `web` shows a note from a worker of the current release. Returns whether the note
/// has a `colour` field.
async fn serves_colour(site: &Site) -> Result<bool> {
    let release = site.release().await?;
    let note = async || query_release(site.ip()).await.ok().filter(|note| note.contains(&release));
    Ok(poll_until("the worker has written a note", note).await?.contains("colour"))
}

#[tokio::test(flavor = "multi_thread")]
async fn web_and_worker_go_from_build_to_rollback() -> Result<()> {
    let mut site = Site::new(TestFleet::headless(1, "")?).await?;
    site.use_services(
        SERVICES,
        if rustix::process::geteuid().is_root() { "user = 'nobody'" } else { "" },
    )?;
    site.start().await?;
    let login = site.postgres.require_password("correct horse").await?;
    site.write("/prod.env", &format!("{login}SECRET_KEY=only-for-tests\n"))?;
    site.copy_example("django").await?;
    for heading in ["Create the manifest", "Add the worker", "Set the secrets"] {
        site.run_section(PAGE, heading, 0).await?;
    }
    // There is no Caddy here, so socket activation keeps requests waiting during an update.
    let manifest = PAGE
        .file("deployinator.toml")?
        .replace("port = 8080", &format!("port = {SERVICE_PORT}\nsocket = 'held'"))
        .replace("15s", "1s");
    site.write("deployinator.toml", &manifest)?;
    // Accept the host names and the upload path that the test's clients use.
    site.run(r#"echo 'ALLOWED_HOSTS += ["demo", "web"]' >> diary/settings.py"#, 0).await?;
    site.run(r#"echo 'urlpatterns += [path("upload", latest)]' >> diary/urls.py"#, 0).await?;
    site.run_section(PAGE, "Build", 0).await?;
    // The project does not use these 3,000 files, and a debug build is slow to upload them.
    site.run("rm -r vendor/django/contrib", 0).await?;
    site.run_section(PAGE, "Deploy", 0).await?;
    assert!(serves_colour(&site).await?);
    assert!(
        site.run_section(PAGE, "Run a management command", 0).await?.contains("[X] 0001_initial")
    );

    let load = load(SocketAddr::new(site.ip(), SERVICE_PORT));
    site.run_section(PAGE, "Remove a field", 0).await?;
    let deploy = PAGE.section("Deploy")?[0].text;
    for (command, has_colour) in [(deploy, false), (ROLLBACK, true), (deploy, false)] {
        site.run(command, 0).await?;
        assert_eq!(serves_colour(&site).await?, has_colour, "{command}");
    }
    site.run_section(PAGE, "Drop the column", 0).await?;
    assert_eq!(site.postgres.columns("diary_note").await?, ["id", "text"]);
    site.backup_in(&site.run(ROLLBACK, 5).await?)?;
    assert_eq!(site.path(BACKUPS).read_dir()?.count(), 3, "two migrations and one contract");
    assert_no_failures(load).await.map(drop)
}
