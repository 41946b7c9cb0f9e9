//! Marks a call that an agent forwards to another one. The mark affects only routing: it grants no
//! role.

use api::{v1::Warrant, warrant};
use tonic::{Request, metadata::MetadataValue};

/// The metadata key of a forwarded call. Its value says which agents may answer.
const FORWARDED_KEY: &str = "deployinator-forwarded";

/// Whether another agent forwarded a call. A forwarded call is not forwarded again, which prevents
/// loops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Forwarded {
    /// The call comes directly from a client.
    Direct,
    /// Only a cluster member may answer.
    ToMember,
    /// Any agent with a replica may answer, however stale, because no other agent did.
    ToAnyone,
}

impl Forwarded {
    /// Reads the mark of a request.
    pub(crate) fn of<T>(request: &Request<T>) -> Self {
        match request.metadata().get(FORWARDED_KEY) {
            None => Self::Direct,
            Some(value) if value == "anyone" => Self::ToAnyone,
            Some(_) => Self::ToMember,
        }
    }

    /// Builds a request with this mark and the caller's signature.
    pub(crate) fn mark<T>(self, message: T, signature: Option<&Warrant>) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(signature) = signature {
            warrant::attach(signature, request.metadata_mut());
        }
        let value = match self {
            Self::Direct => return request,
            Self::ToMember => "member",
            Self::ToAnyone => "anyone",
        };
        request.metadata_mut().insert(FORWARDED_KEY, MetadataValue::from_static(value));
        request
    }
}
