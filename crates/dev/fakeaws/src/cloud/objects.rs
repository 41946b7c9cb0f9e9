//! Objects in buckets.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Uptime, hex};
use crate::api_error::ApiError;
use hyper::StatusCode;

/// All buckets, by name.
#[derive(Debug, Clone, Default)]
pub(crate) struct Objects(BTreeMap<String, BTreeMap<String, Object>>);

#[derive(Debug, Clone)]
pub(crate) struct Object {
    pub(crate) bytes: Bytes,
    pub(crate) modified_at: Uptime,
    /// Includes the quotes.
    pub(crate) etag: String,
}

impl Objects {
    /// Stores an object, creating the bucket if needed.
    pub(crate) fn put(&mut self, bucket: &str, key: &str, bytes: Bytes, now: Uptime) -> &Object {
        let etag = format!("\"{}\"", hex(&bytes, 16));
        let object = Object { bytes, modified_at: now, etag };
        self.0
            .entry(bucket.to_owned())
            .or_default()
            .entry(key.to_owned())
            .insert_entry(object)
            .into_mut()
    }

    /// Removes an object. The bucket stays.
    pub(crate) fn remove(&mut self, bucket: &str, key: &str) {
        if let Some(objects) = self.0.get_mut(bucket) {
            objects.remove(key);
        }
    }

    /// The objects of a bucket that must exist.
    pub(crate) fn require(&self, bucket: &str) -> Result<&BTreeMap<String, Object>, ApiError> {
        self.0
            .get(bucket)
            .ok_or_else(|| not_found("NoSuchBucket", "The specified bucket does not exist"))
    }

    pub(crate) fn get(&self, bucket: &str, key: &str) -> Result<&Object, ApiError> {
        self.require(bucket)?
            .get(key)
            .ok_or_else(|| not_found("NoSuchKey", "The specified key does not exist."))
    }
}

fn not_found(code: &'static str, text: &str) -> ApiError {
    ApiError::with_status(StatusCode::NOT_FOUND, code, text)
}
