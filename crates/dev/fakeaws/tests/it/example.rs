//! An example of how a test sets up a fake AWS account.

use fakeaws::{
    Fault, FaultKind, GroupOptions, NewBalancer, NewInstance, NewListener, Options, Server,
};

use crate::fixture::get;

#[tokio::test]
async fn example_sets_up_an_instance_and_a_balancer() -> Result<(), Box<dyn std::error::Error>> {
    let server = Server::start(Options::default()).await?; // stops when it is dropped
    let control = server.control();
    let host = NewInstance {
        private_ipv4: Some("127.0.0.2".parse()?),
        tags: [("deployinator:cluster".to_owned(), "prod".to_owned())].into(),
        role: Some("host".to_owned()),
        ..NewInstance::default()
    };
    let web = control.launch(&host).await?;
    let group =
        control.put_group("web", &GroupOptions { port: 8080, ..GroupOptions::default() }).await?;
    control
        .make_balancer(&NewBalancer { name: "front".to_owned(), ..NewBalancer::default() })
        .await?;
    let listener = NewListener { address: "127.0.0.1:0".parse()?, group: "web".to_owned() };
    let front = control.listen("front", &listener).await?;
    assert_eq!(get(front.address, "/").await?.status, 503, "no target is registered yet");

    // To configure an agent, set AWS_ENDPOINT_URL (or AWS_ENDPOINT_URL_EC2 and so on) to
    // server.api_url(), set AWS_EC2_METADATA_SERVICE_ENDPOINT to http://{metadata}, and put
    // group.arn in its configuration. Agents with distinct source addresses can share
    // server.metadata_url().
    let metadata = control.open_metadata(&web.id, "127.0.0.1:0".parse()?).await?;
    assert_eq!(
        get(metadata, "/latest/meta-data/instance-id").await?.status,
        401,
        "a token is required"
    );
    assert!(group.arn.contains("targetgroup/web/"), "{}", group.arn);

    control.add_fault(&Fault::new("elasticloadbalancing:*", FaultKind::Throttle).calls(3)).await?;
    Ok(())
}
