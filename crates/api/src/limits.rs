//! Refuses oversized requests before they are decoded. Two bytes on the wire can become fifty in
//! memory.

use std::{
    convert::Infallible,
    task::{Context, Poll},
};

use http::Extensions;
use http_body_util::{BodyExt as _, Full, LengthLimitError};
use prost::encoding::{DecodeContext, decode_key, skip_field};
use tonic::{
    Status,
    body::Body,
    codegen::{BoxFuture, Service},
    server::NamedService,
};

use crate::{Call, Invalid, warrant::first_message};

const MAX_REQUEST_BYTES: usize = 256 << 10;
/// The size limit for calls that need more: log requests (a position per program and host), uploads
/// (the paths of a Nix closure, or a chunk of data), and secrets.
const MAX_LARGE_REQUEST_BYTES: usize = 4 << 20;
/// The maximum number of top-level fields, counting each list entry. It is enough for the largest
/// valid log request.
const MAX_FIELDS: usize = 40_000;

/// The size of the pieces in which hosts pass on a packed release. Each host on the way adds the
/// transfer time of one piece, so pieces must be small compared to the whole.
#[must_use]
pub fn piece_bytes(parcel_bytes: u64) -> u64 {
    (parcel_bytes / 512).clamp(16 << 10, 256 << 10)
}

/// Called for each refusal, with the request's extensions.
pub type OnRefusal = fn(Call, &Extensions, &Status);

/// Middleware that enforces the request limits on the public service.
#[derive(Debug, Clone)]
pub struct Limited<S> {
    service: S,
    on_refusal: OnRefusal,
}

impl<S> Limited<S> {
    pub fn new(service: S, on_refusal: OnRefusal) -> Self {
        Self { service, on_refusal }
    }
}

impl<S: NamedService> NamedService for Limited<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for Limited<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>
        + Clone
        + Send
        + 'static,
    S::Future: Send,
{
    type Response = S::Response;
    type Error = Infallible;
    type Future = BoxFuture<S::Response, Infallible>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let Self { mut service, on_refusal } = std::mem::replace(self, self.clone());
        // The streaming calls are exempt. `ClusterRecover` is read only after the caller's role
        // was checked. The messages of the others have no lists, so they do not grow when
        // decoded.
        let call = Call::from_path(request.uri().path())
            .filter(|call| !matches!(call, Call::ClusterRecover | Call::Run | Call::RestoreData));
        Box::pin(async move {
            let Some(call) = call else { return service.call(request).await };
            let (head, body) = request.into_parts();
            match checked(call, body).await {
                Ok(body) => service.call(http::Request::from_parts(head, body)).await,
                Err(refusal) => {
                    on_refusal(call, &head.extensions, &refusal);
                    Ok(refusal.into_http())
                }
            }
        })
    }
}

async fn checked(call: Call, body: Body) -> Result<Body, Status> {
    let is_large =
        matches!(call, Call::Logs | Call::PlanUpload | Call::Upload | Call::StoreSecrets);
    let limit = if is_large { MAX_LARGE_REQUEST_BYTES } else { MAX_REQUEST_BYTES };
    let body = http_body_util::Limited::new(body, limit).collect().await.map_err(|error| {
        if error.is::<LengthLimitError>() {
            return Invalid::new("request", format!("must be at most {limit} bytes long")).into();
        }
        Status::from_error(error)
    })?;
    let body = body.to_bytes();
    if fields(first_message(&body).unwrap_or_default()).take(MAX_FIELDS + 1).count() > MAX_FIELDS {
        return Err(Invalid::new(
            "request",
            format!("must have at most {MAX_FIELDS} entries in its lists"),
        )
        .into());
    }
    Ok(Body::new(Full::new(body)))
}

/// One item for each top-level field, up to the first malformed one.
fn fields(mut message: &[u8]) -> impl Iterator<Item = ()> {
    std::iter::from_fn(move || {
        let (tag, kind) = decode_key(&mut message).ok()?;
        skip_field(kind, tag, &mut message, DecodeContext::default()).ok()
    })
}
