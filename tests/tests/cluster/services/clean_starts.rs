//! A service starts clean, whoever started its agent, and ends as it needs.

use std::fs;

use anyhow::{Context, Result};
use demo::releases::Recipe;
use tests::Stage;

/// As by hand, on a strict host: `nohup deployinatord run &`.
const CARELESS: [&str; 3] = ["sh", "-c", "trap '' HUP; umask 077; exec \"$0\" \"$@\""];

/// A first process that starts the service as its worker, and ends it by means of its own when it is told to stop itself.
const MASTER: &str = r#"if [ -z "$WORKER" ]; then
    trap 'kill -TERM $worker' HUP
    WORKER=1 "$0" & worker=$!
    while kill -0 $worker 2>/dev/null; do wait $worker; code=$?; done
    echo "the worker ended with $code" > SAID
    exit
fi"#;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn the_first_process_hears_its_signal_alone_though_the_agent_ignores_that() -> Result<()> {
    let mut stage = Stage::set_with(1, "stop_signal = \"SIGHUP\"\nkill_mode = \"mixed\"\n").await?;
    stage.fleet.agents[0].under = CARELESS.map(String::from).to_vec();
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    let said = stage.dir().join("said");
    let first = MASTER.replace("SAID", &format!("'{}'", said.display()));
    stage.serve(&Recipe { first, ..Recipe::good("release-1") }).await?;
    stage.serve(&Recipe::good("release-2")).await?;
    // One that gets SIGHUP itself ends with 129.
    let said = fs::read_to_string(said).context("the first process ended by itself")?;
    assert_eq!(said, "the worker ended with 0\n");
    Ok(())
}
