//! Instance identity from the metadata service.

use aws::{AddressKind, IdentityError, identity};
use fakeaws::{Fault, FaultKind, NewInstance};

use crate::fixture::TestAccount;

async fn launch_instance(new: NewInstance) -> (TestAccount, String, String) {
    let account = TestAccount::new().await;
    let view = account.control.launch(&new).await.expect("launch");
    let metadata = account
        .control
        .open_metadata(&view.id, "127.0.0.1:0".parse().unwrap())
        .await
        .expect("metadata");
    (account, view.id, format!("http://{metadata}"))
}

#[tokio::test]
async fn identity_is_read_from_metadata() {
    let new = NewInstance {
        private_ipv4: Some("10.0.0.7".parse().unwrap()),
        ipv6: Some("fd00::7".parse().unwrap()),
        zone: Some("eu-central-1b".into()),
        tags: [("Name".to_owned(), "web 1".to_owned())].into(),
        tags_in_metadata: true,
        ..NewInstance::default()
    };
    let (_account, id, metadata) = launch_instance(new).await;
    let found = identity(Some(&metadata)).await.expect("call should succeed");
    assert_eq!(found.host.as_str(), id);
    assert_eq!(
        (found.region.as_deref(), found.zone.as_deref()),
        (Some("eu-central-1"), Some("eu-central-1b"))
    );
    assert_eq!(found.addresses.get(AddressKind::PrivateIpv4), Some("10.0.0.7".parse().unwrap()));
    assert_eq!(
        found.addresses.get(AddressKind::PublicIpv4),
        None,
        "instance should have no public address"
    );
    assert_eq!(found.addresses.get(AddressKind::Ipv6), Some("fd00::7".parse().unwrap()));
    assert_eq!(found.tags.unwrap().get("Name").map(String::as_str), Some("web 1"));
}

#[tokio::test]
async fn tags_are_unknown_unless_in_metadata() {
    let (_account, _, metadata) = launch_instance(NewInstance::default()).await;
    assert_eq!(identity(Some(&metadata)).await.expect("read identity").tags, None);
}

#[tokio::test]
async fn metadata_errors_suggest_a_fix() {
    let (account, _, metadata) = launch_instance(NewInstance::default()).await;
    account.control.add_fault(&Fault::new("imds:*", FaultKind::Denied)).await.unwrap();
    let error = identity(Some(&metadata)).await.expect_err("request should be denied");
    assert!(matches!(error, IdentityError::Refused { .. }), "{error:?}");
    assert!(error.to_string().contains("modify-instance-metadata-options"), "{error}");
    let closed = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let error = identity(Some(&format!("http://{closed}"))).await.expect_err("closed port");
    assert!(matches!(error, IdentityError::Unreachable(_)), "{error:?}");
    assert!(error.to_string().contains("http-put-response-hop-limit"), "{error}");
}
