//! Builds the account, environment and options with which a service's program starts.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use config::{Definition, Tasks};
use model::{
    Fence, Release,
    fleet::{Task, TaskStep},
    host::Side,
};
use ports::{
    Fault, FaultKind,
    supervisor::{Container, ExecOptions, KillMode, Launch, Readiness, StopSignal},
};
use supervisor::{
    account::{self, Login},
    cgroup,
};

use super::world::World;
use crate::{checks, environment::ROOT_VARIABLE, writable::Folders};

/// The program that a launch starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose<'a> {
    /// `bin/serve`, or the command of the host or the release.
    Serve,
    /// A program that runs while this host holds the migration lock.
    Task(TaskStep),
    /// An operator's program, with its arguments.
    Command(&'a str, &'a [String]),
}

/// The parts of a launch that differ between a directory and an image.
pub(super) struct Process {
    pub(super) definition: Definition,
    pub(super) program: PathBuf,
    pub(super) arguments: Vec<String>,
    pub(super) working_directory: PathBuf,
    /// The variables to which those of the manifest are added.
    pub(super) variables: BTreeMap<String, String>,
    pub(super) login: Option<Login>,
    pub(super) container: Option<Container>,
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
        // A release must not be able to redirect or disable its own backup, by variables or by files in the working directory.
        let root = Some(root).filter(|_| !matches!(purpose, Purpose::Task(step) if step.task.is_backup()));
        let (definition, tasks) =
            root.as_deref().map(|root| self.definition(release, root)).transpose()?.unwrap_or_default();
        // A mirror must be closed before it gets its first file.
        let mirror = self.root_of(release);
        if definition.has_folders()
            && !release.id.is_image()
            && mirror.parent().is_some_and(|parent| !parent.exists())
        {
            let _ = Folders::create_parents(&mirror);
            self.isolate(release).await;
        }
        let process = match &root {
            Some(_) if release.id.is_image() => self.in_image(release, purpose, definition, &tasks).await?,
            _ => self.on_host(release, root.clone(), purpose, definition, &tasks).await?,
        };
        self.isolate(release).await;
        if let Some(secrets) = &self.secrets {
            secrets.before_start().await?;
        }
        let secrets_file = self.secrets_file(release);
        if let Some(file) = secrets_file.as_ref().filter(|file| !file.path.exists()) {
            let assigned = self.site.assignments.borrow().clone();
            let why = match &self.definitions.service {
                Some(service) if assigned.secrets.get(service).is_some_and(|it| !it.is_granted) => format!(
                    "this host has no grant. If you trust it: `deployinator secrets grant {} --service {service}`",
                    self.environment.get("DEPLOYINATOR_HOST").map_or("HOST", String::as_str)
                ),
                _ => format!("{} is missing; the agent fetches it from other hosts", file.path.display()),
            };
            return Err(Fault::new(FaultKind::Transient, "read the secrets", why));
        }
        if let Some(rule) = &self.metadata {
            rule.renew(Duration::ZERO).await?;
        }
        // Record the values to mask now: the files may change before the program's output is read.
        self.mask();
        let mut environment = self.environment(release, root.as_deref(), &process)?;
        if let Purpose::Task(step) = purpose {
            add_task_variables(fence, step, release, &mut environment);
        }
        let Process { definition, program, arguments, working_directory, login, container, .. } = process;
        let (serves, programs) = (purpose == Purpose::Serve, definition.programs(&self.programs));
        Ok(Launch {
            fence,
            release: release.id.clone(),
            program,
            environment,
            working_directory,
            manner: ExecOptions {
                arguments,
                readiness: if serves {
                    definition.readiness.unwrap_or(self.readiness)
                } else {
                    Readiness::Up
                },
                account: login.map(|login| login.account),
                environment_files: programs.environment_files.into_iter().chain(secrets_file).collect(),
                limits: cgroup::enforceable(&programs.limits, self.cgroups.as_ref()).0,
                cgroup: self.cgroups.as_ref().ok().map(|found| found.base().to_owned()),
                stop_signal: if serves { programs.stop_signal } else { StopSignal::Term },
                kill_mode: if serves { programs.kill_mode } else { KillMode::default() },
                socket: (programs.holds_socket && serves).then_some(self.address),
                container: container.map(Box::new),
            },
        })
    }

    /// A process that runs on the host itself. `root` is `None` for a backup.
    async fn on_host(
        &self,
        release: &Release,
        root: Option<PathBuf>,
        purpose: Purpose<'_>,
        definition: Definition,
        tasks: &Tasks,
    ) -> Result<Process, Fault> {
        let mut login = self.login().await?;
        let is_backup = root.is_none();
        let root = match root {
            Some(root) if release.definition.is_some() => {
                self.prepare_folders(release, root, &definition, &mut login).await?
            }
            root => root.unwrap_or_else(|| "/".into()),
        };
        let (program, arguments) = self.command(purpose, &root, &definition, tasks)?;
        let mut variables = self.environment.clone();
        if !is_backup {
            variables.insert(ROOT_VARIABLE.into(), root.display().to_string());
        }
        let working_directory = self.programs.working_directory.clone().unwrap_or(root);
        Ok(Process { definition, program, arguments, working_directory, variables, login, container: None })
    }

    /// The fleet's record of the release's definition, once it is known to match the files in `root`.
    fn definition(&self, release: &Release, root: &Path) -> Result<(Definition, Tasks), Fault> {
        let read = || {
            if release.definition.is_some() {
                self.site.release_variables.check_definition(release, root)?;
            }
            Ok::<_, String>((self.definitions.of(release)?, Tasks::of(release)?))
        };
        read().map_err(|why| Fault::new(FaultKind::Permanent, "check the release", why))
    }

    /// Creates the writable folders, and a home directory if the account has none. Returns the root to run in.
    async fn prepare_folders(
        &self,
        release: &Release,
        root: PathBuf,
        definition: &Definition,
        login: &mut Option<Login>,
    ) -> Result<PathBuf, Fault> {
        let Some(service) = self.definitions.service.clone() else { return Ok(root) };
        let (state, release, definition) =
            (self.site.directories.state.clone(), release.clone(), definition.clone());
        let (mut own, may_take_over) = (login.clone(), self.may_take_over(&definition).await);
        let prepare = move || {
            let account = own.as_ref().map(|login| login.account.clone());
            let folders = Folders {
                state: &state,
                service: &service,
                account: account.as_ref(),
                working_directory: None,
            };
            if let Some(login) = own.as_mut().filter(|login| !login.home.as_deref().is_some_and(Path::is_dir))
            {
                login.home = Some(folders.home()?);
            }
            let root =
                if definition.has_folders() { folders.mirror(&release, &root, &definition)? } else { root };
            if may_take_over {
                folders.take_over(&definition)?;
            }
            Ok::<_, io::Error>((root, own))
        };
        let attempted = "create the service's writable folders";
        let prepared = tokio::task::spawn_blocking(prepare).await;
        let prepared = prepared.map_err(|ended| Fault::new(FaultKind::Transient, attempted, ended))?;
        let (root, with_home) =
            prepared.map_err(|error| Fault::new(FaultKind::Permanent, attempted, error))?;
        *login = with_home;
        Ok(root)
    }

    /// Whether the persistent folders may change their owner, because no process of the service needs them.
    pub(super) async fn may_take_over(&self, definition: &Definition) -> bool {
        // Only a service that has had an image can have folders to take over.
        if definition.persistent.is_empty() || self.images().and_then(|images| images.ids()).is_none() {
            return false;
        }
        let Ok(seen) = self.keeper(Duration::ZERO, self.supervisor.observe()).await else { return false };
        let mut processes = [Side::A, Side::B].into_iter().flat_map(|side| seen.of(side).processes());
        processes.all(|process| *process == ports::supervisor::Process::Stopped)
    }

    fn command(
        &self,
        purpose: Purpose<'_>,
        root: &Path,
        definition: &Definition,
        tasks: &Tasks,
    ) -> Result<(PathBuf, Vec<String>), Fault> {
        Ok(match (purpose, self.programs.command.as_deref()) {
            (Purpose::Serve, Some([program, arguments @ ..])) => (root.join(program), arguments.to_vec()),
            (Purpose::Serve, _) => defined_or(root, definition.command.as_deref(), "bin/serve"),
            (Purpose::Task(step), _) => self.task_command(step, root, tasks)?,
            (Purpose::Command(path, arguments), _) if path.contains('/') => {
                (root.join(path), arguments.to_vec())
            }
            // The child searches `PATH`, after it has changed its user.
            (Purpose::Command(name, arguments), _) => (name.into(), arguments.to_vec()),
        })
    }

    fn task_command(
        &self,
        step: TaskStep,
        root: &Path,
        tasks: &Tasks,
    ) -> Result<(PathBuf, Vec<String>), Fault> {
        self.check_task(step)?;
        Ok(match (self.programs.before_migrate.as_deref(), step.task) {
            (Some([program, arguments @ ..]), task) if task.is_backup() => {
                (program.into(), arguments.to_vec())
            }
            (_, Task::Contract) => defined_or(root, tasks.contract.as_deref(), "bin/contract"),
            _ => defined_or(root, tasks.migrate.as_deref(), "bin/migrate"),
        })
    }

    /// Checks that the task agrees with this host's `before_migrate`.
    pub(super) fn check_task(&self, step: TaskStep) -> Result<(), Fault> {
        let why = match (self.programs.before_migrate.is_some(), step.task.is_backup()) {
            (false, true) => "it is no longer configured on this host",
            (true, false) if !step.backed_up => {
                "this host's before_migrate has not run: it was only just configured, or the fleet has agents older than 0.3.0"
            }
            _ => return Ok(()),
        };
        Err(Fault::new(FaultKind::Permanent, format!("run {}", step.task), why))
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

    /// The process's own variables, plus the login defaults and the variables of the release in `root`.
    fn environment(
        &self,
        release: &Release,
        root: Option<&Path>,
        Process { variables, login, .. }: &Process,
    ) -> Result<BTreeMap<String, String>, Fault> {
        let unusable = |error| Fault::new(FaultKind::Permanent, "read the release's variables", error);
        // A release without a schema has no variables, or was pushed through an agent that ignored its manifest.
        let mut environment = match root.filter(|_| release.schema.is_some()) {
            Some(root) => self.site.release_variables.add_to(variables, root).map_err(unusable)?,
            None => variables.clone(),
        };
        if let Some(login) = login {
            add_login_defaults(login, &mut environment);
        }
        environment.insert("DEPLOYINATOR_RELEASE".into(), release.id.to_string());
        Ok(environment)
    }
}

/// The command that the release defines, or else its script.
fn defined_or(root: &Path, command: Option<&[String]>, script: &str) -> (PathBuf, Vec<String>) {
    match command {
        Some([program, arguments @ ..]) => (checks::defined_program(root, program), arguments.to_vec()),
        _ => (root.join(script), Vec::new()),
    }
}

fn add_task_variables(
    fence: Fence,
    step: TaskStep,
    release: &Release,
    environment: &mut BTreeMap<String, String>,
) {
    environment.insert("DEPLOYINATOR_FENCE".into(), fence.to_string());
    // The keeper cannot tell these tasks by their program.
    if release.definition.is_some() && !step.task.is_backup() {
        let task = if step.task == Task::Migrate { "migrate" } else { "contract" };
        environment.insert("DEPLOYINATOR_TASK".into(), task.into());
    }
    let next = match step.task {
        Task::BackupForMigrate => "migrate",
        Task::BackupForContract => "contract",
        Task::Migrate | Task::Contract => return,
    };
    environment.insert("DEPLOYINATOR_BEFORE".into(), next.into());
    environment.insert("DEPLOYINATOR_RAISES_FLOOR".into(), u8::from(step.raises_floor).to_string());
}

/// Sets `USER`, `LOGNAME`, `HOME` and `SHELL` from the user database, unless they are configured.
pub(super) fn add_login_defaults(
    Login { account, home, shell }: &Login,
    environment: &mut BTreeMap<String, String>,
) {
    let known = [("USER", Some(account.user.clone())), ("LOGNAME", Some(account.user.clone()))];
    let paths =
        [("HOME", home), ("SHELL", shell)].map(|(name, path)| (name, path.as_deref().map(path_string)));
    for (name, value) in known.into_iter().chain(paths) {
        if let Some(value) = value {
            environment.entry(name.to_owned()).or_insert(value);
        }
    }
}

fn path_string(path: &Path) -> String {
    path.display().to_string()
}
