//! Ports of an image other than `PORT`, and the advice after a failure.

use std::net::TcpListener;

use anyhow::Result;
use serde_json::{Value, json};
use tests::{Files, OneDaemon, Stage, Web, done, ends_with, says};

use crate::fixture::{WEB, deploy, image, save, start};

/// A listener on a free port of the first host.
fn listener(stage: &Stage) -> Result<(TcpListener, u16)> {
    let listener = TcpListener::bind((stage.fleet.agents[0].address.ip(), 0))?;
    let port = listener.local_addr()?.port();
    Ok((listener, port))
}

fn exposing(port: u16) -> Value {
    json!({ "ExposedPorts": { "80/tcp": {}, format!("{port}/tcp"): {} } })
}

/// An image whose back end listens on `port`. Like php-fpm, that process does not show its variables.
fn with_back_end(port: u16) -> Value {
    let mut config = exposing(port);
    let script = format!("env -i /bin/httpd -p $DEMO_BIND:{port}; exec demo-service");
    config["Cmd"] = json!(["sh", "-c", script]);
    config
}

/// A fleet whose hosts, from the number `first` on, also declare `blog`.
async fn with_blog(hosts: usize, first: usize, keys: &str) -> Result<Stage> {
    let stage = Stage::set(hosts).await?;
    for agent in &stage.fleet.agents[first..] {
        OneDaemon::new(stage.agent_program(), &agent.config)
            .replace("[service.web]", "[service.blog]\n[service.web]")?;
    }
    let stage = start(stage, keys).await?;
    says(&stage, "status", "blog").await?;
    Ok(stage)
}

/// The command for a dry run of `blog`, with an image that exposes `port`.
fn preview_blog(stage: &Stage, application: &str, keys: &str, port: u16) -> Result<String> {
    let manifest = format!("version = 1\nname = '{application}'\n[service.blog]\nport = 8300\n{keys}");
    Ok(format!("push {} --dry-run", save(stage, &image("blog", &manifest, &exposing(port)))?))
}

#[tokio::test(flavor = "multi_thread")]
async fn taken_inner_port_names_its_holder() -> Result<()> {
    let stage = with_blog(1, 0, "beside = 8210").await?;
    let port = listener(&stage)?.1;
    let shop = format!("name = 'shop'\n{WEB}container = {{}}");
    let said = deploy(&stage, "one", &shop, &with_back_end(port)).await?;
    assert!(said.contains(&format!("exposed ports 80, {port}: web must listen on PORT")), "{said}");

    let warning = format!("port {port} taken by the service web");
    for (application, keys, expected) in [
        ("blog", "", (0, warning.as_str())),
        ("blog", "instances = 2", (0, "Only one of its 2 instances")),
        ("shop", "container = {}", (0, warning.as_str())),
        ("blog", "container = {}", (5, "which is taken by the service web")),
        ("blog", "container = { unused_ports = [0] }", (5, "unused_ports")),
    ] {
        ends_with(&stage, &[], 0, &preview_blog(&stage, application, keys, port)?, expected).await?;
    }
    let unused = format!("container = {{ unused_ports = [80, {port}] }}");
    let said = done(&stage, &[0], &preview_blog(&stage, "blog", &unused, port)?).await?;
    assert!(!said.contains("exposed"), "{said}");

    let update = format!("push {} --dry-run", save(&stage, &image("two", &shop, &with_back_end(port)))?);
    ends_with(&stage, &[], 0, &update, (0, "beside its old release, which holds")).await?;
    stage.set_policy("beside = false").await?;
    let said = deploy(&stage, "two", &shop, &with_back_end(port)).await?;
    assert!(!said.contains("which holds") && !said.contains("taken"), "{said}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn hosts_without_the_image_check_its_ports() -> Result<()> {
    let stage = with_blog(3, 1, "").await?;
    let (_holder, port) = listener(&stage)?;
    says(&stage, &preview_blog(&stage, "blog", "", port)?, "a free port. The same applies to").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn channel_waits_for_a_taken_inner_port() -> Result<()> {
    let pointer = Web::start().await?;
    let files = Files::start().await?;
    let keys = format!("channel = {{ url = '{}', poll = '200ms' }}", pointer.url());
    let stage = start(Stage::set(1).await?, &keys).await?;
    let (holder, port) = listener(&stage)?;
    let saved = save(&stage, &image("one", &format!("{WEB}container = {{}}"), &exposing(port)))?;
    pointer.say(&files.put(saved.as_ref())?);
    says(&stage, "status --output json", &format!("exposes port {port}, which is taken by")).await?;
    drop(holder);
    done(&stage, &[0], "watch").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn service_without_a_release_takes_no_port() -> Result<()> {
    let stage = with_blog(1, 0, "").await?;
    let push = format!("push {} --service web", save(&stage, &image("one", "", &exposing(8250)))?);
    ends_with(&stage, &[], 0, &format!("{push} --service blog"), (5, "8250 is taken by the service")).await?;
    done(&stage, &[0], &format!("{push} --wait")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn status_names_ports_that_are_open_to_the_network() -> Result<()> {
    let mut stage = start(Stage::set(1).await?, "").await?;
    let port = TcpListener::bind("0.0.0.0:0")?.local_addr()?.port();
    let script = format!("httpd -p $DEMO_BIND:8260; httpd -h /tmp -p {port}; exec demo-service");
    deploy(&stage, "one", WEB, &json!({ "Cmd": ["sh", "-c", script] })).await?;
    says(&stage, "status", &format!("has port {port} of web open to the network")).await?;
    done(&stage, &[0], "status --check").await?;
    deploy(&stage, "two", WEB, &json!({})).await?;
    stage.fleet.wait_for("the notice is gone", tests::PATIENCE, |status| status.notices.is_empty()).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn advice_fits_the_cause() -> Result<()> {
    let stage = start(Stage::set(1).await?, "").await?;
    for (script, cause, remedy) in [
        ("httpd -f -p $DEMO_BIND:8270", "listens on port 8270, but PORT is 8100", "image listen on PORT"),
        // Some machines let every user bind port 80, so this only prints the error.
        ("echo 'httpd: bind: Permission denied'; exit 1", "cannot listen on port 80", "image listen on PORT"),
        ("touch /app/database", "add container = {}", "data under persistent"),
    ] {
        let saved = save(&stage, &image("bad", WEB, &json!({ "Cmd": ["sh", "-c", script] })))?;
        let said = ends_with(&stage, &[], 0, &format!("push {saved} --wait"), (1, cause)).await?;
        assert!(said.contains(remedy) && !said.contains("under writable"), "{said}");
    }
    Ok(())
}
