//! Oversized input, at an agent with little memory.

use anyhow::{Context, Result, ensure};
use api::v1;
use tests::{FileServer, TestFleet, client, expect_exit, run_ok};
use tonic::Code;

use super::{audit_lines, start_fleet};

// The client answers no ping while it encodes these requests. On a busy machine that takes so long
// that the agent closes the connection.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test, needs all cores"]
async fn oversized_input_is_refused_before_decoding() -> Result<()> {
    let mut fixture = TestFleet::headless(1, "")?;
    // Limit the agent to 100 MB. Decoding either `LogsRequest` below would need more memory than
    // that.
    fixture.fleet.agents[0].wrapper = ["prlimit", "--data=100000000"].map(String::from).into();
    let fixture = start_fleet(fixture).await?;
    let mut client = client(fixture.fleet.agents[0].address).await?;
    for (positions, expected) in [(4_000_000, "bytes long"), (2_000_000, "entries")] {
        let request = v1::LogsRequest {
            service: "web".into(),
            after: vec![v1::LogPlace::default(); positions],
            ..Default::default()
        };
        let refusal = client.logs(request).await.err().context("expected a refusal")?;
        ensure!(
            refusal.code() == Code::InvalidArgument && refusal.message().contains(expected),
            "{refusal}"
        );
    }
    let drain =
        v1::DrainServicesRequest { services: vec![String::new(); 1_000_000], ..Default::default() };
    assert_eq!(
        client.drain_services(drain).await.err().map(|it| it.code()),
        Some(Code::InvalidArgument)
    );
    assert_eq!(audit_lines(&fixture, 0, "DrainServices")?.len(), 1);

    let deep = super::script_release(&fixture, "deep", "")?;
    std::fs::create_dir_all(format!("{deep}/{}", "a/".repeat(300)))?;
    let archive =
        run_ok(&fixture, &[], &format!("pack {deep} -o {}", fixture.dir().display())).await?;
    let address = FileServer::start().await?.put(archive.trim_end().as_ref())?;
    expect_exit(&fixture, &[], 0, &format!("push {address} --dry-run"), (5, "levels deep")).await?;
    run_ok(&fixture, &[0], "status").await.map(drop)
}
