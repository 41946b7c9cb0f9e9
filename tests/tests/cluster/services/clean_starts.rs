//! A service does not inherit its agent's signal settings, and stops as configured.

use std::fs;

use anyhow::{Context, Result};
use demo::releases::Recipe;
use tests::TestFleet;

/// Imitates `nohup deployinatord run &` on a host with a strict umask.
const NOHUP_WRAPPER: [&str; 3] = ["sh", "-c", "trap '' HUP; umask 077; exec \"$0\" \"$@\""];

/// A script for a main process that runs the service as a child worker. On SIGHUP, it sends SIGTERM
/// to the worker.
const MASTER: &str = r#"if [ -z "$WORKER" ]; then
    trap 'kill -TERM $worker' HUP
    WORKER=1 "$0" & worker=$!
    while kill -0 $worker 2>/dev/null; do wait $worker; code=$?; done
    echo "the worker ended with $code" > REPORT
    exit
fi"#;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn stop_signal_reaches_only_main_process_under_nohup() -> Result<()> {
    let mut fixture =
        TestFleet::with_service_config(1, "stop_signal = \"SIGHUP\"\nkill_mode = \"mixed\"\n")
            .await?;
    fixture.fleet.agents[0].wrapper = NOHUP_WRAPPER.map(String::from).to_vec();
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let report = fixture.dir().join("report");
    let prelude = MASTER.replace("REPORT", &format!("'{}'", report.display()));
    fixture.serve(&Recipe { prelude, ..Recipe::good("release-1") }).await?;
    fixture.serve(&Recipe::good("release-2")).await?;
    // A worker that received SIGHUP directly would exit with 129.
    let report = fs::read_to_string(report).context("read the main process's report")?;
    assert_eq!(report, "the worker ended with 0\n");
    Ok(())
}
