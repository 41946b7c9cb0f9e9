//! Who belongs to the fleets of this process: one CA for all of them, and one person who may do everything.

use std::{net::SocketAddr, path::Path, sync::OnceLock, time::Duration};

use anyhow::{Context, Result};
use api::Signing;
use tls::{Authority, Connector, Credentials, Kind};
use tonic::transport::{Channel, Endpoint};

/// The person.
pub const PERSON: &str = "engineer";
/// How long certificates are good for.
const DAYS: u32 = 90;

/// Longest wait for a connection.
const CONNECT: Duration = Duration::from_secs(3);

/// Longest wait for an answer.
const ANSWER: Duration = Duration::from_secs(15);

/// What one process needs once.
struct Trust {
    authority: Authority,
    person: Credentials,
}

fn trust() -> Result<&'static Trust> {
    static TRUST: OnceLock<Trust> = OnceLock::new();
    if let Some(trust) = TRUST.get() {
        return Ok(trust);
    }
    let authority = Authority::new(&"demo".parse().context("a fleet's name")?).context("create a CA")?;
    let folder = tempfile::tempdir().context("create a directory")?;
    issue(&authority, Kind::Person, PERSON, folder.path())?;
    let person = Credentials::open(folder.path()).context("use a certificate")?;
    Ok(TRUST.get_or_init(|| Trust { authority, person }))
}

fn issue(authority: &Authority, kind: Kind, name: &str, folder: &Path) -> Result<()> {
    let name = name.parse().context("a name for a certificate")?;
    authority.issue(kind, &name, DAYS, folder).context("create a certificate")?;
    Ok(())
}

/// Puts a host's certificate into a folder.
///
/// # Errors
/// It cannot be written.
pub fn host(name: &str, folder: &Path) -> Result<()> {
    issue(&trust()?.authority, Kind::Host, name, folder)
}

/// Puts a certificate of this person into a folder.
///
/// # Errors
/// It cannot be written.
pub fn person(name: &str, folder: &Path) -> Result<()> {
    issue(&trust()?.authority, Kind::Person, name, folder)
}

/// Connects to an agent of such a fleet as [`PERSON`], in plaintext where it has no TLS.
///
/// # Errors
/// It takes no connection.
pub async fn connect(address: SocketAddr) -> Result<Signing> {
    let person = &trust()?.person;
    Ok(Signing::new(connect_as(person.clone(), address).await?, Some(person.clone())))
}

/// The same as somebody else, who signs nothing.
///
/// # Errors
/// It takes no connection.
pub async fn connect_as(who: Credentials, address: SocketAddr) -> Result<Channel> {
    let endpoint =
        Endpoint::from_shared(format!("http://{address}"))?.connect_timeout(CONNECT).timeout(ANSWER);
    let connected = endpoint.connect_with_connector(Connector::new(who).or_plaintext(true)).await;
    connected.with_context(|| format!("connect to {address}"))
}
