//! A client of `notebook.py` that remembers which of its notes were confirmed.

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use anyhow::{Result, ensure};
use demo::fleet::{BESIDE_PORT, SERVICE_PORT};
use tests::{TestFleet, poll_until};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    sync::watch,
    time::sleep,
};

/// Writes to both ports of every host until it is dropped, so it also reaches a second copy.
pub(super) struct Writer {
    addresses: Vec<SocketAddr>,
    confirmed: watch::Receiver<Vec<String>>,
}

impl Writer {
    pub(super) fn start(fixture: &TestFleet) -> Self {
        let hosts = fixture.fleet.agents.iter().map(|agent| agent.address.ip());
        let addresses: Vec<_> = hosts
            .flat_map(|ip| [SERVICE_PORT, BESIDE_PORT].map(|port| SocketAddr::new(ip, port)))
            .collect();
        let (sender, confirmed) = watch::channel(Vec::new());
        let turns = addresses.clone().into_iter().cycle().enumerate();
        tokio::spawn(async move {
            for (number, address) in turns.take_while(|_| !sender.is_closed()) {
                let note = format!("{number} at {address}");
                if ask(address, &note).await.is_ok_and(|answer| answer == "stored") {
                    sender.send_modify(|notes| notes.push(note));
                }
                sleep(Duration::from_millis(5)).await;
            }
        });
        Self { addresses, confirmed }
    }

    pub(super) async fn wait_for_writes(&self) -> Result<()> {
        let count = || self.confirmed.borrow().len();
        let goal = count() + 3;
        poll_until("notes are confirmed", async || (count() >= goal).then_some(())).await
    }

    /// Checks that one process runs, and has all confirmed notes.
    pub(super) async fn assert_nothing_lost(&self) -> Result<()> {
        self.wait_for_writes().await?;
        let confirmed = self.confirmed.borrow().clone();
        for store in ["file", "database"] {
            let mut answers = Vec::new();
            for address in &self.addresses {
                answers.extend(ask(*address, store).await);
            }
            ensure!(answers.len() == 1, "{} processes answer", answers.len());
            let stored: BTreeSet<_> = answers[0].lines().collect();
            let lost: Vec<_> =
                confirmed.iter().filter(|it| !stored.contains(it.as_str())).collect();
            ensure!(lost.is_empty(), "the {store} has lost {lost:?}");
        }
        Ok(())
    }
}

async fn ask(address: SocketAddr, request: &str) -> Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(request.as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer)
}
