//! STS: whom it believes, and what it says of them.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use fakeaws::{AccessKey, Credentials, Fault, FaultKind, NewInstance, NewKey};
use hyper::Request;

use crate::stage::{Raw, Stage, request};

const REGION: &str = "eu-central-1";
const MISMATCH: (u16, &str) = (403, "SignatureDoesNotMatch");
const INVALID: (u16, &str) = (403, "InvalidClientTokenId");

async fn launch(stage: &Stage) -> (String, AccessKey) {
    let new = NewInstance { role: Some("host".to_owned()), ..NewInstance::default() };
    let id = stage.control.launch(&new).await.unwrap().id;
    let key = stage.credentials(&id).await.expect("credentials of an instance");
    (id, key)
}

/// A question that is signed now, as it has to be.
fn signed(stage: &Stage, key: &AccessKey, headers: &[(&str, &str)]) -> Request<Bytes> {
    signed_for(stage, key, headers, REGION, "sts")
}

fn signed_for(
    stage: &Stage,
    key: &AccessKey,
    headers: &[(&str, &str)],
    region: &str,
    service: &str,
) -> Request<Bytes> {
    let mut question = stage.question(headers);
    key.sign(&mut question, region, service, SystemTime::now()).unwrap();
    question
}

fn with(mut request: Request<Bytes>, name: &'static str, value: &str) -> Request<Bytes> {
    request.headers_mut().insert(name, value.parse().unwrap());
    request
}

fn authorization(request: &Request<Bytes>) -> String {
    request.headers()["authorization"].to_str().unwrap().to_owned()
}

/// The ARN and the id in an answer.
fn identity(raw: &Raw) -> (&str, &str) {
    assert_eq!(raw.status, 200, "{}", raw.body);
    (raw.text("Arn").unwrap(), raw.text("UserId").unwrap())
}

#[tokio::test]
async fn an_instance_is_its_role_and_its_own_id_in_xml_and_in_json() {
    let stage = Stage::new().await;
    let (id, key) = launch(&stage).await;
    let xml = stage.identity(&key).await;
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

    let json = stage.send(signed(&stage, &key, &[("accept", "application/json")])).await;
    assert_eq!((json.status, &json.headers["content-type"]), (200, &"application/json".parse().unwrap()));
    let said: serde_json::Value = serde_json::from_str(&json.body).unwrap();
    let response = &said["GetCallerIdentityResponse"];
    let expected = serde_json::json!({ "Account": "123456789012", "Arn": arn, "UserId": user });
    assert_eq!(response["GetCallerIdentityResult"], expected);
    assert!(response["ResponseMetadata"]["RequestId"].is_string(), "{}", json.body);

    stage.control.add_fault(&Fault::of("sts:*", FaultKind::Throttle)).await.unwrap();
    let json = stage.send(signed(&stage, &key, &[("accept", "application/json")])).await;
    let said: serde_json::Value = serde_json::from_str(&json.body).unwrap();
    let expected = serde_json::json!({ "Code": "Throttling", "Message": "Rate exceeded", "Type": "Sender" });
    assert_eq!((json.status, &said["Error"]), (400, &expected));
}

#[tokio::test]
async fn a_role_has_one_id_until_it_is_made_again() {
    let stage = Stage::new().await;
    let (first, one) = launch(&stage).await;
    let (_, two) = launch(&stage).await;
    let role =
        async |key: &AccessKey| identity(&stage.identity(key).await).1.split_once(':').unwrap().0.to_owned();
    let before = role(&one).await;
    assert_eq!(role(&two).await, before);
    stage.control.remake_role("host").await.unwrap();
    assert_eq!(stage.identity(&one).await.error(), INVALID, "a session of a role that is no more");
    let after = role(&stage.credentials(&first).await.unwrap()).await;
    assert_ne!(after, before);

    let user = stage.control.make_key(&NewKey::user("ops")).await.unwrap();
    let raw = stage.identity(&user).await;
    let (arn, id) = identity(&raw);
    assert_eq!((arn, &id[..4], id.len()), ("arn:aws:iam::123456789012:user/ops", "AIDA", 21));
}

#[tokio::test]
async fn what_is_signed_cannot_be_changed_and_what_is_not_can() {
    let stage = Stage::new().await;
    let (_, key) = launch(&stage).await;
    let ours = [("x-cluster", "prod")];
    let good = signed(&stage, &key, &ours);
    for _ in 0..2 {
        assert_eq!(stage.send(good.clone()).await.status, 200, "it can be sent again");
    }
    assert_eq!(stage.send(with(good.clone(), "x-cluster", "staging")).await.error(), MISMATCH);
    assert_eq!(stage.send(with(good.clone(), "host", "another")).await.error(), MISMATCH);
    let mut without = good.clone();
    without.headers_mut().remove("x-cluster");
    assert_eq!(stage.send(without).await.error(), MISMATCH);
    let longer = good.clone().map(|body| [&body[..], b"&More=1"].concat().into());
    assert_eq!(stage.send(longer).await.error(), MISMATCH);
    let (head, body) = good.into_parts();
    let mut elsewhere = Request::from_parts(head, body);
    *elsewhere.uri_mut() = "/?More=1".parse().unwrap();
    assert_eq!(stage.send(elsewhere).await.error(), MISMATCH);
    // So whoever relies on a header has to look whether it is signed.
    let unsigned = with(signed(&stage, &key, &[]), "x-cluster", "prod");
    assert_eq!(stage.send(unsigned).await.status, 200);
    let hostless = signed(&stage, &key, &[]);
    let said = authorization(&hostless).replace("content-type;host;", "content-type;");
    assert_eq!(stage.send(with(hostless, "authorization", &said)).await.error(), MISMATCH);
}

#[tokio::test]
async fn a_key_is_good_with_its_own_secret_and_token_only() {
    let stage = Stage::new().await;
    let (_, one) = launch(&stage).await;
    let (_, two) = launch(&stage).await;
    let user = stage.control.make_key(&NewKey::user("ops")).await.unwrap();
    for (wrong, refusal) in [
        (AccessKey { secret: two.secret.clone(), ..one.clone() }, MISMATCH),
        (AccessKey { secret: one.secret.clone(), ..user.clone() }, MISMATCH),
        (AccessKey { token: None, ..one.clone() }, INVALID),
        (AccessKey { token: two.token.clone(), ..one.clone() }, INVALID),
        (AccessKey { token: one.token.clone(), ..user.clone() }, INVALID),
        (AccessKey { id: "AKIAIOSFODNN7EXAMPLE".to_owned(), ..user.clone() }, INVALID),
    ] {
        let raw = stage.identity(&wrong).await;
        assert_eq!(raw.error(), refusal, "{wrong:?}: {}", raw.body);
        assert!(
            raw.body.starts_with("<ErrorResponse ") && raw.text("Type") == Some("Sender"),
            "{}",
            raw.body
        );
        let raw = stage.send(signed(&stage, &wrong, &[("accept", "application/json")])).await;
        let said: serde_json::Value = serde_json::from_str(&raw.body).unwrap();
        let error = &said["Error"];
        assert_eq!((raw.status, error["Code"].as_str()), (refusal.0, Some(refusal.1)), "{wrong:?}");
        assert!(error["Type"] == "Sender" && error["Message"].is_string(), "{}", raw.body);
    }
    stage.control.set_credentials(Credentials::Expired).await.unwrap();
    assert_eq!(stage.identity(&one).await.error(), (403, "ExpiredToken"));
    assert_eq!(stage.identity(&user).await.status, 200, "what users have does not expire");
    let form = "Action=GetCallerIdentity&Version=2011-06-15".to_owned();
    let unsigned = request(&stage.server.api_url(), "POST", "/", &[], form).await.unwrap();
    assert_eq!(unsigned.error(), (403, "MissingAuthenticationToken"));
    let partly =
        [("authorization", format!("AWS4-HMAC-SHA256 Credential={}/1/{REGION}/sts/aws4_request", user.id))];
    let partly = stage.question(&partly.each_ref().map(|(name, value)| (*name, value.as_str())));
    assert_eq!(stage.send(partly).await.error(), (400, "IncompleteSignature"));
}

#[tokio::test]
async fn a_signature_is_good_for_15_minutes_either_way() {
    let stage = Stage::new().await;
    let (_, key) = launch(&stage).await;
    let minute = Duration::from_secs(60);
    let at = async |time| {
        let mut question = stage.question(&[]);
        key.sign(&mut question, REGION, "sts", time).unwrap();
        let date = question.headers()["x-amz-date"].to_str().unwrap().to_owned();
        (stage.send(question).await, date)
    };
    let now = SystemTime::now();
    for good in [now - 14 * minute, now, now + 14 * minute] {
        assert_eq!(at(good).await.0.status, 200);
    }
    for (time, begins, ends) in [
        (now - 16 * minute, "Signature expired: DATE is now earlier than ", " - 15 min.)"),
        (now + 16 * minute, "Signature not yet current: DATE is still later than ", " + 15 min.)"),
    ] {
        let (raw, date) = at(time).await;
        let said = raw.text("Message").unwrap_or_default();
        assert_eq!(raw.error(), MISMATCH);
        assert!(said.starts_with(&begins.replace("DATE", &date)) && said.ends_with(ends), "{said}");
    }
    let odd = with(signed(&stage, &key, &[]), "x-amz-date", "yesterday");
    assert_eq!(stage.send(odd).await.error(), (400, "IncompleteSignature"));
}

#[tokio::test]
async fn a_request_for_another_region_or_service_is_refused() {
    let stage = Stage::new().await;
    let (_, key) = launch(&stage).await;
    for (region, service, words) in
        [("us-east-1", "sts", "a valid region"), (REGION, "ec2", "correct service: 'sts'")]
    {
        let raw = stage.send(signed_for(&stage, &key, &[], region, service)).await;
        assert_eq!(raw.error(), MISMATCH);
        assert!(raw.body.contains(words), "{}", raw.body);
        // The same with a scope that hides what it was signed for.
        let hidden = signed_for(&stage, &key, &[], region, service);
        let said =
            authorization(&hidden).replace(&format!("/{region}/{service}/"), &format!("/{REGION}/sts/"));
        let raw = stage.send(with(hidden, "authorization", &said)).await;
        assert_eq!(raw.error(), MISMATCH);
        assert!(raw.body.contains("The request signature we calculated"), "{}", raw.body);
    }
}

#[tokio::test]
async fn whoever_assumes_a_role_chooses_the_name_and_the_account_tells_roles_apart() {
    let stage = Stage::new().await;
    let (id, own) = launch(&stage).await;
    let own = stage.identity(&own).await;
    let same = stage.control.make_key(&NewKey::session("host", &id)).await.unwrap();
    assert_eq!(identity(&stage.identity(&same).await), identity(&own), "STS cannot tell them apart");
    let chosen = stage.control.make_key(&NewKey::session("host", "botocore-session-1")).await.unwrap();
    let chosen = stage.identity(&chosen).await;
    assert_eq!(identity(&chosen).0, "arn:aws:sts::123456789012:assumed-role/host/botocore-session-1");

    let new = NewKey::session("host", &id).of_account("210987654321");
    let foreign = stage.control.make_key(&new).await.unwrap();
    let raw = stage.identity(&foreign).await;
    let (arn, user) = identity(&raw);
    assert_eq!(arn, format!("arn:aws:sts::210987654321:assumed-role/host/{id}"));
    assert_eq!(raw.text("Account"), Some("210987654321"));
    assert_ne!(user, identity(&own).1, "the role has another id");
    let scope = format!("AWS4-HMAC-SHA256 Credential={}/20260101/{REGION}/ec2/aws4_request", foreign.id);
    let form = "Version=2016-11-15&Action=DescribeInstances".to_owned();
    let url = stage.server.api_url();
    let raw = request(&url, "POST", "/", &[("authorization", &scope)], form).await.unwrap();
    assert_eq!(raw.error(), (403, "UnauthorizedOperation"), "it sees nothing of this account");

    let refused = stage.control.make_key(&NewKey::session("ops/host", &id)).await.unwrap_err();
    assert!(format!("{refused:?}").contains("ValidationError"), "{refused:?}");
}
