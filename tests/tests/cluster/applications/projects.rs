//! Commands in a project's folder use its services, and refuse those of other applications.

mod failures;

use std::{fs, process::Stdio};

use anyhow::{Result, ensure};
use demo::programs::Released;
use tests::{AgentCommand, TestFleet, run_ok, wait_for_output};
use tokio::process::Command;

const TWO_SERVICES: &str =
    "[service.one]\ncommand = ['sleep', '1000']\n[service.two]\ncommand = ['sleep', '1000']";
const POLICY: &str = "soak = '100ms'\n";

/// One host with the services `one` and `two`, and with `web`, which is in no project.
async fn start(release: Option<Released>) -> Result<TestFleet> {
    let mut fixture = TestFleet::headless(1, "")?;
    AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config)
        .replace("[service.web]", "[service.one]\n[service.two]\n[service.web]")?;
    fixture.fleet.agents[0].program = release.map(Released::agent).transpose()?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let level = release.map_or(model::fleet::SUPPORTED_LEVEL, |release| release.level);
    wait_for_output(&fixture, "cluster show", &format!("level {level}")).await?;
    wait_for_output(&fixture, "status", "two").await?;
    fs::write(fixture.dir().join("quick.toml"), POLICY)?;
    Ok(fixture)
}

struct Project<'a> {
    fixture: &'a TestFleet,
    folder: &'static str,
}

impl<'a> Project<'a> {
    fn new(fixture: &'a TestFleet, folder: &'static str, keys: &str) -> Result<Self> {
        let root = fixture.dir().join(folder);
        fs::create_dir(&root)?;
        fs::write(
            root.join("deployinator.toml"),
            format!("# {folder}\nversion = 1\n{keys}\n{TWO_SERVICES}"),
        )?;
        Ok(Self { fixture, folder })
    }

    fn command(&self, arguments: &str) -> Command {
        let mut command = Command::from(self.fixture.fleet.cli());
        command.current_dir(self.fixture.dir().join(self.folder)).args(arguments.split(' '));
        command.env("XDG_CONFIG_HOME", self.fixture.dir()).env_remove("CI");
        command.stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    async fn assert_exit(&self, arguments: &str, code: i32, expected: &[&str]) -> Result<String> {
        let output =
            tokio::time::timeout(tests::WAIT_TIMEOUT, self.command(arguments).output()).await??;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(
            output.status.code() == Some(code) && expected.iter().all(|word| text.contains(word)),
            "`{arguments}` exited with {}; expected {code} and {expected:?}: {text}",
            output.status
        );
        Ok(text)
    }

    async fn deploy(&self) -> Result<String> {
        self.assert_exit("push . --policy ../quick.toml --wait", 0, &[]).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn other_application_is_refused_until_renamed() -> Result<()> {
    let fixture = start(None).await?;
    let shop = Project::new(&fixture, "shop", "name = 'shop'")?;
    let wiki = Project::new(&fixture, "wiki", "name = 'wiki'")?;
    shop.deploy().await?;
    let refusal =
        ["one belongs to the application shop", "--service wiki-one", "--rename-from shop"];
    for command in [
        "push .",
        "push . --no-upload",
        "push . --no-upload --dry-run",
        "push . --rename-from blog",
        "restart",
        "rollback",
        "stop one --reason test --yes",
        "secrets unset KEY",
        "run -- true",
        "logs",
        "hosts drain h1 --service one",
    ] {
        wiki.assert_exit(command, 5, &refusal).await?;
    }
    Project::new(&fixture, "broken", "name = 'wiki'\noops")?
        .assert_exit("restart one", 5, &refusal[..1])
        .await?;
    wiki.assert_exit("push ../shop one --dry-run", 0, &[]).await?;
    fs::create_dir(fixture.dir().join("blog"))?;
    Project { fixture: &fixture, folder: "blog" }
        .assert_exit("init --service one", 0, &["service one belongs to shop"])
        .await?;

    wiki.assert_exit("push . --rename-from shop --wait", 0, &[]).await?;
    shop.assert_exit("restart", 5, &["belongs to the application wiki"]).await?;
    wiki.assert_exit("rollback --wait", 0, &["is named shop again"]).await?;
    shop.assert_exit("restart", 0, &[]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn application_name_selects_its_services_unless_a_service_has_it() -> Result<()> {
    let fixture = start(None).await?;
    Project::new(&fixture, "v1", "name = 'shop'")?.deploy().await?;
    Project::new(&fixture, "v2", "name = 'shop'")?.deploy().await?;
    let outside = Project { fixture: &fixture, folder: "." };
    for command in ["status", "history", "events", "restart --wait", "rollback --wait"] {
        let command = format!("{command} shop --output json");
        let text = outside.assert_exit(&command, 0, &["\"one\"", "\"two\""]).await?;
        ensure!(!text.contains("\"web\""), "{command}: {text}");
    }
    outside.assert_exit("watch shop", 0, &[]).await?;
    outside.assert_exit("logs shop", 0, &[]).await?;
    outside.assert_exit("rollback 1a2b3c4", 5, &["rollback --to 1a2b3c4"]).await?;

    let renamed = Project::new(&fixture, "v3", "name = 'one'")?;
    renamed.assert_exit("rollback shop", 5, &["belongs to the application shop"]).await?;
    renamed.assert_exit("push . --rename-from shop --wait", 0, &[]).await?;
    for command in ["status one", "restart one --wait"] {
        outside.assert_exit(command, 0, &["leaves out two"]).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn advice_covers_the_whole_application() -> Result<()> {
    let fixture = start(None).await?;
    Project::new(&fixture, "v1", "name = 'shop'")?.deploy().await?;
    let shop = Project::new(&fixture, "v2", "name = 'shop'")?;
    shop.deploy().await?;
    shop.assert_exit("policy show shop", 5, &["shop is an application", "(one, two)"]).await?;
    shop.assert_exit("status shpo", 5, &["applications: shop"]).await?;
    shop.assert_exit("policy show", 0, &["leaves out web"]).await?;
    shop.assert_exit("rollback one --dry-run", 0, &["this leaves two on"]).await?;
    shop.assert_exit("rollback shop --to deadbee", 5, &["history shop"]).await?;

    let keys = "name = 'shop'\nmigrate = ['sh', '-c', 'echo no table; exit 1']";
    let broken = Project::new(&fixture, "v3", keys)?;
    shop.assert_exit("freeze --reason test", 0, &[]).await?;
    broken.assert_exit("push . --until held", 3, &[]).await?;
    let text = shop.assert_exit("rollback --wait", 0, &[]).await?;
    assert_eq!(text.matches("To cancel only").count(), 1, "{text}");
    shop.assert_exit("thaw", 0, &[]).await?;
    shop.assert_exit("rollback shop", 5, &["rollback shop --to RELEASE"]).await?;

    let expected = ["logs one two --migration", "shop still runs"];
    let text = broken.assert_exit("push . --wait", 1, &expected).await?;
    for once in ["full output", "failed: exit code 1"] {
        assert_eq!(text.matches(once).count(), 1, "{text}");
    }
    shop.assert_exit("logs one two --migration", 0, &["no table"]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn first_application_name_prompts_or_warns() -> Result<()> {
    let fixture = start(None).await?;
    Project::new(&fixture, "unnamed", "")?.deploy().await?;
    let shop = Project::new(&fixture, "shop", "name = 'shop'")?;
    let push = format!("push {}", fixture.dir().join("shop").display());
    assert_eq!(crate::applications::data::run_and_decline(&fixture, &push, false).await?, Some(5));
    shop.assert_exit("push .", 0, &["one has a release without an application name"])
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_use_the_projects_services() -> Result<()> {
    let fixture = start(None).await?;
    let shop = Project::new(&fixture, "shop", "name = 'shop'")?;
    shop.deploy().await?;
    shop.assert_exit("restart --wait", 0, &[]).await?;
    let history = shop.assert_exit("history", 0, &["restart (one)", "restart (two)"]).await?;
    assert_eq!(history.matches("restart").count(), 2, "{history}");
    shop.assert_exit("watch", 0, &["watching one", "watching two"]).await?;
    shop.assert_exit("logs", 0, &[]).await?;
    shop.assert_exit("run -- printenv DEPLOYINATOR_SERVICE", 0, &["one"]).await?;
    let started = shop.assert_exit("run two --detach -- echo hello", 0, &[]).await?;
    let run = started.lines().next().unwrap_or_default();
    shop.assert_exit("runs list", 0, &[run]).await?;
    shop.assert_exit(&format!("runs logs {run} --follow"), 0, &["hello"]).await?;
    shop.assert_exit("stop --reason test", 64, &["stop one, two:"]).await?;
    shop.assert_exit("stop --reason test --yes --wait", 0, &["one is draining", "two is draining"])
        .await?;
    shop.assert_exit("start --wait", 0, &["one is starting", "two is starting"]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn command_for_one_service_suggests_others_of_the_push() -> Result<()> {
    let fixture = start(None).await?;
    Project::new(&fixture, "first", "")?.deploy().await?;
    let project = Project::new(&fixture, "second", "")?;
    let gate = "[[gate]]\nname = 'review'\nat = 'start'\napprovals = 1\nself_approval = true";
    fs::write(fixture.dir().join("gated.toml"), format!("{POLICY}{gate}"))?;
    project.assert_exit("policy set ../gated.toml", 0, &["of one", "of two"]).await?;
    run_ok(&fixture, &[0], "freeze --reason test").await?;
    project.assert_exit("push .", 0, &[]).await?;
    project.assert_exit("abort", 0, &["all services of the push"]).await?;
    project.assert_exit("push .", 0, &[]).await?;

    let paused = project.assert_exit("pause one", 0, &["deployinator pause --service two"]).await?;
    let rollout = paused.split(' ').nth(1).unwrap_or_default();
    project.assert_exit("pause", 0, &["of one", "of two"]).await?;
    project.assert_exit("resume", 0, &[]).await?;
    project
        .assert_exit(
            &format!("approve {rollout} one"),
            0,
            &[&format!("approve {rollout} --service two")],
        )
        .await?;
    project.assert_exit(&format!("approve {rollout}"), 0, &["of two"]).await?;
    project
        .assert_exit(
            "gate open freeze one --reason test --yes",
            0,
            &["gate open freeze --service two"],
        )
        .await?;
    project.assert_exit("gate open freeze --reason test --yes", 0, &["of two"]).await?;
    project.assert_exit(&format!("watch {rollout}"), 0, &[]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an older release"]
async fn older_fleet_reports_the_unsupported_key() -> Result<()> {
    let fixture = start(Some(Released::FOURTH)).await?;
    let shop = Project::new(&fixture, "shop", "name = 'shop'")?;
    for command in ["push .", "push . --no-upload", "push . --dry-run"] {
        shop.assert_exit(
            command,
            5,
            &["the key \"name\"", "upgrade all agents, or delete the key"],
        )
        .await?;
    }
    Ok(())
}
