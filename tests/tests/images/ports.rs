//! Ports of an image other than `PORT`, and the advice after a failure.

use std::net::TcpListener;

use anyhow::Result;
use serde_json::{Value, json};
use tests::{AgentCommand, FileServer, TestFleet, WebServer, expect_exit, run_ok, wait_for_output};

use crate::fixture::{WEB, deploy, image, save, start};

/// A listener on a free port of the first host.
fn listener(fixture: &TestFleet) -> Result<(TcpListener, u16)> {
    let listener = TcpListener::bind((fixture.fleet.agents[0].address.ip(), 0))?;
    let port = listener.local_addr()?.port();
    Ok((listener, port))
}

fn exposing(port: u16) -> Value {
    json!({ "ExposedPorts": { "80/tcp": {}, format!("{port}/tcp"): {} } })
}

/// The configuration of an image with a back-end process that listens on `port`. As with php-fpm,
/// the service's environment variables are not visible in that process.
fn with_back_end(port: u16) -> Value {
    let mut config = exposing(port);
    let script = format!("env -i /bin/httpd -p $DEMO_BIND:{port}; exec demo-service");
    config["Cmd"] = json!(["sh", "-c", script]);
    config
}

/// Starts a fleet in which the hosts with index `first` or higher also declare the service `blog`.
async fn with_blog(hosts: usize, first: usize, keys: &str) -> Result<TestFleet> {
    let fixture = TestFleet::new(hosts).await?;
    for agent in &fixture.fleet.agents[first..] {
        AgentCommand::new(fixture.agent_program(), &agent.config)
            .replace("[service.web]", "[service.blog]\n[service.web]")?;
    }
    let fixture = start(fixture, keys).await?;
    wait_for_output(&fixture, "status", "blog").await?;
    Ok(fixture)
}

/// The command for a dry run of `blog`, with an image that exposes `port`.
fn preview_blog(fixture: &TestFleet, application: &str, keys: &str, port: u16) -> Result<String> {
    let manifest =
        format!("version = 1\nname = '{application}'\n[service.blog]\nport = 8300\n{keys}");
    Ok(format!("push {} --dry-run", save(fixture, &image("blog", &manifest, &exposing(port)))?))
}

#[tokio::test(flavor = "multi_thread")]
async fn inner_port_conflict_reports_the_owner() -> Result<()> {
    let fixture = with_blog(1, 0, "beside = 8210").await?;
    let port = listener(&fixture)?.1;
    let shop = format!("name = 'shop'\n{WEB}container = {{}}");
    let output = deploy(&fixture, "one", &shop, &with_back_end(port)).await?;
    assert!(
        output.contains(&format!("exposed ports 80, {port}: web must listen on PORT")),
        "{output}"
    );

    let warning = format!("port {port} taken by the service web");
    for (application, keys, expected) in [
        ("blog", "", (0, warning.as_str())),
        ("blog", "instances = 2", (0, "Only one of its 2 instances")),
        ("shop", "container = {}", (0, warning.as_str())),
        ("blog", "container = {}", (5, "which is taken by the service web")),
        ("blog", "container = { unused_ports = [0] }", (5, "unused_ports")),
    ] {
        expect_exit(&fixture, &[], 0, &preview_blog(&fixture, application, keys, port)?, expected)
            .await?;
    }
    let unused = format!("container = {{ unused_ports = [80, {port}] }}");
    let output = run_ok(&fixture, &[0], &preview_blog(&fixture, "blog", &unused, port)?).await?;
    assert!(!output.contains("exposed"), "{output}");

    let update =
        format!("push {} --dry-run", save(&fixture, &image("two", &shop, &with_back_end(port)))?);
    expect_exit(&fixture, &[], 0, &update, (0, "beside its old release, which holds")).await?;
    fixture.set_policy("beside = false").await?;
    let output = deploy(&fixture, "two", &shop, &with_back_end(port)).await?;
    assert!(!output.contains("which holds") && !output.contains("taken"), "{output}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn hosts_without_the_image_check_its_ports() -> Result<()> {
    let fixture = with_blog(3, 1, "").await?;
    let (_holder, port) = listener(&fixture)?;
    wait_for_output(
        &fixture,
        &preview_blog(&fixture, "blog", "", port)?,
        "a free port. The same applies to",
    )
    .await
    .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn channel_waits_for_a_taken_inner_port() -> Result<()> {
    let channel = WebServer::start().await?;
    let files = FileServer::start().await?;
    let keys = format!("channel = {{ url = '{}', poll = '200ms' }}", channel.url());
    let fixture = start(TestFleet::new(1).await?, &keys).await?;
    let (holder, port) = listener(&fixture)?;
    let saved = save(&fixture, &image("one", &format!("{WEB}container = {{}}"), &exposing(port)))?;
    channel.set_body(&files.put(saved.as_ref())?);
    wait_for_output(
        &fixture,
        "status --output json",
        &format!("exposes port {port}, which is taken by"),
    )
    .await?;
    drop(holder);
    run_ok(&fixture, &[0], "watch").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn service_without_a_release_does_not_reserve_ports() -> Result<()> {
    let fixture = with_blog(1, 0, "").await?;
    let push =
        format!("push {} --service web", save(&fixture, &image("one", "", &exposing(8250)))?);
    expect_exit(
        &fixture,
        &[],
        0,
        &format!("{push} --service blog"),
        (5, "8250 is taken by the service"),
    )
    .await?;
    run_ok(&fixture, &[0], &format!("{push} --wait")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn status_reports_ports_open_to_the_network() -> Result<()> {
    let mut fixture = start(TestFleet::new(1).await?, "").await?;
    let port = TcpListener::bind("0.0.0.0:0")?.local_addr()?.port();
    let script = format!("httpd -p $DEMO_BIND:8260; httpd -h /tmp -p {port}; exec demo-service");
    deploy(&fixture, "one", WEB, &json!({ "Cmd": ["sh", "-c", script] })).await?;
    wait_for_output(&fixture, "status", &format!("has port {port} of web open to the network"))
        .await?;
    run_ok(&fixture, &[0], "status --check").await?;
    deploy(&fixture, "two", WEB, &json!({})).await?;
    fixture
        .fleet
        .wait_for("the notice is gone", tests::WAIT_TIMEOUT, |status| status.notices.is_empty())
        .await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn port_advice_matches_the_cause() -> Result<()> {
    let fixture = start(TestFleet::new(1).await?, "").await?;
    for (script, cause, remedy) in [
        (
            "httpd -f -p $DEMO_BIND:8270",
            "listens on port 8270, but PORT is 8100",
            "image listen on PORT",
        ),
        // Some machines let every user bind port 80, so this script fakes the error instead of
        // binding the port.
        (
            "echo 'httpd: bind: Permission denied'; exit 1",
            "cannot listen on port 80",
            "image listen on PORT",
        ),
        ("touch /app/database", "add container = {}", "data under persistent"),
    ] {
        let saved = save(&fixture, &image("bad", WEB, &json!({ "Cmd": ["sh", "-c", script] })))?;
        let output =
            expect_exit(&fixture, &[], 0, &format!("push {saved} --wait"), (1, cause)).await?;
        assert!(output.contains(remedy) && !output.contains("under writable"), "{output}");
    }
    Ok(())
}
