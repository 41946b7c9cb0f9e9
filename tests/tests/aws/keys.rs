//! The key lifecycle of hosts and users that AWS authenticates.

use std::{
    fs::{self, File},
    time::{Duration, SystemTime},
};

use anyhow::{Context, Result};
use demo::{
    cloud::{Cloud, fast_group_options},
    releases::Recipe,
};
use fakeaws::{Fault, FaultKind, InstanceAction, NewKey};
use oidc::fake::Issuer;
use tests::{TestFleet, expect_exit, poll_until, run_cli_with};

const ACCOUNT: &str = "123456789012";

type Environment = Vec<(String, String)>;

/// A fleet whose admin has a certificate and is a user of AWS.
pub(crate) struct AwsFixture {
    pub(crate) cloud: Cloud,
    pub(crate) fixture: TestFleet,
    issuer: Issuer,
    admin: Environment,
}

impl AwsFixture {
    /// Creates hosts with certificates, without starting them.
    async fn new(hosts: usize) -> Result<Self> {
        let cloud = Cloud::start(&fast_group_options()).await?;
        let issuer = Issuer::start().await?;
        let fixture = TestFleet::in_cloud(hosts, &cloud, "").await?;
        let people = format!(
            "role = 'admin'\naws = 'arn:aws:iam::{ACCOUNT}:user/engineer'\n\
             [people.ci]\nrole = 'deployer'\noidc = {{ issuer = '{}', claims.repository_id = '7' }}",
            issuer.url()
        );
        for agent in &fixture.fleet.agents {
            fs::write(
                &agent.config,
                fs::read_to_string(&agent.config)?.replace("role = \"admin\"", &people),
            )?;
        }
        let key = cloud.control.make_key(&NewKey::user("engineer")).await?;
        let mut setup = Self { cloud, fixture, issuer, admin: Vec::new() };
        setup.admin = setup.user_environment(&[
            ("AWS_ACCESS_KEY_ID", &key.id),
            ("AWS_SECRET_ACCESS_KEY", &key.secret),
        ]);
        Ok(setup)
    }

    /// Starts a serving fleet whose hosts authenticate only by IAM role.
    pub(crate) async fn with_iam_auth(hosts: usize) -> Result<Self> {
        let mut setup = Self::new(hosts).await?;
        for number in 0..hosts {
            setup.start(number, "'aws'\nca = 'FOLDER/ca.crt'").await?;
        }
        setup.wait_for_hosts(0, hosts).await?;
        setup.push(&setup.admin, 0, "release-1").await?;
        Ok(setup)
    }

    pub(crate) fn user_environment(&self, extra: &[(&str, &str)]) -> Environment {
        let api = self.cloud.account().api;
        let all = [
            ("DEPLOYINATOR_TLS", "aws:demo"),
            ("AWS_ENDPOINT_URL", &api),
            ("AWS_REGION", self.cloud.group.arn.split(':').nth(3).unwrap_or_default()),
            ("AWS_EC2_METADATA_DISABLED", "true"),
            ("AWS_CONFIG_FILE", "/dev/null"),
            ("AWS_SHARED_CREDENTIALS_FILE", "/dev/null"),
        ];
        all.iter().chain(extra).map(|&(name, value)| (name.into(), value.into())).collect()
    }

    /// Restarts an agent with the given `transport.tls`, in which `FOLDER` stands for the agent's
    /// TLS directory.
    async fn start(&mut self, number: usize, tls: &str) -> Result<()> {
        if self.fixture.fleet.agents[number].is_running() {
            self.fixture.fleet.stop(number).await?;
        }
        let agent = &self.fixture.fleet.agents[number];
        let tls = tls.replace("FOLDER", &agent.config.with_extension("tls").display().to_string());
        let text = fs::read_to_string(&agent.config)?;
        let (before, rest) = text.split_once("[transport]").context("missing section")?;
        let after = &rest[rest.find("[people").context("missing next section")?..];
        fs::write(&agent.config, format!("{before}[transport]\ntls = {tls}\n{after}"))?;
        self.fixture.fleet.start(number)
    }

    async fn wait_for_output(
        &self,
        user: &Environment,
        at: usize,
        arguments: &str,
        accept: impl Fn(&str) -> bool,
    ) -> Result<String> {
        let mut last = None;
        let output = poll_until(arguments, async || {
            last = run_cli_with(&self.fixture, user, &[at], arguments).await.ok();
            last.clone()
                .filter(|(code, output)| *code == 0 && accept(output))
                .map(|(_, output)| output)
        });
        output.await.with_context(|| {
            format!(
                "{last:?}\n{}",
                self.fixture.fleet.log_tail(&self.fixture.fleet.agents[at].host)
            )
        })
    }

    /// Waits until the fleet has a keyring and this many hosts.
    async fn wait_for_hosts(&self, at: usize, hosts: usize) -> Result<()> {
        let has_all = |output: &str| {
            let cluster: serde_json::Value = serde_json::from_str(output).unwrap_or_default();
            cluster["hosts"].as_array().is_some_and(|all| all.len() == hosts)
        };
        self.wait_for_output(&self.admin, at, "events", |output| output.contains("fleet level"))
            .await?;
        self.wait_for_output(&self.admin, at, "cluster show --output json", has_all).await.map(drop)
    }

    async fn push(&self, user: &Environment, at: usize, name: &str) -> Result<()> {
        let source = self.fixture.release(&Recipe::good(name))?;
        let policy = self.fixture.dir().join("policy.toml");
        fs::write(&policy, "max_unavailable = 6\nsoak = '0s'\nwave_soak = '0s'\n")?;
        let push = format!("push {source} --service web --policy {} --wait", policy.display());
        expect_exit(&self.fixture, user, at, &push, (0, "completed")).await.map(drop)
    }

    /// The key that an agent presents.
    async fn key(&self, number: usize) -> Result<String> {
        let address = self.fixture.fleet.agents[number].address;
        poll_until("the agent listens", async || tls::key_at(address).await.ok()?.map(String::from))
            .await
    }

    /// Waits until no running agent has this key in `keys.json`.
    async fn wait_for_revocation(&self, key: &str) -> Result<()> {
        let keyrings = || {
            let running = self.fixture.fleet.agents.iter().filter(|agent| agent.is_running());
            running.map(|agent| fs::read_to_string(agent.state.join("tls/keys.json")))
        };
        poll_until("the key is revoked", async || {
            keyrings().flatten().all(|keyring| !keyring.contains(key)).then_some(())
        })
        .await
    }

    async fn sts_calls(&self) -> Result<u64> {
        let calls = self.cloud.control.calls().await?;
        let sts_calls = calls.iter().filter(|count| count.action.starts_with("sts:"));
        Ok(sts_calls.map(|count| count.calls).sum())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn key_renewal_and_certificates_work_without_sts() -> Result<()> {
    // One host more than the maximum number of voters.
    let mut setup = AwsFixture::with_iam_auth(6).await?;
    let hosts = format!("aws:demo/arn:aws:iam::{ACCOUNT}:role/host");
    let mut job =
        setup.user_environment(&[("DEPLOYINATOR_TLS", &hosts), ("DEPLOYINATOR_OIDC", "github")]);
    job.extend(setup.issuer.github_environment(&[("repository_id", "7")]));
    expect_exit(&setup.fixture, &job, 1, "whoami", (0, "ci, deployer")).await?;
    expect_exit(
        &setup.fixture,
        &job,
        1,
        &format!("whoami --tls {hosts}2"),
        (5, "--tls names another role"),
    )
    .await?;
    let impostor = setup.cloud.control.make_key(&NewKey::session("host", "engineer")).await?;
    let token = impostor.token.unwrap_or_default();
    let impostor = setup.user_environment(&[
        ("AWS_ACCESS_KEY_ID", &impostor.id),
        ("AWS_SECRET_ACCESS_KEY", &impostor.secret),
        ("AWS_SESSION_TOKEN", &token),
    ]);
    expect_exit(&setup.fixture, &impostor, 1, "whoami", (5, "its session is named")).await?;
    let calls = setup.sts_calls().await?;
    expect_exit(&setup.fixture, &setup.admin, 0, "status --details", (0, "rollout slots")).await?;
    assert_eq!(setup.sts_calls().await?, calls, "a known key should need no STS call");

    setup.cloud.control.add_fault(&Fault::new("sts:*", FaultKind::Unavailable)).await?;
    let mut old = Vec::new();
    for number in 0..6 {
        old.push(setup.key(number).await?);
        let file = File::open(setup.fixture.fleet.agents[number].state.join("tls/tls.key"))?;
        file.set_modified(SystemTime::now() - Duration::from_secs(31 * 24 * 60 * 60))?;
    }
    for key in &old {
        setup.wait_for_revocation(key).await?;
    }
    // The hosts' new keys must work although STS has never verified them. A user's key that is in
    // use must also keep working past its 30 days, so backdate the users' key files.
    for file in fs::read_dir(setup.fixture.dir().join("deployinator/keys/demo"))? {
        let file = file?.path();
        if file.extension().is_some_and(|end| end == "key") {
            File::open(file)?.set_modified(SystemTime::UNIX_EPOCH)?;
        }
    }
    setup
        .wait_for_output(&setup.admin, 0, "status", |output| !output.contains("unreachable"))
        .await?;
    setup.push(&setup.admin, 0, "release-2").await?;

    let key = setup.key(5).await?;
    expect_exit(
        &setup.fixture,
        &setup.admin,
        5,
        &format!("whoami --agent-key {key}"),
        (0, "authenticated by aws"),
    )
    .await?;
    expect_exit(&setup.fixture, &[], 0, "whoami", (0, "authenticated by certificate")).await?;
    println!(
        "{}",
        expect_exit(&setup.fixture, &[], 5, "whoami", (5, &format!("--agent-key {key}"))).await?
    );
    expect_exit(&setup.fixture, &[], 5, &format!("cluster require-tls --agent-key {key}"), (0, ""))
        .await?;

    let key = setup.key(1).await?;
    setup.fixture.fleet.destroy_host(1)?;
    setup.cloud.control.act(&setup.fixture.fleet.agents[1].host, InstanceAction::Terminate).await?;
    setup.wait_for_revocation(&key).await
}

#[tokio::test(flavor = "multi_thread")]
async fn second_key_needs_removal_and_restore_drops_keys() -> Result<()> {
    let mut setup = AwsFixture::with_iam_auth(3).await?;
    let host = setup.fixture.fleet.agents[2].host.clone();
    let first = setup.key(2).await?;
    let guest = setup.cloud.control.make_key(&NewKey::user("guest")).await?;
    let guest = setup.user_environment(&[
        ("AWS_ACCESS_KEY_ID", &guest.id),
        ("AWS_SECRET_ACCESS_KEY", &guest.secret),
    ]);
    expect_exit(&setup.fixture, &guest, 0, "whoami", (0, "aws.guest, viewer")).await?;
    let backup = setup.fixture.dir().join("backup").display().to_string();
    expect_exit(&setup.fixture, &setup.admin, 0, &format!("cluster backup --to {backup}"), (0, ""))
        .await?;
    setup.fixture.fleet.destroy_host(2)?;
    setup.fixture.fleet.start(2)?;
    let second = setup.key(2).await?;
    setup
        .wait_for_output(&setup.admin, 0, "events", |output| {
            output.contains(&format!("a second key was refused, {second}"))
        })
        .await?;
    setup
        .wait_for_output(
            &setup.admin,
            0,
            &format!("hosts remove {host} --reason disk --yes"),
            |_| true,
        )
        .await?;
    setup.wait_for_revocation(&first).await?;
    let events = setup.wait_for_output(&setup.admin, 2, "events", |_| true).await?;
    assert_eq!(events.matches("a second key").count(), 1, "{events}");

    (0..3).try_for_each(|number| setup.fixture.fleet.destroy_host(number))?;
    setup.fixture.fleet.start_all()?;
    setup.wait_for_hosts(0, 3).await?;
    let all = setup
        .fixture
        .fleet
        .agents
        .iter()
        .map(|agent| agent.host.as_str())
        .collect::<Vec<_>>()
        .join(" ");
    let recover = format!("cluster recover --from {backup} --lost {all} --reason fire --yes");
    expect_exit(&setup.fixture, &setup.admin, 0, &recover, (0, "was rebuilt")).await?;
    for number in 0..3 {
        setup
            .wait_for_output(&setup.admin, number, "status --details", |output| {
                output.contains("cluster r")
            })
            .await?;
    }
    assert!(
        fs::read_to_string(&backup)?.contains("guest"),
        "the backup should contain the guest's key"
    );
    setup.wait_for_revocation("guest").await
}

#[tokio::test(flavor = "multi_thread")]
async fn fleet_switches_between_certificates_and_aws() -> Result<()> {
    let mut setup = AwsFixture::new(3).await?;
    setup.fixture.fleet.start_all()?;
    setup.fixture.fleet.wait_until_formed().await?;
    let both = "['aws', 'FOLDER']";
    let aws_admin = setup.admin.clone();
    let steps = [
        (both, Vec::new()),
        ("'aws'", aws_admin.clone()),
        (both, aws_admin),
        ("'FOLDER'", Vec::new()),
    ];
    for (step, (tls, user)) in steps.into_iter().enumerate() {
        for number in 0..3 {
            setup.start(number, tls).await?;
            setup
                .wait_for_output(&user, number, "status", |output| !output.contains("unreachable"))
                .await?;
            if number == 1 {
                setup.push(&user, number, &format!("release-{step}")).await?;
            }
        }
        if tls == "'aws'" {
            expect_exit(&setup.fixture, &[], 0, "status", (5, "no CA that is trusted here"))
                .await?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn viewer_signs_in_while_the_leader_cannot_use_sts() -> Result<()> {
    let mut setup = AwsFixture::with_iam_auth(3).await?;
    // This second fake AWS knows none of the access keys.
    let other = Cloud::start(&fast_group_options()).await?;
    let wait_for_leader = async |setup: &AwsFixture, at| {
        let parse_leader = |output: &str| {
            let status: serde_json::Value = serde_json::from_str(output).ok()?;
            status["leader"].as_str().filter(|_| status["stale"] != true).map(String::from)
        };
        let output = setup
            .wait_for_output(&setup.admin, at, "status --output json", |output| {
                parse_leader(output).is_some()
            })
            .await?;
        setup.fixture.number(&parse_leader(&output).context("missing leader")?)
    };
    for number in 0..3 {
        wait_for_leader(&setup, number).await?;
        setup.fixture.fleet.agents[number]
            .environment
            .push(("AWS_ENDPOINT_URL_STS".into(), other.account().api));
        setup.start(number, "'aws'").await?;
    }
    let follower = setup.fixture.other_than(&[wait_for_leader(&setup, 2).await?])?;
    let guest = setup.cloud.control.make_key(&NewKey::user("guest")).await?;
    let guest = setup.user_environment(&[
        ("AWS_ACCESS_KEY_ID", &guest.id),
        ("AWS_SECRET_ACCESS_KEY", &guest.secret),
    ]);
    expect_exit(&setup.fixture, &guest, follower, "whoami", (5, "does not accept the proof"))
        .await?;

    setup.fixture.fleet.agents[follower].environment.pop();
    setup.start(follower, "'aws'").await?;
    wait_for_leader(&setup, follower).await?;
    setup
        .wait_for_output(&guest, follower, "whoami", |output| output.contains("aws.guest, viewer"))
        .await
        .map(drop)
}
