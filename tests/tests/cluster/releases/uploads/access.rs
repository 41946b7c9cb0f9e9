//! A release reaches only the hosts and deployers of its service.

use anyhow::Result;
use api::v1::{self, transfer_client::TransferClient};
use demo::trust;
use tests::{AgentCommand, TestFleet, exit_code_of, expect_exit, run_ok};
use tonic::{Code, transport::Endpoint};

use super::{UPLOADS_ONLY, has_release, last_pushed, release, start_fleet};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn upload_is_hidden_from_other_services() -> Result<()> {
    let fixture = TestFleet::headless(2, "[people.bob]\nrole = 'deployer'\nservices = ['api']\n")?;
    AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config)
        .replace("[service.web]", &format!("[service.api]\n[service.web]\n{UPLOADS_ONLY}"))?;
    let fixture = start_fleet(fixture).await?;
    AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[1].config)
        .replace("[service.web]", "[service.api]")?;
    fixture.fleet.signal(1, rustix::process::Signal::HUP)?;
    let has_moved =
        |status: &v1::StatusResponse| tests::web(status).is_some_and(|web| web.hosts.len() == 1);
    fixture.wait_at(1, "h2 runs only api", has_moved).await?;
    let root = release(&fixture, "release-1", 1)?;
    let output = run_ok(&fixture, &[1], &format!("push {root} --service web --wait")).await?;
    let web = last_pushed(&fixture, 0).await?;
    assert!(output.contains("files to h1") && !has_release(&fixture, 1, &web.id), "{output}");

    let folder = fixture.dir().join("bob");
    trust::person("bob", &folder)?;
    let as_bob = [("DEPLOYINATOR_TLS".to_owned(), folder.display().to_string())];
    expect_exit(&fixture, &as_bob, 0, &format!("push {root} --service web"), (5, "bob")).await?;
    let address = fixture.fleet.agents[0].address;
    let bob =
        api::Client::over_tls(vec![address.to_string().parse()?], tls::Credentials::open(&folder)?);
    let service = "api".to_owned();
    let release = web.id.clone();
    let plan = bob
        .plan_upload(&v1::PlanUploadRequest {
            service,
            release,
            source: "/x".into(),
            ..Default::default()
        })
        .await?;
    assert_eq!((plan.host.as_str(), plan.base.as_str()), ("h1", ""));
    let by_id = v1::PushRequest { service: "api".into(), source: web.source, ..Default::default() };
    assert!(bob.push(by_id).await.unwrap_err().to_string().contains("was not uploaded for api"));
    let chunk = v1::UploadRequest {
        service: "web".into(),
        host: "h1".into(),
        release: web.id.clone(),
        ..Default::default()
    };
    assert!(bob.upload(&chunk).await.unwrap_err().to_string().contains("bob"));

    let as_h2 = tls::Connector::new(fixture.fleet.credentials_of(1)?);
    let channel =
        Endpoint::from_shared(format!("http://{address}"))?.connect_with_connector(as_h2).await?;
    for (service, host) in [("web", "h2"), ("api", "h2"), ("web", "h1")] {
        let request = v1::ExportRequest {
            service: service.into(),
            release: web.id.clone(),
            host: host.into(),
        };
        let refused = TransferClient::new(channel.clone()).export(request).await.unwrap_err();
        assert_eq!(refused.code(), Code::PermissionDenied, "{refused:?}");
    }
    let huge = v1::UploadRequest {
        release: "dir-1".into(),
        sha256: vec![0; 32],
        bytes: u64::MAX,
        ..chunk
    };
    assert_eq!(
        exit_code_of(&tests::client(address).await?.upload(huge).await.unwrap_err()),
        Some(5)
    );
    Ok(())
}
