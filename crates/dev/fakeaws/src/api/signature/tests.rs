//! Tests the S3 manual's examples ("Signature Calculations for the Authorization Header") and
//! invalid requests.

use hyper::{HeaderMap, Method, header::HeaderName};

use super::*;
use crate::{
    api::Service,
    keys::{Keys, Owner},
    query::Params,
};

const SECRET: &str = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
const DATE: &str = "20130524T000000Z";
/// The SHA-256 of an empty body.
const EMPTY_HASH: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

fn call(method: Method, path: &str, query: &str, headers: &[(&str, &str)]) -> Call {
    let header = |(name, value): &(&str, &str)| {
        (
            name.parse::<HeaderName>().expect("invalid header name"),
            value.parse().expect("invalid header value"),
        )
    };
    let headers: HeaderMap = headers.iter().map(header).collect();
    let path = path.to_owned();
    let query = query.to_owned();
    Call {
        service: Service::S3,
        action: String::new(),
        params: Params::default(),
        method,
        path,
        query,
        headers,
        body: Default::default(),
    }
}

fn sign(call: &Call, secret: &str) -> String {
    let mut names: Vec<&str> = call.headers.keys().map(HeaderName::as_str).collect();
    names.sort_unstable();
    let headers = names.join(";");
    signature(call, &headers, DATE, ["us-east-1", "s3"], secret)
}

#[test]
fn signatures_match_the_s3_manual_examples() {
    let common = [
        ("host", "examplebucket.s3.amazonaws.com"),
        ("x-amz-content-sha256", EMPTY_HASH),
        ("x-amz-date", DATE),
    ];
    let get = |path, query, more: &[(&str, &str)]| {
        call(Method::GET, path, query, &[&common, more].concat())
    };
    let part = get("/test.txt", "", &[("range", "bytes=0-9")]);
    let expected = "f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41";
    assert_eq!(sign(&part, SECRET), expected);
    assert_ne!(sign(&part, "another"), expected);
    assert_ne!(sign(&get("/test.txt", "", &[("range", "bytes=0-8")]), SECRET), expected);
    assert_ne!(sign(&get("/test.text", "", &[("range", "bytes=0-9")]), SECRET), expected);
    for (query, expected) in [
        ("lifecycle", "fea454ca298b7da1c68078a5d1bdbfbbe0d65c699e0f91ac7a200a0136783543"),
        ("prefix=J&max-keys=2", "34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7"),
    ] {
        assert_eq!(sign(&get("/", query, &[]), SECRET), expected, "{query}");
    }
    let put = call(
        Method::PUT,
        "/test$file.text",
        "",
        &[
            ("date", "Fri, 24 May 2013 00:00:00 GMT"),
            ("host", "examplebucket.s3.amazonaws.com"),
            (
                "x-amz-content-sha256",
                "44ce7dd67c959e0d3524ffac1771dfbba87d2b6b4b4e99e42034a8b803f8b072",
            ),
            ("x-amz-date", DATE),
            ("x-amz-storage-class", "REDUCED_REDUNDANCY"),
        ],
    );
    let put = Call { body: "Welcome to Amazon S3.".into(), ..put };
    assert_eq!(
        sign(&put, SECRET),
        "98ad721746da40c64f1a55b78f14c238d841ea1380cd77a1b5971af0ece108bd"
    );
}

/// From AWS' test suite for Signature Version 4: `post-x-www-form-urlencoded` and
/// `get-vanilla-query-order-key-case`.
#[test]
fn signatures_match_the_sigv4_test_suite() {
    let date = "20150830T123600Z";
    let secret = "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY";
    let common = [("host", "example.amazonaws.com"), ("x-amz-date", date)];
    let sign = |call: Call, headers| {
        let call = Call { service: Service::Sts, ..call };
        signature(&call, headers, date, ["us-east-1", "service"], secret)
    };
    let form = ("content-type", "application/x-www-form-urlencoded");
    let post = call(Method::POST, "/", "", &[&common[..], &[form]].concat());
    let post = Call { body: "Param1=value1".into(), ..post };
    let expected = "ff11897932ad3f4e8b18135d722051e5ac45fc38421b1da7b9d196a0fe09473a";
    assert_eq!(sign(post, "content-type;host;x-amz-date"), expected);
    let get = call(Method::GET, "/", "Param2=value2&Param1=value1", &common);
    let expected = "b97d918cfa904a5beff61c982a1b6f458b799221646efd99d3219ec94cdf2500";
    assert_eq!(sign(get, "host;x-amz-date"), expected);
}

/// A request for an object, signed with this secret at this moment.
fn signed_get(key: &Key, secret: &str, at: SystemTime) -> Call {
    let date = time::basic(at);
    let token = key.token().expect("missing token");
    let headers = [
        ("host", "s3"),
        ("range", "bytes=0-9"),
        ("x-amz-content-sha256", EMPTY_HASH),
        ("x-amz-date", &date),
        ("x-amz-security-token", &token),
    ];
    let mut call = call(Method::GET, "/releases/a%2Bb", "x-id=GetObject", &headers);
    let names = headers.map(|(name, _)| name).join(";");
    let signature = signature(&call, &names, &date, ["eu-central-1", "s3"], secret);
    let authorization = format!(
        "AWS4-HMAC-SHA256 Credential={}/{}/eu-central-1/s3/aws4_request, SignedHeaders={names}, Signature={signature}",
        key.id,
        &date[..8],
    );
    call.headers.insert(AUTHORIZATION, authorization.parse().expect("invalid header value"));
    call
}

#[test]
fn check_rejects_wrong_secret_and_modified_requests() {
    let hour = Duration::from_secs(3600);
    let now = SystemTime::now();
    let account = "123456789012".to_owned();
    let name = "i-1".to_owned();
    let owner = Owner { account, role: Some("host".to_owned()), name };
    let key = Keys::default().issue(&owner, hour, Duration::ZERO).expect("missing key");
    let good = || signed_get(&key, &key.secret(), now);
    let verify = |call: &Call| {
        check(call, &key, now).map_err(|api_error| (api_error.status.as_u16(), api_error.code))
    };
    assert_eq!(verify(&good()), Ok(()));
    assert_eq!(verify(&signed_get(&key, "another", now)), Err((403, "SignatureDoesNotMatch")));
    assert_eq!(
        verify(&signed_get(&key, &key.secret(), now - hour)),
        Err((403, "RequestTimeTooSkewed"))
    );
    for (name, value, api_error) in [
        ("range", "bytes=0-99", (403, "SignatureDoesNotMatch")),
        ("host", "another", (403, "SignatureDoesNotMatch")),
        ("x-amz-acl", "public-read", (403, "AccessDenied")),
        ("x-amz-security-token", "another", (400, "InvalidToken")),
        ("x-amz-content-sha256", "0", (400, "XAmzContentSHA256Mismatch")),
        (
            "authorization",
            "AWS4-HMAC-SHA256 Credential=AKID",
            (400, "AuthorizationHeaderMalformed"),
        ),
    ] {
        let mut changed = good();
        changed.headers.insert(name, value.parse().expect("invalid header value"));
        assert_eq!(verify(&changed), Err(api_error), "{name}: {value}");
    }
    let another = Call { path: "/releases/a".to_owned(), ..good() };
    assert_eq!(verify(&another), Err((403, "SignatureDoesNotMatch")));
    let longer = Call { body: "more".into(), ..good() };
    assert_eq!(verify(&longer), Err((400, "XAmzContentSHA256Mismatch")));
}
