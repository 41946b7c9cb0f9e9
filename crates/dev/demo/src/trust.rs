//! Test certificates. All fleets of this process share one CA and one admin.

use std::{net::SocketAddr, path::Path, sync::OnceLock, time::Duration};

use anyhow::{Context, Result};
use api::Signing;
use tls::{Authority, Connector, Credentials, Kind};
use tonic::transport::{Channel, Endpoint};

/// The admin's name.
pub const PERSON: &str = "engineer";
const VALIDITY_DAYS: u32 = 90;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// The CA and the admin's credentials, created once per process.
struct Trust {
    authority: Authority,
    person: Credentials,
}

fn trust() -> Result<&'static Trust> {
    static TRUST: OnceLock<Trust> = OnceLock::new();
    if let Some(trust) = TRUST.get() {
        return Ok(trust);
    }
    let authority =
        Authority::new(&"demo".parse().context("invalid fleet name")?).context("create a CA")?;
    let folder = tempfile::tempdir().context("create a directory")?;
    issue(&authority, Kind::Person, PERSON, folder.path())?;
    let person = Credentials::open(folder.path()).context("use a certificate")?;
    Ok(TRUST.get_or_init(|| Trust { authority, person }))
}

fn issue(authority: &Authority, kind: Kind, name: &str, folder: &Path) -> Result<()> {
    let name = name.parse().context("invalid certificate name")?;
    authority.issue(kind, &name, VALIDITY_DAYS, folder).context("create a certificate")?;
    Ok(())
}

/// Issues a host certificate into `folder`.
///
/// # Errors
/// The name is invalid, or the files cannot be written.
pub fn host(name: &str, folder: &Path) -> Result<()> {
    issue(&trust()?.authority, Kind::Host, name, folder)
}

/// Issues a personal certificate into `folder`.
///
/// # Errors
/// The name is invalid, or the files cannot be written.
pub fn person(name: &str, folder: &Path) -> Result<()> {
    issue(&trust()?.authority, Kind::Person, name, folder)
}

/// Connects to an agent as [`PERSON`]. Falls back to plaintext if the agent has no TLS.
pub async fn connect(address: SocketAddr) -> Result<Signing> {
    let person = &trust()?.person;
    Ok(Signing::new(connect_as(person.clone(), address).await?, Some(person.clone())))
}

/// Like [`connect`], but with the given credentials and without signing requests.
pub async fn connect_as(credentials: Credentials, address: SocketAddr) -> Result<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?
        .connect_timeout(CONNECT_TIMEOUT)
        .timeout(REQUEST_TIMEOUT);
    let connected =
        endpoint.connect_with_connector(Connector::new(credentials).or_plaintext(true)).await;
    connected.with_context(|| format!("connect to {address}"))
}
