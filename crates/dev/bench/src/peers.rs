//! Compares rollouts by Deployinator, a shell script and Ansible, with the same service and kind of
//! balancer.

mod tool;

use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use demo::{
    load::{Load, LoadOptions},
    releases::{Defect, Recipe},
    timeline::Moment,
};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::time::{Instant, sleep};

use self::tool::{Peer, Tool};
use crate::{
    Run,
    fixture::{CompletedRollout, Service},
    overhead::breakdown::Breakdown,
    report::{Figure, Section, Table},
    stats::median,
};

/// The service's startup and shutdown delays.
const SERVICE: Service =
    Service { start: Duration::from_millis(500), stop: Duration::from_millis(200) };
/// Must match the soak time in the scripts.
const SOAK: Duration = Duration::from_secs(1);

pub(crate) async fn measure(run: &Run) -> Result<Section> {
    let mut section = run.section();
    let mut tools = vec![Tool::Deployinator, Tool::Script];
    match tool::ansible_version().filter(|_| !run.quick) {
        Some(version) => {
            section.notes.push(format!("Ansible is `{version}`, with a local connection. It polls once a second, and makes all ten attempts even if the release has exited."));
            tools.push(Tool::Ansible);
        }
        None => section
            .notes
            .push("Ansible was left out: it needs ansible-playbook, and a full run.".into()),
    }
    let mut peers = Vec::new();
    for tool in tools {
        peers.push((Peer::start(run, tool, run.size(2, 5)).await?, Vec::new(), 0));
    }
    for round in 0..run.size(1, 3) {
        for (peer, ratios, failed) in &mut peers {
            eprintln!("  {:?}: a good release", peer.tool);
            let load = load(peer);
            ratios.push(measure_rollout(peer, &format!("r{round}")).await?);
            *failed += load.stop().await.failed;
        }
    }
    let best_other =
        peers[1..].iter().map(|(_, ratios, _)| median(ratios.clone())).fold(f64::MAX, f64::min);
    let head = [
        "tool",
        "rollback of a crashing release",
        "hosts left out after SIGKILL",
        "failed requests",
    ];
    let mut table = Table::new("Failure handling", head);
    for (mut peer, ratios, failed) in peers {
        let tool = peer.tool;
        let samples = ratios.len();
        let ratio = median(ratios);
        let figure = Figure::new(
            format!("{tool:?}: wall time / ideal time"),
            format!("{ratio:.2}"),
            samples,
        );
        let figure = figure.number(ratio, "ratio");
        section.figures.push(match tool {
            Tool::Deployinator => figure.target("the lowest", ratio < best_other),
            Tool::Script | Tool::Ansible => figure,
        });
        eprintln!("  {tool:?}: a bad release, then killed");
        let load = load(&peer);
        let rollback = measure_rollback(&peer).await?;
        let hosts_out = measure_kill(&mut peer).await?;
        let failed = failed + load.stop().await.failed;
        table.row([
            format!("{tool:?}"),
            format!("{:.1} s", rollback.as_secs_f64()),
            hosts_out.to_string(),
            failed.to_string(),
        ]);
    }
    section.tables.push(table);
    section.notes.push("For Deployinator, the command line and the changing host's agent are killed, and the agent is restarted as systemd would do. The other tools are not run again.".into());
    Ok(section)
}

/// Keeps two one-second requests in flight per host.
fn load(peer: &Peer) -> Load {
    Load::start(LoadOptions {
        short_workers: 0,
        long_workers: 2 * peer.fixture.fleet.agents.len(),
        upload_workers: 1,
        long_ms: 1000..=1000,
        ..LoadOptions::new(peer.fixture.balancer.data_address())
    })
}

/// Rolls out a good release, and returns the ratio of wall time to ideal time.
async fn measure_rollout(peer: &Peer, name: &str) -> Result<f64> {
    let release = peer.fixture.release(name, SERVICE)?;
    let pushed = SystemTime::now();
    let output = peer.command(&release).output().await?;
    let rollout = CompletedRollout { pushed, ended: SystemTime::now(), id: 0 };
    ensure!(output.status.success(), "{:?} failed: {output:?}", peer.tool);
    Ok(Breakdown::of(&rollout, &peer.fixture.timeline()?, &peer.fixture.target_changes(), 1, SOAK)?
        .ratio())
}

/// The time that the tool takes to detect a bad release and roll it back.
async fn measure_rollback(peer: &Peer) -> Result<Duration> {
    let release = peer.fixture.write(&Recipe { bad: Some(Defect::Exit), ..Recipe::good("bad") })?;
    let began = Instant::now();
    let output = peer.command(&release).output().await?;
    ensure!(
        !output.status.success() && peer.hosts_out() == 0,
        "{:?} did not roll back: {output:?}",
        peer.tool
    );
    Ok(began.elapsed())
}

/// Kills the tool while a host stops its old release. Returns how many hosts then stay out of
/// service.
async fn measure_kill(peer: &mut Peer) -> Result<usize> {
    let release = peer.fixture.release("killed", SERVICE)?;
    let began = SystemTime::now();
    let mut tool = peer.command(&release).spawn()?;
    let host = loop {
        let mut marks = peer.fixture.timeline()?.into_iter();
        if let Some(stop) = marks.find(|mark| mark.at >= began && mark.moment == Moment::Signalled)
        {
            break stop.host;
        }
        ensure!(tool.try_wait()?.is_none(), "{:?} ended before it stopped anything", peer.tool);
        sleep(Duration::from_millis(10)).await;
    };
    let group = tool
        .id()
        .and_then(|pid| Pid::from_raw(pid.try_into().ok()?))
        .context("missing pid of the tool")?;
    kill_process_group(group, Signal::KILL)?;
    tool.wait().await?;
    if peer.tool == Tool::Deployinator {
        // Agents do the work, so kill this host's agent too. Then restart it, as systemd would.
        let fleet = &mut peer.fixture.fleet;
        let number = fleet.index_of(&host).context("unknown host in the timeline")?;
        fleet.kill(number)?;
        sleep(Duration::from_secs(1)).await;
        fleet.start(number)?;
    }
    Ok(peer.hosts_out_after(peer.recovery_timeout).await)
}
