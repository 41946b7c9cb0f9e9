//! Signs requests, for those that have no SDK for it.

use std::time::SystemTime;

use bytes::Bytes;
use hyper::{
    Request,
    header::{AUTHORIZATION, HeaderName, InvalidHeaderValue},
};

use super::{Call, Service, signature::signature};
use crate::{query::Params, time, wire::AccessKey};

impl AccessKey {
    /// Signs a request as clients of AWS do, with all headers that it has by then. It is signed for one region and one service (`sts`),
    /// and is good for 15 minutes before and after the moment that is given.
    ///
    /// # Errors
    /// When the key, the region or the service cannot be in a header.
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
            // Only there can a body be left unsigned.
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
        let said =
            format!("AWS4-HMAC-SHA256 Credential={credential}, SignedHeaders={names}, Signature={signature}");
        request.headers_mut().insert(AUTHORIZATION, said.parse()?);
        Ok(())
    }
}
