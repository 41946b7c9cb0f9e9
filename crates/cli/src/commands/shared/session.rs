//! Opens a session of the `provision` crate, and connects it to the terminal.

use std::{cell::RefCell, path::PathBuf};

use api::{Client, Exit};
use model::StageProgress;
use provision::{
    Frontend, Meter, Session,
    local::{self, LocalState},
    saved_fleets::Fleets,
};

use super::{
    confirm,
    connection::{invalid_agents, saved_fleets},
};
use crate::{
    args::{self, GlobalOptions, SshArgs},
    commands::{Context, operator_name},
    credentials::{TlsSource, login},
    failure::Failure,
    render::{self, Done, Printer, ProgressMeter, set_fleet_options, warn},
};

/// Opens a fleet, which may be new.
pub(crate) async fn open(context: &Context, args: &SshArgs) -> Result<Session, Failure> {
    let options = &context.options;
    check_options(options)?;
    let local = LocalState::open(saved_fleets()?, options.fleet.as_deref(), args.dry_run)?;
    start(Terminal::new(options), options, args, local)?.with_cluster().await
}

/// Opens a fleet whose folder may be lost, or whose certificates may no longer work.
pub(crate) fn without_credentials(context: &Context, args: &SshArgs) -> Result<Session, Failure> {
    let options = &context.options;
    check_options(options)?;
    let local = LocalState::open_any(saved_fleets()?, options.fleet.as_deref(), args.dry_run)?;
    start(Terminal::new(options), options, args, local)
}

/// Opens a fleet that `setup` has created. `fallback_hint` is the advice for any other fleet.
pub(crate) async fn existing(
    context: &Context,
    args: &SshArgs,
    fallback_hint: &str,
) -> Result<Session, Failure> {
    let options = &context.options;
    let fleet = options.fleet.as_deref();
    let local = LocalState::open_existing(saved_fleets()?, fleet, args.dry_run, fallback_hint)?;
    check_options(options)?;
    let session = start(Terminal::new(options), options, args, local)?.with_cluster().await?;
    session.progress(&format!("checking the hosts of fleet {}", session.local.fleet));
    Ok(session)
}

/// Opens a fleet with its progress on standard error, because standard output gets a file.
pub(crate) async fn for_export(context: &Context, args: &SshArgs) -> Result<Session, Failure> {
    let options = &context.options;
    check_options(options)?;
    let hint = "otherwise the tool that installed the hosts describes them";
    let local = LocalState::open_existing(saved_fleets()?, options.fleet.as_deref(), false, hint)?;
    start(Terminal(None), options, args, local)?.with_cluster().await
}

/// Opens a fleet without its lock, because a backup must not block a colleague's command.
pub(crate) async fn for_backup(context: &Context) -> Result<Session, Failure> {
    let options = &context.options;
    check_options(options)?;
    let hint = "otherwise use --to, and `deployinator data save SERVICE --to FILE`";
    let local = LocalState::open_existing(saved_fleets()?, options.fleet.as_deref(), true, hint)?;
    let terminal = Terminal(Some(context.printer.another().into()));
    start(terminal, options, &SshArgs::default(), local)?.with_cluster().await
}

fn start(
    terminal: Terminal,
    options: &GlobalOptions,
    args: &SshArgs,
    local: LocalState,
) -> Result<Session, Failure> {
    let agents =
        args::agents_from_option::<api::Address>(&options.agents).map_err(invalid_agents)?;
    if !local.is_default()? {
        set_fleet_options(format!("--fleet {}", local.fleet));
    }
    let agents = agents.iter().map(ToString::to_string).collect();
    Session::new(Box::new(terminal), local, args, agents, operator_name(None))
}

fn check_options(options: &GlobalOptions) -> Result<(), Failure> {
    if options.tls.is_none() && options.oidc.is_none() {
        return Ok(());
    }
    let text = "this command uses the certificates of the saved fleet";
    Err(Failure::usage(text, "omit --tls and --oidc"))
}

/// The folder of the selected fleet, if `setup` has created that fleet.
pub(crate) fn folder_of(options: &GlobalOptions) -> Option<PathBuf> {
    // Without `--fleet`, agents from `--agent` or the environment may belong to any fleet.
    let is_other = options.fleet.is_none()
        && (!options.agents.is_empty() || args::agents_env_var().is_some_and(|it| !it.is_empty()));
    local::folder_of(&Fleets::for_current_user()?, options.fleet.as_deref()).filter(|_| !is_other)
}

/// Saves the bans and policies for `recover`, if `setup` created the fleet. A query also works
/// with a read-only home, so only a change warns of a failure.
pub(crate) async fn remember_limits(context: &Context, is_change: bool) {
    let Some(folder) = folder_of(&context.options) else { return };
    let client = if is_change { context.client.clone() } else { context.client.without_retries() };
    if let Err(failure) =
        provision::limits::remember(&folder, &client, is_change, render::policy_file).await
        && is_change
    {
        warn(&provision::limits::warning(&failure));
    }
}

/// Adds recovery advice if no agent is reachable, and `setup` created the fleet.
pub(crate) fn advise_if_unreachable(mut failure: Failure, options: &GlobalOptions) -> Failure {
    let is_from_setup = match &failure.fleet {
        Some(name) => render::audience::is_from_setup(name),
        None => folder_of(options).is_some(),
    };
    if failure.kind == api::FailureKind::Unreachable && is_from_setup {
        failure.next = Some(format!(
            "{}. To start the agents, or {}",
            failure.next.unwrap_or_default(),
            provision::RECOVER_HINT
        ));
    }
    failure
}

/// Ends the output of a dry run.
pub(crate) fn dry_run(done: Done) -> Done {
    done.line("nothing was changed (dry run)").next("run the same command without --dry-run")
}

struct Terminal(Option<RefCell<Printer>>);

impl Terminal {
    fn new(options: &GlobalOptions) -> Self {
        Self(Some(Printer::new(options.output, options.color).into()))
    }
}

#[ports::async_trait(?Send)]
impl Frontend for Terminal {
    fn progress(&self, text: &str) {
        match &self.0 {
            Some(printer) => printer.borrow_mut().progress(text),
            None => render::to_stderr(text),
        }
    }

    fn warn(&self, text: &str) {
        warn(text);
    }

    fn meter(&self, verb: &'static str) -> Meter {
        let mut meter = ProgressMeter::begin();
        Box::new(move |bytes_done, bytes| {
            meter.show(verb, StageProgress { bytes_done, bytes, ..StageProgress::default() });
        })
    }

    fn confirm(&self, action: &str) -> Result<(), Failure> {
        if confirm::must_confirm() { confirm::prompt(action) } else { Ok(()) }
    }

    fn is_interactive(&self) -> bool {
        confirm::may_ask()
    }

    fn policy_text(&self, policy: &api::v1::Policy) -> String {
        render::policy_file(policy)
    }

    fn other_owner(
        &self,
        status: &api::v1::StatusResponse,
        service: &model::ServiceName,
    ) -> Option<(String, String)> {
        super::application::other_owner(status, service)
    }

    async fn client(&self, agents: &[String], tls: &str) -> Result<Client, Failure> {
        let agents = args::parse_agents("the saved fleet", agents.iter().map(String::as_str));
        let agents = agents.map_err(|error| Failure::new(Exit::Usage, error, None))?;
        let credentials = login(&TlsSource::read(tls), None, &[])?.prepare().await?;
        Ok(Client::over_tls(agents, credentials).for_printing())
    }
}
