//! The command line of `deployinatord`, which runs a host's agent or a service's keeper.

use std::{
    io::{self, Write as _},
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use config::{Loaded, Problem, Settings};
use futures_util::future::BoxFuture;
use ports::fault::Chain;
use supervisor::cgroup::Delegation;
use tokio::{
    runtime::Runtime,
    signal::unix::{SignalKind, signal},
    time::timeout,
};

use crate::{
    adapters::{self, SettingsError},
    configuration::{Configuration, features},
    startup::{
        logging, preflight,
        run::{Outcome, RunError},
    },
};

/// The port that `deployinator init` suggests.
const EXAMPLE_PORT: u16 = 8080;
/// For upgrade tests: makes a debug build support one more fleet level, like the next release.
/// Release builds ignore it.
const NEXT_LEVEL_VARIABLE: &str = "DEPLOYINATOR_NEXT_LEVEL";

/// Exit code for a usage error or an invalid configuration.
const EXIT_USAGE: u8 = 64;

/// The Deployinator agent. It runs on every host of the fleet.
#[derive(Parser)]
#[command(name = "deployinatord", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run the agent. Services keep running when it stops.
    Run {
        /// Configuration file, or a directory whose *.toml files are merged in name order.
        #[arg(long, default_value = "/etc/deployinator")]
        config: PathBuf,
    },
    /// Validate the configuration, and check that this host meets its requirements.
    Check {
        /// Configuration file, or a directory whose *.toml files are merged in name order.
        #[arg(long, default_value = "/etc/deployinator")]
        config: PathBuf,
        /// Print the agent's identity as JSON. A host asks a new system's agent for it.
        #[arg(long, hide = true)]
        describe: bool,
        /// Test this host's identity, inventory, peers, cluster, channels and target groups
        /// instead. Exits with 69 if one fails.
        #[arg(long, conflicts_with = "describe")]
        connect: bool,
    },
    /// Send a test notification from this host. The agent need not be running.
    NotifyTest {
        /// Configuration file, or a directory whose *.toml files are merged in name order.
        #[arg(long, default_value = "/etc/deployinator")]
        config: PathBuf,
        /// The receiver. The default is all of them.
        name: Option<String>,
    },
    /// Set this host's damaged Raft log aside, so that its agent starts again. Services, secrets
    /// and data stay.
    ResetCluster {
        /// The agent's state directory.
        #[arg(long, default_value = "/var/lib/deployinator")]
        state_dir: PathBuf,
    },
    /// Run as PID 1 of a container: reap orphans, pass on signals, and restart the agent while
    /// services keep running.
    Init {
        /// Configuration file, or a directory whose *.toml files are merged in name order.
        #[arg(long, default_value = "/etc/deployinator")]
        config: PathBuf,
    },
    /// Drain and stop this host's services until the agent starts again. Its unit runs this when
    /// the host shuts down.
    #[command(hide = true)]
    Shutdown {
        /// Configuration file, or a directory whose *.toml files are merged in name order.
        #[arg(long, default_value = "/etc/deployinator")]
        config: PathBuf,
    },
    /// Switch the host's system, and go back unless it is confirmed. The agent starts this process,
    /// which outlives it.
    #[command(hide = true)]
    Guard {
        /// The system's directory.
        #[arg(long)]
        dir: PathBuf,
    },
    /// Print a shell completion script.
    Completions {
        /// The shell to generate the script for.
        #[arg(value_enum)]
        shell: clap_complete::Shell,
    },
    /// Print the man page, or write all man pages to a directory.
    Man {
        /// Write one page per command to this directory, creating it if needed.
        #[arg(long)]
        dir: Option<PathBuf>,
    },
    /// Keep one service running. The agent starts this process, which outlives it.
    #[command(hide = true)]
    Keeper {
        /// The service's directory.
        #[arg(long)]
        dir: PathBuf,
    },
    /// Run one command for an operator. The agent starts this process, which outlives it.
    #[command(hide = true, name = "command")]
    RunKeeper {
        /// The run's directory.
        #[arg(long)]
        dir: PathBuf,
    },
    /// Be the init process of a container. A keeper or a probe starts this process.
    #[command(hide = true, disable_help_flag = true)]
    Container {
        /// The program and its arguments.
        #[arg(allow_hyphen_values = true, trailing_var_arg = true)]
        argv: Vec<std::ffi::OsString>,
    },
    /// Answer a load balancer's health checks for one service. The agent starts this process, which
    /// outlives it.
    #[command(hide = true)]
    Responder {
        /// The responder's directory.
        #[arg(long)]
        dir: PathBuf,
    },
}

/// Parses the command line and runs the command.
#[must_use]
pub fn main(version: &'static str) -> ExitCode {
    let matches = Arguments::command().version(version).try_get_matches();
    let arguments = match matches.and_then(|matches| Arguments::from_arg_matches(&matches)) {
        Ok(arguments) => arguments,
        Err(error) => {
            let code = if error.use_stderr() { EXIT_USAGE } else { 0 };
            // If the terminal is closed, there is nowhere to report the error.
            let _ = error.print();
            return ExitCode::from(code);
        }
    };
    if cfg!(debug_assertions) && std::env::var_os(NEXT_LEVEL_VARIABLE).is_some() {
        model::fleet::support_next_level();
    }
    match arguments.command {
        Command::Run { config } => {
            with_settings(&config, adapters::STARTUP_TIMEOUT, |settings, metadata_runtime| {
                drop(metadata_runtime);
                run(&config, settings)
            })
        }
        Command::Shutdown { config } => {
            with_settings(&config, adapters::CHECK_TIMEOUT, |settings, _| {
                shut_down(&config, settings)
            })
        }
        Command::Init { config } => {
            let arguments = ["run".into(), "--config".into(), config.into()];
            supervisor::init::run(&host::own_program::current_exe(), &arguments)
                .map_or_else(|error| fail(&error), ExitCode::from)
        }
        Command::Check { config, connect: true, .. } => {
            with_settings(&config, adapters::CHECK_TIMEOUT, |settings, _| {
                check_connectivity(&config, settings)
            })
        }
        Command::Check { config, describe, connect: false } => {
            with_settings(&config, adapters::CHECK_TIMEOUT, |settings, metadata_runtime| {
                check(&settings, describe, metadata_runtime)
            })
        }
        Command::NotifyTest { config, name } => {
            with_settings(&config, adapters::CHECK_TIMEOUT, |it, _| {
                notify_test(&it, name.as_deref())
            })
        }
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Arguments::command(), "deployinatord", &mut script);
            // A closed pipe is not an error: the reader has all it wants.
            let _ = io::stdout().write_all(&script);
            ExitCode::SUCCESS
        }
        Command::ResetCluster { state_dir } => exit_code(super::reset_cluster::run(&state_dir)),
        Command::Man { dir } => exit_code(man(dir.as_deref())),
        Command::Container { argv } => supervisor::container::init::run(&argv),
        Command::Responder { dir } => exit_code(supervisor::responder::run(&dir)),
        Command::RunKeeper { dir } => exit_code(supervisor::keeper::command::run(&dir)),
        Command::Guard { dir } => exit_code(supervisor::guard::run(&dir)),
        Command::Keeper { dir } => exit_code(supervisor::keeper::run(&dir)),
    }
}

fn exit_code(result: Result<(), impl std::error::Error>) -> ExitCode {
    result.map_or_else(|error| fail(&error), |()| ExitCode::SUCCESS)
}

fn check(settings: &Settings, describe: bool, metadata_runtime: Option<Runtime>) -> ExitCode {
    if let Err(refusal) = features::check_settings(settings) {
        return refuse(&refusal.0);
    }
    if let Err(error) = crate::trust::certificates::from_files(settings) {
        return fail(&error);
    }
    if describe {
        return exit_code(serde_json::to_writer(
            io::stdout(),
            &host::system::Description::of(settings),
        ));
    }
    // AWS is known to be available only if the metadata service has answered, or if a service has
    // secrets there.
    let has_secrets = settings.services.values().any(|service| !service.secrets.is_empty());
    let metadata_runtime =
        metadata_runtime.or_else(|| has_secrets.then(single_threaded_runtime)?.ok());
    let cloud = metadata_runtime
        .map(|runtime| runtime.block_on(cloud_warnings(settings)))
        .unwrap_or_default();
    let listed = single_threaded_runtime()
        .map(|it| it.block_on(preflight::inventory::program_warnings(settings)));
    let local = preflight::warnings(settings, &Delegation::find_for_agent());
    for warning in local.into_iter().chain(listed.unwrap_or_default()).chain(cloud) {
        eprintln!("warning: {}", model::output::redact(&warning));
    }
    let agent = &settings.agent;
    let zone = agent.zone.as_ref().map(|zone| format!(" in {zone}")).unwrap_or_default();
    println!(
        "ok: host {} of cluster {}, at {}{zone}",
        agent.host, settings.cluster.name, agent.advertise
    );
    if matches!(settings.store, config::Store::Directory { .. }) {
        match host::images::runtime() {
            Ok(runtime) => println!("# Container images run with {}", runtime.display()),
            Err(why) => println!("# Container images cannot run here: {why}"),
        }
    }
    for (name, service) in &settings.services {
        if let Some(config::Balancer::Check(check)) = &service.balancer {
            let mut service = host::checks::definition::serving_settings(settings, name, service);
            if service.port().is_none() {
                println!(
                    "\n# No release of {name} has set its port yet. Replace {EXAMPLE_PORT} below with the port in your deployinator.toml"
                );
                service.address.set_port(EXAMPLE_PORT);
            }
            print!("{}", super::balancer_snippets::snippets(&agent.host, name, &service, check));
        }
    }
    ExitCode::SUCCESS
}

fn check_connectivity(path: &Path, settings: Settings) -> ExitCode {
    if let Err(refusal) = features::check_settings(&settings) {
        return refuse(&refusal.0);
    }
    match single_threaded_runtime()
        .map(|it| it.block_on(preflight::connectivity::check(path, settings)))
    {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(api::Exit::Unavailable.code()),
        Err(error) => fail(&error),
    }
}

fn shut_down(path: &Path, settings: Settings) -> ExitCode {
    logging::init(&settings);
    let configuration = Configuration::new(path, settings);
    match single_threaded_runtime() {
        Ok(runtime) => exit_code(runtime.block_on(super::standalone::shut_down(&configuration))),
        Err(error) => fail(&error),
    }
}

fn notify_test(settings: &Settings, name: Option<&str>) -> ExitCode {
    let tests = crate::notifications::send_tests(settings, name);
    match single_threaded_runtime().map(|runtime| runtime.block_on(tests)) {
        Ok(Ok(true)) => ExitCode::SUCCESS,
        Ok(Ok(false)) => ExitCode::FAILURE,
        Ok(Err(usage)) => {
            eprintln!("deployinatord: {usage}");
            ExitCode::from(EXIT_USAGE)
        }
        Err(error) => fail(&error),
    }
}

/// A runtime for commands that only wait for I/O.
fn single_threaded_runtime() -> io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

fn man(dir: Option<&Path>) -> io::Result<()> {
    match dir {
        Some(dir) => {
            std::fs::create_dir_all(dir)?;
            clap_mangen::generate_to(Arguments::command(), dir)
        }
        None => clap_mangen::Man::new(Arguments::command()).render(&mut io::stdout()),
    }
}

async fn cloud_warnings(settings: &Settings) -> Vec<String> {
    let mut warnings = Vec::new();
    let collect = async {
        match adapters::Adapters::open(settings).await {
            Ok(adapters) => adapters.warnings(settings, &mut warnings).await,
            // Only a warning: the agent's environment may differ from this one.
            Err(error) => warnings.push(format!("the agent may not start: {}", Chain(&error))),
        }
    };
    let finished = timeout(adapters::CHECK_TIMEOUT, collect).await;
    if finished.is_err() {
        warnings.push("some AWS checks timed out, so this list may be incomplete".to_owned());
    }
    warnings
}

/// Loads the settings and calls `then`. Settings that default to properties of the cloud instance
/// are read from its metadata service, with the timeout `limit`. `then` receives the Tokio runtime
/// of that lookup, if there was one.
fn with_settings(
    path: &Path,
    limit: Duration,
    then: impl FnOnce(Settings, Option<Runtime>) -> ExitCode,
) -> ExitCode {
    let mut metadata_runtime = None;
    let resolved = match config::load(path) {
        Ok(Loaded::Complete(settings)) => Ok(*settings),
        Ok(Loaded::Partial(partial)) => {
            let runtime = match single_threaded_runtime() {
                Ok(runtime) => runtime,
                Err(error) => return fail(&error),
            };
            let resolved = runtime.block_on(adapters::resolve_settings(&partial, limit));
            metadata_runtime = Some(runtime);
            resolved
        }
        Err(problems) => Err(SettingsError::Problems(problems)),
    };
    match resolved {
        Ok(settings) => then(settings, metadata_runtime),
        Err(SettingsError::Problems(problems)) => report_problems(&problems),
        Err(SettingsError::Unsupported(error)) => refuse(&[error]),
        Err(SettingsError::Metadata { why, keys }) => {
            eprintln!("deployinatord: {}; or set {keys}", Chain(&why));
            ExitCode::FAILURE
        }
    }
}

fn refuse(errors: &[impl std::error::Error]) -> ExitCode {
    for error in errors {
        eprintln!("deployinatord: {error}");
    }
    ExitCode::from(EXIT_USAGE)
}

fn report_problems(problems: &[Problem]) -> ExitCode {
    for problem in problems {
        eprintln!("{problem}");
    }
    let count = problems.len();
    if count > 1 {
        eprintln!("{count} problems; fix them before you start the agent");
    }
    ExitCode::from(EXIT_USAGE)
}

fn run(path: &Path, settings: Settings) -> ExitCode {
    logging::init(&settings);
    if std::process::id() == 1 {
        tracing::warn!(
            "the agent is PID 1, so its exit kills all services; use `deployinatord init`"
        );
    }
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    // Unoptimised code can need more than the default of 2 MiB.
    if cfg!(debug_assertions) {
        builder.thread_stack_size(8 << 20);
    }
    let runtime = match builder.worker_threads(2).enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return fail(&error),
    };
    let state = settings.agent.state_dir.clone();
    let configuration = Configuration::new(path, settings);
    let result = runtime.block_on(async {
        let reloads = reload_on_hangup(configuration.clone());
        crate::startup::run::run(configuration, reloads, shutdown_signal()).await
    });
    // A task that returns from `block_in_place` after the shutdown panics at its next timer. That
    // only ends the task, as intended, and must not look like a crash in the log.
    std::panic::set_hook(Box::new(|_| {}));
    // Do not wait for effects that are still blocked on I/O: their results are not needed.
    runtime.shutdown_background();
    match result {
        Ok(Outcome::Stopped) => ExitCode::SUCCESS,
        Ok(Outcome::Restart { open_files }) => fail(&restart_in_place(open_files)),
        Err(RunError::Refused(refusal)) => refuse(&refusal.0),
        Err(error) => {
            // A full disk causes many different errors, and few of them name the cause.
            if let Some(full) = host::checks::disk_full_message(&state) {
                eprintln!("deployinatord: {full}, and start the agent again");
            }
            fail(&error)
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("restart the agent in place (start it manually; it resumes from its state directory)")]
struct RestartError(#[source] io::Error);

/// Restarts the agent with `exec`, so that a service manager sees no exit. Returns only on failure.
fn restart_in_place(open_files: Option<u64>) -> RestartError {
    crate::grpc::lower_open_files(open_files);
    let mut args = std::env::args_os();
    let name = args.next().unwrap_or_else(|| "deployinatord".into());
    RestartError(
        std::process::Command::new(host::own_program::current_exe()).arg0(name).args(args).exec(),
    )
}

/// The handler is installed at once, because an unhandled SIGHUP would kill the agent while it
/// starts.
fn reload_on_hangup(configuration: Configuration) -> BoxFuture<'static, ()> {
    let hangups = signal(SignalKind::hangup());
    Box::pin(async move {
        match hangups {
            Ok(mut hangups) => {
                while hangups.recv().await.is_some() {
                    configuration.reload();
                }
            }
            Err(error) => {
                tracing::warn!(%error, "cannot handle SIGHUP, so the configuration cannot be reloaded");
            }
        }
    })
}

async fn shutdown_signal() {
    let terminate = signal(SignalKind::terminate());
    let interrupt = signal(SignalKind::interrupt());
    match (terminate, interrupt) {
        (Ok(mut terminate), Ok(mut interrupt)) => {
            tokio::select! { _ = terminate.recv() => (), _ = interrupt.recv() => () }
        }
        _ => std::future::pending().await,
    }
}

fn fail(error: &dyn std::error::Error) -> ExitCode {
    eprintln!("deployinatord: {}", Chain(error));
    ExitCode::FAILURE
}
