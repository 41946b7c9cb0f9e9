//! `deployinator-fakeaws`: runs the fake AWS until SIGTERM or SIGINT. It prints its URLs as one
//! line of JSON.

use std::{net::SocketAddr, process::ExitCode};

use anyhow::Context as _;
use clap::Parser;
use fakeaws::{Options, Server, Settings};
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

/// Run a fake AWS for tests and the demo.
#[derive(Debug, Parser)]
#[command(name = "deployinator-fakeaws")]
struct Arguments {
    /// Listen address of the AWS APIs. Port 0 selects a free port.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:0")]
    api: SocketAddr,
    /// Listen address of the shared metadata service.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:0")]
    metadata: SocketAddr,
    /// Listen address of the control API.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:0")]
    control: SocketAddr,
    /// The account's only region.
    #[arg(long, value_name = "REGION", default_value = "eu-central-1")]
    region: String,
    /// Other account settings, as JSON. Omitted keys keep their defaults.
    #[arg(long, value_name = "JSON", default_value = "{}")]
    settings: String,
}

fn main() -> ExitCode {
    tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
        .init();
    match run(Arguments::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("deployinator-fakeaws: {error:#}");
            ExitCode::FAILURE
        }
    }
}

#[tokio::main]
async fn run(arguments: Arguments) -> anyhow::Result<()> {
    let settings: Settings =
        serde_json::from_str(&arguments.settings).context("read --settings")?;
    let settings = Settings { region: arguments.region, ..settings };
    let Arguments { api, metadata, control, .. } = arguments;
    let mut sigterm = signal(SignalKind::terminate()).context("watch for SIGTERM")?;
    let server =
        Server::start(Options { api, metadata, control, settings }).await.context("listen")?;
    let endpoints = json!({
        "api": server.api_url(),
        "metadata": server.metadata_url(),
        "control": server.control_url(),
    });
    println!("{endpoints}");
    tokio::select! {
        _ = sigterm.recv() => (),
        interrupted = tokio::signal::ctrl_c() => interrupted.context("watch for SIGINT")?,
    }
    server.shutdown().await;
    Ok(())
}
