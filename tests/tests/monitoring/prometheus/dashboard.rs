//! Tests of the dashboard's panels. Grafana does not run: the tests apply the tiles' value mappings
//! themselves.

use anyhow::{Context, Result};
use demo::releases::{Defect, Recipe};
use rustix::process::{Pid, Signal};
use serde_json::Value;
use tests::{TestFleet, enable_metrics, policy, poll_until, run_ok, service_pid, signal};

use super::{DASHBOARD, server::Prometheus};

const OUTCOME: &str = "Last outcome, and the time since";

/// The dashboard, with its variables expanded as Grafana would.
fn dashboard() -> Result<Value> {
    Ok(serde_json::from_str(&DASHBOARD.replace("$cluster", "demo").replace("$service", ".+"))?)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// The queries of all panels and variables.
pub(super) fn queries() -> Result<Vec<String>> {
    let dashboard = dashboard()?;
    let targets = items(&dashboard["panels"]).flat_map(|panel| items(&panel["targets"]));
    let expressions = targets.filter_map(|it| it["expr"].as_str());
    let variables = items(&dashboard["templating"]["list"]).filter_map(|it| {
        let arguments = it["query"].as_str()?.strip_prefix("label_values(")?.strip_suffix(')')?;
        let (selector, label) = arguments.rsplit_once(", ")?;
        Some(format!("{selector} unless on ({label}) vector(1)"))
    });
    let queries: Vec<_> = expressions.map(str::to_owned).chain(variables).collect();
    assert_eq!(
        queries.len() + items(&dashboard["annotations"]["list"]).count(),
        DASHBOARD.matches("\"expr\"").count() + DASHBOARD.matches("label_values").count()
    );
    Ok(queries)
}

fn panel(title: &str) -> Result<Value> {
    items(&dashboard()?["panels"])
        .find(|it| it["title"] == title)
        .cloned()
        .context(title.to_owned())
}

fn query(panel: &Value) -> &str {
    panel["targets"][0]["expr"].as_str().unwrap_or_default()
}

/// Formats a series as its name, followed by the text and colour of its value if that has a
/// mapping.
fn describe(panel: &Value, series: &Value) -> Option<String> {
    let mut name = panel["targets"][0]["legendFormat"].as_str()?.to_owned();
    for label in ["service", "gate", "phase", "outcome"] {
        name = name.replace(
            &format!("{{{{{label}}}}}"),
            series["metric"][label].as_str().unwrap_or_default(),
        );
    }
    let mapped =
        &panel["fieldConfig"]["defaults"]["mappings"][0]["options"][series["value"][1].as_str()?];
    Some(match mapped["text"].as_str().zip(mapped["color"].as_str()) {
        Some((text, color)) => format!("{}: {text}, {color}", name.trim()),
        None => name,
    })
}

/// Waits until a tile shows exactly one series, with this description.
async fn wait_for_tile(prometheus: &Prometheus, title: &str, expected: &str) -> Result<()> {
    let panel = panel(title)?;
    let mut last = Vec::new();
    let description = format!("{title} shows {expected}");
    let found = poll_until(&description, async || {
        let series = prometheus.query(query(&panel)).await.ok()?;
        last = series.iter().filter_map(|it| describe(&panel, it)).collect();
        (last == [expected]).then_some(())
    });
    found.await.with_context(|| format!("the tile shows {last:?}"))
}

/// Without a mapping for null, Grafana gives a tile without data the colour of the lowest
/// threshold. With the text mode `name`, it hides the tile's value text.
#[test]
fn tile_without_data_is_neither_green_nor_blank() -> Result<()> {
    for tile in items(&dashboard()?["panels"]).filter(|it| it["type"] == "stat") {
        let title = &tile["title"];
        let defaults = &tile["fieldConfig"]["defaults"];
        let null = items(&defaults["mappings"]).find(|it| it["options"]["match"] == "null");
        let result =
            &null.with_context(|| format!("{title} has no mapping for null"))?["options"]["result"];
        // A fleet need not have certificates, so missing data in the certificate tile is not shown
        // as an error.
        let color = if title == "Next certificate expiry" { "text" } else { "red" };
        assert_eq!(
            (&result["text"], &result["color"]),
            (&defaults["noValue"], &color.into()),
            "{title}"
        );
        assert_ne!(tile["options"]["textMode"], "name", "{title}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn panels_follow_a_service_through_its_rollouts() -> Result<()> {
    let mut fixture = TestFleet::headless(1, "")?;
    let targets = enable_metrics(&fixture)?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let prometheus = Prometheus::start(&fixture, &targets).await?;
    wait_for_tile(&prometheus, "Services", "web: not deployed, text").await?;
    for title in [OUTCOME, "Running", "Duration of the last rollout", "Gates and alarms"] {
        wait_for_tile(&prometheus, title, "web: none, text").await?;
    }

    for name in ["release-1", "release-2"] {
        fixture.serve(&Recipe { start_ms: 1_500, ..Recipe::good(name) }).await?;
    }
    wait_for_tile(&prometheus, "Services", "web: healthy, green").await?;
    wait_for_tile(&prometheus, OUTCOME, "web completed").await?;
    let failing =
        fixture.release(&Recipe { bad: Some(Defect::Exit), ..Recipe::good("release-3") })?;
    fixture.push(&failing, policy()).await?;
    wait_for_tile(&prometheus, OUTCOME, "web rolled_back").await?;
    let failed_probes = panel("Failed probes")?;
    let failed_probes = query(&failed_probes);
    prometheus
        .wait_for(&format!("{failed_probes} == 0 and on () deployinator_probe_failures_total > 0"))
        .await?;
    let releases = prometheus.wait_for(query(&panel("Hosts by release")?)).await?;
    assert_eq!(releases["metric"]["short"].as_str().map(str::len), Some(12));

    fixture.set_policy("[[gate]]\nname = 'review'\napprovals = 1").await?;
    run_ok(&fixture, &[0], "restart web").await?;
    wait_for_tile(&prometheus, "Gates and alarms", "web review: closed, orange").await?;
    wait_for_tile(&prometheus, "Running", "web staging").await?;
    let annotations = dashboard()?["annotations"]["list"].take();
    assert_eq!(items(&annotations).count(), 3);
    for annotation in items(&annotations) {
        // Grafana reads the value as a time in milliseconds.
        let query = annotation["expr"].as_str().context("missing query")?;
        prometheus.wait_for(&format!("abs(time() - ({query}) / 1000) < 600")).await?;
    }

    let pid =
        Pid::from_raw(service_pid(&fixture.fleet.agents[0])?.try_into()?).context("missing pid")?;
    signal(pid, Signal::STOP)?;
    prometheus.wait_for(&format!("{failed_probes} > 0")).await?;
    wait_for_tile(&prometheus, "Services", "web: down, red").await?;
    signal(pid, Signal::CONT)
}
