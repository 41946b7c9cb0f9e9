//! Hosts keep their releases when services modify them, sources are deleted, or later releases
//! fail.

use std::fs;

use anyhow::{Context, Result};
use api::v1;
use demo::{
    fleet::SERVICE,
    releases::{Defect, Recipe},
};
use tests::{TestFleet, client, policy, poll_until, test_operator};

/// Tries to add, change and delete files in the service's own release.
const WRITES: &str = "{ mkdir cache; date > cache/page; echo $$ > serve.pid; echo 17 > NAME; rm -f bin/migrate; } 2> /dev/null";

fn release_id(push: &v1::PushResponse) -> Result<String> {
    Ok(push.release.clone().context("missing pushed release")?.id)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn modified_release_survives_reboot_without_source() -> Result<()> {
    let recipe = Recipe { prelude: WRITES.into(), ..Recipe::good("release-1") };
    let (mut fixture, push) = TestFleet::serving_recipe(1, &recipe).await?;
    let release = release_id(&push)?;
    fs::remove_dir_all(fixture.dir().join("pushed"))?;
    for _ in 0..2 {
        fixture.reboot(0)?;
        fixture.wait_until_all_serve(&release).await?;
        let serves = async || {
            fixture.served_releases().await.ok().filter(|answers| answers[..] == [release.as_str()])
        };
        poll_until("the service answers", serves).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn rollback_target_outlives_many_failed_releases() -> Result<()> {
    let (mut fixture, first) = TestFleet::serving(1).await?;
    fixture.serve(&Recipe::good("release-2")).await?;
    for number in 3..9 {
        let recipe = Recipe {
            bad: Some(Defect::Exit),
            migrates: false,
            ..Recipe::good(&format!("release-{number}"))
        };
        let push = fixture.push(&fixture.release(&recipe)?, policy()).await?;
        assert_ne!(fixture.watch(&push).wait_for_end().await?.exit_code, 0, "{recipe:?}");
    }
    fs::remove_dir_all(fixture.dir().join("pushed"))?;
    let request = v1::RollbackRequest {
        service: SERVICE.into(),
        by: test_operator("release 2 is ugly"),
        basis: None,
    };
    let rollback =
        client(fixture.fleet.agents[0].address).await?.rollback(request).await?.into_inner();
    assert_eq!(fixture.watch(&rollback).wait_for_end().await?.exit_code, 0);
    fixture.wait_until_all_serve(&release_id(&first)?).await?;
    Ok(())
}
