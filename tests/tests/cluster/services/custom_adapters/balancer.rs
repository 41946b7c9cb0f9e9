//! `balancer.kind = "program"`.

use std::{fs, path::PathBuf};

use anyhow::Result;
use demo::{
    fleet::{BESIDE_PORT, SERVICE_PORT},
    releases::Recipe,
};
use tests::{AgentCommand, TestFleet, policy, poll_until, run_ok, service_pids, wait_for_output};

use super::install;

/// A balancer script that keeps its state in files. It logs joins, leaves and concurrent calls to
/// the file `changes`.
const BALANCER: &str = r#"
mkdir "busy-$DEPLOYINATOR_HOST" || echo overlap >>changes
joined=joined-$DEPLOYINATOR_TARGET
case $1 in
    join) [ -e "$joined" ] || echo "join $DEPLOYINATOR_TARGET_PORT" >>changes; touch "$joined" ;;
    leave) [ ! -e "$joined" ] || echo "leave $DEPLOYINATOR_TARGET_PORT" >>changes; rm -f "$joined" ;;
    health) if [ -e "$joined" ]; then echo in-service; else echo absent; fi ;;
esac
rmdir "busy-$DEPLOYINATOR_HOST"
"#;

fn program(fixture: &TestFleet, number: usize) -> PathBuf {
    fixture.dir().join(format!("balancer-{number}"))
}

/// Starts a fleet that serves a release. Each host has its own copy of the balancer script.
async fn start_fleet(hosts: usize, service_config: &str) -> Result<TestFleet> {
    let mut fixture = TestFleet::headless(hosts, "")?;
    for (number, agent) in fixture.fleet.agents.iter().enumerate() {
        let path = program(&fixture, number);
        install(&path, BALANCER).await?;
        let keys = format!(
            "[service.web]\n{service_config}\nbalancer = {{ kind = 'program', command = [{path:?}] }}"
        );
        AgentCommand::new(fixture.agent_program(), &agent.config)
            .replace("[service.web]", &keys)?;
    }
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&Recipe::good("release-1")).await?;
    Ok(fixture)
}

fn changes(fixture: &TestFleet) -> Vec<String> {
    fs::read_to_string(fixture.dir().join("changes"))
        .unwrap_or_default()
        .lines()
        .map(str::to_owned)
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn new_instances_join_before_old_ones_leave() -> Result<()> {
    let fixture = start_fleet(1, &format!("beside = {BESIDE_PORT}\ninstances = 2")).await?;
    fixture.serve(&Recipe::good("release-2")).await?;
    poll_until("both old instances have left", async || {
        (changes(&fixture).len() >= 6).then_some(())
    })
    .await?;
    let expected = [("join", SERVICE_PORT), ("join", BESIDE_PORT), ("leave", SERVICE_PORT)];
    let expected =
        expected.map(|(action, port)| [port, port + 1].map(|port| format!("{action} {port}")));
    assert_eq!(changes(&fixture), expected.concat());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn broken_program_is_reported_without_stopping_hosts() -> Result<()> {
    let fixture = start_fleet(2, "").await?;
    let pids = || fixture.fleet.agents.iter().map(service_pids).collect::<Vec<_>>();
    let before = (pids(), changes(&fixture));
    let path = program(&fixture, 1);
    for (number, (text, cause)) in (2..).zip([
        (Some("sleep 600"), "did not exit within 10 s; find out where it hangs, or raise service.web.balancer.timeout"),
        (Some("echo fine"), "printed \"fine\", but must print one line that begins with absent,"),
        (Some("echo no such pool >&2; exit 78"), "exited with code 78: no such pool"),
        (None, "there is no such program; install it and its interpreter, or correct service.web.balancer.command"),
    ]) {
        match text {
            Some(text) => install(&path, text).await?,
            None => fs::remove_file(&path)?,
        }
        let release = fixture.release(&Recipe::good(&format!("release-{number}")))?;
        let push = fixture.push(&release, policy()).await?;
        wait_for_output(&fixture, "status", cause).await?;
        run_ok(&fixture, &[0], "abort --service web").await?;
        fixture.watch(&push).wait_for_end().await?;
        assert_eq!((pids(), changes(&fixture)), before, "{cause}");
    }
    let checked =
        AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[1].config).check().await?;
    assert!(
        checked.output.contains("warning: service web: no rollout can start: run "),
        "{checked:#?}"
    );
    install(&path, BALANCER).await?;
    fixture.serve(&Recipe::good("release-9")).await.map(drop)
}
