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
        PAGE,
        if rustix::process::geteuid().is_root() { "user = 'nobody'" } else { "" },
    )?;
    site.start().await?;
    site.run_section(PAGE, "The project", 0).await?;
    // Accept the host names and the upload path that the test's clients use.
    site.run(r#"echo 'ALLOWED_HOSTS += ["demo", "web"]' >> notes/settings.py"#, 0).await?;
    site.run(r#"echo 'urlpatterns += [path("upload", latest)]' >> notes/urls.py"#, 0).await?;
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
    for (heading, has_colour) in [("Deploy", false), ("Roll back", true), ("Deploy", false)] {
        site.run_section(PAGE, heading, 0).await?;
        assert_eq!(serves_colour(&site).await?, has_colour, "{heading}");
    }
    site.run_section(PAGE, "Drop the column", 0).await?;
    assert_eq!(site.postgres.columns("notes_note").await?, ["id", "text"]);
    site.backup_in(&site.run_section(PAGE, "Roll back", 5).await?)?;
    assert_eq!(site.path(BACKUPS).read_dir()?.count(), 3, "two migrations and one contract");
    assert_no_failures(load).await.map(drop)
}
