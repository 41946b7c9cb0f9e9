//! Socket activation (`socket = "held"`) on one host without a balancer: the keepers own the
//! listening sockets.

use std::fs;

use anyhow::{Context, Result};
use api::v1::HostPhase;
use demo::{
    fleet::SERVICE_PORT,
    releases::{Defect, Recipe},
};
use tests::{AgentCommand, TestFleet, WAIT_TIMEOUT, policy};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

#[tokio::test(flavor = "multi_thread")]
async fn connections_during_restart_reach_the_next_process() -> Result<()> {
    let mut fixture = TestFleet::headless(1, "")?;
    AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config)
        .replace("[service.web]", "[service.web]\nsocket = 'held'\ninstances = 2")?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    // After this failure only the keeper listens, which must not count as a port conflict.
    let crashing_release =
        fixture.release(&Recipe { bad: Some(Defect::Exit), ..Recipe::good("release-0") })?;
    fixture.watch(&fixture.push(&crashing_release, policy()).await?).wait_for_end().await?;
    fixture.serve(&Recipe::good("release-1")).await?;
    let events = format!("{:?}", fixture.events_at(0).await?);
    assert!(!events.contains("deployinatord-k"), "{events}");
    let mut good = None;
    for (name, bad) in [("release-2", None), ("release-3", Some(Defect::Exit))] {
        let start_flag = fixture.dir().join(format!("{name}.gate"));
        let prelude = format!("until [ -e '{}' ]; do sleep 0.05; done", start_flag.display());
        let push = fixture
            .push(&fixture.release(&Recipe { bad, prelude, ..Recipe::good(name) })?, policy())
            .await?;
        let mut watch = fixture.watch(&push);
        watch.wait_for_phase(HostPhase::Probing).await?;
        let mut clients = Vec::new();
        for port in [SERVICE_PORT, SERVICE_PORT + 1] {
            let mut client =
                TcpStream::connect((fixture.fleet.agents[0].address.ip(), port)).await?;
            client.write_all(b"GET / HTTP/1.0\r\n\r\n").await?;
            clients.push(client);
        }
        fs::write(start_flag, "")?;
        assert_eq!(watch.wait_for_end().await?.exit_code == 0, bad.is_none());
        let good = good.get_or_insert(push.release.context("missing release")?.id);
        for mut client in clients {
            let mut answer = String::new();
            timeout(WAIT_TIMEOUT, client.read_to_string(&mut answer)).await??;
            assert!(answer.contains(good.as_str()), "{name}: {answer}");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn drain_closes_the_socket_and_admit_reopens_it() -> Result<()> {
    let mut fixture = TestFleet::headless(1, "")?;
    AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config)
        .replace("[service.web]", "[service.web]\nsocket = 'held'")?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&Recipe::good("release-1")).await?;
    let address = (fixture.fleet.agents[0].address.ip(), SERVICE_PORT);
    tests::run_ok(&fixture, &[0], "hosts drain h1 --wait").await?;
    assert!(TcpStream::connect(address).await.is_err(), "the socket should be closed");
    tests::run_ok(&fixture, &[0], "hosts admit h1 --wait").await?;
    tests::query_release(address.0).await.map(drop)
}
