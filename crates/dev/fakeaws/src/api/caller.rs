//! Who calls: told by the access key in the request, as its signature names it.

use std::net::SocketAddr;

use hyper::StatusCode;

use super::{Call, Service, answer, signature};
use crate::{keys::Key, refusal::Refusal, shared::Shared};

/// Whoever made a call.
#[derive(Debug)]
pub(crate) struct Caller {
    /// The instance whose role it has; else its access key; else its address.
    pub(crate) name: String,
    pub(crate) arn: String,
    state: State,
    /// The key that it has, if it was handed out here.
    pub(super) key: Option<Key>,
    /// The region that the request was signed for.
    region: Option<String>,
    ours: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Anonymous,
    /// With the key of a user, or one that was not handed out here: it may do everything.
    Known,
    /// With the key of a role.
    Role,
    /// With a key of another account.
    Foreign,
    Expired,
    /// With the key of a role that is no more.
    Gone,
}

impl Caller {
    pub(crate) fn of(shared: &Shared, call: &Call, from: SocketAddr) -> Self {
        let credential = signature::part(call, "Credential");
        let now = shared.now();
        let world = shared.lock();
        let settings = &world.cloud().settings;
        let account = &settings.account;
        let ours = settings.region.clone();
        let Some((key, region)) = credential.as_deref().and_then(scope) else {
            let name = from.ip().to_string();
            let arn = "anonymous".to_owned();
            return Self { name, arn, state: State::Anonymous, key: None, region: None, ours };
        };
        let region = Some(region.to_owned());
        let Some(known) = world.keys.get(key) else {
            let arn = format!("arn:aws:iam::{account}:user/{key}");
            return Self { name: key.to_owned(), arn, state: State::Known, key: None, region, ours };
        };
        let state = match &known.owner {
            _ if world.keys.is_gone(known) => State::Gone,
            _ if known.expires <= now => State::Expired,
            owner if owner.account != *account => State::Foreign,
            owner if owner.role.is_some() => State::Role,
            _ => State::Known,
        };
        Self { name: known.caller.clone(), arn: known.arn(), state, key: Some(known.clone()), region, ours }
    }

    /// Whether what it may do depends on what roles are allowed.
    pub(crate) fn has_role(&self) -> bool {
        self.state == State::Role
    }

    /// Whether it is of another account than everything here.
    pub(crate) fn is_foreign(&self) -> bool {
        self.state == State::Foreign
    }

    /// Whether its credentials were good once.
    pub(crate) fn has_expired(&self) -> bool {
        self.state == State::Expired
    }

    /// Whether it may call at all. Objects are public to whoever comes without a name.
    pub(crate) fn check(&self, service: Service) -> Result<(), Refusal> {
        match (self.state, service) {
            (State::Expired, _) => return Err(answer::expired(service)),
            (State::Gone, _) => return Err(answer::invalid(service)),
            (State::Anonymous, Service::S3) => return Ok(()),
            (State::Anonymous, Service::Ec2) => {
                let text = "AWS was not able to validate the provided access credentials";
                return Err(Refusal::with_status(StatusCode::UNAUTHORIZED, "AuthFailure", text));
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
                return Err(Refusal::with_status(StatusCode::FORBIDDEN, "MissingAuthenticationToken", text));
            }
            (State::Known | State::Role | State::Foreign, _) => (),
        }
        // STS looks at the whole scope by itself.
        match &self.region {
            Some(region) if *region != self.ours && service != Service::Sts => {
                let text = format!(
                    "Credential should be scoped to a valid region: signed for {region}, this is {}.",
                    self.ours
                );
                let code = if service == Service::Ec2 { "AuthFailure" } else { "SignatureDoesNotMatch" };
                Err(Refusal::with_status(StatusCode::FORBIDDEN, code, text))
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
    fn key_and_region_are_read_from_the_credential() {
        assert_eq!(scope("AKIDX/20261121/eu-central-1/ec2/aws4_request"), Some(("AKIDX", "eu-central-1")));
        assert_eq!(scope("AKIDX"), None);
    }
}
