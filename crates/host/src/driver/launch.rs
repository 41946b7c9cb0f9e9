//! Builds the account, environment and options with which a service's program starts.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use config::Definition;
use model::{
    Fence, Release,
    fleet::{Task, TaskStep},
    host::Side,
};
use ports::{
    Fault, FaultKind,
    supervisor::{ExecOptions, KillMode, Launch, Readiness, StopSignal},
};
use supervisor::{
    account::{self, Login},
    cgroup,
};

use super::world::World;
use crate::{
    resolved::{Program, ResolveError, ResolvedService, Runtime},
    transfer,
    writable::Folders,
};

/// The program that a launch starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LaunchPurpose<'a> {
    /// `bin/serve`, or the command of the host or the release.
    Serve,
    /// A program that runs while this host holds the migration lock.
    Task(TaskStep),
    /// A job's command.
    Job(&'a [String]),
    /// An operator's program, with its arguments.
    Command(&'a str, &'a [String]),
}

impl World {
    /// Prepares the launch of a program with the release in `root`. An error is an infrastructure
    /// failure: retrying does not help until an operator fixes it.
    pub(crate) async fn prepare_launch(
        &self,
        fence: Fence,
        release: &Release,
        root: PathBuf,
        purpose: LaunchPurpose<'_>,
    ) -> Result<Launch, Fault> {
        // A release must not be able to redirect or disable its own backup, by variables or by
        // files in the working directory.
        let is_backup = matches!(purpose, LaunchPurpose::Task(step) if step.task.is_backup());
        let service = if is_backup {
            self.resolver().host_only(release)
        } else {
            self.resolve_checked(release, &root)?
        };
        if let LaunchPurpose::Task(step) = purpose {
            self.check_task(step)?;
        }
        if let Some(name) = &self.definitions.service {
            atomicfile::blocking(|| transfer::finish_swaps(&self.context.directories.state, name))
                .map_err(|error| Fault::new(FaultKind::Transient, "finish the restore", error))?;
        }
        let mut login = None;
        let mut container = None;
        match &service.runtime {
            Runtime::Host { root } => {
                login = self.login().await?;
                if release.definition.is_some() && !is_backup {
                    self.prepare_folders(&service, root, &mut login).await?;
                }
            }
            Runtime::Container(image) => {
                container = Some(self.prepare_container(&service, image).await?);
            }
        }
        if purpose == LaunchPurpose::Serve && service.definition.assets.is_some() {
            self.share_assets(Some(&release.id)).await;
        }
        let (program, arguments) = command(&service, purpose)?;
        self.isolate(release).await;
        if let Some(secrets) = &self.secrets {
            secrets.before_start().await?;
        }
        self.check_secrets(release)?;
        if let Some(rule) = &self.metadata {
            rule.renew(Duration::ZERO).await?;
        }
        // Record the values to mask now: the files may change before the program's output is read.
        self.mask();
        let working_directory = service.working_directory();
        let ResolvedService { definition, programs, variables: mut environment, .. } = service;
        if let Some(login) = &login {
            add_login_defaults(login, &mut environment);
        }
        environment.insert("DEPLOYINATOR_RELEASE".into(), release.id.to_string());
        if let LaunchPurpose::Task(step) = purpose {
            add_task_variables(fence, step, release, &mut environment);
        }
        let serves = purpose == LaunchPurpose::Serve;
        Ok(Launch {
            fence,
            release: release.id.clone(),
            program,
            environment,
            working_directory,
            options: ExecOptions {
                arguments,
                readiness: if serves {
                    definition.readiness.unwrap_or(self.readiness)
                } else {
                    Readiness::Up
                },
                account: login.map(|login| login.account),
                environment_files: programs.environment_files,
                limits: cgroup::enforceable(&programs.limits, self.cgroups.as_ref()).0,
                cgroup: self.cgroups.as_ref().ok().map(|delegation| delegation.base().to_owned()),
                stop_signal: if serves { programs.stop_signal } else { StopSignal::Term },
                kill_mode: if serves { programs.kill_mode } else { KillMode::default() },
                restart_on_success: serves && definition.restart_on_success,
                socket: (programs.holds_socket && serves).then_some(self.address),
                container: container.map(Box::new),
            },
        })
    }

    pub(super) fn check_secrets(&self, release: &Release) -> Result<(), Fault> {
        if let Some(file) = self.secrets_file(release).filter(|file| !file.path.exists()) {
            let assigned = self.context.assignments.borrow().clone();
            let why = match &self.definitions.service {
                Some(service) if assigned.secrets.get(service).is_some_and(|it| !it.is_granted) => {
                    format!(
                        "this host has no grant. If you trust it: `deployinator secrets grant {} --service {service}`",
                        self.environment.get("DEPLOYINATOR_HOST").map_or("HOST", String::as_str)
                    )
                }
                _ => format!(
                    "{} is missing; the agent fetches it from other hosts",
                    file.path.display()
                ),
            };
            return Err(Fault::new(FaultKind::Transient, "read the secrets", why));
        }
        Ok(())
    }

    /// Resolves the fleet's record of the release, once it is known to match the files in `root`.
    fn resolve_checked(&self, release: &Release, root: &Path) -> Result<ResolvedService, Fault> {
        if release.definition.is_some() {
            let checked = self.context.release_variables.check_definition(release, root);
            checked.map_err(|why| Fault::new(FaultKind::Permanent, "check the release", why))?;
        }
        self.resolver().resolve(release, root).map_err(|error| {
            let attempted = match error {
                ResolveError::Definition(_) => "check the release",
                ResolveError::NotUnpacked | ResolveError::Image(_) => "prepare the container",
                ResolveError::Variables(_) => "read the release's variables",
            };
            Fault::new(FaultKind::Permanent, attempted, error)
        })
    }

    /// Creates the writable folders below `root`, and a home directory if the account has none.
    async fn prepare_folders(
        &self,
        resolved: &ResolvedService,
        root: &Path,
        login: &mut Option<Login>,
    ) -> Result<(), Fault> {
        let Some(service) = self.definitions.service.clone() else { return Ok(()) };
        let ResolvedService { release, staged, definition, .. } = resolved.clone();
        // Make the mirror inaccessible to other applications before it gets its first file.
        if definition.has_folders() && !root.exists() {
            let _ = Folders::create_parents(root);
            self.isolate(&release).await;
        }
        let state = self.context.directories.state.clone();
        let mut updated_login = login.clone();
        let may_take_over = self.may_take_over(&definition).await;
        let prepare = move || {
            let account = updated_login.as_ref().map(|login| login.account.clone());
            let folders = Folders {
                state: &state,
                service: &service,
                account: account.as_ref(),
                image: None,
            };
            if let Some(login) = updated_login
                .as_mut()
                .filter(|login| !login.home.as_deref().is_some_and(Path::is_dir))
            {
                login.home = Some(folders.home()?);
            }
            if definition.has_folders() {
                folders.mirror(&release, &staged, &definition)?;
            }
            if may_take_over {
                folders.take_over(&release.id, &definition)?;
            }
            Ok::<_, io::Error>(updated_login)
        };
        let attempted = "create the service's writable folders";
        let prepared = tokio::task::spawn_blocking(prepare).await;
        let prepared =
            prepared.map_err(|error| Fault::new(FaultKind::Transient, attempted, error))?;
        *login = prepared.map_err(|error| Fault::new(FaultKind::Permanent, attempted, error))?;
        Ok(())
    }

    /// Whether the persistent folders may be given to another owner, which requires that no process
    /// of the service runs.
    pub(super) async fn may_take_over(&self, definition: &Definition) -> bool {
        // The owner needs to change only if the service has had an image, because images get their
        // own user ids.
        if definition.persistent.is_empty()
            || self.images().and_then(|images| images.ids()).is_none()
        {
            return false;
        }
        let Ok(observation) = self.call_keeper(Duration::ZERO, self.supervisor.observe()).await
        else {
            return false;
        };
        let mut processes =
            [Side::A, Side::B].into_iter().flat_map(|side| observation.side(side).processes());
        processes.all(|process| *process == ports::supervisor::Process::Stopped)
    }

    /// Checks that the task agrees with this host's `before_migrate`.
    fn check_task(&self, step: TaskStep) -> Result<(), Fault> {
        let why = match (self.programs.before_migrate.is_some(), step.task.is_backup()) {
            (false, true) => "it is no longer configured on this host",
            (true, false) if !step.backed_up => {
                "this host's before_migrate has not run: it was only just configured, or the fleet has agents older than 0.3.0"
            }
            _ => return Ok(()),
        };
        Err(Fault::new(FaultKind::Permanent, format!("run {}", step.task), why))
    }

    /// Looks up the service's account. This happens at every start, and can block for as long as
    /// the user database does.
    async fn login(&self) -> Result<Option<Login>, Fault> {
        let user = self.programs.user.clone();
        let group = self.programs.group.clone();
        let attempted = "find the service's account";
        let lookup = tokio::task::spawn_blocking(move || {
            account::resolve(user.as_deref(), group.as_deref())
        });
        match lookup.await {
            Ok(result) => {
                result.map_err(|error| Fault::new(FaultKind::Permanent, attempted, error))
            }
            Err(error) => Err(Fault::new(FaultKind::Transient, attempted, error)),
        }
    }
}

/// The program and its arguments.
fn command(
    service: &ResolvedService,
    purpose: LaunchPurpose<'_>,
) -> Result<(PathBuf, Vec<String>), Fault> {
    let argv = match purpose {
        LaunchPurpose::Serve => service.argv(Program::Serve),
        LaunchPurpose::Task(step) => match step.task {
            Task::Migrate => service.argv(Program::Migrate),
            Task::Contract => service.argv(Program::Contract),
            Task::BackupForMigrate | Task::BackupForContract => {
                Ok(service.programs.before_migrate.clone().unwrap_or_default())
            }
        },
        LaunchPurpose::Job(command) => service.argv(Program::Job(command)),
        LaunchPurpose::Command(program, arguments) => {
            service.argv(Program::Other(&[&[program.to_owned()], arguments].concat()))
        }
    };
    let argv =
        argv.map_err(|error| Fault::new(FaultKind::Permanent, "prepare the container", error))?;
    let mut args = argv.into_iter();
    Ok((args.next().unwrap_or_default().into(), args.collect()))
}

fn add_task_variables(
    fence: Fence,
    step: TaskStep,
    release: &Release,
    environment: &mut BTreeMap<String, String>,
) {
    environment.insert("DEPLOYINATOR_FENCE".into(), fence.to_string());
    // A release can define any command for these tasks, so the keeper cannot identify them by the
    // program's name.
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
    let names = [("USER", Some(account.user.clone())), ("LOGNAME", Some(account.user.clone()))];
    let paths = [("HOME", home), ("SHELL", shell)]
        .map(|(name, path)| (name, path.as_deref().map(path_string)));
    for (name, value) in names.into_iter().chain(paths) {
        if let Some(value) = value {
            environment.entry(name.to_owned()).or_insert(value);
        }
    }
}

fn path_string(path: &Path) -> String {
    path.display().to_string()
}
