//! Finds the services that a request affects in addition to its main service. The caller must have
//! the call's required role for each of them.

use model::{
    Policy, ServiceName,
    fleet::{Mutation, Request},
};

/// The additional services of a push. Includes `schema_of`, because a service that joins a database
/// can raise its schema floor.
pub(crate) fn of_push<'a>(also: &'a [ServiceName], policy: Option<&'a Policy>) -> Vec<&'a str> {
    let partner = policy.and_then(|policy| policy.schema_of.as_ref());
    also.iter().chain(partner).map(ServiceName::as_str).collect()
}

pub(crate) fn of_mutation(mutation: &Mutation) -> Vec<&str> {
    match mutation {
        Mutation::Request { request: Request::Push { options, policy, .. }, .. } => {
            of_push(&options.also, policy.as_ref())
        }
        Mutation::Request { request: Request::SetPolicy { policy }, .. } => {
            of_push(&[], Some(policy))
        }
        Mutation::Request { request: Request::Revert(revert), .. } => of_push(&revert.also, None),
        Mutation::Request { request: Request::ChangeSecrets(change), .. } => {
            of_push(&change.also, None)
        }
        Mutation::Request { request: Request::MoveData { services, .. }, .. } => {
            services.iter().map(ServiceName::as_str).collect()
        }
        _ => Vec::new(),
    }
}

/// Records whether the caller is an operator of all the mutation's services. These requests may
/// require that role, depending on the gates in effect when the mutation is applied.
pub(crate) fn with_rights(mutation: Mutation, is_operator_of: impl Fn(&str) -> bool) -> Mutation {
    let Mutation::Request {
        service,
        request: Request::Push { .. } | Request::Abort { .. } | Request::Revert(_) | Request::Pause,
        ..
    } = &mutation
    else {
        return mutation;
    };
    let is_operator =
        of_mutation(&mutation).into_iter().chain([service.as_str()]).all(is_operator_of);
    mutation.with_operator_role(is_operator)
}
