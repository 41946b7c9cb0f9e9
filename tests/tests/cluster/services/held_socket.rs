//! One host without a balancer, whose keepers hold the sockets.

use std::fs;

use anyhow::{Context, Result};
use api::v1::HostPhase;
use demo::{
    fleet::SERVICE_PORT,
    releases::{Bad, Recipe},
};
use tests::{OneDaemon, PATIENCE, Stage, policy};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

#[tokio::test(flavor = "multi_thread")]
async fn clients_that_come_between_two_processes_are_served_by_the_next_one() -> Result<()> {
    let mut stage = Stage::headless(1, "")?;
    OneDaemon::new(stage.agent_program(), &stage.fleet.agents[0].config)
        .replace("[service.web]", "[service.web]\nsocket = 'held'\ninstances = 2")?;
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    // Nothing runs after this, and who listens is no stranger all the same.
    let exits = stage.release(&Recipe { bad: Some(Bad::Exit), ..Recipe::good("release-0") })?;
    stage.watch(&stage.push(&exits, policy()).await?).ended().await?;
    stage.serve(&Recipe::good("release-1")).await?;
    let events = format!("{:?}", stage.events_at(0).await?);
    assert!(!events.contains("deployinatord-k"), "{events}");
    let mut good = None;
    for (name, bad) in [("release-2", None), ("release-3", Some(Bad::Exit))] {
        let gate = stage.dir().join(format!("{name}.gate"));
        let first = format!("until [ -e '{}' ]; do sleep 0.05; done", gate.display());
        let push =
            stage.push(&stage.release(&Recipe { bad, first, ..Recipe::good(name) })?, policy()).await?;
        let mut watch = stage.watch(&push);
        watch.until_phase(HostPhase::Probing).await?;
        let mut clients = Vec::new();
        for port in [SERVICE_PORT, SERVICE_PORT + 1] {
            let mut client = TcpStream::connect((stage.fleet.agents[0].address.ip(), port)).await?;
            client.write_all(b"GET / HTTP/1.0\r\n\r\n").await?;
            clients.push(client);
        }
        fs::write(gate, "")?;
        assert_eq!(watch.ended().await?.exit_code == 0, bad.is_none());
        let good = good.get_or_insert(push.release.context("a release")?.id);
        for mut client in clients {
            let mut answer = String::new();
            timeout(PATIENCE, client.read_to_string(&mut answer)).await??;
            assert!(answer.contains(good.as_str()), "{name}: {answer}");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_drain_closes_the_socket_at_once_and_an_admit_opens_it() -> Result<()> {
    let mut stage = Stage::headless(1, "")?;
    OneDaemon::new(stage.agent_program(), &stage.fleet.agents[0].config)
        .replace("[service.web]", "[service.web]\nsocket = 'held'")?;
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    stage.serve(&Recipe::good("release-1")).await?;
    let address = (stage.fleet.agents[0].address.ip(), SERVICE_PORT);
    tests::done(&stage, &[0], "hosts drain h1 --wait").await?;
    assert!(TcpStream::connect(address).await.is_err(), "a client would wait for no process");
    tests::done(&stage, &[0], "hosts admit h1 --wait").await?;
    tests::answer(address.0).await.map(drop)
}
