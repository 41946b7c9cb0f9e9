//! Issues certificates for keys that never leave the machine that created them.

use std::{
    fs,
    net::IpAddr,
    path::{Path, PathBuf},
};

use api::{Exit, Failure};
use atomicfile::{PRIVATE, PUBLIC};
use model::HostId;
use serde::{Deserialize, Serialize};
use tls::{Authority, Kind, PublicKey};

use crate::{
    Request, Session,
    inspect::facts::{Host, decode_hex},
    local::{LocalState, failed},
};

/// The file with which a person joins a fleet. It has no secret.
#[derive(Debug, Serialize, Deserialize)]
pub struct Invitation {
    pub fleet: HostId,
    pub agents: Vec<String>,
    pub ca: String,
    pub certificate: String,
}

/// A key that was generated on a host, and its certificate, which is not installed yet.
pub struct NewKey {
    pub public: PublicKey,
    certificate: String,
    folder: String,
}

impl NewKey {
    /// Creates a key on the host, next to its TLS `folder`, and signs it.
    pub fn create(
        session: &Session,
        host: &Host,
        folder: &str,
        address: IpAddr,
        days: u32,
    ) -> Result<Self, Failure> {
        let authority = session
            .local
            .authority()?
            .with_addresses(address.to_string().parse().into_iter().collect());
        let report = session.run(&host.ssh, "create its key", &[Request::NewKey { folder }])?;
        let public = report
            .get("request")
            .and_then(decode_hex)
            .and_then(|pem| PublicKey::of_certificate(&pem));
        let public = public.ok_or_else(|| {
            Failure::new(Exit::Failed, format!("{}: it sent no public key", host.ssh), None)
        })?;
        let certificate =
            certify(&session.local, &authority, (Kind::Host, &host.name()), &public, days)?;
        Ok(Self { public, certificate, folder: folder.to_owned() })
    }

    /// The requests that replace the host's key and certificate.
    pub fn install(&self) -> [Request<'_>; 2] {
        let path = format!("{}/.new/tls.crt", self.folder);
        [
            Request::Write { path, mode: PRIVATE, content: self.certificate.as_bytes() },
            Request::InstallKey { folder: &self.folder },
        ]
    }

    /// Stores the certificate on this machine, so that `ca host` can find the host's public key.
    /// Also deletes the host's private key if Deployinator 0.3.0 left a copy here.
    pub fn record(&self, local: &LocalState, host: &HostId) -> Result<(), Failure> {
        local.forget(Kind::Host, host)?;
        let folder = local.certificates(Kind::Host).join(host.as_str());
        local.authority()?.store(&self.certificate, &folder).map_err(failed("write", &folder))
    }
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
