//! STS's `GetCallerIdentity`. It always verifies the signature, so that it can be used for
//! authentication.

use std::time::SystemTime;

use bytes::Bytes;
use hyper::StatusCode;
use serde_json::{Value, json};

use super::{
    Call, Caller, Reply, Service,
    answer::{self, REQUEST_ID},
    no_such_action,
    signature::{Claim, SKEW},
};
use crate::{api_error::ApiError, cloud::Cloud, keys::Key, time};

pub(super) const NAMESPACE: &str = "https://sts.amazonaws.com/doc/2011-06-15/";

pub(super) fn execute(cloud: &Cloud, call: &Call, caller: &Caller) -> Result<Reply, ApiError> {
    let key = caller.key.as_ref().ok_or_else(|| answer::invalid(Service::Sts))?;
    check(call, key, &cloud.settings.region, SystemTime::now())?;
    if call.action != "GetCallerIdentity" {
        return Err(no_such_action(call));
    }
    let arn = key.arn();
    let id = key.user_id();
    let account = &key.owner.account;
    if wants_json(call) {
        let result = json!({ "Account": account, "Arn": arn, "UserId": id });
        let metadata = json!({ "RequestId": REQUEST_ID });
        let response = json!({ "GetCallerIdentityResult": result, "ResponseMetadata": metadata });
        return Ok(reply(StatusCode::OK, &json!({ "GetCallerIdentityResponse": response })));
    }
    let reply = Reply::query(NAMESPACE, "GetCallerIdentity", |xml| {
        xml.leaf("Arn", arn);
        xml.leaf("UserId", id);
        xml.leaf("Account", account);
    });
    Ok(reply.without_declaration())
}

/// An error in the format that the caller accepts.
pub(super) fn error_reply(call: &Call, api_error: &ApiError) -> Reply {
    if !wants_json(call) {
        return Reply::api_error(Service::Sts, api_error).without_declaration();
    }
    let error =
        json!({ "Code": api_error.code, "Message": api_error.message, "Type": api_error.fault() });
    reply(api_error.status, &json!({ "Error": error, "RequestId": REQUEST_ID }))
}

fn reply(status: StatusCode, body: &Value) -> Reply {
    let body = Bytes::from(body.to_string());
    Reply { status, content_type: "application/json", headers: Vec::new(), body }
}

fn wants_json(call: &Call) -> bool {
    call.header("accept").is_some_and(|types| types.contains("application/json"))
}

/// Verifies the signature's key, scope and time.
fn check(call: &Call, key: &Key, region: &str, now: SystemTime) -> Result<(), ApiError> {
    let Some(claim) = Claim::of(call) else {
        let text = "Authorization header requires 'Credential', 'SignedHeaders' and 'Signature' parameters.";
        return Err(ApiError::new("IncompleteSignature", text));
    };
    if claim.token != key.token() {
        return Err(answer::invalid(Service::Sts));
    }
    // As on AWS, only `host` must be signed. A verifier that relies on another header must check
    // that it is signed.
    if !claim.signs("host") {
        return Err(mismatch(
            "'Host' or ':authority' must be a 'SignedHeader' in the AWS Authorization.",
        ));
    }
    check_time(&claim.date, now)?;
    check_scope(&claim, region)?;
    if claim.verify(call, region, "sts", &key.secret()) {
        return Ok(());
    }
    Err(mismatch(
        "The request signature we calculated does not match the signature you provided. Check your AWS Secret Access \
         Key and signing method. Consult the service documentation for details.",
    ))
}

fn check_time(date: &str, now: SystemTime) -> Result<(), ApiError> {
    let is_valid_byte = |(index, byte): (usize, u8)| match index {
        8 => byte == b'T',
        15 => byte == b'Z',
        _ => byte.is_ascii_digit(),
    };
    if date.len() != 16 || !date.bytes().enumerate().all(is_valid_byte) {
        let text = format!("Date must be in ISO-8601 'basic format'. Got '{date}'.");
        return Err(ApiError::new("IncompleteSignature", text));
    }
    let earliest = time::basic(now - SKEW);
    let latest = time::basic(now + SKEW);
    let now = time::basic(now);
    // Timestamps in this format sort chronologically.
    if date < earliest.as_str() {
        let text =
            format!("Signature expired: {date} is now earlier than {earliest} ({now} - 15 min.)");
        return Err(mismatch(text));
    }
    if date > latest.as_str() {
        let text = format!(
            "Signature not yet current: {date} is still later than {latest} ({now} + 15 min.)"
        );
        return Err(mismatch(text));
    }
    Ok(())
}

fn check_scope(claim: &Claim, region: &str) -> Result<(), ApiError> {
    let mut scope = claim.credential.splitn(5, '/').skip(1);
    let wrong_date =
        "Date in Credential scope does not match YYYYMMDD from ISO-8601 version of date from HTTP.";
    for (expected, text) in [
        (&claim.date[..8], wrong_date),
        (region, "Credential should be scoped to a valid region."),
        ("sts", "Credential should be scoped to correct service: 'sts'."),
        ("aws4_request", "Credential should be scoped with a valid terminator: 'aws4_request'."),
    ] {
        if scope.next() != Some(expected) {
            return Err(mismatch(text));
        }
    }
    Ok(())
}

fn mismatch(text: impl Into<String>) -> ApiError {
    ApiError::with_status(StatusCode::FORBIDDEN, "SignatureDoesNotMatch", text)
}

#[cfg(test)]
mod tests;
