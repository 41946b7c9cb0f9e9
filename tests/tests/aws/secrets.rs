//! Services whose secrets are stored in AWS.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Result, ensure};
use demo::{
    cloud::{Cloud, fast_group_options},
    releases::Recipe,
};
use fakeaws::{Fault, FaultKind};
use tests::{AgentCommand, TestFleet, policy, poll_until, run_ok};

const SECRETS: &str =
    r#"secrets = { PASSWORD = "ssm:/web/password", USER_NAME = "secretsmanager:web#user" }"#;

/// The agents' in-memory secret cache, removed on drop.
struct SecretCache(PathBuf);

impl SecretCache {
    /// The cache of the agents in this directory.
    fn for_dir(dir: &Path) -> Self {
        let user = rustix::process::geteuid();
        let root = match user.is_root() {
            true => "/run/deployinator".to_owned(),
            false => format!("/dev/shm/deployinator-{}", user.as_raw()),
        };
        Self(Path::new(&root).join(dir.strip_prefix("/").unwrap_or(dir)))
    }
}

impl Drop for SecretCache {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn secrets_reload_on_start_and_survive_an_outage() -> Result<()> {
    let cloud = Cloud::start(&fast_group_options()).await?;
    cloud.control.put_object("secretsmanager", "web", br#"{"user":"ann"}"#.to_vec()).await?;
    let mut fixture = TestFleet::in_cloud(1, &cloud, SECRETS).await?;
    let cache = SecretCache::for_dir(fixture.dir());
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;

    // A missing secret is reported before any host changes. The rollout resumes once it exists.
    let output_file = fixture.dir().join("seen");
    let prelude = format!("echo \"$USER_NAME $PASSWORD\" > '{}'", output_file.display());
    let source = fixture.release(&Recipe { prelude, ..Recipe::good("release-1") })?;
    let push = fixture.push(&source, policy()).await?;
    poll_until("the missing parameter to be reported", async || {
        let output = run_ok(&fixture, &[0], "status").await.ok()?;
        output.contains("read ssm:/web/password: ParameterNotFound").then_some(())
    })
    .await?;
    cloud.control.put_object("ssm", "/web/password", b"one".to_vec()).await?;
    let ended = fixture.watch(&push).wait_for_end().await?;
    ensure!(ended.exit_code == 0, "{ended:#?}");
    let received = || fs::read_to_string(&output_file).unwrap_or_default();
    assert_eq!(received(), "ann one\n");

    let restart =
        async || run_ok(&fixture, &[0], "restart --service web --wait --timeout 60s").await;
    cloud.control.put_object("ssm", "/web/password", b"two".to_vec()).await?;
    cloud.control.add_fault(&Fault::new("ssm:GetParameter", FaultKind::Unavailable)).await?;
    fs::remove_file(&output_file)?;
    restart().await?;
    assert_eq!(received(), "ann one\n", "the cached value should be used");
    cloud.control.clear_faults().await?;
    restart().await?;
    assert_eq!(received(), "ann two\n");
    // A restart reads the secret only once: the many checks that precede the start make no SSM
    // calls.
    cloud.control.reset_calls().await?;
    restart().await?;
    let calls = cloud.control.calls().await?;
    let calls = calls.iter().filter(|count| count.action == "ssm:GetParameter");
    assert_eq!(calls.map(|count| count.calls).sum::<u64>(), 1);
    drop(fixture);
    drop(cache);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn many_secrets_load_within_the_account_quota() -> Result<()> {
    const HOSTS: u64 = 10;
    const COUNT: u64 = 200;
    let cloud = Cloud::start(&fast_group_options()).await?;
    let mut lines = String::new();
    for number in 0..COUNT {
        cloud.control.put_object("ssm", &format!("/web/{number}"), b"x".to_vec()).await?;
        lines += &format!("secrets.SECRET_{number} = \"ssm:/web/{number}\"\n");
    }
    let mut fixture = TestFleet::in_cloud(HOSTS as usize, &cloud, &lines).await?;
    let cache = SecretCache::for_dir(fixture.dir());
    let agent = &fixture.fleet.agents[0];
    let mut daemon = AgentCommand::new(fixture.agent_program(), &agent.config);
    daemon.environment.clone_from(&agent.environment);
    let result = daemon.check().await?;
    ensure!(result.code == 0 && !result.output.contains("ssm:"), "{result:?}");

    cloud.control.reset_calls().await?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let output_file = fixture.dir().join("seen");
    let prelude = format!("env | grep -c '^SECRET_.*=x$' >> '{}'", output_file.display());
    let source = fixture.release(&Recipe { prelude, ..Recipe::good("release-1") })?;
    let push = fixture.push(&source, policy()).await?;
    // Wait for a quarter of the reads at a time. All of them take a minute, which is longer than
    // one wait's timeout.
    for quarter in 1..=4 {
        poll_until("the hosts to read more secrets", async || {
            let calls = cloud.control.calls().await.ok()?;
            let reads = calls.iter().filter(|count| count.action == "ssm:GetParameter");
            let read: u64 = reads.map(|count| count.calls - count.throttled).sum();
            (read >= HOSTS * COUNT * quarter / 4).then_some(())
        })
        .await?;
    }
    let calls = cloud.control.calls().await?;
    let throttled: u64 = calls
        .iter()
        .filter(|count| count.action.starts_with("ssm:"))
        .map(|count| count.throttled)
        .sum();
    println!("{throttled} reads were throttled");
    ensure!(throttled < HOSTS * COUNT / 5, "{calls:#?}");
    let ended = fixture.watch(&push).wait_for_end().await?;
    ensure!(ended.exit_code == 0, "{ended:#?}");
    assert_eq!(fs::read_to_string(&output_file)?, format!("{COUNT}\n").repeat(HOSTS as usize));
    drop(fixture);
    drop(cache);
    Ok(())
}
