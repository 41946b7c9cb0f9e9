//! The command line of `deployinatord`: the agent of one host, and the keeper of one service.

use std::{
    io::{self, Write as _},
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use config::{Loaded, Problem, Settings};
use ports::fault::Chain;
use tokio::{
    runtime::Runtime,
    signal::unix::{SignalKind, signal},
    time::timeout,
};

use crate::{
    adapters::{self, SettingsError},
    configuration::Configuration,
    startup::{logging, run::Ended},
};

/// Has a debug build stand in for the next release, which supports one fleet level more: for tests of upgrades. Not in a release build.
const NEXT_LEVEL: &str = "DEPLOYINATOR_NEXT_LEVEL";

/// Exit code of wrong usage and of a configuration that cannot be used.
const EXIT_USAGE: u8 = 64;

/// The agent of Deployinator: one on every host of the fleet.
#[derive(Parser)]
#[command(name = "deployinatord", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run the agent until it is stopped; the services that it started run on.
    Run {
        /// A configuration file, or a directory whose *.toml are merged in the order of their names.
        #[arg(long, default_value = "/etc/deployinator")]
        config: PathBuf,
    },
    /// Read the configuration and report every problem in it, and what this host lacks for it.
    Check {
        /// A configuration file, or a directory whose *.toml are merged in the order of their names.
        #[arg(long, default_value = "/etc/deployinator")]
        config: PathBuf,
    },
    /// Print a script that completes this command line, for a shell to read.
    Completions {
        /// The shell.
        #[arg(value_enum)]
        shell: clap_complete::Shell,
    },
    /// Print this command line's manual page, or write all of its pages to a directory.
    Man {
        /// Write one page for each command into this directory, which is made.
        #[arg(long)]
        dir: Option<PathBuf>,
    },
    /// Keep one service running. Started by the agent, which it outlives.
    #[command(hide = true)]
    Keeper {
        /// The service's directory.
        #[arg(long)]
        dir: PathBuf,
    },
}

/// Does what the command line says.
#[must_use]
pub fn main(version: &'static str) -> ExitCode {
    let matches = Arguments::command().version(version).try_get_matches();
    let arguments = match matches.and_then(|matches| Arguments::from_arg_matches(&matches)) {
        Ok(arguments) => arguments,
        Err(error) => {
            let code = if error.use_stderr() { EXIT_USAGE } else { 0 };
            // Nothing can be done about a terminal that is gone.
            let _ = error.print();
            return ExitCode::from(code);
        }
    };
    match arguments.command {
        Command::Run { config } => with_settings(&config, adapters::AT_START, |settings, asked| {
            drop(asked);
            run(&config, settings)
        }),
        Command::Check { config } => {
            with_settings(&config, adapters::FOR_A_CHECK, |settings, asked| check(&settings, asked))
        }
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Arguments::command(), "deployinatord", &mut script);
            // A pipe whose reader has gone is the reader's own affair.
            let _ = io::stdout().write_all(&script);
            ExitCode::SUCCESS
        }
        Command::Man { dir } => match man(dir.as_deref()) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => fail(&error),
        },
        Command::Keeper { dir } => match supervisor::keeper::run(&dir) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => fail(&error),
        },
    }
}

fn check(settings: &Settings, asked: Option<Runtime>) -> ExitCode {
    if let Err(error) = crate::trust::certificates::from_files(settings) {
        return fail(&error);
    }
    // Only on an instance that has said who it is AWS is known to be there, or where it keeps secrets.
    let has_secrets = settings.services.values().any(|service| !service.secrets.is_empty());
    let asked = asked.or_else(|| has_secrets.then(waiting)?.ok());
    let outside = asked.map(|runtime| runtime.block_on(about_outside(settings))).unwrap_or_default();
    for warning in crate::startup::preflight::warnings(settings).into_iter().chain(outside) {
        eprintln!("warning: {}", model::output::redact(&warning));
    }
    let agent = &settings.agent;
    let zone = agent.zone.as_ref().map(|zone| format!(" in {zone}")).unwrap_or_default();
    println!("ok: host {} of cluster {}, at {}{zone}", agent.host, settings.cluster.name, agent.advertise);
    ExitCode::SUCCESS
}

/// A runtime for whoever has nothing to do but to wait.
fn waiting() -> io::Result<tokio::runtime::Runtime> {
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

async fn about_outside(settings: &Settings) -> Vec<String> {
    let mut found = Vec::new();
    let ask = async {
        // The agent reports adapters that cannot be built when it starts.
        if let Ok(adapters) = adapters::Adapters::open(settings).await {
            adapters.warnings(settings, &mut found).await;
        }
    };
    let looked = timeout(adapters::FOR_A_CHECK, ask).await;
    if looked.is_err() {
        found.push("AWS did not answer everything in time: there may be more to say".to_owned());
    }
    found
}

/// `limit` is how long the instance is asked for what the files leave to it. What comes then gets the runtime that this was done in, if it was.
fn with_settings(
    path: &Path,
    limit: Duration,
    then: impl FnOnce(Settings, Option<Runtime>) -> ExitCode,
) -> ExitCode {
    let mut asked = None;
    let settled = match config::load(path) {
        Ok(Loaded::Whole(settings)) => Ok(*settings),
        Ok(Loaded::Partial(partial)) => {
            let runtime = match waiting() {
                Ok(runtime) => runtime,
                Err(error) => return fail(&error),
            };
            let settled = runtime.block_on(adapters::settled(&partial, limit));
            asked = Some(runtime);
            settled
        }
        Err(problems) => Err(SettingsError::Problems(problems)),
    };
    match settled {
        Ok(settings) => then(settings, asked),
        Err(SettingsError::Problems(problems)) => refuse(&problems),
        Err(SettingsError::Unknown { why, keys }) => {
            eprintln!("deployinatord: {}; or set {keys}", Chain(&why));
            ExitCode::FAILURE
        }
    }
}

fn refuse(problems: &[Problem]) -> ExitCode {
    for problem in problems {
        eprintln!("{problem}");
    }
    let found = problems.len();
    if 1 < found {
        eprintln!("{found} problems; nothing is started before all of them are mended");
    }
    ExitCode::from(EXIT_USAGE)
}

fn run(path: &Path, settings: Settings) -> ExitCode {
    logging::init(&settings);
    if cfg!(debug_assertions) && std::env::var_os(NEXT_LEVEL).is_some() {
        model::fleet::support_next_level();
    }
    let runtime = match tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return fail(&error),
    };
    let state = settings.agent.state_dir.clone();
    let configuration = Configuration::new(path, settings);
    let result = runtime.block_on(async {
        reload_on_hangup(configuration.clone());
        crate::startup::run::run(configuration, asked_to_stop()).await
    });
    // Effects that still wait for the outside are of no use to anybody now.
    runtime.shutdown_background();
    match result {
        Ok(Ended::Asked) => ExitCode::SUCCESS,
        Ok(Ended::BeginAgain { open_files }) => fail(&begin_again(open_files)),
        Err(error) => {
            // What cannot be written fails in many words, and few of them name the cause.
            if let Some(full) = host::checks::full(&state) {
                eprintln!("deployinatord: {full}, and start the agent again");
            }
            fail(&error)
        }
    }
}

/// Why an agent that was to begin again could not.
#[derive(Debug, thiserror::Error)]
#[error("begin again as another run of this process; start the agent, it goes on from what is on its disk")]
struct BeginAgain(#[source] io::Error);

/// Becomes a new run of the same program in the same process: whoever watches the process sees none end. Returns only when that fails.
fn begin_again(open_files: Option<u64>) -> BeginAgain {
    crate::grpc::lower_open_files(open_files);
    let mut words = std::env::args_os();
    let name = words.next().unwrap_or_else(|| "deployinatord".into());
    BeginAgain(std::process::Command::new(host::own_program::this()).arg0(name).args(words).exec())
}

fn reload_on_hangup(configuration: Configuration) {
    match signal(SignalKind::hangup()) {
        Ok(mut hangups) => drop(tokio::spawn(async move {
            while hangups.recv().await.is_some() {
                configuration.reload();
            }
        })),
        Err(error) => tracing::warn!(%error, "SIGHUP cannot reload the configuration"),
    }
}

async fn asked_to_stop() {
    let (terminate, interrupt) = (signal(SignalKind::terminate()), signal(SignalKind::interrupt()));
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
