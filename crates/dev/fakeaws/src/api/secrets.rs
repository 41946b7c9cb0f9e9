//! Parameter Store and Secrets Manager, which use JSON. Their values are stored as objects in the
//! buckets `ssm` and `secretsmanager`.

use bytes::Bytes;
use hyper::StatusCode;
use serde_json::{Value, json};

use super::{Call, Reply, Service, no_such_action};
use crate::{api_error::ApiError, cloud::Cloud, query::Params};

/// The service and the action of a `X-Amz-Target`.
pub(super) fn action(target: &str) -> Option<(Service, String)> {
    let (service, action) = target.split_once('.')?;
    let service = match service {
        "AmazonSSM" => Service::Ssm,
        "secretsmanager" => Service::SecretsManager,
        "GraniteServiceVersion20100801" => Service::CloudWatch,
        _ => return None,
    };
    Some((service, action.to_owned()))
}

/// The string fields of a JSON body.
pub(super) fn params(body: &[u8]) -> Result<Params, ApiError> {
    let unreadable =
        |error| ApiError::new("SerializationException", format!("read the body: {error}"));
    let fields: serde_json::Map<String, Value> =
        serde_json::from_slice(body).map_err(unreadable)?;
    Ok(fields
        .into_iter()
        .filter_map(|(name, value)| Some((name, value.as_str()?.to_owned())))
        .collect())
}

pub(super) fn execute(cloud: &Cloud, call: &Call) -> Result<Reply, ApiError> {
    let bucket = call.service.prefix();
    let (id, missing) = match (call.service, call.action.as_str()) {
        (Service::Ssm, "GetParameter") => ("Name", "ParameterNotFound"),
        (Service::SecretsManager, "GetSecretValue") => ("SecretId", "ResourceNotFoundException"),
        _ => return Err(no_such_action(call)),
    };
    let id = call.params.require(id)?;
    let object = cloud.objects.get(bucket, id).map_err(|_| ApiError::new(missing, ""))?;
    let text = String::from_utf8_lossy(&object.bytes);
    Ok(reply(&match call.service {
        Service::Ssm => {
            json!({ "Parameter": { "Name": id, "Type": "SecureString", "Value": text } })
        }
        _ => json!({ "Name": id, "SecretString": text }),
    }))
}

pub(super) fn reply(body: &Value) -> Reply {
    Reply {
        status: StatusCode::OK,
        content_type: "application/x-amz-json-1.1",
        headers: Vec::new(),
        body: Bytes::from(body.to_string()),
    }
}

/// An error in the JSON protocol's format.
pub(super) fn api_error(error: &ApiError) -> Reply {
    let body = json!({ "__type": error.code, "message": error.message });
    Reply { status: error.status, ..reply(&body) }
}
