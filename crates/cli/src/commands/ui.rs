//! `ui`: serves the web page, and opens a browser.

use std::{
    env,
    ffi::OsString,
    io::{self, Write as _},
    process::Stdio,
};

use api::Exit;
use tempfile::NamedTempFile;
use tokio::{
    process::Command,
    signal::unix::{SignalKind, signal},
};

use super::{Context, shared::connection};
use crate::{
    args::{GlobalOptions, Ui},
    credentials::TlsSource,
    failure::Failure,
    render::warn,
};

pub(super) async fn run(
    context: &mut Context,
    args: &Ui,
    common: &GlobalOptions,
) -> Result<u8, Failure> {
    let port = args.port.unwrap_or(0);
    let server = ui::Server::bind(port).await.map_err(|error| {
        let next = "choose another --port, or leave it out to get a free one";
        Failure::usage(format!("listen on 127.0.0.1:{port}: {error}"), next)
    })?;
    let options = fleet_options(common)?;
    // Sanitize responses even with `--output json`, because the page must not contain control
    // characters.
    let client = context.client.clone().for_printing();
    let status = client.status(None).await?;
    let handle = |kind| {
        signal(kind).map_err(|error| {
            Failure::new(Exit::Unavailable, format!("handle signals: {error}"), None)
        })
    };
    let mut interrupt = handle(SignalKind::interrupt())?;
    let mut terminate = handle(SignalKind::terminate())?;
    let hangup = super::shared::scratch::on_signal(SignalKind::hangup());
    context.printer.page_address(&server.url());
    let _redirect_file = browser().filter(|_| !args.no_open).and_then(|browser| {
        let warning = |error| {
            warn(&format!("start {}: {error}; open the address yourself", browser.display()));
        };
        open(&browser, &server.url()).map_err(warning).ok()
    });
    tokio::select! {
        never = server.serve(&client, status, options) => match never {},
        _ = hangup => Ok(Exit::Done.code()),
        _ = interrupt.recv() => Ok(Exit::Done.code()),
        _ = terminate.recv() => Ok(Exit::Done.code()),
    }
}

/// The options that select this fleet in another terminal, whose directory, variables and default
/// fleet may differ.
fn fleet_options(common: &GlobalOptions) -> Result<Vec<String>, Failure> {
    let fleet = connection::saved_fleet_in_use(common)?;
    let selected = connection::select_agents(common)?;
    let agents = (fleet.is_none() || !common.agents.is_empty()).then(|| selected.agents.join(","));
    let tls = match common.fleet.is_some() && selected.tls.is_some() {
        true => common.tls.as_deref().map(TlsSource::read),
        false => connection::tls_source(common),
    };
    let tls = tls.map(|tls| tls.for_fleet(fleet.as_deref().unwrap_or_default())).transpose()?;
    let oidc = common
        .oidc
        .clone()
        .or_else(|| env::var("DEPLOYINATOR_OIDC").ok())
        .filter(|it| !it.is_empty());
    let options = [
        ("--fleet", fleet),
        ("--agent", agents),
        ("--tls", tls.map(|it| it.to_string())),
        ("--oidc", oidc),
    ];
    let keys = common.agent_keys.iter().map(|key| ("--agent-key", Some(key.to_string())));
    Ok(options
        .into_iter()
        .chain(keys)
        .filter_map(|(name, value)| Some([name.to_owned(), value?]))
        .flatten()
        .collect())
}

/// The program that opens a page, unless there is no desktop.
fn browser() -> Option<OsString> {
    let variable = |name| env::var_os(name).filter(|value| !value.is_empty());
    variable("BROWSER").or_else(|| match cfg!(target_os = "macos") {
        true => Some("open".into()),
        false => {
            variable("DISPLAY").or_else(|| variable("WAYLAND_DISPLAY")).map(|_| "xdg-open".into())
        }
    })
}

/// Opens `url` through a private file that redirects to it. The URL is secret, and other users can
/// read a program's arguments.
fn open(browser: &OsString, url: &str) -> io::Result<NamedTempFile> {
    let mut file =
        tempfile::Builder::new().prefix("deployinator-ui-").suffix(".html").tempfile()?;
    writeln!(
        file,
        "<!DOCTYPE html><meta http-equiv='refresh' content='0;url={url}'><a href='{url}'>Deployinator</a>"
    )?;
    let mut command = Command::new(browser);
    command.arg(file.path()).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    // In its own process group, the browser survives Ctrl-C.
    command.process_group(0).spawn()?;
    Ok(file)
}
