//! Signs requests for tests that do not use an SDK.

use std::time::SystemTime;

use bytes::Bytes;
use hyper::{
    Request,
    header::{AUTHORIZATION, HeaderName, InvalidHeaderValue},
};

use super::{Call, Service, signature::signature};
use crate::{query::Params, time, wire::AccessKey};

impl AccessKey {
    /// Signs a request and all its current headers, for one region and service (such as `sts`). The
    /// signature is valid for 15 minutes before and after `at`.
    ///
    /// # Errors
    /// The key, region or service is not a valid header value.
    pub fn sign(
        &self,
        request: &mut Request<Bytes>,
        region: &str,
        service: &str,
        at: SystemTime,
    ) -> Result<(), InvalidHeaderValue> {
        let date = time::basic(at);
        request.headers_mut().insert("x-amz-date", date.parse()?);
        if let Some(token) = &self.token {
            request.headers_mut().insert("x-amz-security-token", token.parse()?);
        }
        let mut names: Vec<&str> = request.headers().keys().map(HeaderName::as_str).collect();
        names.sort_unstable();
        let names = names.join(";");
        let call = Call {
            // Only S3 allows an unsigned body.
            service: if service == "s3" { Service::S3 } else { Service::Sts },
            action: String::new(),
            params: Params::default(),
            method: request.method().clone(),
            path: request.uri().path().to_owned(),
            query: request.uri().query().unwrap_or_default().to_owned(),
            headers: request.headers().clone(),
            body: request.body().clone(),
        };
        let signature = signature(&call, &names, &date, [region, service], &self.secret);
        let credential = format!("{}/{}/{region}/{service}/aws4_request", self.id, &date[..8]);
        let authorization = format!(
            "AWS4-HMAC-SHA256 Credential={credential}, SignedHeaders={names}, Signature={signature}"
        );
        request.headers_mut().insert(AUTHORIZATION, authorization.parse()?);
        Ok(())
    }
}
