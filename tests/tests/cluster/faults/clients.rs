//! Stalled clients, oversized requests and overload. The agent's memory stays bounded, and other
//! clients still work.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use api::v1::{self, HostPhase, watch_response::Item};
use demo::{fleet::SERVICE, releases::Recipe};
use tests::{
    RolloutUnderLoad, TestFleet, WAIT_TIMEOUT, client, exit_code_of, memory_mib, policy,
    poll_until, run_cli, test_operator,
};
use tokio::{
    net::TcpStream,
    task::JoinSet,
    time::{Instant, sleep_until, timeout},
};
use tonic::{Code, Status, Streaming};

/// The allowed growth of an agent's memory.
const MAX_GROWTH_MIB: u64 = 160;

fn slow_release() -> Recipe {
    Recipe { start_ms: 1000, ..Recipe::good("release-2") }
}

fn watch_request(rollout: u64) -> v1::WatchRequest {
    v1::WatchRequest { service: SERVICE.into(), rollout: Some(rollout), after: None, brief: false }
}

/// Reads a watch to its end, and checks that events are ordered and unique. Reported gaps are
/// allowed.
async fn read_to_end(mut stream: Streaming<v1::WatchResponse>) -> Result<v1::Ended> {
    let mut last = None;
    loop {
        let message = timeout(WAIT_TIMEOUT, stream.message())
            .await
            .context("waited for a message of a watch")??;
        match message
            .context("the watch ended without the end of its rollout")?
            .item
            .context("missing item")?
        {
            Item::Event(event) => {
                let position = event.cursor.map(|cursor| (cursor.revision, cursor.index));
                ensure!(last < position, "{position:?} came after {last:?}");
                last = position;
            }
            Item::Gap(gap) => eprintln!("a gap: {gap:?}"),
            Item::Picture(_) => (),
            Item::Ended(ended) => return Ok(ended),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn stalled_clients_block_nothing_and_catch_up() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let rollout = RolloutUnderLoad::push(&mut fixture, slow_release(), policy()).await?;
    let agent = fixture.fleet.agents[0].address;
    let mut watches = Vec::new();
    let mut events = Vec::new();
    for _ in 0..30 {
        let mut client = client(agent).await?;
        watches.push(client.watch(watch_request(rollout.push.rollout)).await?.into_inner());
        let request =
            v1::EventsRequest { service: None, after: None, follow: true, with_system: true };
        events.push(client.events(request).await?.into_inner());
    }
    let before = memory_mib(fixture.fleet.pid(0)?)?;
    rollout.assert_outcome(&mut fixture).await?;
    // A second rollout fills the streams that the clients are not reading.
    let push = fixture.serve(&Recipe::good("release-3")).await?;
    let after = memory_mib(fixture.fleet.pid(0)?)?;
    ensure!(after < before + MAX_GROWTH_MIB, "an agent grew from {before} to {after} MiB");
    for watch in watches {
        assert_eq!(read_to_end(watch).await?.exit_code, 0);
    }
    for mut stream in events {
        let mut last = None;
        while last < push.after.map(|after| after.revision) {
            let message =
                timeout(WAIT_TIMEOUT, stream.message()).await.context("waited for an event")??;
            if let Some(v1::events_response::Item::Event(event)) =
                message.context("missing event")?.item
            {
                let position = event.cursor.map(|cursor| cursor.revision);
                ensure!(last <= position, "{position:?} came after {last:?}");
                last = position;
            }
        }
    }
    Ok(())
}

/// Requests that each have one oversized field.
fn oversized_requests() -> Vec<v1::PushRequest> {
    let service = SERVICE.to_owned();
    let source = "/somewhere".to_owned();
    let long = "x".repeat(5 << 20);
    let valid = v1::PushRequest {
        service,
        source,
        policy: None,
        by: test_operator("a test"),
        ..Default::default()
    };
    let operator = |name: &str, reason: &str| {
        Some(v1::Operator { name: name.into(), reason: reason.into(), caller: None })
    };
    let policy = |policy| v1::PushRequest { policy: Some(policy), ..valid.clone() };
    vec![
        v1::PushRequest { service: long.clone(), ..valid.clone() },
        v1::PushRequest { source: long.clone(), ..valid.clone() },
        v1::PushRequest { by: operator(&long, "why"), ..valid.clone() },
        v1::PushRequest { by: operator("test", &long), ..valid.clone() },
        policy(v1::Policy { soak_ms: Some(u64::MAX), ..Default::default() }),
        policy(v1::Policy { stage_deadline_ms: Some(u64::MAX), ..Default::default() }),
        policy(v1::Policy { max_unavailable: Some(u32::MAX), ..Default::default() }),
    ]
}

fn assert_refused(call: &str, refusal: &Status) {
    let is_invalid = refusal.code() == Code::InvalidArgument && exit_code_of(refusal) == Some(5);
    assert!(
        is_invalid && refusal.message().len() < 1000,
        "{call}: {:?} {:.300}",
        refusal.code(),
        refusal.message()
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn oversized_requests_are_refused_during_rollout() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let mut rollout = RolloutUnderLoad::push(&mut fixture, slow_release(), policy()).await?;
    rollout.watch.wait_for_phase(HostPhase::Probing).await?;
    let before = memory_mib(fixture.fleet.pid(0)?)?;
    let long = "x".repeat(5 << 20);
    let mut client =
        client(fixture.fleet.agents[0].address).await?.max_encoding_message_size(64 << 20);
    for (number, request) in oversized_requests().into_iter().enumerate() {
        assert_refused(
            &format!("push {number}"),
            &client.push(request).await.expect_err("oversized request"),
        );
    }
    let reason = test_operator(&long);
    let request = v1::PauseRequest { service: SERVICE.into(), by: reason.clone() };
    assert_refused("pause", &client.pause(request).await.expect_err("oversized request"));
    let request = v1::RemoveHostRequest { host: "h1".into(), by: reason.clone() };
    assert_refused("remove", &client.remove_host(request).await.expect_err("oversized request"));
    let request = v1::ClusterBootstrapRequest { without: Vec::new(), by: reason };
    assert_refused(
        "bootstrap",
        &client.cluster_bootstrap(request).await.expect_err("oversized request"),
    );
    let request = v1::StatusRequest { service: Some(long.clone()), brief: false };
    assert_refused("status", &client.status(request).await.expect_err("oversized request"));
    let request =
        v1::WatchRequest { service: long.clone(), rollout: None, after: None, brief: false };
    assert_refused("watch", &client.watch(request).await.expect_err("oversized request"));
    // A message above the transport's size limit is not even read.
    let request =
        v1::PauseRequest { service: SERVICE.into(), by: test_operator(&"x".repeat(20 << 20)) };
    let refusal = client.pause(request).await.expect_err("oversized request");
    assert!(refusal.message().len() < 1000, "{:?} {:.300}", refusal.code(), refusal.message());
    rollout.assert_outcome(&mut fixture).await?;
    let after = memory_mib(fixture.fleet.pid(0)?)?;
    ensure!(after < before + MAX_GROWTH_MIB, "an agent grew from {before} to {after} MiB");
    Ok(())
}

/// Opens `count` watches of a rollout on one agent, and reads each to its end.
async fn spawn_watchers(
    agent: SocketAddr,
    rollout: u64,
    count: usize,
) -> Result<JoinSet<Result<u32>>> {
    let mut opening = JoinSet::new();
    // An agent allows 200 streams per connection, so use several connections.
    for _ in 0..count / 50 {
        let client = client(agent).await?;
        opening.spawn(async move {
            let mut streams = Vec::new();
            for _ in 0..50 {
                let stream =
                    timeout(WAIT_TIMEOUT, client.clone().watch(watch_request(rollout))).await;
                streams.push(stream.context("waited for a watch")??.into_inner());
            }
            anyhow::Ok(streams)
        });
    }
    let mut watching = JoinSet::new();
    while let Some(opened) = opening.join_next().await {
        for stream in opened?? {
            watching.spawn(async move { Ok(read_to_end(stream).await?.exit_code) });
        }
    }
    Ok(watching)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test, needs all cores"]
async fn thousand_watchers_all_see_the_rollout_end() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let leader = fixture.leader().await?;
    let busy = fixture.other_than(&[leader])?;
    let mut rollout = RolloutUnderLoad::push(&mut fixture, slow_release(), policy()).await?;
    rollout.watch.wait_for_phase(HostPhase::Probing).await?;
    let agent = fixture.fleet.agents[busy].address;
    let pause =
        v1::PauseRequest { service: SERVICE.into(), by: test_operator("to let them gather") };
    client(agent).await?.pause(pause).await?;
    let before = memory_mib(fixture.fleet.pid(busy)?)?;
    let mut watching = spawn_watchers(agent, rollout.push.rollout, 1000).await?;
    assert_eq!(watching.len(), 1000);
    // The agent still serves other clients.
    let start = Instant::now();
    fixture.fleet.status_of(busy).await.context("busy agent should respond")?;
    eprintln!("with a thousand watchers a status took {:?}", start.elapsed());
    let after = memory_mib(fixture.fleet.pid(busy)?)?;
    eprintln!("the agent grew from {before} to {after} MiB");
    ensure!(after < before + 2 * MAX_GROWTH_MIB, "an agent grew from {before} to {after} MiB");
    let resume = v1::ResumeRequest { service: SERVICE.into(), by: test_operator("all are there") };
    client(agent).await?.resume(resume).await?;
    rollout.assert_outcome(&mut fixture).await?;
    while let Some(ended) = watching.join_next().await {
        assert_eq!(ended??, 0);
    }
    Ok(())
}

/// Opens `count` event streams on a new connection.
async fn open_event_streams(
    agent: SocketAddr,
    after: Option<v1::Cursor>,
    count: usize,
) -> Result<Vec<Events>> {
    let client = client(agent).await?;
    let mut streams = Vec::new();
    for _ in 0..count {
        let request = v1::EventsRequest { service: None, after, follow: true, with_system: true };
        let stream = timeout(WAIT_TIMEOUT, client.clone().events(request)).await;
        streams.push(stream.context("waited for a stream of events")??.into_inner());
    }
    Ok(streams)
}

type Events = Streaming<v1::EventsResponse>;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn streams_over_the_limit_are_refused_until_one_ends() -> Result<()> {
    let (fixture, first) = TestFleet::serving(1).await?;
    let agent = fixture.fleet.agents[0].address;
    let before = memory_mib(fixture.fleet.pid(0)?)?;
    let mut opening = JoinSet::new();
    for _ in 0..16 {
        opening.spawn(open_event_streams(agent, first.after, 128));
    }
    let mut streams = Vec::new();
    while let Some(opened) = opening.join_next().await {
        streams.extend(opened??);
    }
    assert_eq!(streams.len(), 2048);
    let assert_limit_error = |refusal: Status| {
        let names_limit = refusal.message().starts_with("2048 watches and event streams are open");
        assert!(names_limit && refusal.message().contains("use another agent"), "{refusal:?}");
        assert_eq!(refusal.code(), Code::ResourceExhausted);
    };
    let events = v1::EventsRequest { service: None, after: None, follow: true, with_system: true };
    assert_limit_error(
        client(agent).await?.events(events).await.expect_err("the stream limit is reached"),
    );
    assert_limit_error(
        client(agent)
            .await?
            .watch(watch_request(first.rollout))
            .await
            .expect_err("the stream limit is reached"),
    );
    let (code, text) = run_cli(&fixture, &[0], "events").await?;
    ensure!(code == 69 && text.contains("2048 watches"), "{code}: {text}");
    fixture.fleet.status_of(0).await.context("other calls should still work")?;

    streams.pop();
    let open_stream = async || open_event_streams(agent, first.after, 1).await.ok();
    streams.extend(poll_until("a new stream is accepted", open_stream).await?);
    let push = fixture.push(&fixture.release(&Recipe::good("release-2"))?, policy()).await?;
    // Every open stream receives the event, including the older ones.
    for mut stream in streams {
        loop {
            let message =
                timeout(WAIT_TIMEOUT, stream.message()).await.context("waited for an event")??;
            let Some(v1::events_response::Item::Event(event)) =
                message.context("missing event")?.item
            else {
                continue;
            };
            if event.kind == "rollout_began" && event.rollout == Some(push.rollout) {
                break;
            }
        }
    }
    let after = memory_mib(fixture.fleet.pid(0)?)?;
    ensure!(after < before + 2 * MAX_GROWTH_MIB, "an agent grew from {before} to {after} MiB");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn connection_flood_does_not_exhaust_descriptors() -> Result<()> {
    let mut fixture = TestFleet::new(3).await?;
    // With this limit the agent accepts 64 connections, and reserves the other descriptors.
    fixture.fleet.agents[0].wrapper = ["prlimit", "--nofile=320:320"].map(str::to_owned).to_vec();
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&Recipe::good("release-1")).await?;
    let mut rollout = RolloutUnderLoad::push(&mut fixture, slow_release(), policy()).await?;
    // Most connections stay in the backlog, and the client closes none.
    let mut connections = JoinSet::new();
    let busy = fixture.fleet.agents[0].address;
    for _ in 0..500 {
        connections.spawn(async move {
            let _connection = TcpStream::connect(busy).await;
            std::future::pending::<()>().await;
        });
    }
    let open_files_at_limit = || {
        let pid = fixture.fleet.pid(0).ok()?.as_raw_nonzero();
        let open = std::fs::read_dir(format!("/proc/{pid}/fd")).ok()?.count();
        (open > 64).then_some(open)
    };
    let open = poll_until("the agent reaches its connection limit", async || open_files_at_limit())
        .await?;
    ensure!(open < 300, "{open} of 320 files are open");
    rollout.watch = fixture.watch_without(&rollout.push, &[0]);
    let ended = rollout.watch.wait_for_end().await?;
    assert_eq!(ended.exit_code, 0, "{ended:#?}{}", rollout.watch.event_log());
    drop(connections);
    poll_until("the busy agent answers again", async || fixture.fleet.status_of(0).await.ok())
        .await?;
    rollout.assert_outcome(&mut fixture).await?;
    Ok(())
}

/// The index of a pushed source, and the response.
type PushResult = (usize, Result<v1::PushResponse, Status>);

/// Sends `count` pushes to one agent, one per `interval`, cycling through `sources`.
async fn push_repeatedly(
    agent: SocketAddr,
    sources: Vec<String>,
    interval: Duration,
    count: usize,
) -> Result<Vec<PushResult>> {
    let client = client(agent).await?;
    let mut answers = JoinSet::new();
    let began = Instant::now();
    for attempt in 0..count {
        sleep_until(began + interval * u32::try_from(attempt)?).await;
        let index = (attempt / 40) % sources.len();
        let mut client = client.clone();
        let source = sources[index].clone();
        let request = v1::PushRequest {
            service: SERVICE.into(),
            source,
            policy: None,
            by: test_operator("a test"),
            provenance: None,
            basis: None,
            ..Default::default()
        };
        answers.spawn(async move {
            (index, client.push(request).await.map(tonic::Response::into_inner))
        });
    }
    Ok(answers.join_all().await)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test, needs all cores"]
async fn push_flood_gets_consistent_responses() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let load = fixture.load()?;
    let before = memory_mib(fixture.fleet.pid(0)?)?;
    let names = ["release-2", "release-3", "release-4"];
    let sources =
        names.iter().map(|name| fixture.release(&Recipe { migrates: false, ..Recipe::good(name) }));
    let sources: Vec<String> = sources.collect::<Result<_>>()?;
    let mut pushing = JoinSet::new();
    for agent in &fixture.fleet.agents {
        pushing.spawn(push_repeatedly(
            agent.address,
            sources.clone(),
            Duration::from_millis(15),
            240,
        ));
    }
    let mut answers = Vec::new();
    while let Some(batch) = pushing.join_next().await {
        answers.extend(batch??);
    }
    assert_eq!(answers.len(), 720, "each push should get a response");
    let mut created: BTreeMap<u64, usize> = BTreeMap::new();
    let mut refused: BTreeMap<String, usize> = BTreeMap::new();
    let mut unconfirmed = vec![0; sources.len()];
    for (index, answer) in &answers {
        match answer {
            Ok(push) if !push.joined => {
                ensure!(created.insert(push.rollout, *index).is_none(), "{push:?} was made twice");
            }
            Ok(_) => (),
            Err(refusal) => {
                ensure!(
                    exit_code_of(refusal).is_some(),
                    "the refusal has no exit code: {refusal:?}"
                );
                unconfirmed[*index] += usize::from(api::refusal::is_result_unknown(refusal));
                *refused
                    .entry(format!("{:?}: {}", refusal.code(), refusal.message()))
                    .or_default() += 1;
            }
        }
    }
    eprintln!("{} rollouts were made; refused: {refused:#?}", created.len());
    for (index, push) in
        answers.iter().filter_map(|(index, answer)| Some((index, answer.as_ref().ok()?)))
    {
        // A push whose commit was not confirmed may have created the rollout.
        if !created.contains_key(&push.rollout) && unconfirmed[*index] > 0 {
            unconfirmed[*index] -= 1;
            created.insert(push.rollout, *index);
        }
        let source = push.release.as_ref().map(|release| &release.source);
        ensure!(
            created.get(&push.rollout) == Some(index) && source == Some(&sources[*index]),
            "{push:?} joined a rollout that was not created for source {index}"
        );
    }
    // Each rollout superseded the previous one, and the last one completes.
    // The history knows it even if no response has named it.
    let last = fixture.history_at(0).await?.into_iter().next().context("missing rollout")?;
    assert!(created.keys().all(|rollout| *rollout <= last.id), "{created:?} {last:?}");
    let push = v1::PushResponse { rollout: last.id, release: last.target, ..Default::default() };
    assert_eq!(fixture.watch(&push).wait_for_end().await?.exit_code, 0);
    fixture.wait_until_all_serve(&push.release.context("missing release")?.id).await?;
    let history = fixture.history_at(0).await?;
    let open: BTreeSet<u64> =
        history.iter().filter(|past| past.ended_ms.is_none()).map(|past| past.id).collect();
    assert!(open.is_empty(), "all rollouts should have ended: {open:?}");
    let totals = load.stop().await;
    assert_eq!((totals.failed, &totals.reasons), (0, &Default::default()));
    let after = memory_mib(fixture.fleet.pid(0)?)?;
    ensure!(after < before + MAX_GROWTH_MIB, "an agent grew from {before} to {after} MiB");
    poll_until("an agent answers", async || fixture.fleet.status_of(1).await.ok()).await?;
    Ok(())
}
