//! The account, variables and container with which a command probe runs.

use std::collections::BTreeMap;

use config::Programs;
use ports::fault::Chain;
use probe::{CommandContext, Launcher};
use supervisor::{account, container};

use super::launch::add_login_defaults;
use crate::own_program;

#[derive(Debug, Clone)]
pub struct ProbeContext {
    pub(crate) environment: BTreeMap<String, String>,
    pub(crate) programs: Programs,
    /// Present for a probe that an image defines.
    pub(crate) container: Option<container::Spec>,
}

impl ProbeContext {
    /// Looks up the account and reads the environment files. Blocks.
    pub(crate) fn resolve(&self) -> Result<CommandContext, String> {
        let message = |error: &dyn std::error::Error| Chain(error).to_string();
        let Programs { user, group, environment_files, working_directory, .. } = &self.programs;
        let login = match self.container {
            Some(_) => None,
            None => account::resolve(user.as_deref(), group.as_deref())
                .map_err(|error| message(&error))?,
        };
        let mut environment = self.environment.clone();
        if let Some(login) = &login {
            add_login_defaults(login, &mut environment);
        }
        environment.extend(
            supervisor::environment::read(environment_files).map_err(|error| message(&error))?,
        );
        Ok(match &self.container {
            Some(spec) => CommandContext {
                environment: spec.environment(&environment).map_err(|error| message(&error))?,
                launcher: Some(Launcher {
                    program: own_program::keeper(),
                    argument: container::SUBCOMMAND,
                    start_failure: (
                        container::init::EXIT_NOT_STARTED,
                        container::init::ERROR_PREFIX,
                    ),
                }),
                ..CommandContext::default()
            },
            None => CommandContext {
                environment,
                account: login
                    .map(|login| login.account)
                    .filter(|account| !account::is_own(account)),
                working_directory: working_directory.clone(),
                launcher: None,
            },
        })
    }
}
