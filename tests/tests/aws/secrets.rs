//! Services whose secrets AWS keeps.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Result, ensure};
use demo::{
    cloud::{Cloud, quick},
    releases::Recipe,
};
use fakeaws::{Fault, FaultKind};
use tests::{OneDaemon, Stage, done, policy, within};

const SECRETS: &str =
    r#"secrets = { PASSWORD = "ssm:/web/password", USER_NAME = "secretsmanager:web#user" }"#;

/// What agents keep in memory. Dropping it removes that.
struct Kept(PathBuf);

impl Kept {
    /// Of the agents in this folder.
    fn of(dir: &Path) -> Self {
        let user = rustix::process::geteuid();
        let root = match user.is_root() {
            true => "/run/deployinator".to_owned(),
            false => format!("/dev/shm/deployinator-{}", user.as_raw()),
        };
        Self(Path::new(&root).join(dir.strip_prefix("/").unwrap_or(dir)))
    }
}

impl Drop for Kept {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn secrets_are_read_before_each_start_and_known_while_aws_is_silent() -> Result<()> {
    let cloud = Cloud::start(&quick()).await?;
    cloud.control.put_object("secretsmanager", "web", br#"{"user":"ann"}"#.to_vec()).await?;
    let mut stage = Stage::in_cloud(1, &cloud, SECRETS).await?;
    let kept = Kept::of(stage.dir());
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;

    // What a start lacks is told before anything is touched, and the rollout goes on once it is there.
    let seen = stage.dir().join("seen");
    let first = format!("echo \"$USER_NAME $PASSWORD\" > '{}'", seen.display());
    let source = stage.release(&Recipe { first, ..Recipe::good("release-1") })?;
    let push = stage.push(&source, policy()).await?;
    within("the missing parameter to be named", async || {
        let said = done(&stage, &[0], "status").await.ok()?;
        said.contains("read ssm:/web/password: ParameterNotFound").then_some(())
    })
    .await?;
    cloud.control.put_object("ssm", "/web/password", b"one".to_vec()).await?;
    let ended = stage.watch(&push).ended().await?;
    ensure!(ended.exit_code == 0, "{ended:#?}");
    let known = || fs::read_to_string(&seen).unwrap_or_default();
    assert_eq!(known(), "ann one\n");

    let restart = async || done(&stage, &[0], "restart --service web --wait --timeout 60s").await;
    cloud.control.put_object("ssm", "/web/password", b"two".to_vec()).await?;
    cloud.control.add_fault(&Fault::of("ssm:GetParameter", FaultKind::Unavailable)).await?;
    fs::remove_file(&seen)?;
    restart().await?;
    assert_eq!(known(), "ann one\n", "the last known one");
    cloud.control.clear_faults().await?;
    restart().await?;
    assert_eq!(known(), "ann two\n");
    // Looks ahead of a start, of which there are many, make none.
    cloud.control.reset_calls().await?;
    restart().await?;
    let calls = cloud.control.calls().await?;
    let calls = calls.iter().filter(|count| count.action == "ssm:GetParameter");
    assert_eq!(calls.map(|count| count.calls).sum::<u64>(), 1);
    drop(stage);
    drop(kept);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn two_hundred_secrets_roll_out_on_ten_hosts_within_the_accounts_quota() -> Result<()> {
    const HOSTS: u64 = 10;
    const COUNT: u64 = 200;
    let cloud = Cloud::start(&quick()).await?;
    let mut lines = String::new();
    for number in 0..COUNT {
        cloud.control.put_object("ssm", &format!("/web/{number}"), b"x".to_vec()).await?;
        lines += &format!("secrets.SECRET_{number} = \"ssm:/web/{number}\"\n");
    }
    let mut stage = Stage::in_cloud(HOSTS as usize, &cloud, &lines).await?;
    let kept = Kept::of(stage.dir());
    let agent = &stage.fleet.agents[0];
    let mut daemon = OneDaemon::new(stage.agent_program(), &agent.config);
    daemon.environment.clone_from(&agent.environment);
    let ended = daemon.checks().await?;
    ensure!(ended.code == 0 && !ended.said.contains("ssm:"), "{ended:?}");

    cloud.control.reset_calls().await?;
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    let seen = stage.dir().join("seen");
    let first = format!("env | grep -c '^SECRET_.*=x$' >> '{}'", seen.display());
    let source = stage.release(&Recipe { first, ..Recipe::good("release-1") })?;
    let push = stage.push(&source, policy()).await?;
    // In steps, because reading them all takes a minute.
    for quarter in 1..=4 {
        within("the hosts to read more secrets", async || {
            let calls = cloud.control.calls().await.ok()?;
            let reads = calls.iter().filter(|count| count.action == "ssm:GetParameter");
            let read: u64 = reads.map(|count| count.calls - count.throttled).sum();
            (HOSTS * COUNT * quarter / 4 <= read).then_some(())
        })
        .await?;
    }
    let calls = cloud.control.calls().await?;
    let throttled: u64 =
        calls.iter().filter(|count| count.action.starts_with("ssm:")).map(|count| count.throttled).sum();
    println!("{throttled} reads were throttled");
    ensure!(throttled < HOSTS * COUNT / 5, "{calls:#?}");
    let ended = stage.watch(&push).ended().await?;
    ensure!(ended.exit_code == 0, "{ended:#?}");
    assert_eq!(fs::read_to_string(&seen)?, format!("{COUNT}\n").repeat(HOSTS as usize));
    drop(stage);
    drop(kept);
    Ok(())
}
