//! Measures how long a rollout stalls when the leader is killed or stopped gracefully.

use std::{
    path::Path,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use anyhow::{Context, Result, ensure};
use api::v1::{self, HostPhase, event::Detail, events_response::Item};
use demo::fleet::{FleetOptions, SERVICE};
use rustix::process::Signal;
use tokio::{
    sync::mpsc,
    time::{Instant, timeout},
};

use crate::{
    Run, agentlog,
    fixture::{Fixture, Service, policy, since},
    report::{Figure, Section, Table},
    stats::{Samples, ms},
};

/// Hosts of the fleet, all of them voters.
const HOSTS: usize = 5;
/// The largest election timeout, as configured by default.
const ELECTION_MAX: Duration = Duration::from_secs(2);
/// The target for the stall after a graceful stop.
const STOP_TARGET: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(60);
/// The service's startup delay, which leaves time to signal the leader.
const START_DELAY: Duration = Duration::from_millis(40);

/// The log message of a new leader.
const ELECTED_MESSAGE: &str = "this agent leads";

/// How the leader is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Loss {
    Killed,
    Stopped,
}

/// Recovery times, measured from the loss of the leader.
struct Failover {
    /// Until another agent became the leader.
    elected: Duration,
    /// Until the first event of the new leader was received.
    resumed: Duration,
}

pub(crate) async fn measure(run: &Run) -> Result<Section> {
    let agent = "log_format = \"json\"\n".to_owned();
    let mut fixture =
        Fixture::start(&run.dir, FleetOptions { hosts: HOSTS, agent, ..FleetOptions::default() })
            .await?;
    let service = Service { start: START_DELAY, ..Service::default() };
    let releases = [fixture.release("a", service)?, fixture.release("b", service)?];
    for release in &releases {
        fixture
            .roll_out(0, release, &policy(1, Duration::ZERO))
            .await
            .context("stage both releases")?;
    }
    let mut section = run.section();
    let mut table = Table::new("Times", ["measurement", "p50", "maximum", "samples"]);
    let mut pushes = 0;
    for (loss, times) in [(Loss::Killed, run.size(1, 7)), (Loss::Stopped, run.size(1, 15))] {
        let mut elected = Samples::default();
        let mut resumed = Samples::default();
        for _ in 0..times {
            let failover = measure_failover(&mut fixture, &releases[pushes % 2], loss).await?;
            eprintln!(
                "  {loss:?}: elected after {}, resumed after {}",
                ms(failover.elected),
                ms(failover.resumed)
            );
            elected.push(failover.elected);
            resumed.push(failover.resumed);
            pushes += 1;
        }
        let (label, limit) = match loss {
            Loss::Killed => ("killed (SIGKILL)", ELECTION_MAX * 2),
            Loss::Stopped => ("stopped (SIGTERM)", STOP_TARGET),
        };
        let figure = Figure::new(
            format!("leader {label} → rollout resumes, maximum"),
            ms(resumed.max()),
            times,
        );
        section.figures.push(
            figure
                .number(resumed.max().as_secs_f64() * 1000.0, "ms")
                .target(format!("≤ {}", ms(limit)), resumed.max() <= limit),
        );
        for (name, samples) in [("new leader elected", &elected), ("rollout resumes", &resumed)] {
            let cells = [
                format!("{label} → {name}"),
                ms(samples.p50()),
                ms(samples.max()),
                samples.len().to_string(),
            ];
            table.row(cells);
        }
    }
    section.tables.push(table);
    Ok(section)
}

/// Starts a rollout, and ends the leader while another host is in the middle of its change.
async fn measure_failover(fixture: &mut Fixture, release: &str, loss: Loss) -> Result<Failover> {
    let status = wait_until_steady(fixture).await?;
    let leader = status.leader.context("missing leader")?;
    let victim = fixture.fleet.index_of(&leader).context("unknown leader")?;
    let survivor = (0..HOSTS).find(|number| *number != victim).context("no surviving host")?;
    let mut client = fixture.client(survivor).await?;
    let push = fixture.push(&mut client, release, &policy(1, Duration::ZERO)).await?;
    let mut events = follow(fixture, survivor, push.after).await?;
    let mut received = Vec::new();
    while !received
        .iter()
        .any(|(_, event): &(SystemTime, v1::Event)| starts_elsewhere(event, &leader))
    {
        let event = timeout(TIMEOUT, events.recv())
            .await
            .context("wait until a host starts the release")?;
        received.push(event.context("the event stream ended")?);
    }
    let lost_at = SystemTime::now();
    match loss {
        Loss::Killed => drop(fixture.fleet.kill(victim)?),
        Loss::Stopped => fixture.fleet.signal(victim, Signal::TERM)?,
    }
    let logs: Vec<_> = (0..HOSTS)
        .filter(|number| *number != victim)
        .map(|number| fixture.fleet.agents[number].log.clone())
        .collect();
    let elected = new_leader(&logs, lost_at).await?;
    let resumed = loop {
        let event =
            timeout(TIMEOUT, events.recv()).await.context("wait until the rollout resumes")?;
        let (arrived, event) = event.context("the event stream ended")?;
        // An event after the election was committed by the new leader. Event times have millisecond
        // precision.
        if UNIX_EPOCH + Duration::from_millis(event.at_ms) > elected {
            break arrived;
        }
    };
    if loss == Loss::Stopped {
        fixture.fleet.stop(victim).await?;
    }
    fixture.fleet.start(victim)?;
    let code = fixture.wait_for_rollout(&mut client, &push).await?;
    ensure!(code == 0, "rollout {} ended with exit code {code}", push.rollout);
    Ok(Failover { elected: since(lost_at, elected), resumed: since(lost_at, resumed) })
}

/// Waits until no rollout is active and every host is in service.
async fn wait_until_steady(fixture: &mut Fixture) -> Result<v1::StatusResponse> {
    let is_steady = |status: &v1::StatusResponse| {
        status.leader.is_some()
            && status.services.iter().all(|service| {
                let hosts = &service.hosts;
                service.active.is_none()
                    && hosts.iter().all(|host| {
                        host.change.is_none()
                            && host.availability == i32::from(v1::Availability::In)
                    })
            })
    };
    fixture.fleet.wait_for("every host is in service", TIMEOUT, is_steady).await
}

/// Whether the event shows a host other than `except` starting the new release.
fn starts_elsewhere(event: &v1::Event, except: &str) -> bool {
    let elsewhere = event.host.as_deref().is_some_and(|host| host != except);
    elsewhere
        && matches!(&event.detail, Some(Detail::HostMoved(moved)) if moved.to() == HostPhase::Starting)
}

/// Streams one agent's events, each with its arrival time.
async fn follow(
    fixture: &Fixture,
    number: usize,
    after: Option<v1::Cursor>,
) -> Result<mpsc::UnboundedReceiver<(SystemTime, v1::Event)>> {
    let request =
        v1::EventsRequest { service: Some(SERVICE.into()), after, follow: true, with_system: true };
    let mut stream = fixture.client(number).await?.events(request).await?.into_inner();
    let (sender, receiver) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Ok(Some(response)) = stream.message().await {
            if let Some(Item::Event(event)) = response.item
                && sender.send((SystemTime::now(), event)).is_err()
            {
                return;
            }
        }
    });
    Ok(receiver)
}

/// The first time after `from` at which one of these agents became the leader.
async fn new_leader(logs: &[impl AsRef<Path>], from: SystemTime) -> Result<SystemTime> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let mut elected = Vec::new();
        for log in logs {
            let lines = agentlog::read(log.as_ref())?.into_iter();
            elected.extend(
                lines
                    .filter(|line| line.fields.message == ELECTED_MESSAGE && line.at >= from)
                    .map(|line| line.at),
            );
        }
        if let Some(first) = elected.into_iter().min() {
            return Ok(first);
        }
        ensure!(Instant::now() < deadline, "waited {TIMEOUT:?} until another agent leads");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
