//! The `demo-service` executable, which `bin/serve` and `bin/migrate` of the demo's releases
//! invoke.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
    pin::pin,
    process::ExitCode,
    time::Duration,
};

use anyhow::Context as _;
use clap::{Parser, Subcommand, ValueEnum, builder::FalseyValueParser};
use tokio::signal::unix::{SignalKind, signal};

use super::{
    Options, STOP_GRACE, Service, migrate,
    quirks::{self, Quirks},
};
use crate::timeline::{Mark, Moment};

/// The executable's file name.
pub const NAME: &str = "demo-service";

/// Run the demo's HTTP service or its migration.
#[derive(Debug, Parser)]
#[command(name = NAME)]
struct Arguments {
    /// Port to listen on.
    #[arg(long, env = "PORT", default_value_t = 8080)]
    port: u16,
    /// Address to listen on.
    #[arg(long, env = "DEMO_BIND", default_value_t = IpAddr::V4(Ipv4Addr::LOCALHOST))]
    bind: IpAddr,
    /// Release to report in responses.
    #[arg(long, env = "DEPLOYINATOR_RELEASE", default_value = "unknown")]
    release: String,
    /// Host to report in responses.
    #[arg(long, env = "DEPLOYINATOR_HOST", default_value = "unknown")]
    host: String,
    /// Delay before listening.
    #[arg(long, env = "DEMO_START_MS", default_value_t = 0, value_name = "MS")]
    start_ms: u64,
    /// Delay between finishing the last request and exiting, during shutdown.
    #[arg(long, env = "DEMO_STOP_MS", default_value_t = 0, value_name = "MS")]
    stop_ms: u64,
    /// File to append lifecycle events to.
    #[arg(long, env = "DEMO_TIMELINE", value_name = "FILE")]
    timeline: Option<PathBuf>,
    /// Failure to simulate.
    #[arg(long, env = "DEMO_BAD")]
    bad: Option<Defect>,
    /// Short for `--bad health`, from the environment.
    #[arg(long, env = "DEMO_UNHEALTHY", hide = true, value_parser = FalseyValueParser::new())]
    unhealthy: bool,
    #[command(flatten)]
    quirks: Quirks,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Defect {
    /// Respond to health checks with 503.
    Health,
    /// Exit with 1 instead of listening.
    Exit,
    /// Respond to requests with 500, but to health checks with 200.
    Requests,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Appends one line to a file instead of serving.
    Migrate {
        /// File to append to.
        #[arg(long, value_name = "FILE")]
        count_file: PathBuf,
        /// Fail after appending the line.
        #[arg(long, env = "DEMO_MIGRATE_FAIL", value_parser = FalseyValueParser::new())]
        fail: bool,
        /// Duration of the migration.
        #[arg(long, env = "DEMO_MIGRATE_MS", default_value_t = 0, value_name = "MS")]
        take_ms: u64,
    },
}

/// Parses the arguments, and runs the service or the migration.
#[must_use]
pub fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let result = match &arguments.command {
        Some(Command::Migrate { count_file, fail, take_ms }) => {
            migrate(&arguments, count_file, *fail, Duration::from_millis(*take_ms))
        }
        None if arguments.quirks.fork => {
            arguments.quirks.daemonize().context("start again in the background")
        }
        None => serve(&arguments),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{NAME}: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn migrate(
    arguments: &Arguments,
    file: &std::path::Path,
    fail: bool,
    duration: Duration,
) -> anyhow::Result<()> {
    let line = format!("{} on {}", arguments.release, arguments.host);
    migrate::record(file, &line)
        .map_err(|error| anyhow::Error::new(error).context(format!("write {}", file.display())))?;
    std::thread::sleep(duration);
    anyhow::ensure!(!fail, "migration of {}: column \"fleet\" does not exist", arguments.release);
    println!("migrated {line}");
    Ok(())
}

/// Appends an event to the timeline, if one is configured.
fn record_event(arguments: &Arguments, moment: Moment) -> anyhow::Result<()> {
    let Some(file) = &arguments.timeline else { return Ok(()) };
    let written = Mark::write(file, &arguments.host, moment);
    written.map_err(|error| anyhow::Error::new(error).context(format!("write {}", file.display())))
}

/// Runs until `shutdown` resolves. Returns the service unless it has already closed its port.
async fn run(
    quirks: &Quirks,
    service: Service,
    shutdown: impl Future<Output = ()>,
) -> Option<Service> {
    let mut service = Some(service);
    let mut shutdown = pin!(shutdown);
    let mut ready = pin!(quirks.report_ready());
    let mut closing = pin!(quirks.closing());
    let mut is_ready = false;
    loop {
        tokio::select! {
            () = &mut shutdown => return service,
            () = &mut ready, if !is_ready => is_ready = true,
            () = &mut closing, if service.is_some() => {
                println!("closes its port");
                if let Some(service) = service.take() {
                    service.stop(Duration::ZERO).await;
                }
            }
        }
    }
}

#[tokio::main]
async fn serve(arguments: &Arguments) -> anyhow::Result<()> {
    record_event(arguments, Moment::Started)?;
    // Install the handlers first, so that an early signal is handled too.
    let term =
        (!arguments.quirks.die_on_term).then(|| signal(SignalKind::terminate())).transpose()?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let handles_term = !arguments.quirks.ignore_term;
    let shutdown = async move {
        tokio::select! {
            Some(()) = async { term?.recv().await }, if handles_term => (),
            _ = interrupt.recv() => (),
        }
    };
    tokio::pin!(shutdown);
    arguments.quirks.begin().context("start the requested quirks")?;
    tokio::select! {
        () = tokio::time::sleep(Duration::from_millis(arguments.start_ms)) => (),
        () = &mut shutdown => return Ok(()),
    }
    anyhow::ensure!(arguments.bad != Some(Defect::Exit), "{} was built to exit", arguments.release);
    let listen = SocketAddr::new(arguments.bind, arguments.port);
    let healthy = !arguments.unhealthy && arguments.bad != Some(Defect::Health);
    let release = arguments.release.clone();
    let host = arguments.host.clone();
    let fails_requests = arguments.bad == Some(Defect::Requests);
    let service = Service::start(Options { listen, release, host, healthy, fails_requests })
        .await
        .map_err(|error| anyhow::Error::new(error).context(format!("listen on {listen}")))?;
    record_event(arguments, Moment::Listening)?;
    println!("{} listens on {}", arguments.release, service.address());
    let service = run(&arguments.quirks, service, shutdown).await;
    record_event(arguments, Moment::Signalled)?;
    println!("{} stops", arguments.release);
    quirks::notify("STOPPING=1");
    if let Some(service) = service {
        service.stop(STOP_GRACE).await;
    }
    tokio::time::sleep(Duration::from_millis(arguments.stop_ms)).await;
    record_event(arguments, Moment::Stopped)?;
    Ok(())
}
