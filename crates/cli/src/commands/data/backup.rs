//! `cluster backup --folder`: saves a whole fleet.
//!
//! Pushes go on meanwhile. So each round reads the cluster's state, and saves the parts that do not
//! fit it. The state of the first round without such a part is the one in the backup.

mod draft;
mod parts;

use std::{
    io::IsTerminal as _,
    path::Path,
    time::{Duration, SystemTime},
};

use api::{
    Exit,
    v1::{ServiceStatus, StatusResponse},
};
use model::fleet::{Fleet, since};
use provision::{
    Session,
    backup::{self, Settings, secrets},
    join,
};

use self::{
    draft::Draft,
    parts::{Part, Source},
};
use super::STOP_LENGTH;
use crate::{
    args::Backup,
    commands::{
        Context, check_quorum,
        shared::{
            fleet_level, host_data, scratch, session,
            wait::{self, Pending},
        },
    },
    failure::Failure,
    render::{Done, warn},
};

const MAX_ROUNDS: usize = 8;
/// For a rollout to end, and for a service to start again.
const TIMEOUT: Duration = Duration::from_secs(30 * 60);

pub(crate) async fn run(
    context: &mut Context,
    parent: &Path,
    args: &Backup,
) -> Result<u8, Failure> {
    context.printer.is_quiet = !std::io::stdout().is_terminal();
    let session = session::for_backup(context).await?;
    if session::folder_of(&context.options).is_none() {
        let text =
            "--folder needs a saved fleet, but --agent or DEPLOYINATOR_AGENTS may name another";
        return Err(Failure::usage(text, "add `--fleet NAME`"));
    }
    session.require_cluster()?;
    context.client = session.client.clone();

    let mut not_started = Vec::new();
    let written = async {
        let taken_at = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
        let settings = Settings::read(&session, taken_at).await?;
        check_and_announce(context, &session, &settings, parent, args).await?;
        scratch::with_cleanup(Box::pin(write(
            context,
            &session,
            settings,
            (parent, args),
            &mut not_started,
        )))
        .await
    };
    let done = written.await.map_err(|failure| {
        let stopped: String =
            not_started.iter().flat_map(|it: &Failure| ["\n  ", &it.text]).collect();
        Failure { text: format!("{}{stopped}\n  no backup was written", failure.text), ..failure }
    })?;
    context.printer.done(&done);
    provision::collect_all(not_started.into_iter().map(Err::<(), _>)).map(|_| 0)
}

/// Finds what would fail, before any service stops.
async fn check_and_announce(
    context: &mut Context,
    session: &Session,
    settings: &Settings,
    parent: &Path,
    args: &Backup,
) -> Result<(), Failure> {
    let Snapshot { state, status, .. } = Snapshot::take(context).await?;
    fleet_level::check_at_least(since::DATA_RESTORES, &status, "--folder")?;

    host_data::warn_of_removed_services(&status, |_, _| true);
    let mut stopped = Vec::new();
    let mut stops = Vec::new();
    let mut bytes = 0;
    for part in parts::list(context, &state, &status).await? {
        let Source::Data(location) = &part.source else { continue };
        host_data::warn_of_unused(
            &location.target.service,
            location.host.as_str(),
            &location.listing,
        );
        bytes += location.size().await;
        if !args.live {
            location.check_stoppable()?;
            stopped.extend_from_slice(location.service_names());
            stops.push(format!("{} on {}", location.services(), location.host));
        }
    }
    draft::check_space(parent, bytes)?;
    if args.secrets {
        secrets::collect(session, &settings.hosts, &state)?;
    }

    if stopped.is_empty() {
        return Ok(());
    }
    let effect = format!(
        "this stops each in turn, {STOP_LENGTH}: {}. --live stops nothing, but can copy a database in a damaged state",
        stops.join("; ")
    );
    super::announce(context, context.options.yes, &stopped, &effect).await
}

async fn write(
    context: &mut Context,
    session: &Session,
    settings: Settings,
    (parent, args): (&Path, &Backup),
    not_started: &mut Vec<Failure>,
) -> Result<Done, Failure> {
    let mut draft = Draft::new(parent, context.printer.is_quiet)?;
    let (snapshot, parts) = save_parts(context, &mut draft, args.live, not_started).await?;

    // A colleague may have added a service meanwhile.
    let Settings { mut index, record, hosts } =
        Settings::read(session, settings.index.taken_at).await?;
    let needed_paths = join(backup::needed_paths(&record));
    let mut files = vec![(backup::STATE_FILE, snapshot.file), (backup::RECORD_FILE, record.into())];
    if args.secrets {
        files.push((
            backup::SECRETS_FILE,
            secrets::collect(session, &hosts, &snapshot.state)?.into(),
        ));
    }
    let path = draft.finish(&mut index, &parts, &files).await?;

    let mut done = Done::plain("cluster backup")
        .line(format!(
            "saved fleet {} to {} ({:.1} MB)",
            index.fleet,
            path.display(),
            index.bytes() as f64 / 1e6
        ))
        .line("it holds passwords, so encrypt it, and store it outside the fleet");
    let names = join(secrets::users(&snapshot.state).map(|(name, _)| name));
    if !args.secrets && !names.is_empty() {
        done = done.line(format!(
            "it lacks the secrets of {names}: keep your own copies, or add --secrets"
        ));
    }
    if !needed_paths.is_empty() {
        done = done.line(format!(
            "it lacks these files on the hosts, so keep your own copies: {needed_paths}"
        ));
    }
    for (name, service) in snapshot.state.listed_services() {
        if let Some(release) = service.last_completed().filter(|it| !it.is_uploaded()) {
            warn(&format!(
                "the release of {name} was not uploaded, so also keep {}",
                release.source
            ));
        }
    }
    Ok(done)
}

async fn save_parts(
    context: &mut Context,
    draft: &mut Draft,
    is_live: bool,
    not_started: &mut Vec<Failure>,
) -> Result<(Snapshot, Vec<Part>), Failure> {
    for _ in 0..MAX_ROUNDS {
        let moving = moving_rollouts(&context.client.status(None).await?);
        let subject = format!("the rollout of {}", join(moving.iter().map(|it| &it.service)));
        wait::until(context, &subject, Some(TIMEOUT), |status| Ok(moving_rollouts(status))).await?;
        let snapshot = Snapshot::take(context).await?;
        if !snapshot.is_at_rest() {
            continue;
        }
        let parts = parts::list(context, &snapshot.state, &snapshot.status).await?;
        let due: Vec<&Part> = parts.iter().filter(|part| !draft.has(part)).collect();
        if due.is_empty() {
            return Ok((snapshot, parts));
        }

        for part in due {
            context.printer.progress(&format!("saving {part}"));
            let stops = match draft.save(context, part, is_live).await {
                Ok(stops) => stops,
                Err(failure) => {
                    let now = Snapshot::take(context).await;
                    if now.is_ok_and(|now| now.last_rollouts() != snapshot.last_rollouts()) {
                        break;
                    }
                    return Err(Failure {
                        exit: Exit::Failed,
                        text: format!("{part} is missing: {}", failure.text),
                        ..failure
                    });
                }
            };
            // A service that does not start again must not cost the backup.
            if let Source::Data(location) = &part.source
                && !is_live
            {
                match location.wait_after_save(context, TIMEOUT, &stops).await {
                    Err(failure) if failure.exit == Exit::Interrupted => return Err(failure),
                    result => not_started.extend(result.err()),
                }
            }
        }
    }
    Err(Failure::failed("pushes keep overtaking the backup", "take it at a quieter time"))
}

/// The cluster's state, and a status from just after it.
struct Snapshot {
    file: Vec<u8>,
    state: Fleet,
    status: StatusResponse,
}

impl Snapshot {
    async fn take(context: &Context) -> Result<Self, Failure> {
        let (metadata, file) = context.client.backup().await?;
        let mut status = context.client.status(None).await?;
        status.stale |= metadata.stale;
        check_quorum(&status, "back up the cluster")?;
        Ok(Self { state: backup::state_of(&file)?, file, status })
    }

    fn is_at_rest(&self) -> bool {
        let is_same = self.state.listed_services().all(|(name, service)| {
            let active = self.status.service(name.as_str()).and_then(|it| it.active.as_ref());
            service.migration_lock().is_none()
                && service.active_id().map(|id| id.0) == active.map(|it| it.id)
        });
        is_same && moving_rollouts(&self.status).is_empty()
    }

    fn last_rollouts(&self) -> Vec<model::RolloutId> {
        self.state
            .listed_services()
            .filter_map(|(_, it)| it.rollouts().keys().next_back().copied())
            .collect()
    }
}

/// A rollout that waits for a person, a gate or its next wave may do so for days, and is saved as it is.
fn moving_rollouts(status: &StatusResponse) -> Vec<Pending> {
    let is_moving = |service: &&ServiceStatus| {
        let is_held = service.holds.iter().any(|it| {
            it.needs_person() || it.gate.is_some() || it.behind.is_some() || it.name == "wave_soak"
        });
        service.migration_lock.is_some()
            || service.active.as_ref().is_some_and(|it| it.paused.is_none() && !is_held)
    };
    let pending = |it: &ServiceStatus| Pending {
        host: String::new(),
        service: it.service.clone(),
        why: "waiting for its rollout".into(),
    };
    status.services.iter().filter(is_moving).map(pending).collect()
}
