//! Certificates and CAs in files, under the names that Kubernetes and cert-manager use.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime, pem::PemObject};

use crate::{
    key::Key,
    name::Name,
    trust::{self, TrustError, TrustStore},
};

/// A failure to load or save credential files.
#[derive(Debug, thiserror::Error)]
pub enum FilesError {
    #[error("read {}", path.display())]
    Read { path: PathBuf, source: io::Error },
    /// A self-signed key or its renewal cannot be saved.
    #[error("write {}", path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error("{} {problem}", path.display())]
    Malformed { path: PathBuf, problem: String },
}

impl FilesError {
    /// Whether all CAs in a file have expired.
    #[must_use]
    pub fn is_expired_ca(&self) -> bool {
        matches!(self, Self::Malformed { problem, .. } if problem == trust::CA_EXPIRED)
    }

    pub(crate) fn malformed(path: &Path, problem: impl Into<String>) -> Self {
        Self::Malformed { path: path.to_owned(), problem: problem.into() }
    }
}

/// The paths of the trusted CAs, the certificate chain and the private key.
pub(crate) fn in_folder(folder: &Path) -> [PathBuf; 3] {
    ["ca.crt", "tls.crt", "tls.key"].map(|file| folder.join(file))
}

pub(crate) fn read(path: &Path) -> Result<Vec<u8>, FilesError> {
    fs::read(path).map_err(|source| FilesError::Read { path: path.to_owned(), source })
}

pub(crate) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, FilesError> {
    match CertificateDer::pem_slice_iter(&read(path)?).collect::<Result<Vec<_>, _>>() {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) => Err(FilesError::malformed(path, "contains no PEM certificate")),
        Err(error) => Err(FilesError::malformed(path, format!("is not valid PEM: {error}"))),
    }
}

/// Loads the CAs in `path` as trust anchors for `fleet`.
pub(crate) fn ca(path: &Path, fleet: &str) -> Result<TrustStore, FilesError> {
    let anchors = trust::anchors(&certificates(path)?, UnixTime::now());
    Ok(TrustStore {
        anchors: anchors.map_err(|problem| FilesError::malformed(path, problem))?,
        fleet: fleet.into(),
    })
}

/// Like [`ca`], but expired CAs give an empty trust store instead of an error.
pub(crate) fn optional_ca(path: &Path, fleet: &str) -> Result<TrustStore, FilesError> {
    match ca(path, fleet) {
        Err(error) if error.is_expired_ca() => {
            Ok(TrustStore { anchors: Vec::new(), fleet: fleet.into() })
        }
        read => read,
    }
}

/// Returns a warning if all CAs in the file have expired, will expire within `after`, or belong to
/// another fleet.
///
/// # Errors
/// The file is unreadable or contains no CA.
pub fn ca_warning(path: &Path, fleet: &str, after: Duration) -> Result<Option<String>, FilesError> {
    if optional_ca(path, fleet)?.anchors.is_empty() {
        return Ok(Some("has expired".into()));
    }
    let all = certificates(path)?;
    let deadline =
        UnixTime::since_unix_epoch(Duration::from_secs(UnixTime::now().as_secs()) + after);
    if trust::anchors(&all, deadline).is_err() {
        return Ok(Some(format!("expires within {} days", after.as_secs() / (24 * 60 * 60))));
    }
    // An external CA may not name any fleet.
    let other_fleet = |der| {
        let ca = webpki::EndEntityCert::try_from(der).ok()?;
        let ca_fleet = ca.valid_uri_names().find_map(|name| name.strip_prefix("spiffe://"))?;
        (!ca_fleet.eq_ignore_ascii_case(fleet)).then(|| ca_fleet.to_owned())
    };
    let others: Option<Vec<_>> = all.iter().map(other_fleet).collect();
    Ok(others
        .map(|others| format!("belongs to the fleet {}, not to {fleet}", others.join(" and "))))
}

/// Checks that the file contains a usable CA.
///
/// # Errors
/// See [`FilesError`].
pub fn check_ca(path: &Path) -> Result<(), FilesError> {
    ca(path, "").map(drop)
}

/// Loads a credentials directory. A certificate outside its validity period is not an error here:
/// the clock may be wrong, peers check it anyway, and a renewed one is picked up on reload.
pub(crate) fn load_folder(folder: &Path) -> Result<(Name, Key, TrustStore), FilesError> {
    let [cas, certificate, key] = in_folder(folder);
    let anchors = ca(&cas, "")?.anchors;
    let chain = certificates(&certificate)?;
    let now = UnixTime::now();
    let unusable = |error| FilesError::malformed(&certificate, format!("cannot be used: {error}"));
    let name = trust::name(&anchors, &chain, None, "", now).map_err(unusable)?;
    let trust_store = TrustStore { anchors, fleet: name.fleet.clone() };
    match trust_store.verify_client(&chain, now) {
        Ok(_) | Err(TrustError::Expired(_) | TrustError::NotYetValid { .. }) => (),
        Err(error) => return Err(unusable(error)),
    }
    let text = read(&key)?;
    if String::from_utf8_lossy(&text)
        .lines()
        .any(|line| line.contains("ENCRYPTED") && line.contains([' ', ',']))
    {
        return Err(FilesError::malformed(
            &key,
            "is encrypted with a passphrase: decrypt it with `openssl pkey -in FILE`",
        ));
    }
    let private = PrivateKeyDer::from_pem_slice(&text).map_err(|error| {
        FilesError::malformed(&key, format!("contains no PEM private key: {error}"))
    })?;
    let key = Key::new(chain, private)
        .map_err(|error| FilesError::malformed(&key, format!("does not match tls.crt: {error}")))?;
    Ok((name, key, trust_store))
}
