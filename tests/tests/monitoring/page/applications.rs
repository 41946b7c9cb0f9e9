//! Compares what the page and `status` say about an application with what its programs have done.

use std::{fs, path::PathBuf};

use anyhow::{Context as _, Result};
use demo::page::Page;
use rustix::process::{Pid, test_kill_process};
use serde_json::json;
use tests::{AgentCommand, TestFleet, run_cli, run_ok, wait_for_output};

use super::{open, run_pasted};
use crate::browser::Browser;

const HOSTS: [&str; 2] = ["h1", "h2"];
const SHOP: [&str; 2] = ["store", "worker"];

/// Records its start in the journal, and fails if its role is the broken one.
const PROGRAM: &str = r#"
echo "$1 $commit $DEPLOYINATOR_HOST $DEPLOYINATOR_RELEASE $$" >> "$journal"
[ "$1" != "$broken" ] || exit 1
[ "$1" = migrate ] || exec sleep 1000
"#;

/// A line of the journal.
struct Start {
    commit: String,
    host: String,
    release: String,
    is_running: bool,
}

struct Site {
    browser: Browser,
    page: Page,
    fixture: TestFleet,
}

impl Site {
    async fn start() -> Result<Self> {
        let mut fixture = TestFleet::headless(HOSTS.len(), "")?;
        for agent in &fixture.fleet.agents {
            let daemon = AgentCommand::new(fixture.agent_program(), &agent.config);
            daemon.replace("[store]", "[store]\nkeep_releases = 2")?;

            // Leave the services' settings to the releases.
            let config = fs::read_to_string(&agent.config)?;
            let (common, _) = config.split_once("[service.web]").context("missing service")?;
            let services = ["web", "store", "worker"]
                .map(|name| format!("[service.{name}]\nsources = ['upload']\n"));
            fs::write(&agent.config, format!("{common}{}", services.concat()))?;
        }
        fixture.fleet.start_all()?;
        fixture.fleet.wait_until_formed().await?;
        let level = format!("level {}", model::fleet::SUPPORTED_LEVEL);
        wait_for_output(&fixture, "cluster show", &level).await?;

        let sites = json!({
            "store": { "domains": ["shop.example.com"] },
            "web": { "domains": ["blog.example.com"] },
        });
        for agent in &fixture.fleet.agents {
            fs::write(agent.state.join("sites.json"), sites.to_string())?;
        }
        fs::write(fixture.dir().join("policy.toml"), "soak = '2s'")?;
        let (page, browser) = open(&fixture, "").await?;
        Ok(Self { browser, page, fixture })
    }

    fn journal(&self) -> PathBuf {
        self.fixture.dir().join("journal")
    }

    /// Pushes a commit in which the role `broken`, if any, fails.
    async fn push(&self, name: &str, services: &[&str], commit: &str, broken: &str) -> Result<()> {
        let root = self.fixture.dir().join(commit);
        fs::create_dir(&root)?;
        let journal = self.journal();
        fs::write(
            root.join("run"),
            format!("journal={journal:?} commit={commit} broken={broken}{PROGRAM}"),
        )?;
        let mut manifest =
            format!("version = 1\nname = '{name}'\nmigrate = ['sh', 'run', 'migrate']\n");
        for service in services {
            manifest += &format!("[service.{service}]\ncommand = ['sh', 'run', '{service}']\n");
        }
        fs::write(root.join("deployinator.toml"), manifest)?;

        let policy = self.fixture.dir().join("policy.toml");
        let push = format!(
            "push {} --git-rev {commit} --policy {} --wait",
            root.display(),
            policy.display()
        );
        let (code, output) = run_cli(&self.fixture, &[0], &push).await?;
        assert_eq!(code, i32::from(!broken.is_empty()), "{output}");
        Ok(())
    }

    fn starts(&self, role: &str) -> Result<Vec<Start>> {
        let mut starts = Vec::new();
        for line in fs::read_to_string(self.journal())?.lines() {
            let words: Vec<_> = line.split(' ').collect();
            if words[0] == role {
                let pid = Pid::from_raw(words[4].parse()?).context("invalid process id")?;
                starts.push(Start {
                    commit: words[1].into(),
                    host: words[2].into(),
                    release: api::format::short(words[3]),
                    is_running: test_kill_process(pid).is_ok(),
                });
            }
        }
        Ok(starts)
    }

    async fn visit(&self, service: &str) -> Result<()> {
        self.browser.visit(&format!("{}services/{service}", self.page.url)).await
    }

    /// Checks that each host runs `commit`, and that the page and `status` say so.
    async fn assert_hosts(&self, service: &str, commit: &str) -> Result<()> {
        self.visit(service).await?;
        self.browser.wait_for_text("#hero", commit).await?;
        self.browser.wait_until("!/revision|slot|granted/i.test(document.body.innerText)").await?;
        let status = run_ok(&self.fixture, &[0], "status").await?;
        assert!(has_line(&status, &[service, commit]), "{status}");

        let details = run_ok(&self.fixture, &[0], &format!("status {service} --details")).await?;
        let starts = self.starts(service)?;
        for host in HOSTS {
            let running: Vec<_> =
                starts.iter().filter(|it| it.host == host && it.is_running).collect();
            assert_eq!(running.iter().map(|it| &it.commit).collect::<Vec<_>>(), [commit]);
            let release = &running[0].release;
            assert!(has_line(&details, &[host, release]), "{details}");
            // The page names a push by its commit, and has the release's id in a tooltip.
            let tooltip = format!("$('#host-{host} .release').title");
            self.browser.wait_until(&format!("{tooltip}.startsWith('{release}')")).await?;
            self.browser.wait_for_text(&format!("#host-{host}"), commit).await?;
            self.browser.wait_for_text(&format!("#host-{host}"), "In service").await?;
        }
        Ok(())
    }

    /// Derives the steps of the last push from the journal, and checks that the page shows them.
    async fn assert_steps(&self, service: &str, commit: &str, broken: &str) -> Result<()> {
        assert_eq!(self.starts("migrate")?.iter().filter(|it| it.commit == commit).count(), 1);
        let mut starts = self.starts(service)?;
        starts.retain(|it| it.commit == commit);
        let expected = match &starts[..] {
            [] if broken == "migrate" => {
                ["Done", "Failed in migration", "Not reached", "Not reached"]
            }
            [] => ["Done", "Done", "Not changed", "Not reached"],
            [_] => ["Done", "Done", "Failed, 0 of 1 host", "Not reached"],
            [_, last] if last.is_running => {
                ["Done", "Done", "Done, 1 of 1 host", "Done, 1 of 1 host"]
            }
            _ => ["Done", "Done", "Done, 1 of 1 host", "Undone, 1 of 1 host"],
        };

        self.visit(service).await?;
        self.browser.wait_for_text("#rollout", commit).await?;
        let steps = "$$('.step span').slice(0, 4).map(it => it.innerText).join('; ')";
        self.browser.wait_until(&format!("{steps} == '{}'", expected.join("; "))).await
    }
}

fn has_line(text: &str, words: &[&str]) -> bool {
    text.lines().any(|line| words.iter().all(|word| line.contains(word)))
}

#[tokio::test(flavor = "multi_thread")]
async fn page_and_status_match_what_hosts_did() -> Result<()> {
    let site = Site::start().await?;
    for (commit, broken) in [("9c41e07", ""), ("27d80fa", "web")] {
        site.push("blog", &["web"], commit, broken).await?;
        site.assert_steps("web", commit, broken).await?;
        site.assert_hosts("web", "9c41e07").await?;
    }

    for (commit, broken, summary) in [
        ("4f2a9d1", "", "completed"),
        ("b7305ce", "migrate", "failed in migration"),
        ("61ac8b2", "worker", "rolled back, because worker failed"),
        ("e05d374", "store", "not changed, because store failed"),
    ] {
        site.push("shop", &SHOP, commit, broken).await?;
        for service in SHOP {
            site.assert_steps(service, commit, broken).await?;
            site.assert_hosts(service, "4f2a9d1").await?;
        }
        site.browser.visit(&site.page.url).await?;
        site.browser.wait_for_text("#application-store", summary).await?;
    }
    site.visit("worker").await?;
    site.browser.wait_for_text("#activity", "not changed, because store failed").await?;
    site.browser.assert_renders("not-changed").await
}

#[tokio::test(flavor = "multi_thread")]
async fn offered_rollbacks_cover_the_application_and_succeed() -> Result<()> {
    let site = Site::start().await?;
    for commit in ["b7305ce", "61ac8b2", "e05d374", "4f2a9d1"] {
        site.push("shop", &SHOP, commit, "").await?;
    }
    // Another application's push deletes all releases that are not in use.
    site.push("blog", &["web"], "9c41e07", "").await?;
    for text in ["shop.example.com", "commit 4f2a9d1", "blog.example.com", "commit 9c41e07"] {
        site.browser.wait_for_text("#services header", text).await?;
    }
    site.browser.assert_renders("applications").await?;

    site.visit("store").await?;
    let offer = "$$('#commands code').map(it => it.textContent).find(it => it.includes('--from'))";
    for commit in ["e05d374", "61ac8b2"] {
        // The page shows the hosts' new release before the rollout has ended.
        site.browser.wait_until(&format!("!!{offer}")).await?;
        let command = site.browser.eval(offer).await?;
        let command = command.as_str().context("no rollback is offered")?;
        run_pasted(&site.fixture, &format!("{command} --wait --timeout 90s")).await?;
        for service in SHOP {
            site.assert_hosts(service, commit).await?;
        }
    }
    site.browser.wait_until(&format!("!{offer}")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn rollback_of_services_with_different_targets_asks_for_one() -> Result<()> {
    let site = Site::start().await?;
    site.push("shop", &SHOP, "b7305ce", "").await?;
    site.push("shop", &SHOP, "61ac8b2", "").await?;
    run_ok(&site.fixture, &[0], "rollback store --wait").await?;
    site.push("shop", &SHOP, "e05d374", "").await?;

    site.visit("store").await?;
    site.browser.wait_for_text("#commands", "--to RELEASE").await
}
