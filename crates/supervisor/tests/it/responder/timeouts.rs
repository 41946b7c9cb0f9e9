//! A slow target stays in its balancer unless something else can take its requests.

use std::{net::TcpListener, time::Duration};

use ports::{Balancer, ProbeSpec};

use super::{
    OK, UNAVAILABLE,
    fixture::{Fixture, eventually},
};

#[tokio::test]
async fn slow_target_leaves_only_while_another_host_serves() {
    let mut fixture = Fixture::new().await;
    // Checks must not wait for the probe's end.
    if let Some(ProbeSpec::Http { timeout, .. }) = &mut fixture.options.settings.probe {
        *timeout = Duration::from_secs(45);
    }
    let [mut slow, _] = fixture.targets();
    let listener = TcpListener::bind((slow.address.ip(), 0)).unwrap();
    slow.address = listener.local_addr().unwrap();
    let client = fixture.client();
    client.join(&slow).await.unwrap();
    let check = async || fixture.check_once(Some(&slow)).await;

    eventually("it passes", async || check().await == OK).await;
    client.report_outage(false).await;
    assert_eq!(check().await, OK);
    client.report_outage(true).await;
    assert_eq!(check().await, UNAVAILABLE);
    eventually("the report expires", async || check().await == OK).await;

    drop(listener);
    eventually("a refusal needs no outage", async || check().await == UNAVAILABLE).await;
}

#[tokio::test]
async fn slow_instance_leaves_only_while_another_passes() {
    let fixture = Fixture::new().await;
    let client = fixture.client();
    let [slow, other] = fixture.targets();
    client.join(&slow).await.unwrap();
    client.join(&other).await.unwrap();
    client.report_timeout(slow.address.port()).await;
    assert_eq!(fixture.check_once(Some(&other)).await, OK);
    assert_eq!(fixture.check_once(Some(&slow)).await, OK);

    client.report_outage(false).await;
    assert_eq!(fixture.check_once(Some(&slow)).await, UNAVAILABLE);
    assert_eq!(fixture.check_once(None).await, OK, "the host as a whole stays");

    client.leave(&other).await.unwrap();
    assert_eq!(fixture.check_once(Some(&slow)).await, OK);
}
