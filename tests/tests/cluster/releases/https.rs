//! Channels and archives at `https://` addresses.

use std::fs;

use anyhow::{Context, Result};
use demo::releases::Recipe;
use tempfile::NamedTempFile;
use tests::{Certificate, Files, Stage, Web, packed, policy, web, within};

/// A file with the certificates that are trusted.
fn trusted(certificate: &Certificate) -> Result<NamedTempFile> {
    let file = NamedTempFile::new()?;
    fs::write(file.path(), certificate.pem())?;
    Ok(file)
}

/// Makes all hosts trust the certificates in this file.
fn trusts(stage: &mut Stage, trusted: &NamedTempFile) {
    for agent in &mut stage.fleet.agents {
        agent.environment.push(("SSL_CERT_FILE".into(), trusted.path().display().to_string()));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_channel_on_a_web_server_is_followed_when_its_certificate_is_one_that_the_host_trusts() -> Result<()>
{
    let known = Certificate::new()?;
    let untrusted = Certificate::new()?;
    let trusted = trusted(&known)?;
    let pointer = Web::start_tls(&untrusted).await?;
    let channel = format!("channel = {{ url = \"{}\", poll = \"200ms\" }}\n", pointer.url());
    let mut stage = Stage::set_with(1, &channel).await?;
    trusts(&mut stage, &trusted);
    let first = stage.release(&Recipe::good("release-1"))?;
    pointer.say(&first);
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    let trouble = within("the status says why the channel cannot be read", async || {
        let status = stage.fleet.status().await.ok()?;
        web(&status)?.channel.as_ref()?.trouble.clone()
    });
    let trouble = trouble.await?;
    let begins = format!("read {}: ", pointer.url());
    assert!(trouble.starts_with(&begins) && trouble.contains("certificate"), "{trouble}");
    assert_eq!(stage.history_at(0).await?, [], "nothing was read");

    pointer.show(&known);
    let rollout = within("what the channel says is rolled out", async || {
        let all = stage.history_at(0).await.ok()?;
        all.into_iter().find(|rollout| rollout.ended_ms.is_some())
    });
    let rollout = rollout.await?;
    assert_eq!(rollout.by.context("who asked")?.name, format!("channel {}", pointer.url()));
    stage.all_on(&rollout.target.context("a target")?.id).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn an_archive_on_a_web_server_reaches_every_host_though_it_breaks_off_if_its_certificate_is_trusted()
-> Result<()> {
    let known = Certificate::new()?;
    let untrusted = Certificate::new()?;
    let trusted = trusted(&known)?;
    let mut stage = Stage::set_with(2, "").await?;
    trusts(&mut stage, &trusted);
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    let (root, archive) = packed(&stage, "release-1").await?;
    fs::remove_dir_all(root)?;

    let address = Files::start_tls(&untrusted).await?.put(&archive)?;
    let refused = stage.push_at(0, &address, None).await?.expect_err("that server is not trusted");
    assert!(refused.message().contains("certificate"), "{refused:?}");

    let files = Files::start_tls(&known).await?;
    let address = files.put(&archive)?;
    files.break_off(1);
    let push = stage.push(&address, policy()).await?;
    let ended = stage.watch(&push).ended().await?;
    assert_eq!(ended.exit_code, 0, "{ended:#?}");
    stage.all_on(&push.release.context("a release")?.id).await?;
    assert_eq!((files.answered(), files.rests()), (2, 1), "one host fetches it, and resumes after a cut");
    Ok(())
}
