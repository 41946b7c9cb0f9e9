//! A built-in CA for fleets without an existing PKI.

use std::{
    fs::{self, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use model::HostId;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SanType,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, pem::PemObject as _};
use webpki::EndEntityCert;

use crate::{
    expiry::Expiry,
    name::{Kind, Name},
};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const CA_VALIDITY_DAYS: u32 = 3650;
/// Certificates are backdated by this much to tolerate clock skew.
const BACKDATE: Duration = DAY;

/// A failure to create or load a CA, or to issue a certificate.
#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    #[error("{action} {}", path.display())]
    File {
        /// The operation that failed.
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("{} already exists", .0.display())]
    Exists(PathBuf),
    /// The directory does not hold a CA created by [`Authority::new`].
    #[error("{} is not a CA created by `deployinator ca new`: {problem}", folder.display())]
    Malformed { folder: PathBuf, problem: String },
    #[error("create a certificate")]
    Generate(#[from] rcgen::Error),
}

/// A CA, stored as `ca.crt` and `ca.key` in one directory. The key's holder can impersonate any
/// host or person in the fleet.
pub struct Authority {
    fleet: String,
    certificate: String,
    key: KeyPair,
    addresses: Vec<Address>,
}

/// A DNS name or IP address of a host. Agents ignore it; stock TLS clients compare it with the
/// address that they call.
#[derive(Debug, Clone)]
pub struct Address(SanType);

impl std::str::FromStr for Address {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const INVALID: &str = "must be a DNS name or an IP address, without a port";
        match ServerName::try_from(text) {
            Ok(ServerName::IpAddress(ip)) => Ok(Self(SanType::IpAddress(ip.into()))),
            Ok(_) if Name::from_dns(text).is_some() => Err(
                "must not contain `.host.` or `.person.`: agents would read it as a second identity",
            ),
            Ok(_) => text.try_into().map(|name| Self(SanType::DnsName(name))).map_err(|_| INVALID),
            Err(_) => Err(INVALID),
        }
    }
}

/// The result of [`Authority::issue`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IssuedCertificate {
    pub name: Name,
    /// The directory to copy to the certificate's owner.
    pub folder: PathBuf,
    /// Whether an existing key was reused.
    pub renewed: bool,
}

impl Authority {
    /// Generates a CA for `fleet` in memory.
    ///
    /// # Errors
    /// See [`AuthorityError`].
    pub fn new(fleet: &HostId) -> Result<Self, AuthorityError> {
        let fleet = format!("spiffe://{}", fleet.as_str().to_ascii_lowercase());
        let key = KeyPair::generate()?;
        let mut params = params(&fleet, fleet.clone(), CA_VALIDITY_DAYS)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = params.self_signed(&key)?.pem();
        Ok(Self { fleet, certificate, key, addresses: Vec::new() })
    }

    /// Saves the CA to `folder`. Never overwrites an existing one.
    ///
    /// # Errors
    /// See [`AuthorityError`].
    pub fn write(&self, folder: &Path) -> Result<(), AuthorityError> {
        create_dir(folder)?;
        write_new(&folder.join("ca.key"), &self.key.serialize_pem(), 0o600)?;
        write_new(&folder.join("ca.crt"), &self.certificate, 0o644)
    }

    /// Loads the CA from `folder`.
    ///
    /// # Errors
    /// See [`AuthorityError`].
    pub fn open(folder: &Path) -> Result<Self, AuthorityError> {
        let malformed =
            |problem: String| AuthorityError::Malformed { folder: folder.to_owned(), problem };
        let certificate = read(&folder.join("ca.crt"))?;
        let der = CertificateDer::from_pem_slice(certificate.as_bytes());
        let der = der.map_err(|error| malformed(format!("ca.crt: {error}")))?;
        let parsed =
            EndEntityCert::try_from(&der).map_err(|error| malformed(format!("ca.crt: {error}")))?;
        let fleet =
            parsed.valid_uri_names().find(|name| name.starts_with("spiffe://")).map(str::to_owned);
        let fleet = fleet.ok_or_else(|| malformed("ca.crt does not name a fleet".into()))?;
        let key = KeyPair::from_pem(&read(&folder.join("ca.key"))?);
        let key = key.map_err(|error| malformed(format!("ca.key: {error}")))?;
        Ok(Self { fleet, certificate, key, addresses: Vec::new() })
    }

    /// Adds these addresses to the host certificates that the CA issues.
    #[must_use]
    pub fn with_addresses(self, addresses: Vec<Address>) -> Self {
        Self { addresses, ..self }
    }

    /// The CA's expiry, which also invalidates all its certificates.
    #[must_use]
    pub fn expiry(&self) -> Option<Expiry> {
        Expiry::of_pem(&self.certificate)
    }

    /// Issues a certificate, and writes `tls.crt`, `tls.key` and `ca.crt` to `folder`. Reuses an
    /// existing key.
    ///
    /// # Errors
    /// See [`AuthorityError`].
    pub fn issue(
        &self,
        kind: Kind,
        id: &HostId,
        days: u32,
        folder: &Path,
    ) -> Result<IssuedCertificate, AuthorityError> {
        let key_file = folder.join("tls.key");
        let renewed = key_file.exists();
        let key =
            if renewed { KeyPair::from_pem(&read(&key_file)?)? } else { KeyPair::generate()? };
        let certificate = self.certify(kind, id, days, &key)?;
        if !renewed {
            create_dir(folder)?;
            write_new(&key_file, &key.serialize_pem(), 0o600)?;
        }
        self.store(&certificate, folder)?;
        Ok(IssuedCertificate { name: self.name(kind, id), folder: folder.to_owned(), renewed })
    }

    /// Returns a certificate for a public key, as PEM.
    ///
    /// # Errors
    /// See [`AuthorityError`].
    pub fn certify(
        &self,
        kind: Kind,
        id: &HostId,
        days: u32,
        key: &impl PublicKeyData,
    ) -> Result<String, AuthorityError> {
        let mut params = params(id.as_str(), self.name(kind, id).to_string(), days)?;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if kind == Kind::Host {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
            let addresses = id.as_str().parse().into_iter().chain(self.addresses.iter().cloned());
            params.subject_alt_names.extend(addresses.map(|Address(name)| name));
        }
        let mut issuer = CertificateParams::default();
        issuer.distinguished_name = distinguished_name(&self.fleet);
        Ok(params.signed_by(key, &Issuer::new(issuer, &self.key))?.pem())
    }

    /// Writes a certificate of this CA to `folder` as `tls.crt`, together with `ca.crt`.
    ///
    /// # Errors
    /// See [`AuthorityError`].
    pub fn store(&self, certificate: &str, folder: &Path) -> Result<(), AuthorityError> {
        create_dir(folder)?;
        replace(&folder.join("ca.crt"), &self.certificate)?;
        replace(&folder.join("tls.crt"), certificate)
    }

    /// The content of `ca.crt`.
    #[must_use]
    pub fn certificate(&self) -> &str {
        &self.certificate
    }

    /// The name in a certificate of this CA.
    #[must_use]
    pub fn name(&self, kind: Kind, id: &HostId) -> Name {
        Name { fleet: self.fleet.clone(), kind, id: id.to_string() }
    }
}

fn distinguished_name(name: &str) -> DistinguishedName {
    let mut names = DistinguishedName::new();
    names.push(DnType::CommonName, name);
    names
}

fn params(common_name: &str, uri: String, days: u32) -> Result<CertificateParams, AuthorityError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = distinguished_name(common_name);
    params.subject_alt_names = vec![SanType::URI(uri.try_into()?)];
    let now = SystemTime::now();
    params.not_before = (now - BACKDATE).into();
    params.not_after = (now + DAY * days).into();
    Ok(params)
}

fn read(path: &Path) -> Result<String, AuthorityError> {
    fs::read_to_string(path).map_err(|source| AuthorityError::File {
        action: "read",
        path: path.to_owned(),
        source,
    })
}

fn create_dir(folder: &Path) -> Result<(), AuthorityError> {
    let failed =
        |source| AuthorityError::File { action: "create", path: folder.to_owned(), source };
    fs::create_dir_all(folder).map_err(failed)
}

/// Fails if the file exists, because an overwritten key cannot be recovered.
pub(crate) fn write_new(path: &Path, text: &str, mode: u32) -> Result<(), AuthorityError> {
    let opened = OpenOptions::new().write(true).create_new(true).mode(mode).open(path);
    match opened.and_then(|mut file| file.write_all(text.as_bytes()).and_then(|()| file.sync_all()))
    {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            Err(AuthorityError::Exists(path.to_owned()))
        }
        written => written.map_err(|source| AuthorityError::File {
            action: "write",
            path: path.to_owned(),
            source,
        }),
    }
}

/// Replaces the file atomically, because an agent may be reading it.
fn replace(path: &Path, text: &str) -> Result<(), AuthorityError> {
    let written = atomicfile::replace(path, text.as_bytes(), atomicfile::PUBLIC);
    written.map_err(|source| AuthorityError::File {
        action: "write",
        path: path.to_owned(),
        source,
    })
}
