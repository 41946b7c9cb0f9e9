//! Selects the agents and credentials, and builds the API client.

use std::{env, os::unix::net::UnixStream};

use api::{Address, Client, Exit};

use crate::{
    args::{self, Common},
    credentials::{Shown, login, unchecked_agents},
    failure::Failure,
    identity::Token,
    render::{suggest_with, warn},
    saved_fleets::{Fleets, Known},
};

/// Builds the API client from the global options, the environment and the saved fleets.
pub(crate) async fn client(common: &Common) -> Result<Client, Failure> {
    let Known { agents, tls } = asked(common)?;
    let agents = args::read_agents("the agents", agents.iter().map(String::as_str)).map_err(misread)?;
    let of_fleet = tls.as_deref().map(Shown::read);
    // `--tls` and `--fleet` take precedence over the environment.
    let typed = common.tls.as_deref().map(Shown::read);
    let typed = typed.or_else(|| of_fleet.clone().filter(|_| common.fleet.is_some()));
    match typed.or_else(|| shown(common)).or(of_fleet) {
        Some(shown) => {
            let credentials = login(&shown, token(common)?, &common.agent_keys)?.prepare().await?;
            warn_of(credentials.expiries());
            Ok(Client::over_tls(agents, credentials))
        }
        None if token(common)?.is_some() => Err(unchecked_agents()),
        None => Ok(Client::new(agents)),
    }
}

fn warn_of(expiries: tls::Expiries) {
    if let Some(expiry) = expiries.certificate {
        warn(&format!("your certificate {expiry}; renew it: `deployinator ca person NAME`"));
    }
    if let Some(expiry) = expiries.ca {
        warn(&format!(
            "a CA that you trust {expiry}: replace it, as the guide's page on certificates describes"
        ));
    }
}

pub(crate) fn token(common: &Common) -> Result<Option<Token>, Failure> {
    let source = common
        .oidc
        .clone()
        .or_else(|| env::var("DEPLOYINATOR_OIDC").ok())
        .filter(|source| !source.is_empty());
    let next = "GitHub Actions: `--oidc github`; GitLab: `--oidc env:NAME`, with the name under `id_tokens`";
    source
        .map(|source| source.parse())
        .transpose()
        .map_err(|why| Failure::new(Exit::Usage, format!("--oidc: {why}"), Some(next)))
}

pub(crate) fn shown(common: &Common) -> Option<Shown> {
    let listed = || env::var("DEPLOYINATOR_TLS").ok().filter(|shown| !shown.is_empty());
    common.tls.clone().or_else(listed).as_deref().map(Shown::read)
}

/// Selects the agents. Precedence: `--agent`, `--fleet`, the environment, the default fleet, the local agent.
pub(crate) fn asked(common: &Common) -> Result<Known, Failure> {
    let only =
        |agents: Vec<Address>| Known { agents: agents.iter().map(ToString::to_string).collect(), tls: None };
    let typed = args::typed_agents(&common.agents).map_err(misread)?;
    if let Some(fleet) = &common.fleet {
        let agents: String = common.agents.iter().flat_map(|agent| [" --agent ", agent]).collect();
        suggest_with(format!("--fleet {fleet}{agents}{}", typed_folder(common)));
        let known = kept()?.get(fleet)?;
        return Ok(if typed.is_empty() { known } else { Known { tls: known.tls, ..only(typed) } });
    }
    if !typed.is_empty() {
        suggest_with(format!("--agent {}{}", common.agents.join(","), typed_folder(common)));
        return Ok(only(typed));
    }
    if let Some(shown) = &common.tls {
        suggest_with(format!("--tls {shown}"));
    }
    let listed = args::listed_agents(args::environment()).map_err(misread)?;
    if !listed.is_empty() {
        return Ok(only(listed));
    }
    if let Some(fleets) = Fleets::of_user()
        && let Some(fleet) = fleets.used()?
    {
        return fleets.get(&fleet);
    }
    // Prefer the Unix socket, which needs no certificate.
    let own = [args::DEFAULT_SOCKET, args::DEFAULT_AGENT];
    let own = if UnixStream::connect(own[0]).is_ok() { own[0] } else { own[1] };
    Ok(Known { agents: vec![own.to_owned()], tls: None })
}

fn typed_folder(common: &Common) -> String {
    let keys = common.agent_keys.iter().map(|key| format!(" --agent-key {key}"));
    common.tls.iter().map(|shown| format!(" --tls {shown}")).chain(keys).collect()
}

pub(crate) fn kept() -> Result<Fleets, Failure> {
    let next = "set HOME, or name agents with `--agent ADDRESS`";
    let text = "no configuration folder to store fleets in";
    Fleets::of_user().ok_or_else(|| Failure::new(Exit::Usage, text, Some(next)))
}

pub(crate) fn misread(why: String) -> Failure {
    Failure::new(Exit::Usage, why, Some("name agents as `--agent h1,h2` or `--agent 10.0.0.1:7100`"))
}
