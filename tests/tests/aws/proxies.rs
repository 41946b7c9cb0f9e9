//! An agent with a proxy in its environment.

use std::{io::ErrorKind, net::TcpListener};

use anyhow::Result;
use demo::cloud::{Cloud, quick};
use tests::{OneDaemon, Stage};

#[tokio::test(flavor = "multi_thread")]
async fn the_metadata_service_is_never_asked_through_a_proxy() -> Result<()> {
    let cloud = Cloud::start(&quick()).await?;
    let stage = Stage::in_cloud(1, &cloud, "").await?;
    let proxy = TcpListener::bind("127.0.0.1:0")?;
    proxy.set_nonblocking(true)?;
    let agent = &stage.fleet.agents[0];
    let mut daemon = OneDaemon::new(stage.agent_program(), &agent.config);
    daemon.environment.clone_from(&agent.environment);
    daemon.environment.push(("HTTP_PROXY".into(), format!("http://{}", proxy.local_addr()?)));
    daemon.environment.push(("NO_PROXY".into(), String::new()));
    let ended = daemon.checks().await?;
    assert!(ended.code == 0 && ended.said.contains(&format!("ok: host {}", agent.host)), "{ended:?}");
    // The target group's settings are read with the role's credentials, which come from the metadata service too.
    let calls = cloud.control.calls().await?;
    assert!(calls.iter().any(|count| count.action.starts_with("elasticloadbalancing:")), "{calls:#?}");
    assert_eq!(proxy.accept().err().map(|error| error.kind()), Some(ErrorKind::WouldBlock));
    Ok(())
}
