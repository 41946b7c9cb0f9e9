//! Fuzzes proofs and STS responses with small mutations.

use std::{net::SocketAddr, time::SystemTime};

use aws::{
    Session,
    proof::{Caller, Principal, Proof, Refusal, Sts, VerifyError},
};
use ports::{FaultKind, fault::Chain};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::json;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
    sync::watch,
};

use crate::{
    fixture::TestAccount,
    proof::{binding, launch_with_proof},
};

const SEED: u64 = 20_261_223;

/// Applies one to three random edits to `text`.
fn mutated(text: &str, rng: &mut StdRng) -> Vec<u8> {
    let mut bytes = text.as_bytes().to_vec();
    for _ in 0..rng.random_range(1..=3) {
        let at = rng.random_range(0..bytes.len());
        let end = (at + rng.random_range(1..40)).min(bytes.len());
        // A byte taken from the text is more likely to parse than a random one.
        let other = bytes[rng.random_range(0..bytes.len())];
        match rng.random_range(0..7) {
            0 => bytes[at] = other,
            1 => bytes[at] = rng.random(),
            2 => bytes.insert(at, other),
            3 => bytes.insert(at, b" \t\r\n\0\"\\/;,:"[rng.random_range(0..11)]),
            4 => drop(bytes.remove(at)),
            5 => {
                let part = bytes[at..end].to_vec();
                bytes.splice(at..at, part);
            }
            _ => drop(bytes.drain(at..end)),
        }
        if bytes.is_empty() {
            break;
        }
    }
    bytes
}

#[tokio::test]
async fn mutated_proofs_are_rejected() {
    let account = TestAccount::new().await;
    let (_, good) = launch_with_proof(&account).await;
    let sts = account.session().sts();
    let text = serde_json::to_string(&good).expect("serialize");
    let mut rng = StdRng::seed_from_u64(SEED);
    let mut unreadable = 0;
    let mut malformed = 0;
    let mut forged = 0;
    for _ in 0..10_000 {
        let Ok(proof) = serde_json::from_slice::<Proof>(&mutated(&text, &mut rng)) else {
            unreadable += 1;
            continue;
        };
        if proof == good {
            continue;
        }
        if proof.check(SystemTime::now()).is_err() {
            malformed += 1;
            continue;
        }
        // Only STS can detect a changed signature, key or token, or a slightly changed time.
        forged += 1;
        let verdict = sts.verify(&proof, &binding()).await;
        assert!(
            matches!(verdict, Err(VerifyError::Refused(Refusal::Signature(_)))),
            "{proof:?}: {verdict:?}"
        );
    }
    assert!(
        [unreadable, malformed, forged].iter().all(|count| *count > 100),
        "{unreadable} {malformed} {forged}"
    );
}

/// A stub STS that returns a preset response to every request.
struct StubSts {
    address: SocketAddr,
    answer: watch::Sender<Vec<u8>>,
}

impl StubSts {
    async fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let address = listener.local_addr().expect("local address");
        let (answer, responses) = watch::channel(Vec::new());
        tokio::spawn(async move {
            while let Ok((mut connection, _)) = listener.accept().await {
                let mut request = Vec::new();
                while !request.ends_with(b"2011-06-15") {
                    if connection.read_buf(&mut request).await.unwrap_or_default() == 0 {
                        break;
                    }
                }
                let answer = responses.borrow().clone();
                let _ = connection.write_all(&answer).await;
            }
        });
        Self { address, answer }
    }

    /// Verifies a valid proof while the stub returns `head` and `body`.
    async fn verify(
        &self,
        sts: &Sts,
        proof: &Proof,
        head: &str,
        body: &[u8],
    ) -> Result<Caller, VerifyError> {
        let length = body.len();
        let head =
            format!("HTTP/1.1 {head}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n");
        self.answer.send_replace([head.as_bytes(), body].concat());
        sts.verify(proof, &binding()).await
    }

    fn sts(&self, account: &TestAccount) -> Sts {
        let config =
            account.config().into_builder().endpoint_url(format!("http://{}", self.address));
        Session::new(config.build()).sts()
    }
}

/// A response body in STS's format.
fn response_body(arn: &str, user_id: &str) -> String {
    let result = json!({ "Account": "123456789012", "Arn": arn, "UserId": user_id });
    let metadata = json!({ "RequestId": "01234567-89ab-cdef-0123-456789abcdef" });
    let response = json!({ "GetCallerIdentityResult": result, "ResponseMetadata": metadata });
    json!({ "GetCallerIdentityResponse": response }).to_string()
}

const ARN: &str = "arn:aws:sts::123456789012:assumed-role/host/i-0123456789abcdef0";
const USER_ID: &str = "AROAIOSFODNN7EXAMPLE1:i-0123456789abcdef0";

#[tokio::test]
async fn mutated_responses_parse_exactly_or_fail() {
    let account = TestAccount::new().await;
    let (_, proof) = launch_with_proof(&account).await;
    let stub = StubSts::new().await;
    let sts = stub.sts(&account);
    let good = response_body(ARN, USER_ID);
    let original =
        stub.verify(&sts, &proof, "200 OK", good.as_bytes()).await.expect("valid response");
    let mut rng = StdRng::seed_from_u64(SEED);
    let mut refused = 0;
    let mut accepted = 0;
    for _ in 0..4_000 {
        let body = mutated(&good, &mut rng);
        let Ok(caller) = stub.verify(&sts, &proof, "200 OK", &body).await else {
            refused += 1;
            continue;
        };
        accepted += 1;
        let text = String::from_utf8_lossy(&body);
        let Principal::Role { name, id, session } = &caller.principal else { panic!("{text}") };
        // A mutated name parses as another role. In production, TLS authenticates the response.
        let arn = format!("arn:aws:sts::{}:assumed-role/{name}/{session}", caller.account);
        let parsed: serde_json::Value = serde_json::from_slice(&body).expect("JSON");
        let result = &parsed["GetCallerIdentityResponse"]["GetCallerIdentityResult"];
        assert_eq!(
            (&result["Arn"], &result["UserId"]),
            (&arn.into(), &format!("{id}:{session}").into()),
            "{text}"
        );
        if caller.check_instance(&"i-0123456789abcdef0".parse().unwrap(), &original).is_ok() {
            let Principal::Role { id: expected_id, session: expected_session, .. } =
                &original.principal
            else {
                panic!("{text}")
            };
            assert_eq!(
                (&caller.account, id, session),
                (&original.account, expected_id, expected_session),
                "{text}"
            );
        }
    }
    assert!(refused > 100 && accepted > 100, "{refused} {accepted}");
}

#[tokio::test]
async fn unknown_response_fields_are_ignored() {
    let account = TestAccount::new().await;
    let (_, proof) = launch_with_proof(&account).await;
    let stub = StubSts::new().await;
    let sts = stub.sts(&account);
    let good = response_body(ARN, USER_ID);
    let expected =
        stub.verify(&sts, &proof, "200 OK", good.as_bytes()).await.expect("valid response");
    let extended =
        good.replace('{', r#"{"More":{"Arn":"arn:aws:iam::123456789012:root"},"Size":1,"#);
    let caller = stub.verify(&sts, &proof, "200 OK", extended.as_bytes()).await;
    assert_eq!(caller.expect("new fields are allowed"), expected);
}

#[tokio::test]
async fn malformed_responses_are_rejected() {
    let account = TestAccount::new().await;
    let (_, proof) = launch_with_proof(&account).await;
    let stub = StubSts::new().await;
    let sts = stub.sts(&account);
    let good = response_body(ARN, USER_ID);
    let duplicate_key = good.replace(r#""Arn":"#, &format!(r#""Arn":"{ARN}","Arn":"#));
    let redirect = format!("307 Temporary Redirect\r\nLocation: {}/", account.server.api_url());
    for (head, body, message) in [
        ("200 OK", duplicate_key, "answered 200, which is not an AWS response"),
        ("200 OK", good.clone() + &good, "answered 200, which is not an AWS response"),
        ("200 OK", good.replace("UserId", "More"), "answered 200, which is not an AWS response"),
        (
            "200 OK",
            response_body(ARN, "AROAIOSFODNN7EXAMPLE1:i-0fedcba9876543210"),
            "answered 200, which is not an AWS response",
        ),
        (
            "200 OK",
            response_body(&ARN.replace(":aws:", ":aws-cn:"), USER_ID),
            "answered 200, which is not an AWS response",
        ),
        (
            "200 OK",
            response_body(&ARN.replace("1234", "4321"), USER_ID),
            "answered 200, which is not an AWS response",
        ),
        (
            "200 OK",
            good.clone() + &" ".repeat(64 * 1024),
            "answered 200, which is not an AWS response",
        ),
        ("201 Created", good.clone(), "answered 201, which is not an AWS response"),
        (&redirect, good.clone(), "answered 307, which is not an AWS response"),
    ] {
        match stub.verify(&sts, &proof, head, body.as_bytes()).await {
            Err(VerifyError::Unavailable(fault)) => {
                assert_eq!(fault.kind, FaultKind::Transient);
                assert!(Chain(&fault).to_string().ends_with(message), "{}", Chain(&fault));
            }
            other => panic!("{head} {body:.300}: {other:?}"),
        }
    }
    assert_eq!(account.calls("sts:GetCallerIdentity").await, 0, "a redirect was followed");
    for (arn, user_id) in [
        ("arn:aws:iam::123456789012:root", "123456789012"),
        ("arn:aws:sts::123456789012:federated-user/ann", "123456789012:ann"),
    ] {
        let verdict =
            stub.verify(&sts, &proof, "200 OK", response_body(arn, user_id).as_bytes()).await;
        assert!(
            matches!(&verdict, Err(VerifyError::Refused(Refusal::Principal(parsed))) if parsed == arn),
            "{verdict:?}"
        );
    }
    let user = response_body("arn:aws:iam::123456789012:user/ops/a:b/ann", "AIDAIOSFODNN7EXAMPLE1");
    let user = stub
        .verify(&sts, &proof, "200 OK", user.as_bytes())
        .await
        .expect("user ARN with a path should parse");
    assert!(matches!(&user.principal, Principal::User { name, .. } if name == "ann"), "{user:?}");
}

/// Uses tokio's paused clock.
#[tokio::test]
async fn verification_times_out_after_ten_seconds() {
    let account = TestAccount::new().await;
    let (_, proof) = launch_with_proof(&account).await;
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("bind");
    let address = format!("http://{}", silent.local_addr().expect("local address"));
    let sts = Session::new(account.config().into_builder().endpoint_url(address).build()).sts();
    tokio::time::pause();
    let started = tokio::time::Instant::now();
    let Err(VerifyError::Unavailable(fault)) = sts.verify(&proof, &binding()).await else {
        panic!("expected a timeout")
    };
    assert!(Chain(&fault).to_string().ends_with("no answer in time"), "{}", Chain(&fault));
    assert!(started.elapsed().as_secs() <= 10);
}
