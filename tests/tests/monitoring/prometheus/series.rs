//! Compares the guide, the rules and the dashboard with a fleet that exports every metric.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    net::SocketAddr,
    os::unix::fs::PermissionsExt as _,
};

use anyhow::Result;
use demo::releases::{Defect, Recipe};
use model::fleet::SUPPORTED_LEVEL;
use tests::{AgentCommand, TestFleet, enable_metrics, policy, run_ok, scrape, wait_for_output};

use super::{
    REFERENCE, RULES, dashboard,
    server::{Prometheus, promtool},
};

const MANIFEST: &str = "version = 1\n[schema]\ngeneration = 2\ntolerates = 1\n\
    [service.web]\nenvironment = { MODE = 'test' }\n[job.mail]\ncommand = ['true']\nschedule = '0 0 29 2 *'\n";

/// Queries that must each return a series for [`busy_fleet`].
const EXPECTED_SERIES: [&str; 19] = [
    "time() - deployinator_job_last_success_timestamp_seconds{job_name='mail'} < 600",
    "deployinator_frozen == 1 and deployinator_frozen_seconds > 0 < 600",
    "deployinator_gate_state{service='web', gate='review', state='closed'}",
    "deployinator_needs_person_at_gate{service='@system'} == 0",
    "deployinator_change_seconds{host='h1', phase='probing'} > 0",
    "deployinator_rollout_hosts{state='pending'} == 1",
    "deployinator_hosts{service='web', availability='out'} == 1",
    "deployinator_state{service='web', state='in_progress'} == 1",
    "deployinator_state{service='@system', state='ok'} == 1",
    "increase(deployinator_probe_failures_total{host='h1'}[1m]) > 0",
    "sum(deployinator_service_healthy) == 1",
    "sum(deployinator_connected) == 2",
    "deployinator_schema_floor == 1",
    "deployinator_contract_due_seconds > 80000 <= 86400",
    "deployinator_notifications_pending{target='team'} == 1 and deployinator_notifications_delay_seconds > 0 < 600",
    "deployinator_task_failing_seconds{task='notify.team'} > 0",
    "ALERTS{alertname='DeployinatorChannelUnreadable'}",
    "count((deployinator_certificate_expiry_timestamp_seconds - time()) / 86400 > 1 < 10000) == 4",
    "process_resident_memory_bytes > 1e6 < 1e9 and time() - process_start_time_seconds > 0 < 600",
];

/// Two hosts in a rollout that overrides a freeze, with a pending contract, system releases, a
/// broken channel and a receiver that is down.
async fn busy_fleet() -> Result<(TestFleet, Vec<SocketAddr>)> {
    let mut fixture = TestFleet::new(2).await?;
    let url = fixture.dir().join("url");
    let channel = fixture.dir().join("channel");
    fs::write(&url, format!("http://{}:7199/private-token", fixture.fleet.agents[0].address.ip()))?;
    fs::create_dir(&channel)?;
    let tables = format!(
        "[system]\nkind = 'script'\n[notify.team]\nformat = 'slack'\nurl_file = {url:?}\n\
         [service.web]\nchannel.url = 'file:{}'",
        channel.display()
    );
    for agent in &fixture.fleet.agents {
        AgentCommand::new(fixture.agent_program(), &agent.config)
            .replace("[service.web]", &tables)?;
    }
    let targets = enable_metrics(&fixture)?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    wait_for_output(&fixture, "cluster show", &format!("level {SUPPORTED_LEVEL}")).await?;

    let release = |recipe: &Recipe| {
        let root = fixture.release(recipe)?;
        fs::write(format!("{root}/deployinator.toml"), MANIFEST)?;
        fs::write(format!("{root}/bin/contract"), "#!/bin/sh\n")?;
        fs::set_permissions(format!("{root}/bin/contract"), fs::Permissions::from_mode(0o755))?;
        anyhow::Ok(root)
    };
    let first = fixture.push(&release(&Recipe::good("release-1"))?, policy()).await?;
    assert_eq!(fixture.watch(&first).wait_for_end().await?.exit_code, 0);
    run_ok(&fixture, &[0], "run --job mail").await?;
    let unhealthy = release(&Recipe { bad: Some(Defect::Health), ..Recipe::good("release-2") })?;
    fixture
        .set_policy(
            "deadlines.healthy = '10m'\n[[gate]]\nname = 'review'\nat = 'done'\napprovals = 1",
        )
        .await?;
    run_ok(&fixture, &[0], "freeze --reason private-token").await?;
    run_ok(&fixture, &[0], &format!("push {unhealthy} web")).await?;
    run_ok(&fixture, &[0], "gate open freeze --service web --reason private-token --yes").await?;
    Ok((fixture, targets))
}

fn metric_names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|it: char| !it.is_ascii_alphanumeric() && it != '_');
    words.filter(|word| word.starts_with("deployinator_") || word.starts_with("process_")).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn exported_metrics_match_docs_and_dashboard() -> Result<()> {
    let (mut fixture, targets) = busy_fleet().await?;
    let prometheus = Prometheus::start(&fixture, &targets).await?;
    for query in EXPECTED_SERIES.map(str::to_owned).into_iter().chain(dashboard::queries()?) {
        prometheus.wait_for(&query).await?;
    }

    let mut exported = String::new();
    let file = fixture.dir().join("metrics");
    for target in targets {
        let text = scrape(target).await?;
        fs::write(&file, &text)?;
        promtool(&["check", "metrics"], File::open(&file)?)?;
        exported += &text;
    }
    assert!(!exported.contains("private-token") && !exported.contains('/'), "{exported}");
    let names = metric_names(&exported);
    assert_eq!(names, metric_names(REFERENCE));
    assert_eq!(metric_names(RULES).difference(&names).next(), None);

    drop(fixture.balancer.take());
    prometheus.wait_for("deployinator_outside_errors_total{what='balancer'} > 0").await.map(drop)
}
