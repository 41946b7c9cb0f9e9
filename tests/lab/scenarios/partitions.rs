//! Partitions, flapping, loss and latency between agents during a rollout. Services and the cloud
//! stay reachable, so no request may fail.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use demo::releases::Recipe;
use serde_json::Value;
use tokio::{net::TcpStream, time::sleep};

use super::{
    TWO_SLOTS, push_expecting, run_scenario, start_rollout, wait_for_holder, wait_for_release,
    wait_until_in_service,
};
use crate::{
    fleet::{AGENT_PORT, Lab, WEB, instance_id},
    traffic::Traffic,
};

/// The status from the agents of these hosts, even if it is stale.
async fn status_from(lab: &Lab, hosts: &[usize]) -> Result<Value> {
    let agents: Vec<String> =
        hosts.iter().map(|host| format!("{}:{AGENT_PORT}", lab.hosts[*host].address)).collect();
    let mut command = lab.cli(&["status", "--output", "json"]);
    let running = command.env("DEPLOYINATOR_AGENTS", agents.join(",")).output();
    let output = tokio::time::timeout(Duration::from_secs(30), running)
        .await
        .context("status timed out")??;
    let stderr = || String::from_utf8_lossy(&output.stderr).into_owned();
    serde_json::from_slice(&output.stdout).with_context(stderr)
}

/// All hosts but this one.
fn all_but(lab: &Lab, host: usize) -> Vec<usize> {
    (0..lab.hosts.len()).filter(|other| *other != host).collect()
}

fn number(lab: &Lab, host: usize) -> u8 {
    lab.hosts[host].number
}

fn numbers(lab: &Lab, hosts: &[usize]) -> Vec<u8> {
    hosts.iter().map(|host| number(lab, *host)).collect()
}

/// Waits until one of these hosts leads them, and returns its index.
async fn leader_among(lab: &Lab, hosts: &[usize]) -> Result<usize> {
    let found = Cell::new(None);
    lab.wait("a leader", async |lab: &Lab| {
        let status = status_from(lab, hosts).await?;
        let is_leader =
            |host: &&usize| status["leader"] == instance_id(number(lab, **host)).as_str();
        found.set(hosts.iter().find(is_leader).copied().filter(|_| status["stale"].is_null()));
        Ok(found.get().is_some())
    })
    .await?;
    found.get().context("missing leader")
}

/// Waits for a hold that names the silent host: `host_silent` if the host holds a slot, or else
/// `budget_spent`.
async fn wait_for_hold_on(lab: &Lab, hosts: &[usize], silent: usize) -> Result<()> {
    let name = instance_id(number(lab, silent));
    lab.wait(&format!("a hold that names {name}"), async |lab: &Lab| {
        let status = status_from(lab, hosts).await?;
        let holds = status["services"][0]["holds"].as_array().context("missing holds")?;
        let mentions_host = |hold: &Value| match hold["name"].as_str() {
            Some("host_silent") => hold["host"] == name.as_str(),
            Some("budget_spent") => hold["text"].as_str().is_some_and(|text| text.contains(&name)),
            _ => false,
        };
        let fresh = status["stale"].is_null();
        ensure!(fresh && holds.iter().any(mentions_host), "fresh: {fresh}, holds: {holds:?}");
        Ok(true)
    })
    .await
}

/// Waits until a host other than `leader` holds a rollout slot, and returns its index.
async fn wait_for_holder_except(lab: &Lab, leader: usize) -> Result<usize> {
    let found = Cell::new(leader);
    lab.wait("a host that is out and does not lead", async |lab: &Lab| {
        found.set(wait_for_holder(lab).await?);
        Ok(found.get() != leader)
    })
    .await?;
    Ok(found.get())
}

#[tokio::test(flavor = "multi_thread")]
async fn rollout_waits_for_isolated_leader_or_slot_holder() -> Result<()> {
    run_scenario(async |lab: &mut Lab| {
        let all_hosts: Vec<usize> = (0..lab.hosts.len()).collect();
        let refused = lab.release(&Recipe::good("unheard"))?;
        let traffic = Traffic::start(lab).await?;
        let began = Instant::now();
        start_rollout(lab, "cut-off").await?;
        wait_for_holder(lab).await?;
        // Isolate the leader. The others elect a new one, and the rollout waits for the isolated
        // host. The old leader marks its status as stale, and refuses pushes.
        let leader = leader_among(lab, &all_hosts).await?;
        let rest = all_but(lab, leader);
        lab.net.cut_off(number(lab, leader), &numbers(lab, &rest))?;
        leader_among(lab, &rest).await?;
        lab.wait("the isolated leader reports a stale status", async |lab: &Lab| {
            Ok(!status_from(lab, &[leader]).await?["stale"].is_null())
        })
        .await?;
        let mut push = lab.cli(&["push", &refused, "--service", WEB, "--wait", "--timeout", "3s"]);
        push.env("DEPLOYINATOR_AGENTS", format!("{}:{AGENT_PORT}", lab.hosts[leader].address));
        let output = push.output().await.context("push to the isolated leader")?;
        ensure!(
            output.status.code() == Some(69),
            "the isolated leader accepted a push: {output:?}"
        );
        wait_for_hold_on(lab, &rest, leader).await?;
        lab.net.heal()?;
        // Isolate the slot holder. It finishes its granted change alone, and the rollout waits for
        // it.
        let leader = leader_among(lab, &all_hosts).await?;
        let holder = wait_for_holder_except(lab, leader).await?;
        let rest = all_but(lab, holder);
        lab.net.cut_off(number(lab, holder), &numbers(lab, &rest))?;
        wait_for_hold_on(lab, &rest, holder).await?;
        wait_until_in_service(lab, holder).await?;
        lab.net.heal()?;
        wait_for_release(lab, "cut-off").await?;
        traffic
            .assert_no_outage(
                lab,
                "leader and holder cut off",
                lab.hosts.len() - 1,
                began.elapsed(),
            )
            .await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn one_way_and_flapping_links_fail_no_request() -> Result<()> {
    run_scenario(async |lab: &mut Lab| {
        let all_hosts: Vec<usize> = (0..lab.hosts.len()).collect();
        let traffic = Traffic::start(lab).await?;
        let began = Instant::now();
        start_rollout(lab, "one-way").await?;
        wait_for_holder(lab).await?;
        // The leader can receive, but not send.
        let leader = leader_among(lab, &all_hosts).await?;
        let rest = all_but(lab, leader);
        for other in numbers(lab, &rest) {
            lab.net.cut_one_way(number(lab, leader), other)?;
        }
        leader_among(lab, &rest).await?;
        wait_for_hold_on(lab, &rest, leader).await?;
        lab.net.heal()?;
        // The slot holder can send, but not receive.
        let leader = leader_among(lab, &all_hosts).await?;
        let holder = wait_for_holder_except(lab, leader).await?;
        let rest = all_but(lab, holder);
        for other in numbers(lab, &rest) {
            lab.net.cut_one_way(other, number(lab, holder))?;
        }
        wait_for_hold_on(lab, &rest, holder).await?;
        lab.net.heal()?;
        // The leader's link flaps at about the election timeout.
        let leader = leader_among(lab, &all_hosts).await?;
        let rest = numbers(lab, &all_but(lab, leader));
        let status = lab.status().await?;
        ensure!(
            !status["services"][0]["active"].is_null(),
            "the rollout is over before its leader's link flaps"
        );
        for _ in 0..6 {
            lab.net.cut_off(number(lab, leader), &rest)?;
            sleep(Duration::from_millis(1_500)).await;
            lab.net.heal()?;
            sleep(Duration::from_millis(700)).await;
        }
        wait_for_release(lab, "one-way").await?;
        traffic
            .assert_no_outage(lab, "one way and flapping", lab.hosts.len() - 1, began.elapsed())
            .await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn frame_loss_fails_no_request() -> Result<()> {
    run_scenario(async |lab: &mut Lab| {
        let traffic = Traffic::start(lab).await?;
        let began = Instant::now();
        lab.net.set_frame_loss(20)?;
        let lossy = lab.release(&Recipe::good("lossy"))?;
        push_expecting(lab, &lossy, TWO_SLOTS, 0).await?;
        let lost = lab.net.lost_frames()?;
        ensure!(lost > 0, "no frame was lost");
        println!("figures: 20% loss: {lost} frames");
        lab.net.heal()?;
        traffic.assert_no_outage(lab, "20% loss", lab.hosts.len() - 2, began.elapsed()).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn high_latency_fails_no_request() -> Result<()> {
    run_scenario(async |lab: &mut Lab| {
        let traffic = Traffic::start(lab).await?;
        let began = Instant::now();
        let all: Vec<usize> = (0..lab.hosts.len()).collect();
        let follower = all_but(lab, leader_among(lab, &all).await?)[0];
        // Traffic between hosts crosses two links.
        let delay = Duration::from_millis(100);
        let numbers = lab.hosts.iter().map(|host| host.number);
        let delayed_links =
            numbers.map(|number| lab.net.add_latency(number, delay)).collect::<Result<Vec<_>>>()?;
        lab.wait("a delayed connection", async |lab: &Lab| {
            let started = Instant::now();
            TcpStream::connect((lab.hosts[0].address, AGENT_PORT)).await.context("connect")?;
            ensure!(started.elapsed() >= 2 * delay, "the connection was not delayed");
            Ok(true)
        })
        .await?;
        // A restarted agent must reconnect despite the latency. Each connection needs a handshake
        // and authentication.
        lab.hosts[follower].kill_agent()?;
        lab.start_agent(follower)?;
        lab.wait("a restarted agent reaches its leader", async |lab: &Lab| {
            Ok(status_from(lab, &[follower]).await?["stale"].is_null())
        })
        .await?;
        let release = lab.release(&Recipe::good("slowly"))?;
        push_expecting(lab, &release, TWO_SLOTS, 0).await?;
        drop(delayed_links);
        traffic
            .assert_no_outage(lab, "200 ms from host to host", lab.hosts.len() - 2, began.elapsed())
            .await
    })
    .await
}
