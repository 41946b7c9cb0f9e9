//! Alarms' queries and placeholders, as a real Prometheus evaluates them.

use anyhow::Result;
use demo::releases::Recipe;
use tests::{AgentCommand, TestFleet, enable_metrics, push_with_policy, wait_for_unknown_alarm};

use super::server::Prometheus;

const GUIDE: &str = include_str!("../../../../docs/guide/gates.md");

#[tokio::test(flavor = "multi_thread")]
async fn invalid_query_results_are_unknown_with_reasons() -> Result<()> {
    let mut fixture = TestFleet::headless(3, "[alarms]\npoll = '500ms'\n")?;
    let targets = enable_metrics(&fixture)?;
    let url = format!("http://{}", Prometheus::address(&fixture));
    for agent in &fixture.fleet.agents {
        AgentCommand::new(fixture.agent_program(), &agent.config)
            .replace("[alarms]", &format!("[alarms]\nallow = ['{url}']"))?;
    }
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&Recipe::good("release-1")).await?;
    let _prometheus = Prometheus::start(&fixture, &targets).await?;

    // Every query uses `$changed`, so an unknown result blocks the rollout only after the canary
    // has been updated.
    let mut cases = vec![
        (r#"up{instance=~"$changed"} > 1"#, "has no result"),
        (r#"up{instance=~"$unchanged", instance!~`$changed`}"#, "has 2 results"),
        (r#"up{instance=~"$changed"} * 0 / 0"#, "is NaN"),
        (r#"scalar(missing{instance=~"$changed"})"#, "is NaN"),
        (r#"up{instance=~"$changed"}[1m]"#, "returns a range"),
        (r#"sum(up{instance=~"$changed"}"#, "is invalid"),
    ];
    // The guide's queries must be valid, and without data they must report an unknown result
    // instead of passing.
    cases.extend(GUIDE.split("'''").skip(1).step_by(2).map(|query| (query, "has no result")));
    let alarms = cases.iter().enumerate().map(|(number, (query, _))| {
        format!("[[alarm]]\nname = 'query{number}'\nprometheus = '{url}'\nquery = '''{query}'''\n")
    });
    push_with_policy(&fixture, "release-2", &alarms.collect::<String>()).await?;
    wait_for_unknown_alarm(&fixture, "query0").await?;
    for (number, (query, cause)) in cases.into_iter().enumerate() {
        let name = format!("query{number}");
        let is_shown = |status: &api::v1::StatusResponse| {
            let mut holds = status.services.iter().flat_map(|service| &service.holds);
            holds.any(|hold| hold.text.contains(&name) && hold.text.contains(cause))
        };
        fixture.wait_at(0, query, is_shown).await?;
    }
    Ok(())
}
