//! The services that a request names besides its first. The caller needs the call's role for each of them.

use model::{
    Policy, ServiceName,
    fleet::{Act, Request},
};

/// A service that joins a database can raise its floor, so `schema_of` counts too.
pub(crate) fn of_push<'a>(also: &'a [ServiceName], policy: Option<&'a Policy>) -> Vec<&'a str> {
    let partner = policy.and_then(|policy| policy.schema_of.as_ref());
    also.iter().chain(partner).map(ServiceName::as_str).collect()
}

pub(crate) fn of_act(act: &Act) -> Vec<&str> {
    match act {
        Act::Ask { request: Request::Push { options, policy, .. }, .. } => {
            of_push(&options.also, policy.as_ref())
        }
        Act::Ask { request: Request::SetPolicy { policy }, .. } => of_push(&[], Some(policy)),
        _ => Vec::new(),
    }
}
