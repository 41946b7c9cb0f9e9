//! Releases that hosts fetch as archives, from S3.

use std::fs;

use anyhow::{Context, Result, ensure};
use demo::cloud::{Cloud, quick};
use fakeaws::{Fault, FaultKind};
use tests::{Stage, packed, policy, typed, within};

#[tokio::test(flavor = "multi_thread")]
async fn an_archive_in_a_bucket_reaches_every_host_though_an_answer_is_cut_off() -> Result<()> {
    let cloud = Cloud::start(&quick()).await?;
    let mut stage = Stage::in_cloud(2, &cloud, "").await?;
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    let (root, archive) = packed(&stage, "release-1").await?;
    fs::remove_dir_all(root)?;
    let name = archive.file_name().and_then(|name| name.to_str()).context("its name")?;
    let address = format!("s3://releases/web/{name}");

    let (code, said) = typed(&stage, &[0], &format!("push {address} --service web")).await?;
    ensure!(code == 5 && said.contains("there is no such bucket"), "{code}: {said}");
    cloud.control.put_object("releases", &format!("web/{name}"), fs::read(&archive)?).await?;
    cloud.control.add_fault(&Fault::of("s3:GetObject", FaultKind::Denied).calls(1)).await?;
    let (code, said) = typed(&stage, &[0], &format!("push {address} --service web")).await?;
    ensure!(code == 5 && said.contains("this host's role may not s3:GetObject"), "{code}: {said}");

    cloud.control.add_fault(&Fault::of("s3:GetObject", FaultKind::CutAnswer).calls(1)).await?;
    // What is cut off before its first byte is told to whoever asked, who asks again.
    let push = within("the bucket to answer", async || stage.push(&address, policy()).await.ok()).await?;
    let ended = stage.watch(&push).ended().await?;
    assert_eq!(ended.exit_code, 0, "{ended:#?}");
    stage.all_on(&push.release.context("a release")?.id).await?;
    ensure!(cloud.control.faults().await?.is_empty(), "each was met");
    Ok(())
}
