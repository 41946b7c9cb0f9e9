//! Today's programs open, continue and answer what each release left behind. The scripts in `tests/released` recorded it.

mod answers;
mod application;
mod cli;
mod gated;
mod image;
mod recording;
mod secure;
mod setup;
mod site;
mod system;

use std::{
    fs,
    path::{Path, PathBuf},
    process::Stdio,
};

use anyhow::{Context, Result, ensure};
use api::v1;
use demo::programs::Released;
use tests::{OneDaemon, Stage, done, for_each_recording, goes_over, show, web};
use tokio::{net::TcpListener, process::Command};

/// Scripts that replace `ssh` and systemd.
const STAND_INS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/released/stand-ins");
/// Points an AWS build at a closed port on loopback.
const NO_AWS: [(&str, &str); 2] =
    [("AWS_EC2_METADATA_SERVICE_ENDPOINT", "http://127.0.0.1:1"), ("AWS_ENDPOINT_URL", "http://127.0.0.1:1")];
/// The release that all recorded hosts serve.
const SERVED: &str = "dir-ea1b70c1607e7ffaab6798e683ddf939010430a1";

for_each_recording!(
    a_fleet_goes_on_and_answers_as_it_did,
    a_backup_brings_its_fleet_back,
    configurations_with_every_key_are_taken,
    every_argument_is_understood
);

fn recorded(release: Released, file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("released").join(release.commit).join(file)
}

async fn restored(release: Released, archive: &str, hosts: usize) -> Result<(TcpListener, Stage)> {
    let mut stage = Stage::plaintext(hosts).await?;
    let turn = recording::restore(&mut stage, &recorded(release, archive)).await?;
    Ok((turn, stage))
}

/// Deletes the state directories of all hosts, including their read-only releases.
async fn remove_state(stage: &Stage) -> Result<()> {
    for agent in &stage.fleet.agents {
        let chmod = Command::new("chmod").args(["-R", "u+w"]).arg(&agent.state).status().await?;
        ensure!(chmod.success(), "make {} writable", agent.state.display());
        fs::remove_dir_all(&agent.state)?;
    }
    Ok(())
}

async fn a_fleet_goes_on_and_answers_as_it_did(release: Released) -> Result<()> {
    let (_turn, mut stage) = restored(release, "fleet.tar.gz", 3).await?;
    stage.fleet.start_all()?;
    let status = stage.all_on(SERVED).await?;
    let service = web(&status).context("the service")?;
    assert_eq!((service.quarantine.len(), service.migrations.len()), (2, 3));
    let outcomes: Vec<_> =
        stage.history_at(0).await?.iter().map(|it| it.phase.clone().unwrap_or_default().outcome()).collect();
    let done = v1::Outcome::Completed;
    let back = v1::Outcome::RolledBack;
    assert_eq!(outcomes, [v1::Outcome::FailedInMigration, done, back, done, done]);

    // Among them pushes of what was quarantined, of what was migrated by the recorded release, and of something new.
    answers::compare(&stage, &recorded(release, "answers.txt"), || stage.fleet.cli()).await?;
    let runs = fs::read_to_string(stage.dir().join("runs"))?;
    assert_eq!(runs, "run\n", "only what is new is migrated");
    Ok(())
}

async fn a_backup_brings_its_fleet_back(release: Released) -> Result<()> {
    let (_turn, mut stage) = restored(release, "fleet.tar.gz", 3).await?;
    remove_state(&stage).await?;
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    let empty = show(&stage, 0).await?.cluster;
    let file = stage.dir().join("fleet.backup").display().to_string();
    let recover = format!("cluster recover --from {file} --lost h1 h2 h3 --reason fire --yes");
    done(&stage, &[0, 1, 2], &recover).await?;
    goes_over(&stage, 0, &empty).await?;
    assert_eq!(stage.history_at(0).await?.len(), 5);
    // The hosts have lost their releases, too, and where those came from.
    let source = stage.dir().join("pushed/release-2").display().to_string();
    done(&stage, &[0, 1, 2], &format!("push {source} --service web --wait")).await?;
    stage.all_on(SERVED).await?;
    ensure!(!stage.dir().join("runs").exists(), "what was migrated once is migrated again");
    Ok(())
}

async fn configurations_with_every_key_are_taken(release: Released) -> Result<()> {
    let stage = Stage::headless(1, "")?;
    // What this host or this build lacks for them is another matter.
    for file in ["static.toml", "cloud.toml"] {
        let mut daemon =
            OneDaemon::new(stage.agent_program(), &recorded(release, "configuration").join(file));
        daemon.environment = NO_AWS.map(|(name, value)| (name.into(), value.into())).into();
        let ended = daemon.checks().await?;
        let lacks_aws = ended.said.lines().all(|line| line.contains("this build has no AWS support"));
        ensure!((ended.code != 64 || lacks_aws) && !ended.said.contains(&format!("{file}: ")), "{ended:?}");
    }
    Ok(())
}

async fn every_argument_is_understood(release: Released) -> Result<()> {
    let stage = Stage::headless(1, "")?;
    for line in fs::read_to_string(recorded(release, "arguments.txt"))?.lines() {
        let mut words = line.split(' ');
        let program = stage.agent_program().with_file_name(words.next().context("a program")?);
        // With the last one it says what there is, and does nothing: if it has understood all before.
        let output = Command::new(program).args(words).arg("--help").stdin(Stdio::null()).output().await?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "`{line}`: {said}");
    }
    Ok(())
}
