//! What a host has, stays: while services write in their releases, what was pushed is deleted, and others fail.

use std::fs;

use anyhow::{Context, Result};
use api::v1;
use demo::{
    fleet::SERVICE,
    releases::{Bad, Recipe},
};
use tests::{Stage, by, client, policy, within};

/// A service that adds to its release, and changes and removes what is in it, as far as it may.
const WRITES: &str = "{ mkdir cache; date > cache/page; echo $$ > serve.pid; echo 17 > NAME; rm -f bin/migrate; } 2> /dev/null";

fn id(push: &v1::PushResponse) -> Result<String> {
    Ok(push.release.clone().context("the release that was pushed")?.id)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_service_that_writes_in_its_release_comes_back_after_a_reboot_without_what_was_pushed() -> Result<()>
{
    let recipe = Recipe { first: WRITES.into(), ..Recipe::good("release-1") };
    let (mut stage, push) = Stage::serving_this(1, &recipe).await?;
    let release = id(&push)?;
    fs::remove_dir_all(stage.dir().join("pushed"))?;
    for _ in 0..2 {
        stage.reboot(0)?;
        stage.all_on(&release).await?;
        let serves = async || stage.answers().await.ok().filter(|answers| answers[..] == [release.as_str()]);
        within("the service answers", serves).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn after_many_failed_releases_there_is_still_one_to_go_back_to() -> Result<()> {
    let (mut stage, first) = Stage::serving(1).await?;
    stage.serve(&Recipe::good("release-2")).await?;
    for number in 3..9 {
        let recipe =
            Recipe { bad: Some(Bad::Exit), migrates: false, ..Recipe::good(&format!("release-{number}")) };
        let push = stage.push(&stage.release(&recipe)?, policy()).await?;
        assert_ne!(stage.watch(&push).ended().await?.exit_code, 0, "{recipe:?}");
    }
    fs::remove_dir_all(stage.dir().join("pushed"))?;
    let request = v1::RollbackRequest { service: SERVICE.into(), by: by("release 2 is ugly"), basis: None };
    let back = client(stage.fleet.agents[0].address).await?.rollback(request).await?.into_inner();
    assert_eq!(stage.watch(&back).ended().await?.exit_code, 0);
    stage.all_on(&id(&first)?).await?;
    Ok(())
}
