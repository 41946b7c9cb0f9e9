//! The metadata service.

use fakeaws::{InstanceView, NewInstance};

use crate::fixture::{Fixture, RawResponse, request};

const TTL: &str = "x-aws-ec2-metadata-token-ttl-seconds";
const TOKEN: &str = "x-aws-ec2-metadata-token";

async fn token(url: &str, prefix: &str) -> String {
    let path = format!("{prefix}/latest/api/token");
    let raw = request(url, "PUT", &path, &[(TTL, "60")], String::new()).await.unwrap();
    assert_eq!((raw.status, raw.headers[TTL].to_str().unwrap()), (200, "60"));
    raw.body
}

async fn get(url: &str, token: &str, path: &str) -> RawResponse {
    request(url, "GET", path, &[(TOKEN, token)], String::new()).await.unwrap()
}

async fn launch(fixture: &Fixture, last_octet: u8) -> InstanceView {
    let new = NewInstance {
        private_ipv4: Some([127, 0, 0, last_octet].into()),
        public_ipv4: Some([203, 0, 113, last_octet].into()),
        ipv6: Some("2001:db8::1".parse().unwrap()).filter(|_| last_octet == 1),
        tags: [("Name of it".to_owned(), format!("host {last_octet}"))].into(),
        tags_in_metadata: last_octet == 1,
        role: Some("host".to_owned()),
        user_data: (last_octet == 1).then(|| b"\x1f\x8b is gzip's".to_vec()),
        ..NewInstance::default()
    };
    fixture.control.launch(&new).await.unwrap()
}

#[tokio::test]
async fn metadata_requires_a_token_of_the_same_instance() {
    let fixture = Fixture::new().await;
    let one = launch(&fixture, 1).await;
    let two = launch(&fixture, 2).await;
    let url = fixture.server.metadata_url();
    let path = |view: &InstanceView| format!("/{}/latest/meta-data/instance-id", view.id);
    let valid_token = token(&url, &format!("/{}", one.id)).await;
    assert_eq!(get(&url, &valid_token, &path(&one)).await.body, one.id);
    assert_eq!(get(&url, &valid_token, &path(&two)).await.status, 401);
    assert_eq!(get(&url, "x", &path(&one)).await.status, 401);
    assert_eq!(request(&url, "GET", &path(&one), &[], String::new()).await.unwrap().status, 401);
    let request_token = async |method: &str, headers: &[(&str, &str)]| {
        request(&url, method, "/latest/api/token", headers, String::new()).await.unwrap().status
    };
    for ttl in ["0", "21601", "x"] {
        assert_eq!(request_token("PUT", &[(TTL, ttl)]).await, 400, "a token for {ttl} s");
    }
    assert_eq!(request_token("PUT", &[]).await, 400);
    assert_eq!(request_token("GET", &[(TTL, "60")]).await, 405);
    assert_eq!(request_token("PUT", &[(TTL, "60"), ("x-forwarded-for", "10.0.0.1")]).await, 403);
}

#[tokio::test]
async fn caller_is_identified_by_listener_path_or_address() {
    let fixture = Fixture::new().await;
    let one = launch(&fixture, 1).await;
    let two = launch(&fixture, 2).await;
    let shared = fixture.server.metadata_url();
    let dedicated = fixture
        .control
        .open_metadata(&two.id, ([127, 0, 0, 1], 0).into())
        .await
        .unwrap()
        .to_string();
    let path = "/latest/meta-data/instance-id";
    // The test's requests come from 127.0.0.1, which is the first instance's address.
    assert_eq!(get(&shared, &token(&shared, "").await, path).await.body, one.id);
    assert_eq!(get(&dedicated, &token(&dedicated, "").await, path).await.body, two.id);
    let prefix = format!("/{}", two.id);
    assert_eq!(
        get(&shared, &token(&shared, &prefix).await, &format!("{prefix}{path}")).await.body,
        two.id
    );
}

#[tokio::test]
async fn metadata_reports_identity_and_placement() {
    let fixture = Fixture::new().await;
    let one = launch(&fixture, 1).await;
    let two = launch(&fixture, 2).await;
    let url = fixture.server.metadata_url();
    let valid_token = token(&url, "").await;
    let fetch = async |path: &str| {
        let raw = get(&url, &valid_token, &format!("/latest/{path}")).await;
        (raw.status, raw.body)
    };
    for (path, expected) in [
        ("meta-data/local-ipv4", "127.0.0.1"),
        ("meta-data/public-ipv4", "203.0.113.1"),
        ("meta-data/ipv6", "2001:db8::1"),
        ("meta-data/placement/availability-zone", "eu-central-1a"),
        ("meta-data/placement/region", "eu-central-1"),
        ("meta-data/tags/instance", "Name of it"),
        ("meta-data/tags/instance/Name%20of%20it", "host 1"),
        ("meta-data/iam/security-credentials/", "host"),
        ("meta-data/network/interfaces/macs/0a:00:00:00:00:01/ipv6s", "2001:db8::1"),
    ] {
        assert_eq!(fetch(path).await, (200, expected.to_owned()), "{path}");
    }
    let document: serde_json::Value =
        serde_json::from_str(&fetch("dynamic/instance-identity/document").await.1).unwrap();
    assert_eq!(
        (&document["instanceId"], &document["region"]),
        (&one.id.as_str().into(), &"eu-central-1".into())
    );
    assert_eq!(
        (&document["accountId"], &document["privateIp"]),
        (&"123456789012".into(), &"127.0.0.1".into())
    );
    let role: serde_json::Value =
        serde_json::from_str(&fetch("meta-data/iam/security-credentials/host").await.1).unwrap();
    assert_eq!(
        (&role["Code"], role["Expiration"].as_str().unwrap().len()),
        (&"Success".into(), 20)
    );
    assert_eq!(fetch("meta-data/iam/security-credentials/other").await.0, 404);
    assert_eq!(fetch("meta-data/nothing").await.0, 404);

    assert_eq!(fetch("meta-data/spot/instance-action").await.0, 404);
    fixture.control.interrupt(&one.id, Some("stop")).await.unwrap();
    let notice: serde_json::Value =
        serde_json::from_str(&fetch("meta-data/spot/instance-action").await.1).unwrap();
    assert_eq!((&notice["action"], notice["time"].as_str().unwrap().len()), (&"stop".into(), 20));

    let prefix = format!("/{}", two.id);
    let valid_token = token(&url, &prefix).await;
    assert_eq!(
        get(&url, &valid_token, &format!("{prefix}/latest/meta-data/ipv6")).await.status,
        404
    );
    assert_eq!(
        get(&url, &valid_token, &format!("{prefix}/latest/meta-data/tags/instance")).await.status,
        404
    );
}

#[tokio::test]
async fn user_data_is_served_in_every_api_version() {
    let fixture = Fixture::new().await;
    launch(&fixture, 1).await;
    let two = launch(&fixture, 2).await;
    let url = fixture.server.metadata_url();
    let valid_token = token(&url, "").await;
    let fetch = async |path: &str| get(&url, &valid_token, path).await.status;
    for version in ["latest", "2009-04-04", "2021-03-23"] {
        for name in ["user-data", "meta-data/", "meta-data/placement/", "meta-data/local-hostname"]
        {
            assert_eq!(fetch(&format!("/{version}/{name}")).await, 200, "{version} {name}");
        }
    }
    let names = get(&url, &valid_token, "/latest/meta-data/").await.body;
    for name in names.lines() {
        assert_eq!(fetch(&format!("/latest/meta-data/{name}")).await, 200, "{name} is listed");
    }
    let prefix = format!("/{}", two.id);
    let valid_token = token(&url, &prefix).await;
    assert_eq!(get(&url, &valid_token, &format!("{prefix}/latest/user-data")).await.status, 404);
    let optional = NewInstance { tokens_optional: true, ..NewInstance::default() };
    let path = format!(
        "/{}/latest/meta-data/instance-id",
        fixture.control.launch(&optional).await.unwrap().id
    );
    assert_eq!(request(&url, "GET", &path, &[], String::new()).await.unwrap().status, 200);
    assert_eq!(get(&url, "x", &path).await.status, 401, "an invalid token is still rejected");
    let long = NewInstance { user_data: Some(vec![b'#'; 16_385]), ..NewInstance::default() };
    let error = format!("{:?}", fixture.control.launch(&long).await.unwrap_err());
    assert!(error.contains("16384 bytes"), "{error}");
}
