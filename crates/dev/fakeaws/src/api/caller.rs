//! Identifies the caller by the access key in the request's signature.

use std::net::SocketAddr;

use hyper::StatusCode;

use super::{Call, Service, answer, signature};
use crate::{api_error::ApiError, keys::Key, shared::Shared};

#[derive(Debug)]
pub(crate) struct Caller {
    /// The instance id for an instance role, otherwise the access key, otherwise the IP address.
    pub(crate) name: String,
    pub(crate) arn: String,
    state: State,
    /// The caller's key, if this server issued it.
    pub(super) key: Option<Key>,
    /// The region that the request was signed for.
    region: Option<String>,
    server_region: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Anonymous,
    /// A user's key, or one that this server did not issue. It has all permissions.
    User,
    /// A role's key.
    Role,
    /// A key of another account.
    Foreign,
    Expired,
    /// The key of a deleted role.
    RoleDeleted,
}

impl Caller {
    pub(crate) fn identify(shared: &Shared, call: &Call, from: SocketAddr) -> Self {
        let credential = signature::auth_field(call, "Credential");
        let now = shared.now();
        let world = shared.lock();
        let settings = &world.cloud().settings;
        let account = &settings.account;
        let server_region = settings.region.clone();
        let Some((key, region)) = credential.as_deref().and_then(scope) else {
            let name = from.ip().to_string();
            let arn = "anonymous".to_owned();
            return Self {
                name,
                arn,
                state: State::Anonymous,
                key: None,
                region: None,
                server_region,
            };
        };
        let region = Some(region.to_owned());
        let Some(issued) = world.keys.get(key) else {
            let arn = format!("arn:aws:iam::{account}:user/{key}");
            return Self {
                name: key.to_owned(),
                arn,
                state: State::User,
                key: None,
                region,
                server_region,
            };
        };
        let state = match &issued.owner {
            _ if world.keys.is_revoked(issued) => State::RoleDeleted,
            _ if issued.expires <= now => State::Expired,
            owner if owner.account != *account => State::Foreign,
            owner if owner.role.is_some() => State::Role,
            _ => State::User,
        };
        Self {
            name: issued.caller.clone(),
            arn: issued.arn(),
            state,
            key: Some(issued.clone()),
            region,
            server_region,
        }
    }

    /// Whether role permissions apply to the caller.
    pub(crate) fn has_role(&self) -> bool {
        self.state == State::Role
    }

    /// Whether the caller belongs to another account.
    pub(crate) fn is_foreign(&self) -> bool {
        self.state == State::Foreign
    }

    pub(crate) fn has_expired(&self) -> bool {
        self.state == State::Expired
    }

    /// Authenticates the caller. S3 allows anonymous access.
    pub(crate) fn check(&self, service: Service) -> Result<(), ApiError> {
        match (self.state, service) {
            (State::Expired, _) => return Err(answer::expired(service)),
            (State::RoleDeleted, _) => return Err(answer::invalid(service)),
            (State::Anonymous, Service::S3) => return Ok(()),
            (State::Anonymous, Service::Ec2) => {
                let text = "AWS was not able to validate the provided access credentials";
                return Err(ApiError::with_status(StatusCode::UNAUTHORIZED, "AuthFailure", text));
            }
            (
                State::Anonymous,
                Service::Elb
                | Service::Scaling
                | Service::Sts
                | Service::Ssm
                | Service::SecretsManager
                | Service::CloudWatch,
            ) => {
                let text = "Request is missing Authentication Token";
                return Err(ApiError::with_status(
                    StatusCode::FORBIDDEN,
                    "MissingAuthenticationToken",
                    text,
                ));
            }
            (State::User | State::Role | State::Foreign, _) => (),
        }
        // STS checks the whole credential scope itself.
        match &self.region {
            Some(region) if *region != self.server_region && service != Service::Sts => {
                let text = format!(
                    "Credential should be scoped to a valid region: signed for {region}, this is {}.",
                    self.server_region
                );
                let code =
                    if service == Service::Ec2 { "AuthFailure" } else { "SignatureDoesNotMatch" };
                Err(ApiError::with_status(StatusCode::FORBIDDEN, code, text))
            }
            _ => Ok(()),
        }
    }
}

/// Access key and region of `KEY/DATE/REGION/SERVICE/aws4_request`.
fn scope(credential: &str) -> Option<(&str, &str)> {
    let mut parts = credential.split('/');
    Some((parts.next()?, parts.nth(1)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scope_parses_key_and_region() {
        assert_eq!(
            scope("AKIDX/20261121/eu-central-1/ec2/aws4_request"),
            Some(("AKIDX", "eu-central-1"))
        );
        assert_eq!(scope("AKIDX"), None);
    }
}
