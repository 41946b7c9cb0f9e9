//! One module per top-level command, named after it. Code that several commands use is in `shared`.

mod abort;
mod approve;
mod ban;
mod ca;
mod cluster;
mod completions;
mod contract;
mod data;
mod events;
mod explain;
mod fleets;
mod freeze;
mod gate;
mod history;
mod hosts;
mod init;
mod locks;
mod logs;
mod man;
mod migration;
mod pack;
mod pause;
mod people;
mod policy;
mod push;
mod quarantine;
mod recover;
mod remove;
mod restart;
mod resume;
mod rollback;
mod run;
mod runs;
mod schema;
mod secrets;
mod setup;
mod shared;
mod sign;
mod start;
mod status;
mod stop;
mod system;
mod thaw;
mod ui;
mod watch;
mod whoami;

use api::{
    Client, ClientError, Exit, Patience,
    v1::{Basis, ServiceStatus, StatusResponse},
};
use model::{
    ServiceName,
    fleet::{Operator, since},
};

use self::shared::{connection, session};
pub(crate) use self::system::pack::Args as SystemPack;
use crate::{
    args::{Arguments, Command, Gate, GlobalOptions, Hosts, OperatorArgs, OverrideArgs, System},
    failure::Failure,
    render::{Done, Printer},
};

/// State shared by all commands.
pub(crate) struct Context {
    pub(crate) client: Client,
    pub(crate) printer: Printer,
    pub(crate) json: bool,
    pub(crate) options: GlobalOptions,
}

/// Runs the command, and returns its exit code.
pub(crate) async fn run(arguments: Arguments, patience: Patience) -> Result<u8, Failure> {
    let json = arguments.is_json();
    let Arguments { common, command } = arguments;
    shared::confirm::set_yes(common.yes);
    crate::render::audience::current().can_recover = session::folder_of(&common).is_some();
    let needs_no_client = matches!(
        command,
        Command::Pack(_)
            | Command::System(System::Pack(_))
            | Command::Setup(_)
            | Command::Recover(_)
            | Command::Init(_)
            | Command::Fleets(_)
            | Command::Ca(_)
            | Command::People(_)
            | Command::Hosts(
                Hosts::Configure(_) | Hosts::Upgrade(_) | Hosts::Uninstall(_) | Hosts::Requests(_)
            )
            | Command::Explain(_)
            | Command::Completions(_)
            | Command::Man(_)
    );
    let client =
        if needs_no_client { Client::new(Vec::new()) } else { connection::client(&common).await? };
    let client = client.with_patience(patience, |reason| {
        crate::render::warn(&format!("retrying: {reason}"));
    });
    // JSON and policies must round-trip, so they escape control characters instead of
    // replacing them.
    let is_exact = json || matches!(command, Command::Policy(_));
    let client = if is_exact { client } else { client.for_printing() };
    let shows_host_details = match &command {
        Command::Status(args) => json || args.all,
        Command::History(_) | Command::Hosts(Hosts::List) | Command::System(_) => json,
        Command::Locks(_) | Command::Ui(_) => true,
        _ => false,
    };
    let client = if shows_host_details { client } else { client.brief() };
    let mut context = Context {
        client,
        printer: Printer::new(common.output, common.color).with_details(common.details),
        json,
        options: common.clone(),
    };
    let shows_expiries = matches!(command, Command::Status(_));
    let mut result = dispatch(&mut context, command, &common).await;
    if !needs_no_client && let Err(failure) = &mut result {
        context.explain_unknown_service(failure).await;
    }
    connection::remember_hosts(&context.client, &common);
    if !shows_expiries {
        connection::warn_of_agent_expiry(&context.client);
    }
    result.map_err(|failure| session::advise_if_unreachable(failure, &common))
}

async fn dispatch(
    context: &mut Context,
    command: Command,
    common: &GlobalOptions,
) -> Result<u8, Failure> {
    match command {
        Command::Setup(args) => setup::run(context, &args).await,
        Command::Recover(args) => recover::run(context, *args).await,
        Command::Init(args) => init::run(context, &args).await,
        Command::Push(args) => push::run(context, *args).await,
        Command::Pack(args) => pack::run(context, &args).await,
        Command::Sign(args) => sign::run(context, args).await,
        Command::Rollback(args) => rollback::run(context, args).await,
        Command::Restart(args) => restart::run(context, args).await,
        Command::Secrets(args) => secrets::run(context, args).await,
        Command::Stop(args) => stop::run(context, args).await,
        Command::Start(args) => start::run(context, args).await,
        Command::Remove(args) => remove::run(context, &args).await,
        Command::Data(args) => Box::pin(data::run(context, args)).await,
        Command::Watch(args) => watch::run(context, args).await,
        Command::Status(args) => status::run(context, args).await,
        Command::Ui(args) => ui::run(context, &args, common).await,
        Command::History(args) => history::run(context, args).await,
        Command::Events(args) => events::run(context, args).await,
        Command::Logs(args) => logs::run(context, args).await,
        Command::Run(args) => run::run(context, args).await,
        Command::Runs(args) => runs::run(context, args).await,
        Command::Pause(args) => pause::run(context, args).await,
        Command::Resume(args) => resume::run(context, args).await,
        Command::Abort(args) => abort::run(context, args).await,
        Command::Approve(args) => approve::run(context, args).await,
        Command::Gate(Gate::Open(args)) => gate::open(context, args).await,
        Command::Freeze(args) => freeze::run(context, args.by).await,
        Command::Thaw(by) => thaw::run(context, by).await,
        Command::System(args) => system::run(context, args).await,
        Command::Locks(args) => locks::run(context, args).await,
        Command::Hosts(args) => hosts::run(context, args).await,
        Command::Migration(args) => migration::run(context, args).await,
        Command::Contract(args) => contract::run(context, args).await,
        Command::Schema(args) => schema::run(context, args).await,
        Command::Quarantine(args) => quarantine::run(context, args).await,
        Command::Policy(args) => policy::run(context, args).await,
        Command::Cluster(args) => cluster::run(context, args).await,
        Command::Fleets(args) => fleets::run(&mut context.printer, args, common),
        Command::People(args) => people::run(context, args).await,
        Command::Ca(args) => ca::run(context, args).await,
        Command::Ban(args) => ban::run(context, args).await,
        Command::Whoami => whoami::run(context).await,
        Command::Explain(args) => explain::run(context, &args),
        Command::Completions(args) => Ok(completions::run(&args)),
        Command::Man(args) => man::run(&args),
    }
}

impl Context {
    /// Prints the result of a command that has succeeded.
    fn finish(&mut self, done: &Done) -> Result<u8, Failure> {
        self.printer.done(done);
        Ok(Exit::Done.code())
    }

    /// Fetches the services' statuses for a guard. Omits unknown services, which the request itself
    /// then refuses.
    async fn service_statuses(&self, names: &[ServiceName]) -> Result<Vec<ServiceStatus>, Failure> {
        let mut services = Vec::new();
        for name in names {
            let status = unless_refused(self.client.status(Some(name)).await)?;
            if status.service(name.as_str()).is_none() {
                // Without a quorum, an agent may know no services at all.
                check_quorum(&status, &format!("status of {name}"))?;
            }
            services.extend(into_service(status, name));
        }
        Ok(services)
    }

    /// Fetches a service's status, ignoring errors. Use it only for supplementary output.
    async fn try_status(&self, service: &ServiceName) -> Option<ServiceStatus> {
        let status = self.client.status(Some(service)).await.ok()?;
        into_service(status, service)
    }
}

/// Takes a refusal, as by an older agent, for an empty answer. Any other error is no answer.
fn unless_refused<T: Default>(response: Result<T, ClientError>) -> Result<T, Failure> {
    match response {
        Err(ClientError::Refused { exit: Exit::Rejected, .. }) => Ok(T::default()),
        response => Ok(response?),
    }
}

/// A stale status is printed, but the exit code is non-zero so that scripts do not rely on it.
fn status_exit_code(status: &StatusResponse) -> u8 {
    stale_exit_code(status.stale)
}

fn stale_exit_code(stale: bool) -> u8 {
    if stale { Exit::Unavailable.code() } else { Exit::Done.code() }
}

/// Fails if the status is stale.
fn check_quorum(status: &StatusResponse, action: &str) -> Result<(), Failure> {
    let Some(stale) = api::MaybeStale::why_stale(status) else { return Ok(()) };
    let text = format!("{action}: no quorum: {}", stale.reason);
    Err(Failure::unavailable(text, &stale.hint()))
}

fn into_service(status: StatusResponse, service: &ServiceName) -> Option<ServiceStatus> {
    status.services.into_iter().chain(status.system).find(|found| found.service == service.as_str())
}

/// Returns the precondition that ties a request to this status, or `None` below fleet level 3.
fn precondition(status: &StatusResponse, service: &ServiceName) -> Option<Basis> {
    let active = status.service(service.as_str())?.active.as_ref().map(|active| active.id);
    (status.fleet_level >= since::PRECONDITIONS)
        .then_some(Basis { revision: status.revision, active })
}

fn operator(by: OperatorArgs) -> Operator {
    Operator::new(operator_name(by.by), by.reason)
}

impl OverrideArgs {
    fn operator(&self) -> Operator {
        Operator::new(operator_name(self.by.clone()), self.reason.clone())
    }
}

/// Returns `--by`, or else `$USER`, or else the numeric user id.
fn operator_name(by: Option<String>) -> String {
    let by = by.or_else(|| std::env::var("USER").ok()).unwrap_or_default();
    if by.is_empty() { format!("uid {}", rustix::process::getuid().as_raw()) } else { by }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, fs};

    use clap::CommandFactory as _;

    use super::Arguments;

    #[test]
    fn command_modules_match_commands() {
        let modules: BTreeSet<String> =
            fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src/commands"))
                .unwrap()
                .map(|entry| {
                    entry.unwrap().path().file_stem().unwrap().to_string_lossy().into_owned()
                })
                .filter(|name| name != "mod" && name != "shared" && !name.starts_with('.'))
                .collect();
        let commands: BTreeSet<String> = Arguments::command()
            .get_subcommands()
            .map(|command| command.get_name().replace('-', "_"))
            .collect();
        assert_eq!(modules, commands);
    }
}
