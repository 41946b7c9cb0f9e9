//! Hosts and people that are authenticated by AWS: the life of their keys.

use std::{
    fs::{self, File},
    time::{Duration, SystemTime},
};

use anyhow::{Context, Result};
use demo::{
    cloud::{Cloud, quick},
    releases::Recipe,
};
use fakeaws::{Act, Fault, FaultKind, NewKey};
use oidc::fake::Issuer;
use tests::{Stage, ends_with, typed_with, within};

const ACCOUNT: &str = "123456789012";

type Who = Vec<(String, String)>;

/// A fleet whose admin has a certificate and is a user of AWS.
pub(crate) struct World {
    pub(crate) cloud: Cloud,
    pub(crate) stage: Stage,
    issuer: Issuer,
    admin: Who,
}

impl World {
    /// Its hosts have certificates, and are not started.
    async fn new(hosts: usize) -> Result<Self> {
        let cloud = Cloud::start(&quick()).await?;
        let issuer = Issuer::start().await?;
        let stage = Stage::in_cloud(hosts, &cloud, "").await?;
        let people = format!(
            "role = 'admin'\naws = 'arn:aws:iam::{ACCOUNT}:user/engineer'\n\
             [people.ci]\nrole = 'deployer'\noidc = {{ issuer = '{}', claims.repository_id = '7' }}",
            issuer.url()
        );
        for agent in &stage.fleet.agents {
            fs::write(
                &agent.config,
                fs::read_to_string(&agent.config)?.replace("role = \"admin\"", &people),
            )?;
        }
        let key = cloud.control.make_key(&NewKey::user("engineer")).await?;
        let mut world = Self { cloud, stage, issuer, admin: Vec::new() };
        world.admin = world.user(&[("AWS_ACCESS_KEY_ID", &key.id), ("AWS_SECRET_ACCESS_KEY", &key.secret)]);
        Ok(world)
    }

    /// Its hosts have nothing but their roles, and serve.
    pub(crate) async fn by_aws(hosts: usize) -> Result<Self> {
        let mut world = Self::new(hosts).await?;
        for number in 0..hosts {
            world.start(number, "'aws'\nca = 'FOLDER/ca.crt'").await?;
        }
        world.hears(0, hosts).await?;
        world.push(&world.admin, 0, "release-1").await?;
        Ok(world)
    }

    pub(crate) fn user(&self, more: &[(&str, &str)]) -> Who {
        let api = self.cloud.account().api;
        let all = [
            ("DEPLOYINATOR_TLS", "aws:demo"),
            ("AWS_ENDPOINT_URL", &api),
            ("AWS_REGION", self.cloud.group.arn.split(':').nth(3).unwrap_or_default()),
            ("AWS_EC2_METADATA_DISABLED", "true"),
            ("AWS_CONFIG_FILE", "/dev/null"),
            ("AWS_SHARED_CREDENTIALS_FILE", "/dev/null"),
        ];
        all.iter().chain(more).map(|&(name, value)| (name.into(), value.into())).collect()
    }

    /// Starts an agent anew, with this as `transport.tls`.
    async fn start(&mut self, number: usize, tls: &str) -> Result<()> {
        if self.stage.fleet.agents[number].runs() {
            self.stage.fleet.stop(number).await?;
        }
        let agent = &self.stage.fleet.agents[number];
        let tls = tls.replace("FOLDER", &agent.config.with_extension("tls").display().to_string());
        let text = fs::read_to_string(&agent.config)?;
        let (before, rest) = text.split_once("[transport]").context("the section")?;
        let after = &rest[rest.find("[people").context("the next one")?..];
        fs::write(&agent.config, format!("{before}[transport]\ntls = {tls}\n{after}"))?;
        self.stage.fleet.start(number)
    }

    async fn until(
        &self,
        who: &Who,
        at: usize,
        arguments: &str,
        is: impl Fn(&str) -> bool,
    ) -> Result<String> {
        let mut last = None;
        let said = within(arguments, async || {
            last = typed_with(&self.stage, who, &[at], arguments).await.ok();
            last.clone().filter(|(code, said)| *code == 0 && is(said)).map(|(_, said)| said)
        });
        said.await.with_context(|| {
            format!("{last:?}\n{}", self.stage.fleet.log_tail(&self.stage.fleet.agents[at].host))
        })
    }

    /// Waits until so many hosts are in a fleet that has a keyring.
    async fn hears(&self, at: usize, hosts: usize) -> Result<()> {
        let has_all = |said: &str| {
            let shown: serde_json::Value = serde_json::from_str(said).unwrap_or_default();
            shown["hosts"].as_array().is_some_and(|all| all.len() == hosts)
        };
        self.until(&self.admin, at, "events", |said| said.contains("fleet level")).await?;
        self.until(&self.admin, at, "cluster show --output json", has_all).await.map(drop)
    }

    async fn push(&self, who: &Who, at: usize, name: &str) -> Result<()> {
        let source = self.stage.release(&Recipe::good(name))?;
        let policy = self.stage.dir().join("policy.toml");
        fs::write(&policy, "max_unavailable = 6\nsoak = '0s'\nwave_soak = '0s'\n")?;
        let push = format!("push {source} --service web --policy {} --wait", policy.display());
        ends_with(&self.stage, who, at, &push, (0, "completed")).await.map(drop)
    }

    /// The key that an agent shows.
    async fn key(&self, number: usize) -> Result<String> {
        let address = self.stage.fleet.agents[number].address;
        within("it listens", async || tls::key_at(address).await.ok()?.map(String::from)).await
    }

    /// Waits until no agent that runs has this key in its book.
    async fn ends(&self, key: &str) -> Result<()> {
        let books = || {
            self.stage
                .fleet
                .agents
                .iter()
                .filter(|agent| agent.runs())
                .map(|agent| fs::read_to_string(agent.state.join("tls/keys.json")))
        };
        within("the key has ended", async || books().flatten().all(|book| !book.contains(key)).then_some(()))
            .await
    }

    async fn sts_calls(&self) -> Result<u64> {
        Ok(self
            .cloud
            .control
            .calls()
            .await?
            .iter()
            .filter(|count| count.action.starts_with("sts:"))
            .map(|count| count.calls)
            .sum())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_sts_keys_are_renewed_and_known_everywhere_and_a_certificate_gets_in() -> Result<()> {
    // One more than can vote.
    let mut world = World::by_aws(6).await?;
    let hosts = format!("aws:demo/arn:aws:iam::{ACCOUNT}:role/host");
    let mut job = world.user(&[("DEPLOYINATOR_TLS", &hosts), ("DEPLOYINATOR_OIDC", "github")]);
    job.extend(world.issuer.github_environment(&[("repository_id", "7")]));
    ends_with(&world.stage, &job, 1, "whoami", (0, "ci, deployer")).await?;
    ends_with(&world.stage, &job, 1, &format!("whoami --tls {hosts}2"), (5, "--tls names another role"))
        .await?;
    let thief = world.cloud.control.make_key(&NewKey::session("host", "engineer")).await?;
    let token = thief.token.unwrap_or_default();
    let thief = world.user(&[
        ("AWS_ACCESS_KEY_ID", &thief.id),
        ("AWS_SECRET_ACCESS_KEY", &thief.secret),
        ("AWS_SESSION_TOKEN", &token),
    ]);
    ends_with(&world.stage, &thief, 1, "whoami", (5, "its session is named")).await?;
    let calls = world.sts_calls().await?;
    ends_with(&world.stage, &world.admin, 0, "status", (0, "rollout slots")).await?;
    assert_eq!(world.sts_calls().await?, calls, "a known key costs no call");

    world.cloud.control.add_fault(&Fault::of("sts:*", FaultKind::Unavailable)).await?;
    let mut old = Vec::new();
    for number in 0..6 {
        old.push(world.key(number).await?);
        let file = File::open(world.stage.fleet.agents[number].state.join("tls/tls.key"))?;
        file.set_modified(SystemTime::now() - Duration::from_secs(31 * 24 * 60 * 60))?;
    }
    for key in &old {
        world.ends(key).await?;
    }
    // The new keys were never shown to STS, and a person's key that is in use outlasts its 30 days.
    for file in fs::read_dir(world.stage.dir().join("deployinator/keys/demo"))? {
        let file = file?.path();
        if file.extension().is_some_and(|end| end == "key") {
            File::open(file)?.set_modified(SystemTime::UNIX_EPOCH)?;
        }
    }
    world.until(&world.admin, 0, "status", |said| !said.contains("unreachable")).await?;
    world.push(&world.admin, 0, "release-2").await?;

    let key = world.key(5).await?;
    ends_with(
        &world.stage,
        &world.admin,
        5,
        &format!("whoami --agent-key {key}"),
        (0, "authenticated by aws"),
    )
    .await?;
    ends_with(&world.stage, &[], 0, "whoami", (0, "authenticated by certificate")).await?;
    println!("{}", ends_with(&world.stage, &[], 5, "whoami", (5, &format!("--agent-key {key}"))).await?);
    ends_with(&world.stage, &[], 5, &format!("cluster require-tls --agent-key {key}"), (0, "")).await?;

    let key = world.key(1).await?;
    world.stage.fleet.lose(1)?;
    world.cloud.control.act(&world.stage.fleet.agents[1].host, Act::Terminate).await?;
    world.ends(&key).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_key_waits_for_a_removal_and_a_backup_brings_no_key_back() -> Result<()> {
    let mut world = World::by_aws(3).await?;
    let host = world.stage.fleet.agents[2].host.clone();
    let first = world.key(2).await?;
    let guest = world.cloud.control.make_key(&NewKey::user("guest")).await?;
    let guest = world.user(&[("AWS_ACCESS_KEY_ID", &guest.id), ("AWS_SECRET_ACCESS_KEY", &guest.secret)]);
    ends_with(&world.stage, &guest, 0, "whoami", (0, "aws.guest, viewer")).await?;
    let backup = world.stage.dir().join("backup").display().to_string();
    ends_with(&world.stage, &world.admin, 0, &format!("cluster backup --to {backup}"), (0, "")).await?;
    world.stage.fleet.lose(2)?;
    world.stage.fleet.start(2)?;
    let second = world.key(2).await?;
    world
        .until(&world.admin, 0, "events", |said| {
            said.contains(&format!("a second key was refused, {second}"))
        })
        .await?;
    world.until(&world.admin, 0, &format!("hosts remove {host} --reason disk --yes"), |_| true).await?;
    world.ends(&first).await?;
    let events = world.until(&world.admin, 2, "events", |_| true).await?;
    assert_eq!(events.matches("a second key").count(), 1, "{events}");

    (0..3).try_for_each(|number| world.stage.fleet.lose(number))?;
    world.stage.fleet.start_all()?;
    world.hears(0, 3).await?;
    let all = world.stage.fleet.agents.iter().map(|agent| agent.host.as_str()).collect::<Vec<_>>().join(" ");
    let recover = format!("cluster recover --from {backup} --lost {all} --reason fire --yes");
    ends_with(&world.stage, &world.admin, 0, &recover, (0, "was rebuilt")).await?;
    for number in 0..3 {
        world.until(&world.admin, number, "status", |said| said.contains("cluster r")).await?;
    }
    assert!(fs::read_to_string(&backup)?.contains("guest"), "the backup has its key");
    world.ends("guest").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fleet_goes_from_certificates_to_aws_and_back_host_by_host() -> Result<()> {
    let mut world = World::new(3).await?;
    world.stage.fleet.start_all()?;
    world.stage.fleet.formed().await?;
    let both = "['aws', 'FOLDER']";
    let by_aws = world.admin.clone();
    let steps = [(both, Vec::new()), ("'aws'", by_aws.clone()), (both, by_aws), ("'FOLDER'", Vec::new())];
    for (step, (tls, who)) in steps.into_iter().enumerate() {
        for number in 0..3 {
            world.start(number, tls).await?;
            world.until(&who, number, "status", |said| !said.contains("unreachable")).await?;
            if number == 1 {
                world.push(&who, number, &format!("release-{step}")).await?;
            }
        }
        if tls == "'aws'" {
            ends_with(&world.stage, &[], 0, "status", (5, "no CA that is trusted here")).await?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn people_can_look_while_only_the_leader_cannot_ask_sts() -> Result<()> {
    let mut world = World::by_aws(3).await?;
    // It has never heard of anybody's keys.
    let other = Cloud::start(&quick()).await?;
    let leader = async |world: &World, at| {
        let leads = |said: &str| {
            let status: serde_json::Value = serde_json::from_str(said).ok()?;
            status["leader"].as_str().filter(|_| status["stale"] != true).map(String::from)
        };
        let said =
            world.until(&world.admin, at, "status --output json", |said| leads(said).is_some()).await?;
        world.stage.number(&leads(&said).context("a leader")?)
    };
    for number in 0..3 {
        leader(&world, number).await?;
        world.stage.fleet.agents[number]
            .environment
            .push(("AWS_ENDPOINT_URL_STS".into(), other.account().api));
        world.start(number, "'aws'").await?;
    }
    let door = world.stage.other_than(&[leader(&world, 2).await?])?;
    let guest = world.cloud.control.make_key(&NewKey::user("guest")).await?;
    let guest = world.user(&[("AWS_ACCESS_KEY_ID", &guest.id), ("AWS_SECRET_ACCESS_KEY", &guest.secret)]);
    ends_with(&world.stage, &guest, door, "whoami", (5, "does not accept the proof")).await?;

    world.stage.fleet.agents[door].environment.pop();
    world.start(door, "'aws'").await?;
    leader(&world, door).await?;
    world.until(&guest, door, "whoami", |said| said.contains("aws.guest, viewer")).await.map(drop)
}
