//! Path-style S3 (`/BUCKET/KEY`): full and ranged reads, and single-part writes.

use std::ops::Range;

use hyper::{Method, StatusCode};

use super::{Call, Reply, no_such_action};
use crate::{api_error::ApiError, cloud::Cloud, query::decode, shared::Shared, time};

/// The name of a request's action.
pub(super) fn action(method: &Method, path: &str) -> &'static str {
    let has_key = split(path).is_some_and(|(_, key)| !key.is_empty());
    match (method, has_key) {
        (&Method::GET, true) => "GetObject",
        (&Method::HEAD, true) => "HeadObject",
        (&Method::PUT, true) => "PutObject",
        _ => "Other",
    }
}

fn split(path: &str) -> Option<(&str, &str)> {
    path.strip_prefix('/')?.split_once('/')
}

pub(super) fn execute(shared: &Shared, cloud: &Cloud, call: &Call) -> Result<Reply, ApiError> {
    let (true, Some((bucket, key))) = (call.action != "Other", split(&call.path)) else {
        return Err(no_such_action(call));
    };
    if call.action == "PutObject" {
        return put(shared, call, bucket, &decode(key));
    }
    let object = cloud.objects.get(bucket, &decode(key))?;
    let etag_matches = |name| call.header(name).map(|tag| tag == object.etag || tag == "*");
    if etag_matches("if-match") == Some(false) {
        let text = "At least one of the pre-conditions you specified did not hold";
        return Err(ApiError::with_status(
            StatusCode::PRECONDITION_FAILED,
            "PreconditionFailed",
            text,
        ));
    }
    let mut headers = vec![
        ("etag", object.etag.clone()),
        ("last-modified", time::http(cloud.started_at + object.modified_at)),
        ("accept-ranges", "bytes".to_owned()),
    ];
    if etag_matches("if-none-match") == Some(true) {
        let mut reply = Reply::xml(String::new());
        reply.status = StatusCode::NOT_MODIFIED;
        reply.headers = headers;
        return Ok(reply);
    }
    let length = object.bytes.len();
    let (status, body) = match call.header("range").and_then(|range| parse_range(range, length)) {
        None => (StatusCode::OK, object.bytes.clone()),
        Some(part) if part.is_empty() => {
            let text = "The requested range is not satisfiable";
            return Err(ApiError::with_status(
                StatusCode::RANGE_NOT_SATISFIABLE,
                "InvalidRange",
                text,
            ));
        }
        Some(part) => {
            headers
                .push(("content-range", format!("bytes {}-{}/{length}", part.start, part.end - 1)));
            (StatusCode::PARTIAL_CONTENT, object.bytes.slice(part))
        }
    };
    let is_head = call.method == Method::HEAD;
    if is_head {
        headers.push(("content-length", body.len().to_string()));
    }
    let body = if is_head { Default::default() } else { body };
    Ok(Reply { status, content_type: "binary/octet-stream", headers, body })
}

/// Rejects `aws-chunked` bodies, which would otherwise be stored with their chunk headers and
/// signatures.
pub(super) fn reject_chunked(call: &Call) -> Result<(), ApiError> {
    let mut encodings = call.header("content-encoding").unwrap_or_default().split(',');
    let is_framed = encodings.any(|encoding| encoding.trim().eq_ignore_ascii_case("aws-chunked"));
    let content = call.header("x-amz-content-sha256").unwrap_or_default();
    if !is_framed && !content.starts_with("STREAMING-") {
        return Ok(());
    }
    let text = "A header you provided implies functionality that is not implemented";
    Err(ApiError::with_status(StatusCode::NOT_IMPLEMENTED, "NotImplemented", text))
}

/// Stores an object in an existing bucket.
fn put(shared: &Shared, call: &Call, bucket: &str, key: &str) -> Result<Reply, ApiError> {
    let etag = shared.update(|cloud, now| {
        cloud.objects.require(bucket)?;
        Ok(cloud.objects.put(bucket, key, call.body.clone(), now).etag.clone())
    })?;
    Ok(Reply { headers: vec![("etag", etag)], ..Reply::xml(String::new()) })
}

/// Resolves a `Range` header against the object's length. An empty range is unsatisfiable. Returns
/// `None`, meaning the whole object, for multiple ranges or an invalid header.
fn parse_range(range: &str, length: usize) -> Option<Range<usize>> {
    let (first, last) = range.strip_prefix("bytes=")?.split_once('-')?;
    if first.is_empty() {
        let count: usize = last.parse().ok()?;
        return Some(length.saturating_sub(count)..length);
    }
    let first: usize = first.parse().ok()?;
    let last = if last.is_empty() { usize::MAX } else { last.parse().ok()? };
    (first <= last).then(|| first.min(length)..last.saturating_add(1).min(length))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_is_clamped_to_object_length() {
        for (range, expected) in [
            ("bytes=0-", Some(0..10)),
            ("bytes=4-", Some(4..10)),
            ("bytes=4-6", Some(4..7)),
            ("bytes=4-99", Some(4..10)),
            ("bytes=-3", Some(7..10)),
            ("bytes=-99", Some(0..10)),
            ("bytes=10-", Some(10..10)),
            ("bytes=-0", Some(10..10)),
            ("bytes=6-4", None),
            ("bytes=0-1,4-6", None),
            ("lines=1-2", None),
        ] {
            assert_eq!(parse_range(range, 10), expected, "{range}");
        }
    }
}
