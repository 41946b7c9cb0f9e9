//! Identity proofs through signed STS requests.

use std::time::{Duration, SystemTime};

use aws::{
    Session,
    proof::{
        Binding, Caller, Credentials, IdentityMismatch, Principal, Proof, Refusal, Sts, VerifyError,
    },
};
use aws_sigv4::{
    http_request::{SignableBody, SignableRequest, SigningSettings, sign},
    sign::v4,
};
use fakeaws::{AccessKey, Fault, FaultKind, NewInstance, NewKey};
use ports::{FaultKind as Kind, fault::Chain};

use crate::fixture::{REGION, TestAccount};

const MINUTE: Duration = Duration::from_secs(60);
const GET_IDENTITY: &str = "sts:GetCallerIdentity";

pub(crate) fn binding() -> Binding {
    Binding { cluster: "prod".parse().expect("name should be valid"), nonce: [7; 32], key: [9; 32] }
}

/// Launches an instance with `role`. Returns its id and a session on it.
pub(crate) async fn instance(account: &TestAccount, role: Option<&str>) -> (String, Session) {
    let new = NewInstance { role: role.map(str::to_owned), ..NewInstance::default() };
    let id = account.control.launch(&new).await.expect("launch").id;
    let metadata =
        account.control.open_metadata(&id, "127.0.0.1:0".parse().unwrap()).await.expect("metadata");
    let session = account
        .session()
        .with_metadata_endpoint(&format!("http://{metadata}"))
        .expect("address should be valid");
    (id, session)
}

/// Launches an instance. Returns its id and a proof of its identity.
pub(crate) async fn launch_with_proof(account: &TestAccount) -> (String, Proof) {
    let (id, session) = instance(account, Some("host")).await;
    let credentials = session.instance_credentials().await.expect("credentials");
    (id, session.sts().prove(credentials, REGION, SystemTime::now(), &binding()).expect("prove"))
}

async fn create_key(account: &TestAccount, new: &NewKey) -> Credentials {
    let AccessKey { id, secret, token } = account.control.make_key(new).await.expect("make a key");
    Credentials::new(id, secret, token, None, "test")
}

async fn verified_caller(account: &TestAccount, credentials: Credentials) -> Caller {
    let sts = account.session().sts();
    let proof = sts.prove(credentials, REGION, SystemTime::now(), &binding()).expect("prove");
    sts.verify(&proof, &binding()).await.expect("valid proof")
}

async fn refusal(sts: &Sts, proof: &Proof, binding: &Binding) -> Refusal {
    match sts.verify(proof, binding).await {
        Err(VerifyError::Refused(refusal)) => refusal,
        other => panic!("{proof:?}: {other:?}"),
    }
}

/// Computes the standard SigV4 `authorization` header for a request with these headers.
fn authorization_header(
    credentials: &Credentials,
    url: &str,
    region: &str,
    at: SystemTime,
    headers: &[&str],
) -> String {
    let Binding { cluster, nonce, key } = binding();
    let hex = |bytes: [u8; 32]| bytes.map(|byte| format!("{byte:02x}")).concat();
    let nonce = hex(nonce);
    let key = hex(key);
    let value = |name: &str| match name {
        "accept" => "application/json",
        "content-type" => "application/x-www-form-urlencoded; charset=utf-8",
        "x-deployinator-cluster" => cluster.as_str(),
        "x-deployinator-key" => &key,
        "x-deployinator-nonce" => &nonce,
        _ => "more",
    };
    let identity = credentials.clone().into();
    let parameters =
        v4::SigningParams::builder().identity(&identity).region(region).name("sts").time(at);
    let parameters =
        parameters.settings(SigningSettings::default()).build().expect("signing parameters").into();
    let headers = headers.iter().map(|name| (*name, value(name)));
    let body = SignableBody::Bytes(b"Action=GetCallerIdentity&Version=2011-06-15");
    let request = SignableRequest::new("POST", url, headers, body).expect("signable request");
    let (instructions, _) = sign(request, &parameters).expect("sign").into_parts();
    instructions
        .headers()
        .find(|(name, _)| *name == "authorization")
        .expect("missing authorization header")
        .1
        .to_owned()
}

const HEADERS: [&str; 5] = [
    "accept",
    "content-type",
    "x-deployinator-cluster",
    "x-deployinator-key",
    "x-deployinator-nonce",
];

#[tokio::test]
async fn proof_identifies_instance_or_user() {
    let account = TestAccount::new().await;
    let (id, proof) = launch_with_proof(&account).await;
    let text = serde_json::to_string(&proof).expect("serialize");
    let fields: serde_json::Map<String, serde_json::Value> =
        serde_json::from_str(&text).expect("proof should be a JSON object");
    assert_eq!(fields.keys().collect::<Vec<_>>(), ["authorization", "date", "region", "token"]);
    let proof: Proof = serde_json::from_str(&text).expect("deserialize");
    let sts = account.session().sts();
    let caller = sts.verify(&proof, &binding()).await.expect("valid proof");
    assert_eq!((caller.partition.as_str(), caller.account.as_str()), ("aws", "123456789012"));
    let Principal::Role { name, session, .. } = &caller.principal else { panic!("{caller:?}") };
    assert_eq!(
        (name.as_str(), session.as_str()),
        ("host", id.as_str()),
        "the proof should use the instance's credentials"
    );

    let (other, proof) = launch_with_proof(&account).await;
    let verifier = sts.verify(&proof, &binding()).await.expect("valid proof");
    assert_eq!(caller.check_instance(&id.parse().unwrap(), &verifier), Ok(()));
    let mismatch = IdentityMismatch::Instance { theirs: id, expected: other.parse().unwrap() };
    assert_eq!(caller.check_instance(&other.parse().unwrap(), &verifier), Err(mismatch));

    let user = verified_caller(&account, create_key(&account, &NewKey::user("ann")).await).await;
    assert!(matches!(&user.principal, Principal::User { name, .. } if name == "ann"), "{user:?}");
    let refused = user
        .check_instance(&other.parse().unwrap(), &verifier)
        .expect_err("user should not pass as an instance");
    assert!(refused.to_string().starts_with("it is user ann (AIDA"), "{refused}");
}

#[tokio::test]
async fn instance_credentials_require_a_role() {
    let account = TestAccount::new().await;
    let (_, session) = instance(&account, None).await;
    for (session, message) in [
        (session, "there are no credentials: give the instance a role"),
        (account.session(), "this host is not known to be an instance"),
    ] {
        let fault = session
            .instance_credentials()
            .await
            .expect_err("environment credentials should be ignored");
        assert!(Chain(&fault).to_string().contains(message), "{}", Chain(&fault));
    }
}

#[tokio::test]
async fn proof_is_bound_to_nonce_cluster_and_key() {
    let account = TestAccount::new().await;
    let (_, proof) = launch_with_proof(&account).await;
    let sts = account.session().sts();
    for other in [
        Binding { nonce: [8; 32], ..binding() },
        Binding { cluster: "staging".parse().unwrap(), ..binding() },
        Binding { key: [8; 32], ..binding() },
    ] {
        let refusal = refusal(&sts, &proof, &other).await;
        assert!(matches!(refusal, Refusal::Signature(_)), "{refusal}");
        assert!(
            refusal.to_string().contains("it is for another cluster, connection or challenge"),
            "{refusal}"
        );
    }
    sts.verify(&proof, &binding()).await.expect("valid with the original binding");
}

#[tokio::test]
async fn clock_skew_is_rejected_without_calling_sts() {
    let account = TestAccount::new().await;
    let sts = account.session().sts();
    let credentials = create_key(&account, &NewKey::session("host", "i-0123456789abcdef0")).await;
    let now = SystemTime::now();
    for (time, message) in [
        (now - 20 * MINUTE, "signed 20 min before now"),
        // STS would accept this future date, which would let a temporary holder of the credentials
        // sign for later use.
        (now + 14 * MINUTE, "min after now"),
        (now + 20 * MINUTE, "min after now"),
    ] {
        let proof = sts.prove(credentials.clone(), REGION, time, &binding()).expect("prove");
        let refusal = refusal(&sts, &proof, &binding()).await;
        assert!(matches!(refusal, Refusal::Clock { .. }), "{refusal}");
        assert!(refusal.to_string().contains(message), "{refusal}");
    }
    assert_eq!(account.calls(GET_IDENTITY).await, 0);
    for time in [now - 4 * MINUTE, now + 4 * MINUTE] {
        let proof = sts.prove(credentials.clone(), REGION, time, &binding()).expect("prove");
        sts.verify(&proof, &binding()).await.expect("clocks may differ");
    }
}

#[tokio::test]
async fn signed_headers_and_scope_must_match() {
    let account = TestAccount::new().await;
    let sts = account.session().sts();
    let credentials = create_key(&account, &NewKey::session("host", "i-0123456789abcdef0")).await;
    let now = SystemTime::now();
    let good = sts.prove(credentials.clone(), REGION, now, &binding()).expect("prove");
    let proof_signing = |headers: &[&str]| {
        let authorization =
            authorization_header(&credentials, &account.server.api_url(), REGION, now, headers);
        Proof { authorization, ..good.clone() }
    };
    assert_eq!(proof_signing(&HEADERS), good);
    let longer = [&HEADERS[..], &["x-more"]].concat();
    // STS itself would accept a proof that signs fewer headers, whatever the values of the unsigned
    // headers.
    for headers in
        [&HEADERS[..4], &HEADERS[..2], &[HEADERS[0], HEADERS[1], HEADERS[2], HEADERS[4]], &longer]
    {
        let refusal = refusal(&sts, &proof_signing(headers), &binding()).await;
        assert!(matches!(refusal, Refusal::Headers(_)), "{headers:?}: {refusal}");
    }
    let without_token = Proof { token: None, ..good.clone() };
    assert!(matches!(refusal(&sts, &without_token, &binding()).await, Refusal::Headers(_)));
    for (from, to) in [("/sts/", "/s3/"), (REGION, "eu-west-1")] {
        let proof = Proof { authorization: good.authorization.replace(from, to), ..good.clone() };
        let refusal = refusal(&sts, &proof, &binding()).await;
        assert!(matches!(refusal, Refusal::Scope(_)), "{refusal}");
    }
    assert_eq!(account.calls(GET_IDENTITY).await, 0);
}

#[tokio::test]
async fn roles_are_compared_by_account_and_id() {
    let account = TestAccount::new().await;
    let id = "i-0123456789abcdef0";
    let verifier = verified_caller(
        &account,
        create_key(&account, &NewKey::session("host", "i-0fedcba9876543210")).await,
    )
    .await;
    let check = async |new: NewKey| {
        let caller = verified_caller(&account, create_key(&account, &new).await).await;
        caller
            .check_instance(&id.parse().unwrap(), &verifier)
            .map_err(|mismatch| mismatch.to_string())
    };
    let foreign = check(NewKey::session("host", id).in_account("210987654321")).await.unwrap_err();
    assert!(
        foreign.starts_with("it is in account 210987654321 in aws, but this host is in 1234"),
        "{foreign}"
    );
    let other = check(NewKey::session("ops", id)).await.unwrap_err();
    assert!(other.starts_with("it is role ops (AROA"), "{other}");
    for name in ["botocore-session-1", "i-0123456", "i-0123456789ABCDEF0", "i-0123456789abcdef01"] {
        let error = check(NewKey::session("host", name)).await.unwrap_err();
        assert!(error.starts_with(&format!("its session is named {name:?}")), "{error}");
    }
    // A caller that can assume the role can name its session after any instance, and passes this
    // check. The verifier must therefore also check with EC2.
    assert_eq!(check(NewKey::session("host", id)).await, Ok(()));

    account.control.recreate_role("host").await.expect("make the role again");
    let recreated = check(NewKey::session("host", id)).await.unwrap_err();
    assert!(
        recreated.contains("a role that was deleted and recreated is a different role"),
        "{recreated}"
    );
}

#[tokio::test]
async fn unknown_regions_are_rejected() {
    let account = TestAccount::new().await;
    let (_, good) = launch_with_proof(&account).await;
    let sts = account.session().sts();
    for region in [
        "",
        "eu-central-9",
        "aws-global",
        "EU-CENTRAL-1",
        "evil.example?",
        "eu-central-1.evil.example/",
        "eu-central-1@evil.example",
        "eu-central-1\n",
        "eu-central-1\r\nhost: evil.example",
        "evil.example\neu-central-1",
    ] {
        let authorization = good.authorization.replace(REGION, region);
        let proof = Proof { region: region.to_owned(), authorization, ..good.clone() };
        let refusal = refusal(&sts, &proof, &binding()).await;
        assert_eq!(refusal, Refusal::Region(region.to_owned()));
        assert!(!refusal.to_string().contains(['\r', '\n']), "{refusal}");
    }
    assert_eq!(account.calls(GET_IDENTITY).await, 0);
}

/// Sends no requests: the signature identifies the endpoint.
#[test]
fn each_partition_has_its_own_domain() {
    let config = aws_config::SdkConfig::builder()
        .behavior_version(aws_config::BehaviorVersion::v2026_01_12())
        .build();
    let sts = Session::new(config).sts();
    let credentials = Credentials::new("AKIAIOSFODNN7EXAMPLE", "secret", None, None, "test");
    let now = SystemTime::now();
    for (region, host) in [
        (REGION, "sts.eu-central-1.amazonaws.com"),
        ("us-east-1", "sts.us-east-1.amazonaws.com"),
        ("us-gov-west-1", "sts.us-gov-west-1.amazonaws.com"),
        ("cn-north-1", "sts.cn-north-1.amazonaws.com.cn"),
        ("eusc-de-east-1", "sts.eusc-de-east-1.amazonaws.eu"),
        ("us-iso-east-1", "sts.us-iso-east-1.c2s.ic.gov"),
    ] {
        let proof = sts.prove(credentials.clone(), region, now, &binding()).expect("prove");
        let expected =
            authorization_header(&credentials, &format!("https://{host}/"), region, now, &HEADERS);
        assert_eq!(proof.authorization, expected, "{region}");
    }
}

#[tokio::test]
async fn sts_failure_is_reported_as_unavailable() {
    let account = TestAccount::new().await;
    let (_, proof) = launch_with_proof(&account).await;
    let sts = account.session().sts();
    for (fault, kind, message) in [
        (FaultKind::Throttle, Kind::Throttled, "Throttling: Rate exceeded"),
        (FaultKind::Unavailable, Kind::Transient, "ask STS in eu-central-1 who signed a proof: "),
        (FaultKind::Html, Kind::Transient, "answered 502, which is not an AWS response"),
        // For example, a VPC endpoint policy may deny all requests, including valid proofs.
        (FaultKind::Denied, Kind::Permanent, "AccessDenied"),
        (FaultKind::Drop, Kind::Transient, "ask STS in eu-central-1 who signed a proof: "),
        (FaultKind::CutAnswer, Kind::Transient, "ask STS in eu-central-1 who signed a proof: "),
    ] {
        account
            .control
            .add_fault(&Fault::new(GET_IDENTITY, fault).calls(1))
            .await
            .expect("add a fault");
        match sts.verify(&proof, &binding()).await {
            Err(VerifyError::Unavailable(fault)) => {
                assert_eq!(fault.kind, kind, "{}", Chain(&fault));
                assert!(Chain(&fault).to_string().contains(message), "{}", Chain(&fault));
            }
            other => panic!("{other:?}"),
        }
    }
    account
        .control
        .set_credentials(fakeaws::Credentials::Expired)
        .await
        .expect("expire the credentials");
    let refusal = refusal(&sts, &proof, &binding()).await;
    assert!(
        refusal.to_string().contains("its credentials are no longer valid (ExpiredToken"),
        "{refusal}"
    );
}
