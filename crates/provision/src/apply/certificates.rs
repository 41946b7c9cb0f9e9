//! Issues certificates for keys that never leave the machine that created them.

use std::{
    fs,
    net::IpAddr,
    path::{Path, PathBuf},
};

use api::{Exit, Failure};
use atomicfile::PUBLIC;
use model::HostId;
use serde::{Deserialize, Serialize};
use tls::{Authority, Kind, PublicKey};

use crate::{
    Request, Session,
    inspect::facts::{Host, decode_hex},
    local::{LocalState, failed},
    record::files::TLS_DIR,
};

/// The file with which a person joins a fleet. It has no secret.
#[derive(Debug, Serialize, Deserialize)]
pub struct Invitation {
    pub fleet: HostId,
    pub agents: Vec<String>,
    pub ca: String,
    pub certificate: String,
}

/// Gives a host a new key and certificate in its TLS `folder`, and runs `last` in the same
/// connection. The key never leaves the host.
pub fn replace_key(
    session: &Session,
    host: &Host,
    (folder, address): (&str, IpAddr),
    days: u32,
    last: Option<Request<'_>>,
) -> Result<PublicKey, Failure> {
    let local = &session.local;
    let name = host.name();
    let addresses = address.to_string().parse().into_iter().collect();
    let authority = local.authority()?.with_addresses(addresses);
    let report = session.run(&host.ssh, "create its key", &[Request::NewKey { folder }])?;
    let request = report.get("request").and_then(decode_hex).unwrap_or_default();
    let public = PublicKey::of_certificate(&request).ok_or_else(|| {
        Failure::new(Exit::Failed, format!("{}: it sent no public key", host.ssh), None)
    })?;

    let certificate = certify(local, &authority, (Kind::Host, &name), &public, days)?;
    let write = Request::private(format!("{folder}/.new/tls.crt"), &certificate);
    let requests = Vec::from_iter([write, Request::InstallKey { folder }].into_iter().chain(last));
    session.run(&host.ssh, "install the certificate", &requests)?;

    // `ca host` finds the public key here. 0.3.0 has also left the private one.
    local.forget(Kind::Host, &name)?;
    let copy = local.certificates(Kind::Host).join(name.as_str());
    authority.store(&certificate, &copy).map_err(failed("write", &copy))?;
    Ok(public)
}

/// Makes a host trust these CAs.
pub(crate) fn trust(cas: &str) -> Request<'_> {
    Request::private(format!("{TLS_DIR}/ca.crt"), cas)
}

/// The stored certificate of a host or a person.
pub fn stored(folder: &Path) -> Option<String> {
    fs::read_to_string(folder.join("tls.crt")).ok()
}

pub fn stored_key(folder: &Path) -> Option<PublicKey> {
    PublicKey::of_certificate(&stored(folder)?)
}

/// The people whose certificates are in the fleet's folder.
pub fn people(local: &LocalState) -> Vec<(HostId, PublicKey)> {
    let folders = fs::read_dir(local.certificates(Kind::Person)).into_iter().flatten().flatten();
    let mut people: Vec<_> = folders
        .filter_map(|it| {
            Some((it.file_name().to_str()?.parse::<HostId>().ok()?, stored_key(&it.path())?))
        })
        .collect();
    people.sort_by(|(a, _), (b, _)| a.cmp(b));
    people
}

/// Issues and stores a person's certificate, and returns the path of the invitation to send to that
/// person. Returns `None` if no invitation is needed, because the person's private key is on this
/// machine.
pub fn invite(
    local: &LocalState,
    name: &HostId,
    key: &PublicKey,
    days: u32,
) -> Result<Option<PathBuf>, Failure> {
    let authority = local.authority()?;
    let folder = local.certificates(Kind::Person).join(name.as_str());
    let certificate = certify(local, &authority, (Kind::Person, name), key, days)?;
    authority.store(&certificate, &folder).map_err(failed("write", &folder))?;
    if folder.join("tls.key").exists() {
        return Ok(None);
    }
    // An admin who once joined by invitation is renewing their own certificate, so install it
    // directly.
    if let Some(own) =
        local.saved_fleet()?.tls.map(PathBuf::from).filter(|own| stored_key(own) == Some(*key))
        && local.own_name().as_deref() == Some(name.as_str())
    {
        return authority.store(&certificate, &own).map(|()| None).map_err(failed("write", &own));
    }
    let agents = local.record.hosts.iter().map(|host| host.agent.clone()).collect();
    let invitation = Invitation {
        fleet: local.fleet.clone(),
        agents,
        ca: authority.certificate().to_owned(),
        certificate,
    };
    let file = folder.join(format!("{}-{name}.json", local.fleet));
    let text = serde_json::to_vec_pretty(&invitation).map_err(failed("write", &file))?;
    atomicfile::replace(&file, &text, PUBLIC).map_err(failed("write", &file))?;
    Ok(Some(file))
}

fn certify(
    local: &LocalState,
    authority: &Authority,
    (kind, name): (Kind, &HostId),
    key: &PublicKey,
    days: u32,
) -> Result<String, Failure> {
    authority.certify(kind, name, days, key).map_err(failed("sign with", &local.ca_folder()))
}
