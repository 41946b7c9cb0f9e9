//! The services that a request names besides its first. The caller needs the call's role for each of them.

use model::{
    Policy, ServiceName,
    fleet::{Act, Request},
};

/// The additional services of a push. Includes `schema_of`, because a service that joins a database can raise its schema floor.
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
        Act::Ask { request: Request::Revert(revert), .. } => of_push(&revert.also, None),
        Act::Ask { request: Request::ChangeSecrets(change), .. } => of_push(&change.also, None),
        _ => Vec::new(),
    }
}

/// Records whether the caller is an operator of all the act's services. These requests may require that role,
/// depending on the gates in effect when the act is applied.
pub(crate) fn with_rights(act: Act, is_operator_of: impl Fn(&str) -> bool) -> Act {
    let Act::Ask {
        service,
        request: Request::Push { .. } | Request::Abort { .. } | Request::Revert(_) | Request::Pause,
        ..
    } = &act
    else {
        return act;
    };
    let is_operator = of_act(&act).into_iter().chain([service.as_str()]).all(is_operator_of);
    act.with_operator_role(is_operator)
}
