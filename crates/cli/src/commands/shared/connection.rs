//! Selects the agents and credentials, and builds the API client.

use std::{env, os::unix::net::UnixStream};

use api::Client;
use provision::saved_fleets::{Fleets, SavedFleet};

use super::discovery;
use crate::{
    args::{self, Agents, GlobalOptions},
    credentials::{TlsSource, login, unverified_agents_error},
    failure::Failure,
    identity::Token,
    render::{set_fleet_name, set_fleet_options, warn},
};

/// Builds the API client from the global options, the environment and the saved fleets.
pub(crate) async fn client(common: &GlobalOptions) -> Result<Client, Failure> {
    let fleet = select_agents(common)?;
    if let Some(name) = saved_fleet_in_use(common)? {
        set_fleet_name(name);
    }
    connect(fleet, common).await
}

/// A client for a second fleet. It uses that fleet's saved credentials, if there are any.
pub(crate) async fn client_of(fleet: &str, common: &GlobalOptions) -> Result<Client, Failure> {
    let saved = saved_fleets()?.get(fleet)?;
    let tls = common.tls.clone().filter(|_| saved.tls.is_none());
    connect(saved, &GlobalOptions { fleet: Some(fleet.to_owned()), tls, ..common.clone() }).await
}

/// If the command used a saved fleet, updates that entry with the hosts that the client has
/// discovered. A failure is harmless: it only loses this update.
pub(crate) fn remember_hosts(client: &Client, common: &GlobalOptions) -> Option<()> {
    let current = Some(client.current_hosts()).filter(|hosts| !hosts.is_empty())?;
    let name = saved_fleet_in_use(common).ok()?.filter(|_| common.agents.is_empty())?;
    let fleets = Fleets::for_current_user()?;
    fleets.add(&name, &fleets.get(&name).ok()?.with_discovered(&current)?).ok()
}

/// The name of the saved fleet that these options select, if any.
pub(crate) fn saved_fleet_in_use(common: &GlobalOptions) -> Result<Option<String>, Failure> {
    let has_env_agents =
        !args::agents_from_env(args::agents_env_var()).unwrap_or_default().is_empty();
    match (&common.fleet, Fleets::for_current_user()) {
        (None, Some(fleets)) if common.agents.is_empty() && !has_env_agents => {
            fleets.default_name()
        }
        (named, _) => Ok(named.clone()),
    }
}

async fn connect(fleet: SavedFleet, common: &GlobalOptions) -> Result<Client, Failure> {
    let agents = args::parse_agents("the agents", fleet.candidates().map(String::as_str));
    let agents = agents.map_err(invalid_agents)?;
    if let [Agents::Ec2Cluster(tagged)] = &agents[..] {
        set_fleet_name(tagged.cluster.to_string());
    }
    let agents = discovery::resolve(agents).await?;
    let saved_tls = fleet.tls.as_deref().map(TlsSource::read);
    // `--tls` and `--fleet` take precedence over the environment.
    let explicit = common.tls.as_deref().map(TlsSource::read);
    let explicit = explicit.or_else(|| saved_tls.clone().filter(|_| common.fleet.is_some()));
    match explicit.or_else(|| tls_source(common)).or(saved_tls) {
        Some(source) => {
            let credentials = login(&source, token(common)?, &common.agent_keys)?.prepare().await?;
            warn_of_expiry(credentials.expiries());
            Ok(Client::over_tls(agents, credentials))
        }
        None if token(common)?.is_some() => Err(unverified_agents_error()),
        None => Ok(Client::new(agents)),
    }
}

fn warn_of_expiry(expiries: tls::Expiries) {
    if let Some(expiry) = expiries.certificate {
        warn(&format!(
            "your certificate {expiry}; ask an admin to renew it: `deployinator ca renew` in a fleet from setup, or else `deployinator ca person NAME`"
        ));
    }
    if let Some(expiry) = expiries.ca {
        warn(&format!("a CA that you trust {expiry}: {}", api::REPLACE_CA_HINT));
    }
}

/// Warns if the command has called an agent whose certificate expires soon.
pub(crate) fn warn_of_agent_expiry(client: &Client) {
    if let Some((expiry, host)) = client.expiring_agent() {
        warn(&format!("the certificate of {host} {expiry}: {}", api::RENEW_HOST_HINT));
    }
}

pub(crate) fn token(common: &GlobalOptions) -> Result<Option<Token>, Failure> {
    let source = common
        .oidc
        .clone()
        .or_else(|| env::var("DEPLOYINATOR_OIDC").ok())
        .filter(|source| !source.is_empty());
    let next = "GitHub Actions: `--oidc github`; GitLab: `--oidc env:NAME`, with the name under `id_tokens`";
    source
        .map(|source| source.parse())
        .transpose()
        .map_err(|why| Failure::usage(format!("--oidc: {why}"), next))
}

pub(crate) fn tls_source(common: &GlobalOptions) -> Option<TlsSource> {
    let from_env = || env::var("DEPLOYINATOR_TLS").ok().filter(|source| !source.is_empty());
    common.tls.clone().or_else(from_env).as_deref().map(TlsSource::read)
}

/// Selects the agents. Precedence: `--agent`, `--fleet`, the environment, the default fleet, the
/// local agent.
pub(crate) fn select_agents(common: &GlobalOptions) -> Result<SavedFleet, Failure> {
    let only = |agents: Vec<Agents>| {
        SavedFleet::new(agents.iter().map(ToString::to_string).collect(), None)
    };
    let explicit = args::agents_from_option(&common.agents).map_err(invalid_agents)?;
    if let Some(fleet) = &common.fleet {
        let agents: String = common.agents.iter().flat_map(|agent| [" --agent ", agent]).collect();
        set_fleet_options(format!("--fleet {fleet}{agents}{}", credential_options(common)));
        let saved = saved_fleets()?.get(fleet)?;
        return Ok(if explicit.is_empty() {
            saved
        } else {
            SavedFleet { tls: saved.tls, ..only(explicit) }
        });
    }
    if !explicit.is_empty() {
        set_fleet_options(format!(
            "--agent {}{}",
            common.agents.join(","),
            credential_options(common)
        ));
        return Ok(only(explicit));
    }
    if let Some(source) = &common.tls {
        set_fleet_options(format!("--tls {source}"));
    }
    let from_env = args::agents_from_env(args::agents_env_var()).map_err(invalid_agents)?;
    if !from_env.is_empty() {
        return Ok(only(from_env));
    }
    if let Some(fleets) = Fleets::for_current_user()
        && let Some(fleet) = fleets.default_name()?
    {
        return fleets.get(&fleet);
    }
    // Prefer the Unix socket, which needs no certificate.
    let local_agent = [args::DEFAULT_SOCKET, args::DEFAULT_AGENT];
    let local_agent =
        if UnixStream::connect(local_agent[0]).is_ok() { local_agent[0] } else { local_agent[1] };
    Ok(SavedFleet::new(vec![local_agent.to_owned()], None))
}

fn credential_options(common: &GlobalOptions) -> String {
    let keys = common.agent_keys.iter().map(|key| format!(" --agent-key {key}"));
    common.tls.iter().map(|source| format!(" --tls {source}")).chain(keys).collect()
}

pub(crate) fn saved_fleets() -> Result<Fleets, Failure> {
    let next = "set HOME, or name agents with `--agent ADDRESS`";
    let text = "no configuration folder to store fleets in";
    Fleets::for_current_user().ok_or_else(|| Failure::usage(text, next))
}

pub(crate) fn invalid_agents(why: String) -> Failure {
    Failure::usage(why, "name agents as `--agent h1,h2` or `--agent 10.0.0.1:7100`")
}
