//! Signed calls, known as warrants. Any agent may forward a call to the leader, so the caller signs
//! it to prevent forgery and tampering.

use std::{
    task::{Context, Poll},
    time::{Duration, SystemTime},
};

use http_body_util::{BodyExt as _, Full};
use model::{
    Release,
    fleet::{Mutation, Ticket},
    key::KeyId,
    time::WallTime,
};
use prost::Message;
use tls::{Credentials, Purpose};
use tonic::{
    body::Body,
    codegen::{BoxFuture, Service, StdError},
    metadata::{MetadataMap, MetadataValue},
    transport::Channel,
};

use crate::{Call, Operation, Push, v1};

/// How long a signed call is valid.
pub const LIFETIME: Duration = Duration::from_secs(5 * 60);
/// Metadata key of the warrant.
const KEY: &str = "deployinator-warrant-bin";
/// The length of gRPC's message header.
const PREFIX_BYTES: usize = 5;
/// The largest request that can be signed, because the warrant carries a copy of it in the
/// metadata. A larger request exceeds the limit of one of its fields, and is refused anyway.
const REQUEST_LIMIT_BYTES: usize = 11 << 10;
const NONCE_LIMIT_BYTES: usize = 64;

/// A channel that signs the calls that require it. Any generated client can use it.
#[derive(Debug, Clone)]
pub struct Signing {
    channel: Channel,
    credentials: Option<Credentials>,
}

impl Signing {
    /// `credentials` must be those that the channel authenticated with. With `None`, calls are not
    /// signed.
    #[must_use]
    pub fn new(channel: Channel, credentials: Option<Credentials>) -> Self {
        Self { channel, credentials }
    }
}

impl Service<http::Request<Body>> for Signing {
    type Response = http::Response<Body>;
    type Error = StdError;
    type Future = BoxFuture<Self::Response, StdError>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        self.channel.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        // Take the channel that was polled for readiness, and leave the clone behind.
        let Self { mut channel, credentials } = std::mem::replace(self, self.clone());
        let call = Call::from_path(request.uri().path()).filter(|call| call.is_signed());
        Box::pin(async move {
            let Some((call, credentials)) = call.zip(credentials) else {
                return Ok(channel.call(request).await?);
            };
            let (mut head, body) = request.into_parts();
            let body = body.collect().await?.to_bytes();
            let message =
                first_message(&body).filter(|message| message.len() <= REQUEST_LIMIT_BYTES);
            if let Some(warrant) =
                message.and_then(|message| sign(&credentials, call, message, SystemTime::now()))
            {
                let mut metadata = MetadataMap::from_headers(head.headers);
                attach(&warrant, &mut metadata);
                head.headers = metadata.into_headers();
            }
            Ok(channel.call(http::Request::from_parts(head, Body::new(Full::new(body)))).await?)
        })
    }
}

pub(crate) fn first_message(body: &[u8]) -> Option<&[u8]> {
    let ([_, length @ ..], rest) = body.split_first_chunk::<PREFIX_BYTES>()?;
    rest.get(..usize::try_from(u32::from_be_bytes(*length)).ok()?)
}

/// Adds a warrant to a call.
pub fn attach(warrant: &v1::Warrant, metadata: &mut MetadataMap) {
    metadata.insert_bin(KEY, MetadataValue::from_bytes(&warrant.encode_to_vec()));
}

/// Signs the encoded request of a call.
#[must_use]
pub fn sign(
    credentials: &Credentials,
    call: Call,
    request: &[u8],
    now: SystemTime,
) -> Option<v1::Warrant> {
    let call = v1::SignedCall {
        fleet: credentials.fleets().into_iter().next()?,
        call: call.rules().name.into(),
        request: request.to_vec(),
        number: format!("{:032x}", rand::random::<u128>()),
        ends_ms: tls::wall_time(now + LIFETIME).0,
    };
    let call = call.encode_to_vec();
    Some(v1::Warrant { signature: credentials.sign(&call)?, call, certificates: Vec::new() })
}

/// The warrant that came with a call.
#[must_use]
pub fn from_metadata(metadata: &MetadataMap) -> Option<v1::Warrant> {
    Message::decode(metadata.get_bin(KEY)?.to_bytes().ok()?).ok()
}

/// A call with a valid signature. The key's owner and role have not been checked yet.
#[derive(Debug, Clone)]
pub struct Signed {
    pub key: KeyId,
    /// The fleet that the call is addressed to.
    pub fleet: String,
    pub call: Call,
    /// The call's unique id and expiry.
    pub ticket: Ticket,
    request: Vec<u8>,
}

impl Signed {
    /// Decodes a warrant. Returns `None` unless it was signed by the key of its first certificate.
    #[must_use]
    pub fn read(warrant: &v1::Warrant) -> Option<Self> {
        let key = Purpose::Call.signer(
            warrant.certificates.first()?,
            &warrant.call,
            &warrant.signature,
        )?;
        let v1::SignedCall { fleet, call, request, number, ends_ms } =
            Message::decode(&warrant.call[..]).ok()?;
        let ticket = (number.len() <= NONCE_LIMIT_BYTES)
            .then_some(Ticket { expires_at: WallTime(ends_ms), nonce: number })?;
        Some(Self { key, fleet, call: Call::from_name(&call)?, ticket, request })
    }

    /// Whether this is the request that was signed.
    pub fn is_for<M: Message + Default + PartialEq>(&self, request: &M) -> bool {
        M::decode(&self.request[..]).is_ok_and(|signed| signed == *request)
    }

    /// Converts the signed request to a mutation. For a push, `release` resolves the source to a
    /// release.
    pub fn to_mutation(&self, release: impl FnOnce(&Push) -> Option<Release>) -> Option<Mutation> {
        let request = &self.request[..];
        match self.call {
            Call::Push => {
                let push: Push = v1::PushRequest::decode(request).ok()?.try_into().ok()?;
                release(&push).map(|release| push.into_mutation(release))
            }
            Call::Revert => v1::RevertRequest::decode(request).ok()?.try_into().ok(),
            Call::Rollback => v1::RollbackRequest::decode(request).ok()?.try_into().ok(),
            Call::RollbackAndQuarantine => {
                crate::rollback_and_quarantine(Message::decode(request).ok()?).ok()
            }
            Call::Reboot => v1::RebootRequest::decode(request).ok()?.try_into().ok(),
            Call::Restart => v1::RestartRequest::decode(request).ok()?.try_into().ok(),
            Call::ChangeSecrets => v1::ChangeSecretsRequest::decode(request).ok()?.try_into().ok(),
            call => Operation::decode(call, request)?.try_into().ok(),
        }
    }
}
