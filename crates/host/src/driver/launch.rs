//! Builds the account, environment and options with which a service's program starts.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

use config::Programs;
use model::{Fence, Release};
use ports::{
    Fault, FaultKind,
    fault::Chain,
    supervisor::{ExecOptions, KillMode, Launch, Readiness, StopSignal},
};
use probe::Surroundings;
use supervisor::{
    account::{self, Login},
    cgroup,
};

use super::world::World;

/// The program that a launch starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose<'a> {
    /// `bin/serve`, or the configured command.
    Serve,
    Migrate,
    /// An operator's program, with its arguments.
    Command(&'a str, &'a [String]),
}

impl World {
    /// Describes how to run a program with the release in `root`. An error is an infrastructure
    /// failure: retrying does not help until an operator fixes it.
    pub(crate) async fn describe(
        &self,
        fence: Fence,
        release: &Release,
        root: PathBuf,
        purpose: Purpose<'_>,
    ) -> Result<Launch, Fault> {
        let login = self.login().await?;
        if let Some(secrets) = &self.secrets {
            secrets.before_start().await?;
        }
        if let Some(rule) = &self.metadata {
            rule.renew(Duration::ZERO).await?;
        }
        // Record the values to mask now: the files may change before the program's output is read.
        self.mask();
        let mut environment = self.environment(release, &root, login.as_ref())?;
        if purpose == Purpose::Migrate {
            environment.insert("DEPLOYINATOR_FENCE".into(), fence.to_string());
        }
        let (program, arguments) = self.command(purpose, &root);
        let serves = purpose == Purpose::Serve;
        Ok(Launch {
            fence,
            release: release.id.clone(),
            program,
            environment,
            working_directory: self.programs.working_directory.clone().unwrap_or(root),
            manner: ExecOptions {
                arguments,
                readiness: if serves { self.readiness } else { Readiness::Up },
                account: login.map(|login| login.account),
                environment_files: self.programs.environment_files.clone(),
                limits: cgroup::enforceable(&self.programs.limits, self.cgroups.as_ref()).0,
                cgroup: self.cgroups.as_ref().ok().map(|found| found.base().to_owned()),
                stop_signal: if serves { self.programs.stop_signal } else { StopSignal::Term },
                kill_mode: if serves { self.programs.kill_mode } else { KillMode::default() },
                socket: (self.programs.holds_socket && serves).then_some(self.address),
            },
        })
    }

    fn command(&self, purpose: Purpose<'_>, root: &Path) -> (PathBuf, Vec<String>) {
        match (purpose, self.programs.command.as_deref()) {
            (Purpose::Serve, Some([program, arguments @ ..])) => (root.join(program), arguments.to_vec()),
            (Purpose::Serve, _) => (root.join("bin/serve"), Vec::new()),
            (Purpose::Migrate, _) => (root.join("bin/migrate"), Vec::new()),
            (Purpose::Command(path, arguments), _) if path.contains('/') => {
                (root.join(path), arguments.to_vec())
            }
            // The child searches `PATH`, after it has changed its user.
            (Purpose::Command(name, arguments), _) => (name.into(), arguments.to_vec()),
        }
    }

    /// Looks up the service's account. This happens at every start, and can block for as long as the user database does.
    async fn login(&self) -> Result<Option<Login>, Fault> {
        let (user, group) = (self.programs.user.clone(), self.programs.group.clone());
        let attempted = "find the service's account";
        let found = tokio::task::spawn_blocking(move || account::resolve(user.as_deref(), group.as_deref()));
        match found.await {
            Ok(found) => found.map_err(|error| Fault::new(FaultKind::Permanent, attempted, error)),
            Err(ended) => Err(Fault::new(FaultKind::Transient, attempted, ended)),
        }
    }

    /// The service's common environment, plus the login defaults and the variables of this release.
    fn environment(
        &self,
        release: &Release,
        root: &Path,
        login: Option<&Login>,
    ) -> Result<BTreeMap<String, String>, Fault> {
        let unusable = |error| Fault::new(FaultKind::Permanent, "read the release's variables", error);
        let mut environment =
            self.site.release_variables.add_to(&self.environment, root).map_err(unusable)?;
        if let Some(login) = login {
            add_login_defaults(login, &mut environment);
        }
        environment.insert("DEPLOYINATOR_RELEASE".into(), release.id.to_string());
        Ok(environment)
    }
}

/// Sets `USER`, `LOGNAME`, `HOME` and `SHELL` from the user database, unless they are configured.
fn add_login_defaults(Login { account, home, shell }: &Login, environment: &mut BTreeMap<String, String>) {
    let known = [("USER", Some(account.user.clone())), ("LOGNAME", Some(account.user.clone()))];
    let paths =
        [("HOME", home), ("SHELL", shell)].map(|(name, path)| (name, path.as_deref().map(path_string)));
    for (name, value) in known.into_iter().chain(paths) {
        if let Some(value) = value {
            environment.entry(name.to_owned()).or_insert(value);
        }
    }
}

/// The context of a command probe: the same as the service's, without the variables of the release.
///
/// # Errors
/// The account does not exist, or an environment file is unusable.
pub(crate) fn probe_context(
    environment: &BTreeMap<String, String>,
    programs: &Programs,
) -> Result<Surroundings, String> {
    let message = |error: &dyn std::error::Error| Chain(error).to_string();
    let login = account::resolve(programs.user.as_deref(), programs.group.as_deref());
    let login = login.map_err(|error| message(&error))?;
    let mut environment = environment.clone();
    if let Some(login) = &login {
        add_login_defaults(login, &mut environment);
    }
    let files = supervisor::environment::read(&programs.environment_files);
    environment.extend(files.map_err(|error| message(&error))?);
    Ok(Surroundings {
        environment,
        account: login.map(|login| login.account).filter(|account| !account::is_own(account)),
        working_directory: programs.working_directory.clone(),
    })
}

fn path_string(path: &Path) -> String {
    path.display().to_string()
}
