//! Measures durations, in seconds, from the fleet's events and the hosts' timelines. Both use this
//! machine's clock.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{Fleet, Host, wait};

/// The mean time from a host's last grant to the end of that change, without its switches and
/// reboots.
pub(crate) async fn change_overhead(fleet: &Fleet, service: &str) -> Result<f64> {
    let mut total = 0.0;
    for host in &fleet.hosts {
        let (granted, settled) = last_change(fleet, service, host).await?;
        let marks = timeline(host).into_iter().filter(|(at, _)| (granted..settled).contains(at));
        let switch_secs: f64 =
            marks.map(|(at, label)| if label.starts_with("end") { at } else { -at }).sum();
        total += settled - granted - switch_secs;
    }
    Ok(total / fleet.hosts.len() as f64)
}

/// How long a host took to return to service after a failed trial. Returns the time since the
/// change was granted, and the time since the revert began.
pub(crate) async fn revert_time(fleet: &Fleet, host: &Host) -> Result<(f64, f64)> {
    let (granted, settled) = last_change(fleet, "@system", host).await?;
    let old = host.trial().and_then(|trial| trial.plan.old).context("missing old system")?;
    let is_revert = |label: &str| label == format!("begin test {old}") || label == "begin reboot";
    let began = timeline(host).into_iter().find(|(at, label)| granted < *at && is_revert(label));
    Ok((settled - granted, settled - began.context("the host did not revert")?.0))
}

/// The start and end of a host's last change. An agent that has just rebooted may not have the
/// newest events yet.
async fn last_change(fleet: &Fleet, service: &str, host: &Host) -> Result<(f64, f64)> {
    wait("the events show the end of the change", async || {
        let events = fleet.events(service).await?;
        let granted = last_event_time(&events, host, "granted")?;
        let settled = last_event_time(&events, host, "host_settled")?;
        ensure!(granted < settled, "{} has not settled", host.name);
        Ok((granted, settled))
    })
    .await
}

fn last_event_time(events: &[Value], host: &Host, kind: &str) -> Result<f64> {
    let event = events.iter().rfind(|event| event["host"] == host.name && event["kind"] == kind);
    let at_ms = event.and_then(|event| event["at_ms"].as_f64());
    Ok(at_ms.with_context(|| format!("{} has no event {kind}", host.name))? / 1000.0)
}

fn timeline(host: &Host) -> Vec<(f64, String)> {
    let text = host.timeline();
    let marks = text.lines().filter_map(|line| line.split_once(' '));
    marks.filter_map(|(at, label)| Some((at.parse().ok()?, label.to_owned()))).collect()
}
