//! How an agent marks a call that it passes on to another one. The mark only routes the call: it gives no role.

use api::{v1::Warrant, warrant};
use tonic::{Request, metadata::MetadataValue};

/// Metadata key of a call that was passed on. Its value says to whom.
const KEY: &str = "deployinator-forwarded";

/// Whether a call was passed on by another agent. It is not passed on further, so that no two ask each other in circles.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Forwarded {
    /// A client asks.
    Not,
    /// To be answered only by who has a part in the group.
    ToMember,
    /// To be answered by whoever has a replica, however old: nobody else answered.
    ToAnyone,
}

impl Forwarded {
    /// How this call came here.
    pub(crate) fn of<T>(request: &Request<T>) -> Self {
        match request.metadata().get(KEY) {
            None => Self::Not,
            Some(value) if value == "anyone" => Self::ToAnyone,
            Some(_) => Self::ToMember,
        }
    }

    /// A call that is passed on like this, with its caller's signature.
    pub(crate) fn mark<T>(self, message: T, signed: Option<&Warrant>) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(signed) = signed {
            warrant::attach(signed, request.metadata_mut());
        }
        let value = match self {
            Self::Not => return request,
            Self::ToMember => "member",
            Self::ToAnyone => "anyone",
        };
        request.metadata_mut().insert(KEY, MetadataValue::from_static(value));
        request
    }
}
