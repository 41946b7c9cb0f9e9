//! Checks that a service is still up, before a command reports the success of an earlier rollout.

use api::{Condition, Exit, v1::ServiceStatus};

use crate::{failure::Failure, render};

/// How a command that had nothing to do reacts if the service is down.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfDown {
    Fail,
    Warn,
}

impl IfDown {
    /// A degraded or stopped service only causes a warning.
    pub(crate) fn check<'a>(
        self,
        services: impl Iterator<Item = &'a ServiceStatus>,
    ) -> Result<(), Failure> {
        let mut result = Ok(());
        for service in services {
            let name = &service.service;
            let capacity = service.capacity();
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
