//! Channels and archives at `https://` addresses.

use std::fs;

use anyhow::{Context, Result};
use demo::releases::Recipe;
use tempfile::NamedTempFile;
use tests::{Certificate, Files, TestFleet, Web, packed, policy, poll_until, web};

/// A file with the certificates that are trusted.
fn trusted(certificate: &Certificate) -> Result<NamedTempFile> {
    let file = NamedTempFile::new()?;
    fs::write(file.path(), certificate.pem())?;
    Ok(file)
}

/// Makes all hosts trust the certificates in this file.
fn trust_certificates(fixture: &mut TestFleet, trusted: &NamedTempFile) {
    for agent in &mut fixture.fleet.agents {
        agent.environment.push(("SSL_CERT_FILE".into(), trusted.path().display().to_string()));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn https_channel_needs_a_trusted_certificate() -> Result<()> {
    let known = Certificate::new()?;
    let untrusted = Certificate::new()?;
    let trusted = trusted(&known)?;
    let server = Web::start_tls(&untrusted).await?;
    let channel = format!("channel = {{ url = \"{}\", poll = \"200ms\" }}\n", server.url());
    let mut fixture = TestFleet::with_service_config(1, &channel).await?;
    trust_certificates(&mut fixture, &trusted);
    let first = fixture.release(&Recipe::good("release-1"))?;
    server.set_body(&first);
    fixture.fleet.start_all()?;
    fixture.fleet.formed().await?;
    let trouble = poll_until("the status says why the channel cannot be read", async || {
        let status = fixture.fleet.status().await.ok()?;
        web(&status)?.channel.as_ref()?.trouble.clone()
    });
    let trouble = trouble.await?;
    let prefix = format!("read {}: ", server.url());
    assert!(trouble.starts_with(&prefix) && trouble.contains("certificate"), "{trouble}");
    assert_eq!(fixture.history_at(0).await?, [], "nothing should be read");

    server.show(&known);
    let rollout = poll_until("the channel's release is rolled out", async || {
        let all = fixture.history_at(0).await.ok()?;
        all.into_iter().find(|rollout| rollout.ended_ms.is_some())
    });
    let rollout = rollout.await?;
    assert_eq!(rollout.by.context("missing requester")?.name, format!("channel {}", server.url()));
    fixture.all_on(&rollout.target.context("missing target")?.id).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn https_archive_needs_trust_and_resumes() -> Result<()> {
    let known = Certificate::new()?;
    let untrusted = Certificate::new()?;
    let trusted = trusted(&known)?;
    let mut fixture = TestFleet::with_service_config(2, "").await?;
    trust_certificates(&mut fixture, &trusted);
    fixture.fleet.start_all()?;
    fixture.fleet.formed().await?;
    let (root, archive) = packed(&fixture, "release-1").await?;
    fs::remove_dir_all(root)?;

    let address = Files::start_tls(&untrusted).await?.put(&archive)?;
    let refused = fixture.push_at(0, &address, None).await?.expect_err("that server is not trusted");
    assert!(refused.message().contains("certificate"), "{refused:?}");

    let files = Files::start_tls(&known).await?;
    let address = files.put(&archive)?;
    files.truncate_responses(1);
    let push = fixture.push(&address, policy()).await?;
    let ended = fixture.watch(&push).ended().await?;
    assert_eq!(ended.exit_code, 0, "{ended:#?}");
    fixture.all_on(&push.release.context("missing release")?.id).await?;
    assert_eq!(
        (files.request_count(), files.range_responses()),
        (2, 1),
        "one host should download and resume"
    );
    Ok(())
}
