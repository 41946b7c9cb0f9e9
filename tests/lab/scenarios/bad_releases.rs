//! Bad or unavailable releases leave the fleet unchanged, report an error, and fail no request.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use demo::releases::{Defect, Recipe};

use super::{
    POLICY, TWO_SLOTS, push_expecting, run_ok, run_scenario, wait_for_release,
    wait_until_in_service,
};
use crate::{
    fleet::{Lab, WEB, instance_id},
    machine::MachineOptions,
    traffic::Traffic,
};

/// A policy with a short staging deadline.
const SHORT_STAGING: &str = "max_unavailable = 1\ncanary = 1\nsoak = \"1s\"\n[deadlines]\nhealthy = \"10s\"\nstage = \"10s\"\n";

#[tokio::test(flavor = "multi_thread")]
async fn bad_releases_roll_back_and_fail_no_request() -> Result<()> {
    run_scenario(async |lab: &mut Lab| {
        let cases = [
            ("bad-health", Defect::Health, "the probe did not pass", 1),
            ("bad-exit", Defect::Exit, "exited", 1),
            ("bad-migration", Defect::Migrate, "migration", 0),
        ];
        for (name, bad, expected, max_unavailable) in cases {
            let traffic = Traffic::start(lab).await?;
            let path = lab.release(&Recipe { bad: Some(bad), ..Recipe::good(name) })?;
            let began = Instant::now();
            let output = push_expecting(lab, &path, POLICY, 1).await?;
            ensure!(output.contains(expected), "{name}: expected {expected:?} in: {output}");
            traffic
                .assert_no_outage(lab, name, lab.hosts.len() - max_unavailable, began.elapsed())
                .await?;
            // A second push is refused.
            push_expecting(lab, &path, POLICY, 5).await?;
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn unavailable_releases_are_refused() -> Result<()> {
    run_scenario(async |lab: &mut Lab| {
        let traffic = Traffic::start(lab).await?;
        let began = Instant::now();
        // The release is not in any cache.
        let late = lab.builder.build(&Recipe::good("late"))?;
        let output = push_expecting(lab, &late, POLICY, 5).await?;
        ensure!(output.contains(&lab.cache.url), "the error should name the cache: {output}");
        // Once the release is published, the same push succeeds: the earlier cache miss is not
        // remembered.
        lab.builder.sign(&late)?;
        lab.builder.publish(&late, &lab.cache.folder)?;
        push_expecting(lab, &late, POLICY, 0).await?;
        // The release is unsigned.
        let unsigned = lab.builder.build(&Recipe::good("unsigned"))?;
        lab.builder.publish(&unsigned, &lab.cache.folder)?;
        let output = push_expecting(lab, &unsigned, POLICY, 5).await?;
        ensure!(output.contains("sign"), "the error should mention the signature: {output}");
        // An unresponsive cache does not count against the release, and no host changes. The same
        // push succeeds later.
        let stalled = lab.release(&Recipe::good("dark"))?;
        lab.cache.set_hanging(true);
        push_expecting(lab, &stalled, POLICY, 69).await?;
        lab.cache.set_hanging(false);
        push_expecting(lab, &stalled, POLICY, 0).await?;
        traffic
            .assert_no_outage(lab, "unavailable releases", lab.hosts.len() - 1, began.elapsed())
            .await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn staging_failures_halt_without_draining_a_host() -> Result<()> {
    run_scenario(async |lab: &mut Lab| {
        // A sixth host, whose store has room for a release, and not for a large one.
        let small = lab
            .launch(MachineOptions { store_bytes: Some(128 << 20), ..MachineOptions::default() })
            .await?;
        lab.boot(small)?;
        let name = instance_id(lab.hosts[small].number);
        wait_until_in_service(lab, small).await?;
        let traffic = Traffic::start(lab).await?;
        let began = Instant::now();
        let large = lab.release(&Recipe { padding_bytes: 100 << 20, ..Recipe::good("large") })?;
        let output = push_expecting(lab, &large, SHORT_STAGING, 3).await?;
        for expected in [name.as_str(), "of free space"] {
            ensure!(output.contains(expected), "expected {expected:?} in: {output}");
        }
        run_ok(lab, &["abort", "--service", WEB]).await?;
        // The push downloads the release once to inspect it. The first host's download must stall,
        // or that host would pass the release on to the others.
        let half_downloaded = lab.release(&Recipe::good("half"))?;
        lab.cache.hang_after(1);
        let output = push_expecting(lab, &half_downloaded, SHORT_STAGING, 3).await?;
        ensure!(
            output.contains("not staged in time on"),
            "the error should name the hosts: {output}"
        );
        lab.wait("a host reports the unresponsive cache", async |lab: &Lab| {
            let status = lab.status().await?;
            let hosts = status["services"][0]["hosts"].as_array().context("missing hosts")?;
            let mut errors = hosts.iter().filter_map(|host| host["stage_trouble"].as_str());
            Ok(errors.any(|error| error.contains(&lab.cache.url)))
        })
        .await?;
        traffic.assert_no_outage(lab, "cannot be staged", lab.hosts.len(), began.elapsed()).await?;

        // Once the cache responds, the same rollout resumes with a longer deadline.
        lab.cache.set_hanging(false);
        let traffic = Traffic::start(lab).await?;
        let began = Instant::now();
        let policy = lab.policy(TWO_SLOTS)?.display().to_string();
        run_ok(lab, &["push", &half_downloaded, "--service", WEB, "--policy", &policy]).await?;
        run_ok(lab, &["resume", "--service", WEB]).await?;
        wait_for_release(lab, "half").await?;
        traffic
            .assert_no_outage(lab, "staged after all", lab.hosts.len() - 2, began.elapsed())
            .await
    })
    .await
}
