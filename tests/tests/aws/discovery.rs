//! Finding agents by their tag, with `ec2:CLUSTER`.

use anyhow::Result;
use demo::cloud::{Cloud, fast_group_options};
use fakeaws::{Fault, FaultKind, InstanceAction, NewKey, Settings};
use tests::{TestFleet, expect_exit, run_cli_with};

/// The environment of a user who is signed in to the fake AWS.
async fn signed_in_environment(cloud: &Cloud) -> Result<Vec<(String, String)>> {
    let key = cloud.control.make_key(&NewKey::user("engineer")).await?;
    let variables = [
        ("AWS_ENDPOINT_URL", cloud.account().api),
        ("AWS_REGION", Settings::default().region),
        ("AWS_ACCESS_KEY_ID", key.id),
        ("AWS_SECRET_ACCESS_KEY", key.secret),
        ("AWS_EC2_METADATA_DISABLED", "true".into()),
        ("AWS_CONFIG_FILE", "/dev/null".into()),
        ("AWS_SHARED_CREDENTIALS_FILE", "/dev/null".into()),
    ];
    Ok(variables.map(|(name, value)| (name.to_owned(), value)).into())
}

#[tokio::test(flavor = "multi_thread")]
async fn saved_fleet_follows_its_tag_to_a_new_host() -> Result<()> {
    let cloud = Cloud::start(&fast_group_options()).await?;
    let mut fixture = TestFleet::in_cloud(3, &cloud, "").await?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let user = signed_in_environment(&cloud).await?;
    let tls = fixture.dir().join(demo::trust::PERSON);
    for command in [
        "status --agent ec2:demo".into(),
        format!("fleets add prod --agent ec2:demo --tls {}", tls.display()),
    ] {
        let (code, output) = run_cli_with(&fixture, &user, &[], &command).await?;
        assert_eq!(code, 0, "{command}: {output}");
    }

    let new = fixture.fleet.add()?;
    cloud.launch(&fixture.fleet.agents[new]).await?;
    fixture.fleet.start(new)?;
    fixture.fleet.wait_until_formed().await?;
    for old in 0..new {
        fixture.fleet.destroy_host(old)?;
        cloud.control.act(&fixture.fleet.agents[old].host, InstanceAction::Terminate).await?;
    }
    // The cluster has no majority now, but `whoami` needs none.
    let (code, output) = run_cli_with(&fixture, &user, &[], "--fleet prod whoami").await?;
    assert_eq!(code, 0, "{output}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_discovery_reports_its_cause() -> Result<()> {
    let cloud = Cloud::start(&fast_group_options()).await?;
    let fixture = TestFleet::in_cloud(1, &cloud, "").await?;
    let user = signed_in_environment(&cloud).await?;
    let assert_fails =
        async |command, cause| expect_exit(&fixture, &user, 0, command, (69, cause)).await;
    assert_fails("status --agent ec2:other", "has the tag deployinator:cluster=other").await?;
    assert_fails("status --agent ec2-public:demo", "and a public address").await?;
    cloud.control.act(&fixture.fleet.agents[0].host, InstanceAction::Stop).await?;
    assert_fails("status --agent ec2:demo", "no running instance in eu-central-1").await?;
    cloud.control.add_fault(&Fault::new("ec2:DescribeInstances", FaultKind::Denied)).await?;
    assert_fails("status --agent ec2:demo", "your AWS identity has ec2:DescribeInstances").await?;
    Ok(())
}
