//! A benchmark: pushes one changed line of a real project to three hosts, and prints where the time
//! goes. No time is asserted. See docs/benchmarks.md.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File, Permissions},
    ops::Range,
    os::unix::fs::PermissionsExt as _,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::frameworks::project::{DJANGO, Framework, NEXTJS, Project};
use crate::workstation::{Workstation, run_scenario};

const HOSTS: usize = 3;
const PUSHES: u32 = 3;

#[tokio::test(flavor = "multi_thread")]
async fn django_with_a_worker() -> Result<()> {
    measure(&DJANGO, "shop/settings.py", &["db.sqlite3", "queue.sqlite3"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn nextjs() -> Result<()> {
    measure(&NEXTJS, "app/orders.js", &[]).await
}

/// `settings` is the file that names the project's folder for data, and `databases` are the files
/// there that all hosts write to.
async fn measure(framework: &'static Framework, settings: &str, databases: &[&str]) -> Result<()> {
    run_scenario(0, async |user: &mut Workstation| {
        // A folder that all hosts see stands in for a database server. With a persistent folder,
        // only one host would run the project.
        let storage = user.shared_dir().join("storage");
        fs::create_dir(&storage)?;
        fs::set_permissions(&storage, Permissions::from_mode(0o777))?;
        for name in databases {
            File::create(storage.join(name))?.set_permissions(Permissions::from_mode(0o666))?;
        }
        let project = Project::create(user, framework, HOSTS).await?;
        project
            .run(&format!(r#"sed -i 's|"storage"|"{}"|' {settings}"#, storage.display()))
            .await?;
        project.run("sed -i '/^persistent = /d; /^data = /d' deployinator.toml").await?;
        project.set_up().await?;
        project.push(0).await?;

        let mut pushes = Vec::new();
        for version in 2..PUSHES + 2 {
            project.set_version(version).await?;
            project.build().await?;
            // Otherwise the hosts, which share this disk, would flush the build's files.
            project.run("sync").await?;
            let began = now_ms()?;
            project.run("deployinator push . --wait").await?;
            let push = began..now_ms()?;
            project.wait_for_page(version, 0).await?;
            let events = project.run("deployinator events --output json").await?;
            pushes.push(split(push, &events)?);
        }
        pushes.sort_by_key(|push| push.values().sum::<u64>());
        for push in pushes {
            let seconds = |ms| format!("{:.1} s", Duration::from_millis(ms).as_secs_f64());
            let parts = push.iter().map(|(part, ms)| format!("{part:?} {}", seconds(*ms)));
            let parts = parts.collect::<Vec<_>>().join(", ");
            println!("figures: {}: {}: {parts}", framework.name, seconds(push.values().sum()));
        }
        Ok(())
    })
    .await
}

/// A phase of a push. If hosts are in several phases at once, the earliest one here counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Soak,
    Migration,
    /// From the start of a new process until its probe passes.
    Start,
    /// From the signal to an old process until its exit.
    Stop,
    /// Scanning, hashing and uploading, until the fleet accepts the rollout.
    Upload,
    /// Staging, verifying, mirrors, the balancer, and the waits between steps.
    Other,
}

/// Adds up the milliseconds of each part of a push, from the fleet's events.
fn split(push: Range<u64>, events: &str) -> Result<BTreeMap<Part, u64>> {
    let mut totals = BTreeMap::new();
    let mut idle = Part::Upload;
    // The current part of each service on each host.
    let mut active = BTreeMap::new();
    // After the canary, a blue-green update does not soak. Its phase `soaking` is only the wait for
    // the balancer to drop the old process.
    let mut is_canary = true;
    let mut without_soak = BTreeSet::new();
    let mut since = push.start;
    for line in events.lines() {
        let event: Value = serde_json::from_str(line)?;
        let at = event["at_ms"].as_u64().context("an event has no time")?;
        if !push.contains(&at) {
            continue;
        }
        let current = active.values().copied().fold(idle, Part::min);
        *totals.entry(current).or_default() += at.saturating_sub(since);
        since = since.max(at);

        let place = format!("{} {}", event["service"], event["host"]);
        println!("{:6} ms {place} {}", at - push.start, event["text"]);
        let detail = &event["detail"];
        let part = match (event["kind"].as_str(), detail["to"].as_str()) {
            (Some("rollout_began"), _) => {
                idle = Part::Other;
                continue;
            }
            (Some("wave_started"), _) => {
                is_canary = detail["wave"] == 0;
                continue;
            }
            (Some("host_moved"), Some("starting")) if !is_canary && detail["from"] == "granted" => {
                without_soak.insert(place.clone());
                Part::Other
            }
            (Some("migration"), _) if detail["state"]["running"]["started"] == true => {
                Part::Migration
            }
            (Some("host_moved"), Some("soaking")) if !without_soak.contains(&place) => Part::Soak,
            (Some("host_moved"), Some("probing")) => Part::Start,
            (Some("host_moved"), Some("stopping")) => Part::Stop,
            (Some("migration" | "host_moved" | "host_settled"), _) => Part::Other,
            _ => continue,
        };
        active.insert(place, part);
    }
    ensure!(totals.contains_key(&Part::Soak), "the events show no soak");
    *totals.entry(Part::Other).or_default() += push.end - since;
    Ok(totals)
}

fn now_ms() -> Result<u64> {
    Ok(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis().try_into()?)
}
