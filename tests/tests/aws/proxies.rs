//! An agent with a proxy in its environment.

use std::{io::ErrorKind, net::TcpListener};

use anyhow::Result;
use demo::cloud::{Cloud, fast_group_options};
use tests::{AgentCommand, TestFleet};

#[tokio::test(flavor = "multi_thread")]
async fn metadata_requests_bypass_the_proxy() -> Result<()> {
    let cloud = Cloud::start(&fast_group_options()).await?;
    let fixture = TestFleet::in_cloud(1, &cloud, "").await?;
    let proxy = TcpListener::bind("127.0.0.1:0")?;
    proxy.set_nonblocking(true)?;
    let agent = &fixture.fleet.agents[0];
    let mut daemon = AgentCommand::new(fixture.agent_program(), &agent.config);
    daemon.environment.clone_from(&agent.environment);
    daemon.environment.push(("HTTP_PROXY".into(), format!("http://{}", proxy.local_addr()?)));
    daemon.environment.push(("NO_PROXY".into(), String::new()));
    let result = daemon.check().await?;
    assert!(
        result.code == 0 && result.output.contains(&format!("ok: host {}", agent.host)),
        "{result:?}"
    );
    // The target group's settings are read with the role's credentials, which come from the
    // metadata service too.
    let calls = cloud.control.calls().await?;
    assert!(
        calls.iter().any(|count| count.action.starts_with("elasticloadbalancing:")),
        "{calls:#?}"
    );
    assert_eq!(proxy.accept().err().map(|error| error.kind()), Some(ErrorKind::WouldBlock));
    Ok(())
}
