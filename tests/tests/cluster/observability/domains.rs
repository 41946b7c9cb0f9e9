//! `status` shows the domains that `setup` has saved on the host.

use std::fs;

use anyhow::Result;
use serde_json::{Value, json};
use tests::{TestFleet, run_ok, wait_for_output};

async fn domains(fixture: &TestFleet) -> Result<Value> {
    let status: Value =
        serde_json::from_str(&run_ok(fixture, &[0], "status --output json").await?)?;
    Ok(status["services"][0]["domains"].clone())
}

#[tokio::test(flavor = "multi_thread")]
async fn domains_follow_the_file_without_a_reload() -> Result<()> {
    let fixture = TestFleet::formed(1).await?;
    wait_for_output(&fixture, "status", "web").await?;
    assert_eq!(domains(&fixture).await?, json!([]));

    let file = fixture.fleet.agents[0].state.join("sites.json");
    let sites = json!({
        "api": { "domains": ["api.test"], "hold": "60s" },
        "web": { "domains": ["a.test", "b.test", "c.test", "d.test"], "hold": null },
    });
    fs::write(&file, sites.to_string())?;
    assert_eq!(domains(&fixture).await?, sites["web"]["domains"]);
    wait_for_output(&fixture, "status --details", "domains: a.test, b.test, c.test and 1 more")
        .await?;
    wait_for_output(&fixture, "status --all", "c.test, d.test").await?;

    fs::write(&file, r#"{"web":["a.te"#)?;
    assert_eq!(domains(&fixture).await?, json!([]));
    assert!(!run_ok(&fixture, &[0], "status --details").await?.contains("domains:"));
    Ok(())
}
