//! What this agent shows others, and how it speaks to them.

use std::{sync::Arc, time::Duration};

use config::{Settings, Tls};
use model::Role;
use ports::fault::Chain;
use tls::{Book, Connector, Credentials, FilesError, Kind, Name, OwnKey, Sources, WARNING_PERIOD};
use tokio::time::Instant;
use tracing::{info, warn};

use crate::{
    configuration::Configuration,
    startup::state_dir::StateDir,
    tasks::Periodic,
    trust::keys::{CloudIdentity, Keys, Trust},
};

/// Time between two warnings of an expiry.
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Why this host's certificate cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SecurityError {
    /// The files.
    #[error("use the files of transport")]
    Files(#[from] FilesError),
    /// It is somebody else's.
    #[error(
        "transport.tls: the certificate is that of {name}, and agent.host is {host}: `deployinator ca host {host}` makes one"
    )]
    AnotherHost {
        /// Whom it names.
        name: Name,
        /// This host.
        host: model::HostId,
    },
}

/// This host's certificate, where somebody puts one there.
///
/// # Errors
/// See [`SecurityError`].
pub(crate) fn from_files(settings: &Settings) -> Result<Option<Credentials>, SecurityError> {
    let Some(Tls { folder, ca, .. }) = &settings.transport.tls else { return Ok(None) };
    ca.as_deref()
        .map(|ca| tls::ca_warning(ca, settings.cluster.name.as_str(), WARNING_PERIOD))
        .transpose()?;
    let Some(folder) = folder else { return Ok(None) };
    let credentials = Credentials::open(folder)?;
    let (name, host) = (credentials.name(), settings.agent.host.clone());
    if name.host().as_ref() == Some(&host) {
        Ok(Some(credentials))
    } else {
        Err(SecurityError::AnotherHost { name, host })
    }
}

/// What this host shows others, as the configuration says.
///
/// # Errors
/// See [`SecurityError`].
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
    let name =
        Name { fleet: format!("spiffe://{cluster}"), kind: Kind::Host, own: settings.agent.host.to_string() };
    let own = tls.aws.then(|| OwnKey { file: state.tls().join("tls.key"), name, ca: tls.ca.clone() });
    let credentials =
        Credentials::new(Sources { folder: tls.folder.clone(), own, notary: Some(keys.clone()) })?;
    if let Some(key) = credentials.own_key() {
        info!(%key, "this host is known by its key");
    }
    Ok(Some(Trust { credentials, keys }))
}

/// How this agent reaches others.
pub(crate) fn connector(credentials: Option<Credentials>, settings: &Settings) -> Option<Connector> {
    credentials.map(|credentials| Connector::new(credentials).or_plaintext(settings.transport.insecure))
}

/// What whoever runs the agent should know of this.
pub(crate) fn warnings(settings: &Settings) -> Vec<String> {
    let insecure = settings.transport.insecure;
    if settings.transport.tls.is_none() {
        let text = "transport.insecure = true: traffic between agents is neither encrypted nor authenticated; transport.tls changes that";
        return insecure.then(|| text.to_owned()).into_iter().collect();
    }
    // The agent does not start with files that it cannot use, and says so itself.
    let files = from_files(settings).ok().flatten();
    let ends = files.as_ref().map(expiries).unwrap_or_default();
    let open = insecure.then(|| {
        "transport.insecure = true: hosts of the fleet may still speak plaintext; once all of them have transport.tls, `deployinator cluster require-tls` ends that".to_owned()
    });
    let nobody = settings
        .people
        .values()
        .all(|person| person.role == Role::Viewer)
        .then(|| "people: nobody may push; set people.NAME.role to \"deployer\" or more".to_owned());
    let has_ca = settings.transport.tls.as_ref().is_some_and(|tls| tls.folder.is_some() || tls.ca.is_some());
    let has_admin =
        settings.people.values().any(|person| person.role == Role::Admin && person.services.is_empty());
    let locked_out = match (has_ca, has_admin) {
        (true, true) => None,
        (true, false) => Some(
            "people: there is no admin to recover the cluster; set people.NAME.role = \"admin\"".to_owned(),
        ),
        (false, _) => Some(format!(
            "transport.ca: no admin certificate works while AWS is down; make one with `deployinator ca new {}` and `deployinator ca person NAME`, and name ca.crt here",
            settings.cluster.name
        )),
    };
    let spare = settings.transport.tls.as_ref().and_then(|tls| {
        let cluster = &settings.cluster.name;
        let why = tls::ca_warning(tls.ca.as_ref()?, cluster.as_str(), WARNING_PERIOD).ok()??;
        Some(format!(
            "transport.ca {why}, so no admin certificate will work while AWS is down; `deployinator ca new {cluster}` makes another one"
        ))
    });
    ends.into_iter().chain(open).chain(nobody).chain(locked_out).chain(spare).collect()
}

fn expiries(credentials: &Credentials) -> Vec<String> {
    let tls::Expiries { certificate, ca } = credentials.expiries();
    let renew = "and other hosts refuse an expired one. Put a newer one there; it is read within seconds";
    let certificate = certificate.map(|expiry| format!("the certificate of transport.tls {expiry}, {renew}"));
    let replace =
        "which ends all its certificates. Replace it, as the guide's page on certificates describes";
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
        // The checks at startup have just warned.
        let warned = (!expiries(&credentials).is_empty()).then(Instant::now);
        Self { credentials, warned }
    }
}

impl Periodic for CertificateReload {
    const NAME: &'static str = "certificate reload";
    const INTERVAL: Duration = Duration::from_secs(10);

    async fn run_once(&mut self) -> Result<(), String> {
        let reloaded = self.credentials.refresh();
        if matches!(reloaded, Ok(true)) {
            self.warned = None;
            info!(name = %self.credentials.name(), "this host has another certificate from now on");
        }
        if self.warned.is_none_or(|warned| DAY <= warned.elapsed()) {
            for warning in expiries(&self.credentials) {
                self.warned = Some(Instant::now());
                warn!("{warning}");
            }
        }
        reloaded.map(drop).map_err(|error| format!("{}; the one before stays in use", Chain(&error)))
    }
}
