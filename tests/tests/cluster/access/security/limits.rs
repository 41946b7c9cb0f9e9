//! Oversized input, at an agent with little memory.

use anyhow::{Context, Result, ensure};
use api::v1;
use tests::{Files, Stage, client, done, ends_with};
use tonic::Code;

use super::{audited, started};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn input_past_a_limit_is_refused_before_it_takes_memory() -> Result<()> {
    let mut stage = Stage::headless(1, "")?;
    // Decoded, each request for logs below would take more than this.
    stage.fleet.agents[0].under = ["prlimit", "--data=100000000"].map(String::from).into();
    let stage = started(stage).await?;
    let mut client = client(stage.fleet.agents[0].address).await?;
    for (places, says) in [(4_000_000, "bytes long"), (2_000_000, "entries")] {
        let request = v1::LogsRequest {
            service: "web".into(),
            after: vec![v1::LogPlace::default(); places],
            ..Default::default()
        };
        let refusal = client.logs(request).await.err().context("a refusal")?;
        ensure!(refusal.code() == Code::InvalidArgument && refusal.message().contains(says), "{refusal}");
    }
    let drain = v1::DrainServicesRequest { services: vec![String::new(); 1_000_000], ..Default::default() };
    assert_eq!(client.drain_services(drain).await.err().map(|it| it.code()), Some(Code::InvalidArgument));
    assert_eq!(audited(&stage, 0, "DrainServices")?.len(), 1);

    let deep = super::script_release(&stage, "deep", "")?;
    std::fs::create_dir_all(format!("{deep}/{}", "a/".repeat(300)))?;
    let archive = done(&stage, &[], &format!("pack {deep} -o {}", stage.dir().display())).await?;
    let address = Files::start().await?.put(archive.trim_end().as_ref())?;
    ends_with(&stage, &[], 0, &format!("push {address} --dry-run"), (5, "levels deep")).await?;
    done(&stage, &[0], "status").await.map(drop)
}
