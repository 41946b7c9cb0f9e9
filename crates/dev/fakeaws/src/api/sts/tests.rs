//! Tests presigned URLs. The integration tests cover the rest of STS.

use std::time::Duration;

use hyper::{HeaderMap, Method};

use super::{super::signature::signature, *};
use crate::{
    keys::{Keys, Owner},
    query::Params,
};

const REGION: &str = "eu-central-1";

/// A call with its signature in the query string.
fn presigned(key: &Key, secret: &str, at: SystemTime, extra_query: &str) -> Call {
    let date = time::basic(at);
    let query = format!(
        "Action=GetCallerIdentity&Version=2011-06-15&X-Amz-Algorithm=AWS4-HMAC-SHA256\
         &X-Amz-Credential={}%2F{}%2F{REGION}%2Fsts%2Faws4_request&X-Amz-Date={date}&X-Amz-Expires=60\
         &X-Amz-Security-Token={}&X-Amz-SignedHeaders=host",
        key.id,
        &date[..8],
        key.token().expect("missing token"),
    );
    let call = Call {
        service: Service::Sts,
        action: "GetCallerIdentity".to_owned(),
        params: Params::default(),
        method: Method::GET,
        path: "/".to_owned(),
        query,
        headers: HeaderMap::from_iter([(
            hyper::header::HOST,
            "sts".parse().expect("missing value"),
        )]),
        body: Bytes::new(),
    };
    let signature = signature(&call, "host", &date, [REGION, "sts"], secret);
    let query = format!("{}&X-Amz-Signature={signature}{extra_query}", call.query);
    Call { query, ..call }
}

#[test]
fn check_verifies_presigned_urls() {
    let hour = Duration::from_secs(3600);
    let now = SystemTime::now();
    let account = "123456789012".to_owned();
    let name = "i-1".to_owned();
    let owner = Owner { account, role: Some("host".to_owned()), name };
    let key = Keys::default().make(owner, hour, Duration::ZERO);
    let verify = |secret: &str, at, extra_query| {
        check(&presigned(&key, secret, at, extra_query), &key, REGION, now)
            .map_err(|api_error| api_error.message)
    };
    assert_eq!(verify(&key.secret(), now, ""), Ok(()));
    for (secret, at, extra_query, expected) in [
        ("another", now, "", "The request signature we calculated"),
        (&key.secret(), now, "&More=1", "The request signature we calculated"),
        (&key.secret(), now, "&Action=GetCallerIdentity", "The request signature we calculated"),
        (&key.secret(), now - hour, "", "Signature expired: "),
        (&key.secret(), now + hour, "", "Signature not yet current: "),
    ] {
        let error = verify(secret, at, extra_query).expect_err("refused");
        assert!(error.starts_with(expected), "{extra_query}: {error}");
    }
}
