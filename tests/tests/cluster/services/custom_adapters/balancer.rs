//! `balancer.kind = "program"`.

use std::{fs, path::PathBuf};

use anyhow::Result;
use demo::{
    fleet::{BESIDE_PORT, SERVICE_PORT},
    releases::Recipe,
};
use tests::{OneDaemon, Stage, done, policy, says, service_pids, within};

use super::install;

/// A balancer whose state is files. It logs its changes, and notices calls that overlap.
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

fn program(stage: &Stage, number: usize) -> PathBuf {
    stage.dir().join(format!("balancer-{number}"))
}

/// A fleet that serves a release. Each host has its own command.
async fn serving(hosts: usize, service: &str) -> Result<Stage> {
    let mut stage = Stage::headless(hosts, "")?;
    for (number, agent) in stage.fleet.agents.iter().enumerate() {
        let path = program(&stage, number);
        install(&path, BALANCER).await?;
        let keys =
            format!("[service.web]\n{service}\nbalancer = {{ kind = 'program', command = [{path:?}] }}");
        OneDaemon::new(stage.agent_program(), &agent.config).replace("[service.web]", &keys)?;
    }
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    stage.serve(&Recipe::good("release-1")).await?;
    Ok(stage)
}

fn changes(stage: &Stage) -> Vec<String> {
    fs::read_to_string(stage.dir().join("changes")).unwrap_or_default().lines().map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn with_beside_all_new_instances_join_before_the_old_ones_leave() -> Result<()> {
    let stage = serving(1, &format!("beside = {BESIDE_PORT}\ninstances = 2")).await?;
    stage.serve(&Recipe::good("release-2")).await?;
    within("both old instances have left", async || (changes(&stage).len() >= 6).then_some(())).await?;
    let expected = [("join", SERVICE_PORT), ("join", BESIDE_PORT), ("leave", SERVICE_PORT)];
    let expected = expected.map(|(action, port)| [port, port + 1].map(|port| format!("{action} {port}")));
    assert_eq!(changes(&stage), expected.concat());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broken_program_on_one_host_stops_no_host_and_status_gives_the_fix() -> Result<()> {
    let stage = serving(2, "").await?;
    let pids = || stage.fleet.agents.iter().map(service_pids).collect::<Vec<_>>();
    let before = (pids(), changes(&stage));
    let path = program(&stage, 1);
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
        let release = stage.release(&Recipe::good(&format!("release-{number}")))?;
        let push = stage.push(&release, policy()).await?;
        says(&stage, "status", cause).await?;
        done(&stage, &[0], "abort --service web").await?;
        stage.watch(&push).ended().await?;
        assert_eq!((pids(), changes(&stage)), before, "{cause}");
    }
    let checked = OneDaemon::new(stage.agent_program(), &stage.fleet.agents[1].config).checks().await?;
    assert!(checked.said.contains("warning: service web: no rollout can start: run "), "{checked:#?}");
    install(&path, BALANCER).await?;
    stage.serve(&Recipe::good("release-9")).await.map(drop)
}
