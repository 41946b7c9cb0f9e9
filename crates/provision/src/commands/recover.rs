//! `recover`: inspects all hosts after a loss, makes one plan, and runs the steps of the other
//! commands. The plan follows from the hosts' state, so a repeated run resumes.

mod from_folder;
mod majority;
mod plan;
mod planner;
mod rebuild;
mod steps;
mod survey;
#[cfg(test)]
mod tests;

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use api::Failure;
use clap::Args;
use model::{HostId, ServiceName};

pub use self::{
    plan::{Plan, Step},
    steps::apply,
};
use super::replace_ca;
use crate::{
    Outages, Session,
    backup::{Folder, INDEX_FILE, RECORD_FILE, STATE_FILE},
    check::serving,
    import::store::spare,
    inspect::stored_address,
    options::{Destination, ReplaceCa, Setup, SshArgs},
};

#[derive(Debug, Clone, Default, Args)]
pub struct Options {
    /// A host that returns, the new host if all are lost, or a login that this machine lacks; as
    /// you pass it to ssh.
    #[arg(value_name = "HOST")]
    pub hosts: Vec<Destination>,
    /// Confirm that these hosts are powered off, and stay off during the recovery.
    #[arg(long, value_name = "NAME", num_args = 1..)]
    pub lost: Vec<HostId>,
    /// If two histories differ, keep that of this host.
    #[arg(long, value_name = "NAME")]
    pub keep: Option<HostId>,
    /// If a host has changes that the cluster's log lacks, discard them.
    #[arg(long)]
    pub keep_log: bool,
    /// Replace the CA if this machine has no working one. Everyone else then needs a new
    /// certificate.
    #[arg(long)]
    pub replace_ca: bool,
    /// Host for the sites that have lost all their front hosts. Default: the only remaining host.
    #[arg(long, value_name = "NAME")]
    pub front: Option<HostId>,
    /// If all hosts are lost, restore this folder or file from `cluster backup`. With --dry-run,
    /// it checks the backup at any time.
    #[arg(long, value_name = "BACKUP")]
    pub from: Option<PathBuf>,
    /// Set if the backup is a folder. `from` is then its file with the cluster's state.
    #[arg(skip)]
    pub folder: Option<Arc<Folder>>,
    /// The programs for a new host, as for `setup`.
    #[arg(long, value_name = "FOLDER")]
    pub programs: Option<PathBuf>,
    /// Add the rules that the fleet needs to ufw, on hosts where it is active.
    #[arg(long)]
    pub open_ports: bool,
    /// How long each step waits for the cluster, or for a certificate.
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = humantime::parse_duration)]
    pub timeout: Duration,
    /// Do not ask for confirmation. It never implies --lost, --keep or --replace-ca.
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub ssh: SshArgs,
}

impl Options {
    fn for_setup(&self) -> Setup {
        Setup {
            agent_port: api::DEFAULT_PORT,
            open_ports: self.open_ports,
            programs: self.programs.clone(),
            timeout: self.timeout,
            ..Setup::default()
        }
    }

    /// Checks the backup if it is a folder, or a file in one. Calls `count` with each chunk.
    pub fn open_folder(&mut self, count: impl FnMut(&[u8])) -> Result<(), Failure> {
        let Some(path) = &mut self.from else { return Ok(()) };
        let file = fs::canonicalize(&path).ok().filter(|file| file.is_file());
        // One of these names alone may be the user's own choice for another file.
        let is_backup = |folder: &&Path| {
            [INDEX_FILE, RECORD_FILE].iter().all(|name| folder.join(name).exists())
        };
        if let Some(folder) = file.as_deref().and_then(Path::parent).filter(is_backup) {
            *path = folder.to_owned();
        }
        if path.is_dir() {
            self.folder = Some(Folder::open(path, count)?.into());
            path.push(STATE_FILE);
        }
        Ok(())
    }
}

/// Inspects the hosts, and changes nothing. `is_named` means that the user has chosen the fleet's
/// name on this machine.
pub async fn prepare(
    session: &mut Session,
    args: &Options,
    is_named: bool,
) -> Result<Plan, Failure> {
    let backup = rebuild::read_backup(session, args)?;
    session.progress(&format!("checking the hosts of fleet {}", session.local.fleet));
    let mut survey = survey::run(session, args).await?;

    // The leader takes a while to miss a host that was just powered off.
    let started = Instant::now();
    while let Some(name) = survey.still_heard(&args.lost)
        && backup.is_none()
        && started.elapsed() < args.timeout
    {
        session.progress(&format!("waiting until the leader no longer hears {name}"));
        tokio::time::sleep(Duration::from_secs(5)).await;
        survey = survey::run(session, args).await?;
    }

    if let Some(backup) = &args.folder
        && from_folder::rebuilt_host(&survey, args, backup)?.is_some()
    {
        let steps = [from_folder::step(backup)].into();
        return Ok(Plan { steps, notes: backup.skipped_archives(), ..Plan::default() });
    }

    let mut plan = if backup.is_some() || rebuild::is_needed(&survey, args) {
        Box::pin(rebuild::prepare(session, &survey, args, backup)).await?
    } else {
        Plan::new(&survey, args)?
    };
    plan.record = survey.record.clone();
    // `setup` moves only hosts with this machine's CA, so the others get that first.
    let hosts = plan.hosts().map(|surveyed| &surveyed.host);
    let own: Vec<_> = hosts.filter(|host| host.is_set_up(survey.ca.as_deref())).collect();
    stored_address::check(session, &own).await?;
    if plan.has_survivors() && plan.steps.contains(&Step::ReplaceCa) {
        let hosts = plan.survivors.iter().map(|it| it.host.ssh.clone()).collect();
        let options = ReplaceCa { hosts, without: args.lost.clone(), ..ReplaceCa::default() };
        plan.new_ca = Some(replace_ca::prepare(session, &options, is_named)?);
    }
    if args.replace_ca && !plan.steps.contains(&Step::ReplaceCa) && survey.local.restore.is_none() {
        session.warn("this machine's CA works, so it is kept. If its key may have leaked: `deployinator ca replace`");
    }
    Ok(plan)
}

/// The services of the backup that the fleet's settings no longer have.
pub fn removed_services(session: &Session, backup: &Folder) -> Result<Vec<ServiceName>, Failure> {
    let Some(record) = spare(session)? else { return Ok(Vec::new()) };
    let is_removed = |name: &&ServiceName| record.current_services().all(|it| it != *name);
    Ok(backup.record.current_services().filter(is_removed).cloned().collect())
}

/// Waits until the deployed sites serve. Call it last, also if the plan has no steps.
pub async fn await_sites(
    session: &mut Session,
    plan: &Plan,
    args: &Options,
) -> Result<Outages, Failure> {
    session.timeout = args.timeout;
    let saved = if plan.steps.is_empty() { None } else { spare(session)? };
    let record = saved.as_ref().filter(|saved| saved.serial >= plan.record.serial);
    let mut logins = session.local.record.logins();
    logins.extend(plan.hosts().map(|surveyed| (surveyed.name.clone(), surveyed.host.ssh.clone())));
    let is_restore = args.folder.is_some();
    let mut outages =
        serving::wait(session, record.unwrap_or(&plan.record), &logins, is_restore).await?;
    // A rebuild without a folder is expected to end without data, and prints the next steps.
    if !args.lost.is_empty() && plan.rebuild.is_none() {
        outages.add_lost_data(&session.client.status(None).await?.services);
    }
    // Until the sites serve, the user must be able to repeat the command.
    if is_restore && outages.is_empty() {
        session.local.record.restore = None;
        session.local.save()?;
    }
    Ok(outages)
}

/// Lists what only a person can decide.
pub async fn open_decisions(session: &Session) -> Result<Vec<String>, Failure> {
    let mut lines = session.missing_bans().await?;
    if let Some(restore) = session.local.record.unfinished_restore() {
        lines.push(format!(
            "the recovery from the backup of {} is unfinished: repeat its command",
            restore.taken_at
        ));
    }
    for service in session.client.status(None).await?.services {
        let name = &service.service;
        if service.hosts.is_empty() {
            lines.push(format!("no host runs {name}: `deployinator setup HOST --service {name}`"));
        } else if is_down(&service) {
            lines.push(format!("{name} does not serve yet; see why: `deployinator status {name}`"));
        }
        for hold in service.holds.iter().filter(|it| it.needs_person()) {
            lines.push(format!("{name}: {}, until {}", hold.text, hold.ends_when));
        }
    }
    Ok(lines)
}

fn is_down(service: &api::v1::ServiceStatus) -> bool {
    service.completed.is_some() && service.stopped.is_none() && !service.capacity().serves()
}

fn refuse<T>(text: impl Into<String>, next: &str) -> Result<T, Failure> {
    Err(Failure::rejected(text, next))
}
