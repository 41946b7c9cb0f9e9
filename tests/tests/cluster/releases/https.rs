//! Channels and archives at `https://` addresses.

use std::fs;

use anyhow::{Context, Result};
use demo::releases::Recipe;
use tempfile::NamedTempFile;
use tests::{Certificate, FileServer, TestFleet, WebServer, pack_release, policy, poll_until, web};

/// Writes `certificate` to a temporary file that can serve as a CA bundle.
fn write_ca_file(certificate: &Certificate) -> Result<NamedTempFile> {
    let file = NamedTempFile::new()?;
    fs::write(file.path(), certificate.pem())?;
    Ok(file)
}

/// Makes all hosts trust the certificates in this file.
fn trust_certificates(fixture: &mut TestFleet, ca_file: &NamedTempFile) {
    for agent in &mut fixture.fleet.agents {
        agent.environment.push(("SSL_CERT_FILE".into(), ca_file.path().display().to_string()));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn https_channel_needs_a_trusted_certificate() -> Result<()> {
    let trusted_certificate = Certificate::new()?;
    let untrusted = Certificate::new()?;
    let ca_file = write_ca_file(&trusted_certificate)?;
    let server = WebServer::start_tls(&untrusted).await?;
    let channel = format!("channel = {{ url = \"{}\", poll = \"200ms\" }}\n", server.url());
    let mut fixture = TestFleet::with_service_config(1, &channel).await?;
    trust_certificates(&mut fixture, &ca_file);
    let first = fixture.release(&Recipe::good("release-1"))?;
    server.set_body(&first);
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let error = poll_until("the status says why the channel cannot be read", async || {
        let status = fixture.fleet.status().await.ok()?;
        web(&status)?.channel.as_ref()?.trouble.clone()
    });
    let error = error.await?;
    let prefix = format!("read {}: ", server.url());
    assert!(error.starts_with(&prefix) && error.contains("certificate"), "{error}");
    assert_eq!(fixture.history_at(0).await?, [], "nothing should be read");

    server.set_certificate(&trusted_certificate);
    let rollout = poll_until("the channel's release is rolled out", async || {
        let history = fixture.history_at(0).await.ok()?;
        history.into_iter().find(|rollout| rollout.ended_ms.is_some())
    });
    let rollout = rollout.await?;
    assert_eq!(rollout.by.context("missing requester")?.name, format!("channel {}", server.url()));
    fixture.wait_until_all_serve(&rollout.target.context("missing target")?.id).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn https_archive_needs_trust_and_resumes() -> Result<()> {
    let trusted_certificate = Certificate::new()?;
    let untrusted = Certificate::new()?;
    let ca_file = write_ca_file(&trusted_certificate)?;
    let mut fixture = TestFleet::with_service_config(2, "").await?;
    trust_certificates(&mut fixture, &ca_file);
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let (root, archive) = pack_release(&fixture, "release-1").await?;
    fs::remove_dir_all(root)?;

    let address = FileServer::start_tls(&untrusted).await?.put(&archive)?;
    let refused =
        fixture.push_at(0, &address, None).await?.expect_err("that server is not trusted");
    assert!(refused.message().contains("certificate"), "{refused:?}");

    let files = FileServer::start_tls(&trusted_certificate).await?;
    let address = files.put(&archive)?;
    files.truncate_responses(1);
    let push = fixture.push(&address, policy()).await?;
    let ended = fixture.watch(&push).wait_for_end().await?;
    assert_eq!(ended.exit_code, 0, "{ended:#?}");
    fixture.wait_until_all_serve(&push.release.context("missing release")?.id).await?;
    assert_eq!(
        (files.request_count(), files.range_responses()),
        (2, 1),
        "one host should download and resume"
    );
    Ok(())
}
