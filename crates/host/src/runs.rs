//! Starts operators' commands and jobs with a service's release and settings, and limits how many
//! are kept.

pub mod job_history;
pub mod jobs;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
};

use model::{
    Fence, Incarnation, Release, ReleaseId, Revision, ServiceName, fleet::Assignment, host::Ledger,
};
use ports::Fault;
use supervisor::runs::{self, Attachment, Mode, Modes, Request, Run, RunInfo, Status};

use crate::{
    clock,
    driver::{LaunchPurpose, World},
    ledger, own_program,
    state_file::FileError,
};

pub(crate) const FOLDER: &str = "runs";
const MAX_RUNNING: usize = 64;
/// How many finished runs to keep. Attached runs, detached runs and each job count separately.
const MAX_FINISHED: usize = 32;

/// An operator's command.
#[derive(Debug)]
pub struct Command {
    /// The run's unique id.
    pub id: String,
    /// The program and its arguments.
    pub argv: Vec<String>,
    /// The authenticated caller.
    pub by: String,
    /// The command's standard streams.
    pub mode: Mode,
    /// The value of `TERM`.
    pub term: Option<String>,
    /// The modes of the caller's terminal.
    pub modes: Modes,
    /// Whether the caller's terminal uses UTF-8.
    pub utf8: bool,
    /// The maximum output to keep for a detached command.
    pub log_limit_bytes: u64,
    /// The default limit of open files, if the agent has raised its own.
    pub open_files: Option<u64>,
}

/// Why a command was not started.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The command is empty.
    #[error("the command is empty")]
    Empty,
    /// No rollout has succeeded on this host.
    #[error("the service has no current release on this host")]
    NoRelease,
    /// The schema floor rose above this host's release while the host was drained.
    #[error("this host's release is below the minimum schema version")]
    BelowFloor,
    /// The schema floor may have risen while this host was drained.
    #[error(
        "this host is drained, and has not heard from the leader whether its release may still run"
    )]
    FloorUnknown,
    #[error("this host's disk is from before it got the service's data")]
    OldData,
    /// Too many commands are running.
    #[error("{MAX_RUNNING} commands of the service are running on this host, which is the limit")]
    TooMany,
    /// The ledger is unreadable.
    #[error(transparent)]
    Ledger(#[from] FileError),
    /// The release, account or secrets are unavailable.
    #[error(transparent)]
    Prepare(#[from] Fault),
    /// The keeper or the program could not be started.
    #[error(transparent)]
    Start(#[from] io::Error),
}

/// The directory of a service's runs.
#[must_use]
pub fn dir(state_dir: &Path, service: &ServiceName) -> PathBuf {
    ledger::service_dir(state_dir, service).join(FOLDER)
}

/// Starts a command in the service's current release.
pub async fn start(
    world: &World,
    service: &ServiceName,
    command: Command,
) -> Result<(Run, Option<Attachment>), RunError> {
    let Command { id, argv, by, mode, term, modes, utf8, log_limit_bytes, open_files } = command;
    let (program, arguments) = argv.split_first().ok_or(RunError::Empty)?;
    let state_dir = &world.context.directories.state;
    let ledger = current_ledger(world, service)?;
    let release = choose_release(&ledger, &world.context.assignments.borrow(), service)?;
    let root = world.store.verify(&release.id).await?;
    let fence = ledger
        .fence
        .unwrap_or(Fence { incarnation: Incarnation::default(), revision: Revision(0) });
    let mut launch = world
        .prepare_launch(fence, &release, root, LaunchPurpose::Command(program, arguments))
        .await?;
    launch.environment.insert("DEPLOYINATOR_RUN".into(), id.clone());
    launch.environment.extend(term.map(|term| ("TERM".into(), term)));
    if utf8 {
        // The caller's own locale may not be installed here. The service's environment files and
        // `LC_*` override this.
        launch.environment.entry("LANG".into()).or_insert_with(|| "C.UTF-8".into());
    }

    let parent = dir(state_dir, service);
    make_room(&parent, |info| info.job.is_none().then_some(info.detached))?;
    let run = Run::at(parent.join(id));
    let info = RunInfo {
        release: release.id,
        secrets: release.secrets,
        command: argv,
        by,
        began_ms: clock::wall().0,
        detached: mode == Mode::Detached,
        job: None,
        timeout: None,
    };
    let request = Request { launch, mode, log_limit_bytes, open_files };
    let attachment = run.start(&own_program::keeper(), info, &request, &modes).await?;
    Ok((run, attachment))
}

/// P27: fails on a restored data host, also before the fleet has made it stand by.
fn current_ledger(world: &World, service: &ServiceName) -> Result<Ledger, RunError> {
    // The ledger is read second, so that it has any receipt that the fleet has just recorded.
    let assignment = world.context.assignments.borrow().clone();
    let ledger = ledger::load(&ledger::service_dir(&world.context.directories.state, service))?;
    if assignment.services.get(service).is_some_and(|it| it.lacks_data(&ledger)) {
        return Err(RunError::OldData);
    }
    Ok(ledger)
}

/// Chooses the serving release. During a rollout with downtime no release is serving, so the
/// command runs in the release being deployed. That lets an operator inspect the database.
fn choose_release(
    ledger: &Ledger,
    assigned: &Assignment,
    service: &ServiceName,
) -> Result<Release, RunError> {
    let staged = assigned.services.get(service).and_then(|assignment| {
        assignment.stage.iter().find(|it| assignment.staged.contains(&it.id))
    });
    let release = ledger.serving.as_ref().or(staged).ok_or(RunError::NoRelease)?;
    let meets_floor =
        assigned.meets_floor(service, release, ledger.is_idle()).ok_or(RunError::FloorUnknown)?;
    // If the service is stopped here, use the fleet's current secrets, as its next start will.
    let current =
        assigned.secrets.get(service).filter(|_| ledger.is_idle() && ledger.serving.is_some());
    let secrets = current.map_or(release.secrets, |it| it.current);
    meets_floor.then(|| release.with_secrets(secrets)).ok_or(RunError::BelowFloor)
}

/// Deletes the oldest finished runs of each group. Runs without a group are kept.
fn make_room<G: Ord>(
    parent: &Path,
    group_of: impl Fn(&RunInfo) -> Option<G>,
) -> Result<(), RunError> {
    let (running, finished): (Vec<_>, Vec<_>) =
        runs::list(parent)?.into_iter().partition(|(_, it)| it.exit.is_none());
    let mut counts = BTreeMap::new();
    for (run, Status { about: info, .. }) in finished.iter().rev() {
        let Some(group) = group_of(info) else { continue };
        let count = counts.entry(group).or_insert(0);
        *count += 1;
        if *count > MAX_FINISHED
            && let Err(error) = run.remove()
        {
            tracing::debug!(%error, run = run.id(), "cannot remove a finished run");
        }
    }
    if running.len() < MAX_RUNNING { Ok(()) } else { Err(RunError::TooMany) }
}

/// The versions of the secrets that detached commands may still write to their logs.
pub fn secrets_in_use(service_dir: &Path) -> io::Result<Vec<Fence>> {
    let runs = runs::list(&service_dir.join(FOLDER))?.into_iter().map(|(_, status)| status);
    Ok(runs
        .filter(|it| it.about.detached && it.exit.is_none())
        .filter_map(|it| it.about.secrets)
        .collect())
}

/// The releases of all running commands. Services share the store, so this covers all of them,
/// including removed ones.
pub(crate) fn releases_in_use(state_dir: &Path) -> io::Result<BTreeSet<ReleaseId>> {
    let services = match fs::read_dir(state_dir.join("services")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeSet::new()),
        services => services?,
    };
    let mut releases = BTreeSet::new();
    for service in services {
        let runs = runs::list(&service?.path().join(FOLDER))?;
        releases.extend(
            runs.into_iter().filter(|(_, it)| it.exit.is_none()).map(|(_, it)| it.about.release),
        );
    }
    Ok(releases)
}
