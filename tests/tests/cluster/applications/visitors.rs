//! The probe of a site arrives as a visitor does.

use std::{fs, net::IpAddr, path::PathBuf, time::Duration};

use anyhow::Result;
use serde_json::{Value, json};
use tests::{
    AgentCommand, TestFleet, expect_exit, poll_until, query_release_at, run_ok, wait_for_output,
};
use tokio::{task::JoinSet, time::sleep};

const CHECK_PORT: u16 = 8290;
const LENIENT: &str = "kind = 'http', path = '/', lenient = true";

/// One host without a probe of its own. `settings` is added to `[service.web]`.
async fn start(settings: &str, site: &Value) -> Result<TestFleet> {
    let mut fixture = TestFleet::headless(1, "")?;
    let daemon = AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config);
    daemon.replace("probe = { kind = \"http\", path = \"/healthz\" }", settings)?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let level = format!("level {}", model::fleet::SUPPORTED_LEVEL);
    wait_for_output(&fixture, "cluster show", &level).await?;
    fixture.set_policy("[deadlines]\nhealthy = '8s'").await?;
    set_site(&fixture, site)?;
    Ok(fixture)
}

fn set_site(fixture: &TestFleet, site: &Value) -> Result<()> {
    let state = &fixture.fleet.agents[0].state;
    fs::write(state.join("sites.new"), json!({ "web": site }).to_string())?;
    Ok(fs::rename(state.join("sites.new"), state.join("sites.json"))?)
}

fn answers_file(fixture: &TestFleet) -> PathBuf {
    fixture.dir().join("answers")
}

/// The statuses that the site has answered so far.
fn answers(fixture: &TestFleet) -> Vec<String> {
    let text = fs::read_to_string(answers_file(fixture)).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

/// Waits for `count` further probes, and returns their statuses.
async fn next_answers(fixture: &TestFleet, count: usize) -> Result<Vec<String>> {
    let seen = answers(fixture).len();
    let next = async || answers(fixture).get(seen..seen + count).map(<[String]>::to_vec);
    poll_until("the site is probed again", next).await
}

/// Writes a release of `site.py`, and returns the command that pushes it.
fn push(fixture: &TestFleet, name: &str, probe: &str, variables: &str) -> Result<String> {
    let root = fixture.dir().join(name);
    fs::create_dir(&root)?;
    fs::write(root.join("app.py"), include_str!("site.py"))?;
    let manifest = format!(
        "version = 1\n[service.web]\ncommand = ['python3', 'app.py']\nprobe = {{ {probe} }}\n\
         [environment]\nANSWERS = '{}'\n{variables}",
        answers_file(fixture).display()
    );
    fs::write(root.join("deployinator.toml"), manifest)?;
    Ok(format!("push {} --wait", root.display()))
}

async fn passes_check(ip: IpAddr) -> bool {
    query_release_at(ip, CHECK_PORT).await.is_ok_and(|body| body == "ok\n")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn lenient_probe_uses_the_domain_only_for_a_new_release() -> Result<()> {
    let fixture = start("", &json!({ "domains": ["shop.test"] })).await?;
    let output = run_ok(&fixture, &[0], &push(&fixture, "good", LENIENT, "")?).await?;
    assert!(!output.contains("unnoticed."), "{output}");
    assert_eq!(next_answers(&fixture, 3).await?[2], "400");

    let broken = push(&fixture, "broken", LENIENT, "STATUS = '500'")?;
    expect_exit(&fixture, &[], 0, &broken, (1, "GET / answered 500")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn lenient_probe_finds_errors_behind_a_redirect() -> Result<()> {
    let fixture = start("", &json!({ "domains": ["shop.test"] })).await?;
    let variables = "PAGE = '/en/'\nREDIRECT = 'https://shop.test/en/'";
    let output = run_ok(&fixture, &[0], &push(&fixture, "good", LENIENT, variables)?).await?;
    assert!(!output.contains("unnoticed."), "{output}");

    let broken = push(&fixture, "broken", LENIENT, &format!("{variables}\nSTATUS = '500'"))?;
    expect_exit(&fixture, &[], 0, &broken, (1, "GET /en/ answered 500")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn release_that_breaks_a_working_page_is_rolled_back() -> Result<()> {
    let fixture = start("", &json!({ "domains": ["shop.test"] })).await?;
    let probe = format!("{LENIENT}, visitor = true");
    let typo = "ALLOWED_HOST = 'shop.tset'";
    let output = run_ok(&fixture, &[0], &push(&fixture, "first", &probe, typo)?).await?;
    assert!(output.contains("allowed hosts"), "{output}");
    run_ok(&fixture, &[0], &push(&fixture, "good", &probe, "")?).await?;

    for (status, variables) in [
        ("400", "ALLOWED_HOST = 'other.test'"),
        ("404", "PAGE = '/moved'"),
        ("302", "PAGE = '/moved'\nREDIRECT = 'https://shop.test/'"),
    ] {
        let broken = push(&fixture, status, &probe, variables)?;
        let cause = format!("answered {status}, but worked before");
        expect_exit(&fixture, &[], 0, &broken, (1, &cause)).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn turned_away_probe_gets_a_line_that_sees_errors() -> Result<()> {
    let fixture = start("", &json!({ "domains": ["shop.test"] })).await?;
    let output =
        run_ok(&fixture, &[0], &push(&fixture, "api", LENIENT, "PAGE = '/orders'")?).await?;
    assert!(output.contains("GET / answers 404, so a release with errors"), "{output}");

    let line = output.split("`probe = {").nth(1).and_then(|rest| rest.split("}`").next());
    let probe = line.unwrap_or_default().replace("/PAGE", "/orders");
    let output =
        run_ok(&fixture, &[0], &push(&fixture, "good", &probe, "PAGE = '/orders'")?).await?;
    assert!(!output.contains("answers 404"), "{output}");
    let broken = push(&fixture, "broken", &probe, "PAGE = '/orders'\nSTATUS = '500'")?;
    expect_exit(&fixture, &[], 0, &broken, (1, "GET /orders answered 500")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn visitor_probe_is_never_refused_and_outlasts_a_new_domain() -> Result<()> {
    let balancer = format!(
        "balancer = {{ kind = 'check', port = {CHECK_PORT}, interval = '200ms', fall = 1, rise = 1 }}"
    );
    let site = json!({ "domains": ["www.shop.test", "shop.test"], "redirects": ["www.shop.test"] });
    let mut fixture = start(&balancer, &site).await?;
    let push = push(&fixture, "good", "kind = 'http', path = '/', visitor = true", "")?;
    let ip = fixture.fleet.agents[0].address.ip();
    let _balancer = JoinSet::from_iter([async move {
        loop {
            passes_check(ip).await;
            sleep(Duration::from_millis(200)).await;
        }
    }]);
    run_ok(&fixture, &[0], &push).await?;

    // The application does not accept the new domain.
    set_site(&fixture, &json!({ "domains": ["new.test", "shop.test"] }))?;
    next_answers(&fixture, 3).await?;
    assert!(passes_check(ip).await);
    assert!(answers(&fixture).iter().all(|status| status == "200"), "{:?}", answers(&fixture));

    // A restarted agent tries the new domain once.
    fixture.fleet.kill(0)?;
    fixture.fleet.start_all()?;
    poll_until("the agent probes", async || {
        answers(&fixture).contains(&"400".into()).then_some(())
    })
    .await?;
    assert!(passes_check(ip).await);
    assert_eq!(next_answers(&fixture, 3).await?, ["200"; 3]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn lenient_visitor_probe_settles_on_a_domain_that_is_not_refused() -> Result<()> {
    let mut fixture = start("", &json!({ "domains": ["new.test", "shop.test"] })).await?;
    let probe = format!("{LENIENT}, visitor = true");
    run_ok(&fixture, &[0], &push(&fixture, "api", &probe, "PAGE = '/orders'")?).await?;
    fixture.fleet.kill(0)?;
    fixture.fleet.start(0)?;
    assert_eq!(next_answers(&fixture, 5).await?[3..], ["404"; 2]);
    Ok(())
}
