//! This agent's TLS credentials: loading, reloading and warnings.

use std::{sync::Arc, time::Duration};

use config::{Settings, Tls};
use model::Role;
use ports::fault::Chain;
use tls::{
    Book, CA_WARNING_PERIOD, Connector, Credentials, FilesError, Kind, Name, SelfSignedKey, Sources,
};
use tokio::time::Instant;
use tracing::{info, warn};

use crate::{
    adapters::CloudIdentity,
    configuration::Configuration,
    state_dir::StateDir,
    tasks::Periodic,
    trust::keys::{Keys, Trust},
};

/// Time between warnings about an expiring certificate.
const EXPIRY_WARNING_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);

/// Why this host's certificate cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SecurityError {
    #[error("load the files of transport.tls or transport.ca")]
    Files(#[from] FilesError),
    #[error(
        "transport.tls: the certificate belongs to {name}, but agent.host is {host}; create one with `deployinator ca host {host}`"
    )]
    AnotherHost { name: Name, host: model::HostId },
}

/// This host's certificate, if `transport.tls` names a directory. Also validates `transport.ca`.
pub(crate) fn from_files(settings: &Settings) -> Result<Option<Credentials>, SecurityError> {
    let Some(Tls { folder, ca, .. }) = &settings.transport.tls else { return Ok(None) };
    ca.as_deref()
        .map(|ca| tls::ca_warning(ca, settings.cluster.name.as_str(), CA_WARNING_PERIOD))
        .transpose()?;
    let Some(folder) = folder else { return Ok(None) };
    let credentials = Credentials::open(folder)?;
    let name = credentials.name();
    let host = settings.agent.host.clone();
    if name.host().as_ref() == Some(&host) {
        Ok(Some(credentials))
    } else {
        Err(SecurityError::AnotherHost { name, host })
    }
}

/// Loads this host's credentials and known keys. Returns `None` without `transport.tls`.
pub(crate) fn open(
    configuration: &Configuration,
    state: &StateDir,
    cloud: Option<Box<dyn CloudIdentity>>,
) -> Result<Option<Trust>, SecurityError> {
    let settings = &configuration.settings();
    let Some(tls) = &settings.transport.tls else { return Ok(None) };
    let cluster = &settings.cluster.name;
    let mut fleets = from_files(settings)?.map(|files| files.fleets()).unwrap_or_default();
    fleets.extend(cloud.as_ref().map(|_| cluster.to_string()));
    let book = Book::open(&state.tls().join("keys.json"), cluster.as_str());
    let keys = Arc::new(Keys::new(book, configuration.clone(), fleets, cloud));
    let name = Name {
        fleet: format!("spiffe://{cluster}"),
        kind: Kind::Host,
        id: settings.agent.host.to_string(),
    };
    let own = tls.aws.then(|| SelfSignedKey {
        file: state.tls().join("tls.key"),
        name,
        ca: tls.ca.clone(),
    });
    let credentials = Credentials::new(Sources {
        folder: tls.folder.clone(),
        self_signed: own,
        notary: Some(keys.clone()),
    })?;
    if let Some(key) = credentials.own_key() {
        info!(%key, "this host authenticates with its own key");
    }
    Ok(Some(Trust { credentials, keys }))
}

/// The TLS connector for outgoing connections.
pub(crate) fn connector(
    credentials: Option<Credentials>,
    settings: &Settings,
) -> Option<Connector> {
    credentials
        .map(|credentials| Connector::new(credentials).or_plaintext(settings.transport.insecure))
}

/// Warnings about transport security, roles and expiring certificates.
pub(crate) fn warnings(settings: &Settings) -> Vec<String> {
    let insecure = settings.transport.insecure;
    if settings.transport.tls.is_none() {
        let text = "transport.insecure = true: traffic between agents is neither encrypted nor authenticated; set transport.tls to secure it";
        return insecure.then(|| text.to_owned()).into_iter().collect();
    }
    // Unusable files stop the agent at startup, with their own error.
    let files = from_files(settings).ok().flatten();
    let expiring = files.as_ref().map(expiries).unwrap_or_default();
    let plaintext = insecure.then(|| {
        "transport.insecure = true: hosts may still connect in plaintext; once all of them have transport.tls, run `deployinator cluster require-tls`".to_owned()
    });
    let no_deployer =
        settings.people.values().all(|person| person.role == Role::Viewer).then(|| {
            "people: no user may push; set people.NAME.role to \"deployer\" or higher".to_owned()
        });
    let has_ca =
        settings.transport.tls.as_ref().is_some_and(|tls| tls.folder.is_some() || tls.ca.is_some());
    let has_admin = settings
        .people
        .values()
        .any(|person| person.role == Role::Admin && person.services.is_empty());
    let locked_out = match (has_ca, has_admin) {
        (true, true) => None,
        (true, false) => Some(
            "people: there is no admin to recover the cluster; set people.NAME.role = \"admin\""
                .to_owned(),
        ),
        (false, _) => Some(format!(
            "transport.ca: no admin certificate works while AWS is down; create one with `deployinator ca new {}` and `deployinator ca person NAME`, and set transport.ca to the path of ca.crt",
            settings.cluster.name
        )),
    };
    let ca_problem = settings.transport.tls.as_ref().and_then(|tls| {
        let cluster = &settings.cluster.name;
        let why = tls::ca_warning(tls.ca.as_ref()?, cluster.as_str(), CA_WARNING_PERIOD).ok()??;
        Some(format!(
            "transport.ca {why}, so no admin certificate will work while AWS is down; create a new CA with `deployinator ca new {cluster}`"
        ))
    });
    expiring
        .into_iter()
        .chain(plaintext)
        .chain(no_deployer)
        .chain(locked_out)
        .chain(ca_problem)
        .collect()
}

fn expiries(credentials: &Credentials) -> Vec<String> {
    let tls::Expiries { certificate, ca } = credentials.expiries();
    let renew = format!("and other hosts refuse an expired one: {}", api::RENEW_HOST_HINT);
    let certificate =
        certificate.map(|expiry| format!("the certificate of transport.tls {expiry}, {renew}"));
    let replace = format!("which invalidates all its certificates: {}", api::REPLACE_CA_HINT);
    let ca = ca.map(|expiry| format!("a CA of transport {expiry}, {replace}"));
    certificate.into_iter().chain(ca).collect()
}

/// Reloads the certificate files when they change, and warns once a day before they expire.
pub(crate) struct CertificateReload {
    credentials: Credentials,
    warned: Option<Instant>,
}

impl CertificateReload {
    pub(crate) fn new(credentials: Credentials) -> Self {
        // The startup checks have already warned about these expiries.
        let warned = (!expiries(&credentials).is_empty()).then(Instant::now);
        Self { credentials, warned }
    }
}

impl Periodic for CertificateReload {
    const NAME: &'static str = "certificate reload";
    const INTERVAL: Duration = Duration::from_secs(10);
    const NEEDS_OPERATOR: bool = true;

    async fn run_once(&mut self) -> Result<(), String> {
        let reloaded = self.credentials.refresh();
        if matches!(reloaded, Ok(true)) {
            self.warned = None;
            info!(name = %self.credentials.name(), "reloaded this host's certificate");
        }
        if self.warned.is_none_or(|warned| warned.elapsed() >= EXPIRY_WARNING_INTERVAL) {
            for warning in expiries(&self.credentials) {
                self.warned = Some(Instant::now());
                warn!("{warning}");
            }
        }
        reloaded.map(drop).map_err(|error| {
            format!(
                "{}. The previous certificate stays in use, but the agent cannot restart. Restore the files, or in a \
                 fleet from setup run `deployinator ca renew`",
                Chain(&error)
            )
        })
    }
}
