//! Releases that hosts fetch as archives, from S3.

use std::fs;

use anyhow::{Context, Result, ensure};
use demo::cloud::{Cloud, fast_group_options};
use fakeaws::{Fault, FaultKind};
use tests::{TestFleet, pack_release, policy, poll_until, run_cli};

#[tokio::test(flavor = "multi_thread")]
async fn s3_archive_deploys_despite_a_truncated_response() -> Result<()> {
    let cloud = Cloud::start(&fast_group_options()).await?;
    let mut fixture = TestFleet::in_cloud(2, &cloud, "").await?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let (root, archive) = pack_release(&fixture, "release-1").await?;
    fs::remove_dir_all(root)?;
    let name = archive.file_name().and_then(|name| name.to_str()).context("missing file name")?;
    let address = format!("s3://releases/web/{name}");

    let (code, output) = run_cli(&fixture, &[0], &format!("push {address} --service web")).await?;
    ensure!(code == 5 && output.contains("there is no such bucket"), "{code}: {output}");
    cloud.control.put_object("releases", &format!("web/{name}"), fs::read(&archive)?).await?;
    cloud.control.add_fault(&Fault::new("s3:GetObject", FaultKind::Denied).calls(1)).await?;
    let (code, output) = run_cli(&fixture, &[0], &format!("push {address} --service web")).await?;
    ensure!(
        code == 5 && output.contains("this host's role may not s3:GetObject"),
        "{code}: {output}"
    );

    cloud.control.add_fault(&Fault::new("s3:GetObject", FaultKind::CutAnswer).calls(1)).await?;
    // A response that is cut off before its first byte fails the push, so retry.
    let push =
        poll_until("the bucket to answer", async || fixture.push(&address, policy()).await.ok())
            .await?;
    let ended = fixture.watch(&push).wait_for_end().await?;
    assert_eq!(ended.exit_code, 0, "{ended:#?}");
    fixture.wait_until_all_serve(&push.release.context("missing release")?.id).await?;
    ensure!(cloud.control.faults().await?.is_empty(), "some faults were not triggered");
    Ok(())
}
