//! Builds API responses: successful ones, errors and injected faults.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{
    Response, StatusCode,
    body::{Body, Frame, SizeHint},
};
use localbalancer::proxy::ResponseBody;

use super::{Call, Service, caller::Caller};
use crate::{api_error::ApiError, wire::FaultKind, xml::Xml};

/// All responses share one request id, because no client checks it.
pub(super) const REQUEST_ID: &str = "00000000-0000-4000-8000-000000000000";

/// Closes the connection without a response.
#[derive(Debug, thiserror::Error)]
#[error("connection closed by an injected fault")]
pub(crate) struct CloseConnection;

/// A buffered response.
#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) status: StatusCode,
    pub(crate) content_type: &'static str,
    pub(crate) headers: Vec<(&'static str, String)>,
    pub(crate) body: Bytes,
}

impl Reply {
    pub(crate) fn xml(document: String) -> Self {
        let body = Bytes::from(document);
        Self {
            status: StatusCode::OK,
            content_type: "text/xml;charset=UTF-8",
            headers: Vec::new(),
            body,
        }
    }

    /// The response to an EC2 action.
    pub(crate) fn ec2(action: &str, inner: impl FnOnce(&mut Xml)) -> Self {
        let root = format!("{action}Response");
        Self::xml(Xml::document(&root, "http://ec2.amazonaws.com/doc/2016-11-15/", |xml| {
            xml.leaf("requestId", REQUEST_ID);
            inner(xml);
        }))
    }

    /// The response to an action of a Query API other than EC2: ELBv2, Auto Scaling or STS.
    pub(crate) fn query(namespace: &str, action: &str, inner: impl FnOnce(&mut Xml)) -> Self {
        Self::xml(Xml::document(&format!("{action}Response"), namespace, |xml| {
            xml.node(&format!("{action}Result"), inner);
            xml.node("ResponseMetadata", |xml| xml.leaf("RequestId", REQUEST_ID));
        }))
    }

    /// An error in the service's format.
    pub(crate) fn api_error(service: Service, error: &ApiError) -> Self {
        let details = |xml: &mut Xml| {
            xml.leaf("Code", error.code);
            xml.leaf("Message", &error.message);
        };
        let document = match service {
            Service::Ssm | Service::SecretsManager | Service::CloudWatch => {
                return super::secrets::api_error(error);
            }
            Service::Ec2 => Xml::document("Response", "", |xml| {
                xml.node("Errors", |xml| xml.node("Error", details));
                xml.leaf("RequestID", REQUEST_ID);
            }),
            Service::Elb | Service::Scaling | Service::Sts => {
                let namespace = match service {
                    Service::Elb => super::elb::NAMESPACE,
                    Service::Scaling => super::scaling::NAMESPACE,
                    _ => super::sts::NAMESPACE,
                };
                Xml::document("ErrorResponse", namespace, |xml| {
                    xml.node("Error", |xml| {
                        xml.leaf("Type", error.fault());
                        details(xml);
                    });
                    xml.leaf("RequestId", REQUEST_ID);
                })
            }
            Service::S3 => Xml::document("Error", "", |xml| {
                details(xml);
                xml.leaf("RequestId", REQUEST_ID);
            }),
        };
        Self { status: error.status, ..Self::xml(document) }
    }

    /// Removes the XML declaration, which STS does not send.
    pub(super) fn without_declaration(self) -> Self {
        let end = self.body.iter().position(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        Self { content_type: "text/xml", body: self.body.slice(end..), ..self }
    }

    pub(crate) fn into_response(self) -> Response<ResponseBody> {
        let body = Full::new(self.body.clone()).map_err(|never| match never {});
        self.with_body(body.boxed_unsync())
    }

    /// A response whose body is shorter than its declared length.
    pub(crate) fn into_truncated_response(self) -> Response<ResponseBody> {
        let body = TruncatedBody {
            length: self.body.len(),
            unsent: Some(self.body.slice(..self.body.len() / 2)),
        };
        self.with_body(body.boxed_unsync())
    }

    fn with_body(self, body: ResponseBody) -> Response<ResponseBody> {
        let mut response =
            Response::builder().status(self.status).header("content-type", self.content_type);
        for (name, value) in self.headers {
            response = response.header(name, value);
        }
        response.body(body).unwrap_or_else(|_| {
            let mut response = Response::new(ResponseBody::default());
            *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
            response
        })
    }
}

/// The error response for a fault that rejects the call.
pub(super) fn fault_reply(kind: FaultKind, call: &Call, caller: &Caller) -> Option<Reply> {
    let service = call.service;
    let api_error = match kind {
        FaultKind::Throttle => throttled(service),
        FaultKind::Error => {
            let code = if matches!(service, Service::Elb | Service::Scaling) {
                "InternalFailure"
            } else {
                "InternalError"
            };
            let text = "An internal error has occurred";
            ApiError::with_status(StatusCode::INTERNAL_SERVER_ERROR, code, text)
        }
        FaultKind::Unavailable => {
            let code = if service == Service::Ec2 { "Unavailable" } else { "ServiceUnavailable" };
            let text = "The service is unavailable. Please try again shortly.";
            ApiError::with_status(StatusCode::SERVICE_UNAVAILABLE, code, text)
        }
        FaultKind::Html => {
            let page =
                "<html><head><title>502 Bad Gateway</title></head><body>Bad Gateway</body></html>";
            return Some(Reply {
                status: StatusCode::BAD_GATEWAY,
                content_type: "text/html",
                ..Reply::xml(page.to_owned())
            });
        }
        FaultKind::Expired => expired(service),
        FaultKind::Invalid => invalid(service),
        FaultKind::Denied => denied(call, caller),
        FaultKind::Slow { .. }
        | FaultKind::Stale { .. }
        | FaultKind::CutAnswer
        | FaultKind::LoseAnswer
        | FaultKind::Drop => return None,
    };
    Some(call.error_reply(&api_error))
}

fn throttled(service: Service) -> ApiError {
    match service {
        Service::Ec2 => ApiError::with_status(
            StatusCode::SERVICE_UNAVAILABLE,
            "RequestLimitExceeded",
            "Request limit exceeded.",
        ),
        Service::Elb | Service::Scaling | Service::Sts => {
            ApiError::new("Throttling", "Rate exceeded")
        }
        Service::Ssm | Service::SecretsManager | Service::CloudWatch => {
            ApiError::new("ThrottlingException", "Rate exceeded")
        }
        Service::S3 => ApiError::with_status(
            StatusCode::SERVICE_UNAVAILABLE,
            "SlowDown",
            "Please reduce your request rate.",
        ),
    }
}

pub(super) fn expired(service: Service) -> ApiError {
    let text = "The security token included in the request is expired";
    match service {
        Service::Ec2 => ApiError::new("RequestExpired", "Request has expired."),
        Service::Elb | Service::Scaling | Service::Sts => {
            ApiError::with_status(StatusCode::FORBIDDEN, "ExpiredToken", text)
        }
        Service::S3 => ApiError::new("ExpiredToken", "The provided token has expired."),
        Service::Ssm | Service::SecretsManager | Service::CloudWatch => {
            ApiError::new("ExpiredTokenException", text)
        }
    }
}

pub(super) fn invalid(service: Service) -> ApiError {
    let (code, text) = match service {
        Service::Ec2 => {
            ("AuthFailure", "AWS was not able to validate the provided access credentials")
        }
        Service::Elb | Service::Scaling | Service::Sts => {
            ("InvalidClientTokenId", "The security token included in the request is invalid.")
        }
        Service::S3 => (
            "InvalidAccessKeyId",
            "The AWS Access Key Id you provided does not exist in our records.",
        ),
        Service::Ssm | Service::SecretsManager | Service::CloudWatch => (
            "UnrecognizedClientException",
            "The security token included in the request is invalid.",
        ),
    };
    ApiError::with_status(StatusCode::FORBIDDEN, code, text)
}

pub(super) fn denied(call: &Call, caller: &Caller) -> ApiError {
    let action = call.iam_action();
    let user = &caller.arn;
    let (code, text) = match call.service {
        Service::Ec2 => (
            "UnauthorizedOperation",
            format!(
                "You are not authorized to perform this operation. User: {user} is not authorized to perform: {action} \
                 because no identity-based policy allows the {action} action"
            ),
        ),
        Service::Elb | Service::Scaling | Service::Sts => (
            "AccessDenied",
            format!(
                "User: {user} is not authorized to perform: {action} because no identity-based policy allows the \
                 {action} action"
            ),
        ),
        Service::S3 => ("AccessDenied", "Access Denied".to_owned()),
        Service::Ssm | Service::SecretsManager | Service::CloudWatch => (
            "AccessDeniedException",
            format!(
                "User: {user} is not authorized to perform: {action} because no identity-based policy allows it"
            ),
        ),
    };
    ApiError::with_status(StatusCode::FORBIDDEN, code, text)
}

/// Yields the first half of a body, then closes the connection.
struct TruncatedBody {
    length: usize,
    unsent: Option<Bytes>,
}

impl Body for TruncatedBody {
    type Data = Bytes;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        Poll::Ready(Some(match self.unsent.take() {
            Some(half) => Ok(Frame::data(half)),
            None => Err(Box::new(CloseConnection)),
        }))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.length as u64)
    }
}
