//! Tests STS's signature verification and the identities that it returns.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use fakeaws::{AccessKey, Credentials, Fault, FaultKind, NewInstance, NewKey};
use hyper::Request;

use crate::fixture::{Fixture, RawResponse, request};

const REGION: &str = "eu-central-1";
const MISMATCH: (u16, &str) = (403, "SignatureDoesNotMatch");
const INVALID: (u16, &str) = (403, "InvalidClientTokenId");

async fn launch(fixture: &Fixture) -> (String, AccessKey) {
    let new = NewInstance { role: Some("host".to_owned()), ..NewInstance::default() };
    let id = fixture.control.launch(&new).await.unwrap().id;
    let key = fixture.credentials(&id).await.expect("missing credentials of an instance");
    (id, key)
}

/// A correctly signed `GetCallerIdentity` request.
fn signed(fixture: &Fixture, key: &AccessKey, headers: &[(&str, &str)]) -> Request<Bytes> {
    signed_for(fixture, key, headers, REGION, "sts")
}

fn signed_for(
    fixture: &Fixture,
    key: &AccessKey,
    headers: &[(&str, &str)],
    region: &str,
    service: &str,
) -> Request<Bytes> {
    let mut request = fixture.identity_request(headers);
    key.sign(&mut request, region, service, SystemTime::now()).unwrap();
    request
}

fn with_header(mut request: Request<Bytes>, name: &'static str, value: &str) -> Request<Bytes> {
    request.headers_mut().insert(name, value.parse().unwrap());
    request
}

fn authorization(request: &Request<Bytes>) -> String {
    request.headers()["authorization"].to_str().unwrap().to_owned()
}

/// The ARN and the id in an answer.
fn identity(raw: &RawResponse) -> (&str, &str) {
    assert_eq!(raw.status, 200, "{}", raw.body);
    (raw.text("Arn").unwrap(), raw.text("UserId").unwrap())
}

#[tokio::test]
async fn instance_identity_is_returned_as_xml_or_json() {
    let fixture = Fixture::new().await;
    let (id, key) = launch(&fixture).await;
    let xml = fixture.identity(&key).await;
    let (arn, user) = identity(&xml);
    assert_eq!(arn, format!("arn:aws:sts::123456789012:assumed-role/host/{id}"));
    let (role, session) = user.split_once(':').unwrap();
    assert_eq!((role.len(), &role[..4], session), (21, "AROA", id.as_str()));
    let expected = format!(
        "<GetCallerIdentityResponse xmlns=\"https://sts.amazonaws.com/doc/2011-06-15/\"><GetCallerIdentityResult>\
         <Arn>{arn}</Arn><UserId>{user}</UserId><Account>123456789012</Account></GetCallerIdentityResult>\
         <ResponseMetadata><RequestId>"
    );
    assert!(xml.body.starts_with(&expected), "{}", xml.body);
    assert_eq!(xml.headers["content-type"], "text/xml");

    let json = fixture.send(signed(&fixture, &key, &[("accept", "application/json")])).await;
    assert_eq!(
        (json.status, &json.headers["content-type"]),
        (200, &"application/json".parse().unwrap())
    );
    let body: serde_json::Value = serde_json::from_str(&json.body).unwrap();
    let response = &body["GetCallerIdentityResponse"];
    let expected = serde_json::json!({ "Account": "123456789012", "Arn": arn, "UserId": user });
    assert_eq!(response["GetCallerIdentityResult"], expected);
    assert!(response["ResponseMetadata"]["RequestId"].is_string(), "{}", json.body);

    fixture.control.add_fault(&Fault::new("sts:*", FaultKind::Throttle)).await.unwrap();
    let json = fixture.send(signed(&fixture, &key, &[("accept", "application/json")])).await;
    let body: serde_json::Value = serde_json::from_str(&json.body).unwrap();
    let expected =
        serde_json::json!({ "Code": "Throttling", "Message": "Rate exceeded", "Type": "Sender" });
    assert_eq!((json.status, &body["Error"]), (400, &expected));
}

#[tokio::test]
async fn role_id_changes_only_when_recreated() {
    let fixture = Fixture::new().await;
    let (first, one) = launch(&fixture).await;
    let (_, two) = launch(&fixture).await;
    let role = async |key: &AccessKey| {
        identity(&fixture.identity(key).await).1.split_once(':').unwrap().0.to_owned()
    };
    let before = role(&one).await;
    assert_eq!(role(&two).await, before);
    fixture.control.recreate_role("host").await.unwrap();
    assert_eq!(fixture.identity(&one).await.error(), INVALID, "a session of a deleted role");
    let after = role(&fixture.credentials(&first).await.unwrap()).await;
    assert_ne!(after, before);

    let user = fixture.control.make_key(&NewKey::user("ops")).await.unwrap();
    let raw = fixture.identity(&user).await;
    let (arn, id) = identity(&raw);
    assert_eq!((arn, &id[..4], id.len()), ("arn:aws:iam::123456789012:user/ops", "AIDA", 21));
}

#[tokio::test]
async fn signature_protects_only_the_signed_parts() {
    let fixture = Fixture::new().await;
    let (_, key) = launch(&fixture).await;
    let headers = [("x-cluster", "prod")];
    let good = signed(&fixture, &key, &headers);
    for _ in 0..2 {
        assert_eq!(
            fixture.send(good.clone()).await.status,
            200,
            "the request should be replayable"
        );
    }
    assert_eq!(
        fixture.send(with_header(good.clone(), "x-cluster", "staging")).await.error(),
        MISMATCH
    );
    assert_eq!(fixture.send(with_header(good.clone(), "host", "another")).await.error(), MISMATCH);
    let mut missing_header = good.clone();
    missing_header.headers_mut().remove("x-cluster");
    assert_eq!(fixture.send(missing_header).await.error(), MISMATCH);
    let changed_body = good.clone().map(|body| [&body[..], b"&More=1"].concat().into());
    assert_eq!(fixture.send(changed_body).await.error(), MISMATCH);
    let (head, body) = good.into_parts();
    let mut changed_query = Request::from_parts(head, body);
    *changed_query.uri_mut() = "/?More=1".parse().unwrap();
    assert_eq!(fixture.send(changed_query).await.error(), MISMATCH);
    // Unsigned headers are accepted, so a verifier must check that the ones it relies on are
    // signed.
    let unsigned = with_header(signed(&fixture, &key, &[]), "x-cluster", "prod");
    assert_eq!(fixture.send(unsigned).await.status, 200);
    let hostless = signed(&fixture, &key, &[]);
    let text = authorization(&hostless).replace("content-type;host;", "content-type;");
    assert_eq!(fixture.send(with_header(hostless, "authorization", &text)).await.error(), MISMATCH);
}

#[tokio::test]
async fn key_requires_its_own_secret_and_token() {
    let fixture = Fixture::new().await;
    let (_, one) = launch(&fixture).await;
    let (_, two) = launch(&fixture).await;
    let user = fixture.control.make_key(&NewKey::user("ops")).await.unwrap();
    for (wrong, refusal) in [
        (AccessKey { secret: two.secret.clone(), ..one.clone() }, MISMATCH),
        (AccessKey { secret: one.secret.clone(), ..user.clone() }, MISMATCH),
        (AccessKey { token: None, ..one.clone() }, INVALID),
        (AccessKey { token: two.token.clone(), ..one.clone() }, INVALID),
        (AccessKey { token: one.token.clone(), ..user.clone() }, INVALID),
        (AccessKey { id: "AKIAIOSFODNN7EXAMPLE".to_owned(), ..user.clone() }, INVALID),
    ] {
        let raw = fixture.identity(&wrong).await;
        assert_eq!(raw.error(), refusal, "{wrong:?}: {}", raw.body);
        assert!(
            raw.body.starts_with("<ErrorResponse ") && raw.text("Type") == Some("Sender"),
            "{}",
            raw.body
        );
        let raw = fixture.send(signed(&fixture, &wrong, &[("accept", "application/json")])).await;
        let body: serde_json::Value = serde_json::from_str(&raw.body).unwrap();
        let error = &body["Error"];
        assert_eq!((raw.status, error["Code"].as_str()), (refusal.0, Some(refusal.1)), "{wrong:?}");
        assert!(error["Type"] == "Sender" && error["Message"].is_string(), "{}", raw.body);
    }
    fixture.control.set_credentials(Credentials::Expired).await.unwrap();
    assert_eq!(fixture.identity(&one).await.error(), (403, "ExpiredToken"));
    assert_eq!(fixture.identity(&user).await.status, 200, "user keys do not expire");
    let form = "Action=GetCallerIdentity&Version=2011-06-15".to_owned();
    let unsigned = request(&fixture.server.api_url(), "POST", "/", &[], form).await.unwrap();
    assert_eq!(unsigned.error(), (403, "MissingAuthenticationToken"));
    let incomplete = [(
        "authorization",
        format!("AWS4-HMAC-SHA256 Credential={}/1/{REGION}/sts/aws4_request", user.id),
    )];
    let incomplete = fixture
        .identity_request(&incomplete.each_ref().map(|(name, value)| (*name, value.as_str())));
    assert_eq!(fixture.send(incomplete).await.error(), (400, "IncompleteSignature"));
}

#[tokio::test]
async fn signature_allows_15_minutes_of_clock_skew() {
    let fixture = Fixture::new().await;
    let (_, key) = launch(&fixture).await;
    let minute = Duration::from_secs(60);
    let send_signed_at = async |time| {
        let mut request = fixture.identity_request(&[]);
        key.sign(&mut request, REGION, "sts", time).unwrap();
        let date = request.headers()["x-amz-date"].to_str().unwrap().to_owned();
        (fixture.send(request).await, date)
    };
    let now = SystemTime::now();
    for good in [now - 14 * minute, now, now + 14 * minute] {
        assert_eq!(send_signed_at(good).await.0.status, 200);
    }
    for (time, prefix, suffix) in [
        (now - 16 * minute, "Signature expired: DATE is now earlier than ", " - 15 min.)"),
        (now + 16 * minute, "Signature not yet current: DATE is still later than ", " + 15 min.)"),
    ] {
        let (raw, date) = send_signed_at(time).await;
        let text = raw.text("Message").unwrap_or_default();
        assert_eq!(raw.error(), MISMATCH);
        assert!(
            text.starts_with(&prefix.replace("DATE", &date)) && text.ends_with(suffix),
            "{text}"
        );
    }
    let bad_date = with_header(signed(&fixture, &key, &[]), "x-amz-date", "yesterday");
    assert_eq!(fixture.send(bad_date).await.error(), (400, "IncompleteSignature"));
}

#[tokio::test]
async fn wrong_region_or_service_is_rejected() {
    let fixture = Fixture::new().await;
    let (_, key) = launch(&fixture).await;
    for (region, service, expected) in
        [("us-east-1", "sts", "a valid region"), (REGION, "ec2", "correct service: 'sts'")]
    {
        let raw = fixture.send(signed_for(&fixture, &key, &[], region, service)).await;
        assert_eq!(raw.error(), MISMATCH);
        assert!(raw.body.contains(expected), "{}", raw.body);
        // Rewriting the scope invalidates the signature.
        let misscoped = signed_for(&fixture, &key, &[], region, service);
        let text = authorization(&misscoped)
            .replace(&format!("/{region}/{service}/"), &format!("/{REGION}/sts/"));
        let raw = fixture.send(with_header(misscoped, "authorization", &text)).await;
        assert_eq!(raw.error(), MISMATCH);
        assert!(raw.body.contains("The request signature we calculated"), "{}", raw.body);
    }
}

#[tokio::test]
async fn session_names_are_arbitrary_and_role_ids_per_account() {
    let fixture = Fixture::new().await;
    let (id, instance) = launch(&fixture).await;
    let instance = fixture.identity(&instance).await;
    let same_name = fixture.control.make_key(&NewKey::session("host", &id)).await.unwrap();
    assert_eq!(
        identity(&fixture.identity(&same_name).await),
        identity(&instance),
        "STS cannot tell them apart"
    );
    let custom =
        fixture.control.make_key(&NewKey::session("host", "botocore-session-1")).await.unwrap();
    let custom = fixture.identity(&custom).await;
    assert_eq!(
        identity(&custom).0,
        "arn:aws:sts::123456789012:assumed-role/host/botocore-session-1"
    );

    let new = NewKey::session("host", &id).in_account("210987654321");
    let foreign = fixture.control.make_key(&new).await.unwrap();
    let raw = fixture.identity(&foreign).await;
    let (arn, user) = identity(&raw);
    assert_eq!(arn, format!("arn:aws:sts::210987654321:assumed-role/host/{id}"));
    assert_eq!(raw.text("Account"), Some("210987654321"));
    assert_ne!(user, identity(&instance).1, "role ids should differ between accounts");
    let scope =
        format!("AWS4-HMAC-SHA256 Credential={}/20260101/{REGION}/ec2/aws4_request", foreign.id);
    let form = "Version=2016-11-15&Action=DescribeInstances".to_owned();
    let url = fixture.server.api_url();
    let raw = request(&url, "POST", "/", &[("authorization", &scope)], form).await.unwrap();
    assert_eq!(
        raw.error(),
        (403, "UnauthorizedOperation"),
        "another account should see no resources"
    );

    let error = fixture.control.make_key(&NewKey::session("ops/host", &id)).await.unwrap_err();
    assert!(format!("{error:?}").contains("ValidationError"), "{error:?}");
}
