//! Runs the current programs on the state that each release left behind. The scripts in
//! `tests/released` recorded it.

mod answers;
mod application;
mod backup;
mod cli;
mod fleet_file;
mod fronts;
mod gated;
mod image;
mod jobs;
mod recording;
mod secure;
mod setup;
mod shared;
mod site;
mod snapshot;
mod system;

use std::{
    fs,
    path::{Path, PathBuf},
    process::Stdio,
};

use anyhow::{Context, Result, ensure};
use api::v1;
use demo::programs::Released;
use tests::{
    AgentCommand, TestFleet, cluster_show, for_each_recording, run_ok, wait_for_new_cluster, web,
};
use tokio::{net::TcpListener, process::Command};

/// Scripts that replace `ssh` and systemd.
const STAND_INS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/released/stand-ins");
/// Points an AWS build at a closed port on loopback.
const NO_AWS: [(&str, &str); 2] = [
    ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "http://127.0.0.1:1"),
    ("AWS_ENDPOINT_URL", "http://127.0.0.1:1"),
];
/// The release that all recorded hosts serve.
const SERVED_RELEASE: &str = "dir-ea1b70c1607e7ffaab6798e683ddf939010430a1";

for_each_recording!(
    recorded_fleet_resumes_with_compatible_output,
    recorded_backup_restores_the_fleet,
    recorded_configurations_are_accepted,
    recorded_arguments_are_accepted
);

fn recording_path(release: Released, file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("released").join(release.commit).join(file)
}

async fn restore_fleet(
    release: Released,
    archive: &str,
    hosts: usize,
) -> Result<(TcpListener, TestFleet)> {
    let mut fixture = TestFleet::plaintext(hosts).await?;
    let lock = recording::restore(&mut fixture, &recording_path(release, archive)).await?;
    Ok((lock, fixture))
}

/// Deletes the state directories of all hosts, including their read-only releases.
async fn remove_state(fixture: &TestFleet) -> Result<()> {
    for agent in &fixture.fleet.agents {
        let chmod = Command::new("chmod").args(["-R", "u+w"]).arg(&agent.state).status().await?;
        ensure!(chmod.success(), "make {} writable", agent.state.display());
        fs::remove_dir_all(&agent.state)?;
    }
    Ok(())
}

/// Deletes the log on all hosts, so that they form a new cluster at their next start.
async fn lose_log(fixture: &TestFleet) -> Result<()> {
    for agent in &fixture.fleet.agents {
        fs::remove_file(agent.state.join("raft/raft.redb"))?;
        let mut reset = Command::new(fixture.agent_program());
        let output =
            reset.args(["reset-cluster", "--state-dir"]).arg(&agent.state).output().await?;
        ensure!(output.status.success(), "{output:?}");
    }
    Ok(())
}

async fn recorded_fleet_resumes_with_compatible_output(release: Released) -> Result<()> {
    let (_lock, mut fixture) = restore_fleet(release, "fleet.tar.gz", 3).await?;
    fixture.fleet.start_all()?;
    let status = fixture.wait_until_all_serve(SERVED_RELEASE).await?;
    let service = web(&status).context("missing service")?;
    assert_eq!((service.quarantine.len(), service.migrations.len()), (2, 3));
    let outcomes: Vec<_> = fixture
        .history_at(0)
        .await?
        .iter()
        .map(|it| it.phase.clone().unwrap_or_default().outcome())
        .collect();
    let completed = v1::Outcome::Completed;
    let rolled_back = v1::Outcome::RolledBack;
    assert_eq!(
        outcomes,
        [v1::Outcome::FailedInMigration, completed, rolled_back, completed, completed]
    );

    // The commands include pushes of a quarantined release, an already migrated one, and a new one.
    answers::compare(&fixture, &recording_path(release, "answers.txt"), || fixture.fleet.cli())
        .await?;
    let runs = fs::read_to_string(fixture.dir().join("runs"))?;
    assert_eq!(runs, "run\n", "only the new release should migrate");
    Ok(())
}

async fn recorded_backup_restores_the_fleet(release: Released) -> Result<()> {
    let (_lock, mut fixture) = restore_fleet(release, "fleet.tar.gz", 3).await?;
    remove_state(&fixture).await?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let empty_cluster = cluster_show(&fixture, 0).await?.cluster;
    let file = fixture.dir().join("fleet.backup").display().to_string();
    let recover = format!("cluster recover --from {file} --lost h1 h2 h3 --reason fire --yes");
    run_ok(&fixture, &[0, 1, 2], &recover).await?;
    wait_for_new_cluster(&fixture, 0, &empty_cluster).await?;
    assert_eq!(fixture.history_at(0).await?.len(), 5);
    // The hosts have also lost their releases, and the original sources are gone.
    let source = fixture.dir().join("pushed/release-2").display().to_string();
    run_ok(&fixture, &[0, 1, 2], &format!("push {source} --service web --wait")).await?;
    fixture.wait_until_all_serve(SERVED_RELEASE).await?;
    ensure!(!fixture.dir().join("runs").exists(), "a completed migration ran again");
    Ok(())
}

async fn recorded_configurations_are_accepted(release: Released) -> Result<()> {
    let fixture = TestFleet::headless(1, "")?;
    // Only parsing is checked: this host or build may lack features that the files use.
    for file in ["static.toml", "cloud.toml"] {
        let mut daemon = AgentCommand::new(
            fixture.agent_program(),
            &recording_path(release, "configuration").join(file),
        );
        daemon.environment = NO_AWS.map(|(name, value)| (name.into(), value.into())).into();
        let result = daemon.check().await?;
        let lacks_aws =
            result.output.lines().all(|line| line.contains("this build has no AWS support"));
        ensure!(
            (result.code != 64 || lacks_aws) && !result.output.contains(&format!("{file}: ")),
            "{result:?}"
        );
    }
    Ok(())
}

async fn recorded_arguments_are_accepted(release: Released) -> Result<()> {
    let fixture = TestFleet::headless(1, "")?;
    for line in fs::read_to_string(recording_path(release, "arguments.txt"))?.lines() {
        let mut arguments = line.split(' ');
        let program =
            fixture.agent_program().with_file_name(arguments.next().context("missing program")?);
        // A trailing `--help` prevents any action, and succeeds only if all earlier arguments
        // parse.
        let output = Command::new(program)
            .args(arguments)
            .arg("--help")
            .stdin(Stdio::null())
            .output()
            .await?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "`{line}`: {stderr}");
    }
    Ok(())
}
