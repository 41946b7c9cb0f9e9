//! Checks that a service serves before an earlier rollout's success is reported.

use api::{Condition, Exit, v1::ServiceStatus};

use crate::{failure::Failure, render};

/// The result of a command that had nothing to do, if the service is down.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfDown {
    Fail,
    Warn,
}

impl IfDown {
    /// A degraded or stopped service only causes a warning.
    pub(crate) fn check<'a>(self, services: impl Iterator<Item = &'a ServiceStatus>) -> Result<(), Failure> {
        let mut result = Ok(());
        for service in services {
            let (name, capacity) = (&service.service, service.capacity());
            let text = format!("{name} is {capacity}");
            let next = format!("see why: `deployinator status --service {name}`");
            match capacity.condition {
                Condition::Ok => (),
                Condition::Down if self == Self::Fail && result.is_ok() => {
                    let text = format!("the release was already deployed, but {text}");
                    result = Err(Failure::new(Exit::RollbackFailed, text, Some(&next)));
                }
                _ => render::warn(&format!("{text}; {next}")),
            }
        }
        result
    }
}
