//! Deploys projects from the frameworks' own generators, as a new user would: with the README's
//! commands, and with the commands and manifest lines that those print.
//!
//! The scripts in `frameworks/` add the same small shop to each project. `POST /orders` stores an
//! order, and `GET /orders` shows the code's version and the number of orders.

mod docker;
mod printed;
pub(super) mod project;

use anyhow::{Result, ensure};

use self::project::{DJANGO, EXPRESS, FASTAPI, Framework, IMAGE, NEXTJS, Project, RAILS};
use crate::{
    system::assert_contains,
    workstation::{Workstation, run_scenario},
};

#[tokio::test(flavor = "multi_thread")]
async fn django_shares_sqlite_with_its_worker() -> Result<()> {
    run_scenario(0, async |user: &mut Workstation| {
        let project = Project::create(user, &DJANGO, 2).await?;
        project.deploy().await?;
        assert_orders_survive(&project).await?;

        // The probe has run every second through two pushes and a restart.
        let complaints = "deployinator logs web --grep '^(WARNING|ERROR) django'";
        let mails = "deployinator run web -- sh -c 'cat storage/mail/* 2> /dev/null || true'";
        let log = project.run(complaints).await?;
        ensure!(!log.contains("django."), "the probe causes errors: {log}");
        let sent = project.run(mails).await?;
        ensure!(!sent.contains("Subject:"), "the probe causes mails: {sent}");

        assert_broken_release_is_undone(&project).await?;
        // The control: real errors appear in both places.
        assert_contains(&project.run(complaints).await?, &["ERROR django.request"])?;
        assert_contains(&project.run(mails).await?, &["Subject: [Django] ERROR"])
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn fastapi_migrates_with_alembic() -> Result<()> {
    deploy_to_one_host(&FASTAPI).await
}

#[tokio::test(flavor = "multi_thread")]
async fn express_keeps_its_kamal_volume() -> Result<()> {
    deploy_to_one_host(&EXPRESS).await
}

#[tokio::test(flavor = "multi_thread")]
async fn nextjs_keeps_its_fly_volume() -> Result<()> {
    deploy_to_one_host(&NEXTJS).await
}

#[tokio::test(flavor = "multi_thread")]
async fn rails_runs_with_forced_https() -> Result<()> {
    deploy_to_one_host(&RAILS).await
}

#[tokio::test(flavor = "multi_thread")]
async fn image_comes_from_dockers_engine() -> Result<()> {
    deploy_to_one_host(&IMAGE).await
}

async fn deploy_to_one_host(framework: &'static Framework) -> Result<()> {
    run_scenario(0, async |user: &mut Workstation| {
        let project = Project::create(user, framework, 1).await?;
        project.deploy().await?;
        assert_orders_survive(&project).await?;
        assert_broken_release_is_undone(&project).await
    })
    .await
}

/// Places an order before and after a restart, and after a push.
async fn assert_orders_survive(project: &Project<'_>) -> Result<()> {
    project.wait_for_page(1, 0).await?;
    project.place_order()?;
    project.wait_for_page(1, 1).await?;

    project.run("deployinator restart --wait").await?;
    project.wait_for_page(1, 1).await?;
    project.place_order()?;
    project.wait_for_page(1, 2).await?;

    project.set_version(2).await?;
    project.push(0).await?;
    project.wait_for_page(2, 2).await?;
    project.place_order()?;
    project.wait_for_page(2, 3).await?;
    project.run("deployinator status --check").await.map(drop)
}

/// Pushes a release that starts, but answers 500.
async fn assert_broken_release_is_undone(project: &Project<'_>) -> Result<()> {
    project.set_version(3).await?;
    project.break_pages().await?;
    assert_contains(&project.push(1).await?, &["rolled back", "500"])?;
    project.wait_for_page(2, 3).await?;
    project.place_order()?;
    project.wait_for_page(2, 4).await
}
