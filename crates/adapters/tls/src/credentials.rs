//! The local identity and trust anchors, which are reloaded when their files change.

use std::{
    fmt, fs,
    path::{Path, PathBuf},
    sync::{Arc, PoisonError, RwLock},
    time::Duration,
};

use model::{HostId, fleet::Ban, key::KeyId};
use serde::{Deserialize, Serialize};
use tokio_rustls::rustls::{
    ServerConfig,
    pki_types::{CertificateDer, UnixTime},
};

use crate::{
    expiry::{Expiries, Expiry},
    files::{self, FilesError},
    handshake,
    introduction::Notary,
    key::{Key, Purpose},
    name::{Kind, Name, without_scheme},
    trust::{TrustError, TrustStore},
};

/// The extension of the file, next to the key, that holds the last renewal.
const RENEWAL_EXTENSION: &str = "renewal";

/// The inputs for [`Credentials`]. At least one of `folder` and `self_signed` is required. A host
/// has both while its fleet migrates between them.
#[derive(Clone, Default)]
pub struct Sources {
    /// A folder with `ca.crt`, `tls.crt` and `tls.key`.
    pub folder: Option<PathBuf>,
    /// A self-signed key.
    pub self_signed: Option<SelfSignedKey>,
    /// Proves the ownership of `self_signed`, and verifies the self-signed keys of peers.
    pub notary: Option<Arc<dyn Notary>>,
}

/// Settings for a self-signed key.
#[derive(Debug, Clone)]
pub struct SelfSignedKey {
    /// The key file. Created if missing.
    pub file: PathBuf,
    /// The key's owner.
    pub name: Name,
    /// An optional CA file. A host uses it to verify people's certificates, and a person to verify
    /// hosts' certificates.
    pub ca: Option<PathBuf>,
}

/// A key rotation, signed by both the old and the new key. A host can therefore transfer only its
/// own identity, and only to a key that it holds.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Renewal {
    pub(crate) keys: [KeyId; 2],
    /// The certificate and signature for each key.
    signed: [(Vec<u8>, Vec<u8>); 2],
}

impl Renewal {
    fn new(old: &Key, new: &Key) -> Option<Self> {
        let text = [old.id.0, new.id.0].concat();
        let sign = |key: &Key| {
            Some((key.certified.cert.first()?.to_vec(), key.sign(Purpose::Renewal, &text)?))
        };
        Some(Self { keys: [old.id, new.id], signed: [sign(old)?, sign(new)?] })
    }

    /// The old key and the new one, if both have signed.
    #[must_use]
    pub fn keys(&self) -> Option<[KeyId; 2]> {
        let text = self.keys.map(|key| key.0).concat();
        let signers = self
            .signed
            .each_ref()
            .map(|(certificate, signature)| Purpose::Renewal.signer(certificate, &text, signature));
        (signers == self.keys.map(Some)).then_some(self.keys)
    }
}

/// The local identity and trust anchors. Clones share them, including reloads.
#[derive(Clone)]
pub struct Credentials {
    pub(crate) sources: Arc<Sources>,
    /// Agent keys that the user has pinned.
    pub(crate) pinned: Arc<[KeyId]>,
    loaded: Arc<RwLock<Arc<LoadedCredentials>>>,
    expiring_agent: Arc<RwLock<Option<(Expiry, HostId)>>>,
}

/// A snapshot of the credential files.
pub(crate) struct LoadedCredentials {
    pub(crate) name: Name,
    /// The CA-signed key, and the CAs to trust.
    pub(crate) certified: Option<(Key, TrustStore)>,
    pub(crate) self_signed: Option<Key>,
    /// The rotation that produced `self_signed`.
    pub(crate) renewal: Option<Renewal>,
    /// Loaded from [`SelfSignedKey::ca`].
    pub(crate) peer_ca: Option<TrustStore>,
    pub(crate) server: Arc<ServerConfig>,
    expiries: Expiries,
    file_contents: Vec<Vec<u8>>,
}

impl Credentials {
    /// Loads the certificate, key and CA from `folder`.
    ///
    /// # Errors
    /// See [`FilesError`].
    pub fn open(folder: &Path) -> Result<Self, FilesError> {
        Self::new(Sources { folder: Some(folder.to_owned()), ..Sources::default() })
    }

    /// Loads the credentials from `sources`.
    ///
    /// # Errors
    /// See [`FilesError`].
    pub fn new(sources: Sources) -> Result<Self, FilesError> {
        let self_signed = sources
            .self_signed
            .as_ref()
            .map(|self_signed| Key::load_or_generate(&self_signed.file))
            .transpose()?;
        let loaded = Arc::new(RwLock::new(Arc::new(sources.load(self_signed)?)));
        Ok(Self {
            sources: Arc::new(sources),
            pinned: Arc::default(),
            loaded,
            expiring_agent: Arc::default(),
        })
    }

    /// Pins these agent keys, which are then trusted as hosts of the fleet without verification.
    #[must_use]
    pub fn with_pinned_keys(self, agents: Vec<KeyId>) -> Self {
        Self { pinned: agents.into(), ..self }
    }

    /// Reloads the files and returns whether they changed. On error, the previous credentials stay
    /// in use.
    ///
    /// # Errors
    /// See [`FilesError`].
    pub fn refresh(&self) -> Result<bool, FilesError> {
        if self.snapshot().file_contents == self.sources.file_contents()? {
            return Ok(false);
        }
        let mut loaded = self.loaded.write().unwrap_or_else(PoisonError::into_inner);
        *loaded = Arc::new(self.sources.load(loaded.self_signed.clone())?);
        Ok(true)
    }

    /// The local identity's name.
    #[must_use]
    pub fn name(&self) -> Name {
        self.snapshot().name.clone()
    }

    /// The fleet names for signed calls and tokens, from the certificate and from the self-signed
    /// key.
    #[must_use]
    pub fn fleets(&self) -> Vec<String> {
        let mut fleets = vec![without_scheme(&self.snapshot().name.fleet).to_owned()];
        fleets.extend(
            self.sources
                .self_signed
                .iter()
                .map(|self_signed| without_scheme(&self_signed.name.fleet).to_owned()),
        );
        fleets.dedup();
        fleets
    }

    /// The certificate and CA expiry dates that fall within the warning period.
    #[must_use]
    pub fn expiries(&self) -> Expiries {
        self.snapshot().expiries.near()
    }

    /// The earliest certificate expiry among the agents called with these credentials, and that
    /// agent's host. `None` if no expiry is within the warning period.
    #[must_use]
    pub fn expiring_agent(&self) -> Option<(Expiry, HostId)> {
        self.expiring_agent.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn record_agent_expiry(&self, expiry: Expiry, host: HostId) {
        if expiry.is_near() {
            let mut first = self.expiring_agent.write().unwrap_or_else(PoisonError::into_inner);
            *first = first.take().into_iter().chain([(expiry, host)]).min();
        }
    }

    /// The certificate and CA expiry dates, regardless of the warning period.
    #[must_use]
    pub fn all_expiries(&self) -> Expiries {
        self.snapshot().expiries
    }

    /// The keys that may be presented in a handshake.
    #[must_use]
    pub fn keys(&self) -> Vec<KeyId> {
        let loaded = self.snapshot();
        loaded
            .certified
            .iter()
            .map(|(key, _)| key)
            .chain(&loaded.self_signed)
            .map(|key| key.id)
            .collect()
    }

    /// Refuses a banned key or host.
    pub(crate) fn check_bans(
        &self,
        key: Option<KeyId>,
        host: Option<HostId>,
    ) -> Result<(), TrustError> {
        let Some(notary) = &self.sources.notary else { return Ok(()) };
        let mut subjects = key.map(Ban::Key).into_iter().chain(host.map(Ban::Host));
        subjects
            .find(|ban| notary.book().has_ban(ban))
            .map_or(Ok(()), |ban| Err(TrustError::Banned(ban)))
    }

    /// Signs a call with the CA-signed key, or else with the self-signed key.
    #[must_use]
    pub fn sign(&self, call: &[u8]) -> Option<Vec<u8>> {
        self.snapshot().signing_key()?.sign(Purpose::Call, call)
    }

    /// The certificate chain of the key that [`Self::sign`] uses.
    #[must_use]
    pub fn chain(&self) -> Vec<Vec<u8>> {
        self.snapshot()
            .signing_key()
            .iter()
            .flat_map(|key| &key.certified.cert)
            .map(|der| der.to_vec())
            .collect()
    }

    /// Verifies a client's chain against the trusted CAs, and returns its name.
    ///
    /// # Errors
    /// See [`TrustError`].
    pub fn verify_client(&self, chain: &[Vec<u8>]) -> Result<Name, TrustError> {
        self.snapshot().verify_client(
            &chain.iter().map(|der| CertificateDer::from(&der[..])).collect::<Vec<_>>(),
        )
    }

    /// The id of the self-signed key.
    #[must_use]
    pub fn own_key(&self) -> Option<KeyId> {
        self.snapshot().self_signed.as_ref().map(|self_signed| self_signed.id)
    }

    /// The age of the self-signed key.
    #[must_use]
    pub fn age(&self) -> Option<Duration> {
        fs::metadata(&self.sources.self_signed.as_ref()?.file).ok()?.modified().ok()?.elapsed().ok()
    }

    /// A renewal from the current key to itself, which retires the previous key.
    #[must_use]
    pub fn confirmation(&self) -> Option<Renewal> {
        self.snapshot()
            .self_signed
            .as_ref()
            .and_then(|self_signed| Renewal::new(self_signed, self_signed))
    }

    /// Generates the next key, and switches to it if `announce` returns true. Otherwise the key
    /// stays on disk for a retry.
    ///
    /// # Errors
    /// See [`FilesError`].
    pub async fn renew<F: Future<Output = bool>>(
        &self,
        announce: impl FnOnce(Renewal) -> F,
    ) -> Result<bool, FilesError> {
        let Some(SelfSignedKey { file, .. }) = &self.sources.self_signed else { return Ok(false) };
        let next_file = file.with_extension("next");
        let next = Key::load_or_generate(&next_file)?;
        let Some(renewal) = self
            .snapshot()
            .self_signed
            .as_ref()
            .and_then(|self_signed| Renewal::new(self_signed, &next))
        else {
            return Ok(false);
        };
        let renewal_file = file.with_extension(RENEWAL_EXTENSION);
        let text = serde_json::to_vec(&renewal)
            .map_err(|error| FilesError::malformed(&renewal_file, error.to_string()))?;
        if !announce(renewal).await {
            return Ok(false);
        }
        atomicfile::replace(&renewal_file, &text, atomicfile::PUBLIC)
            .map_err(|source| FilesError::Write { path: renewal_file, source })?;
        let loaded = Arc::new(self.sources.load(Some(next))?);
        let failed = |source| FilesError::Write { path: file.clone(), source };
        fs::rename(&next_file, file).map_err(failed)?;
        *self.loaded.write().unwrap_or_else(PoisonError::into_inner) = loaded;
        atomicfile::sync_parent(file).map_err(failed).map(|()| true)
    }

    /// Whether the fleet has disabled plaintext.
    #[must_use]
    pub fn is_tls_only(&self) -> bool {
        self.sources.notary.as_ref().is_some_and(|notary| notary.book().is_tls_only())
    }

    pub(crate) fn snapshot(&self) -> Arc<LoadedCredentials> {
        self.loaded.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Credentials({})", self.snapshot().name)
    }
}

impl Sources {
    /// The contents of the externally managed files, for change detection.
    fn file_contents(&self) -> Result<Vec<Vec<u8>>, FilesError> {
        let paths = self.folder.iter().flat_map(|folder| files::in_folder(folder));
        paths
            .chain(self.self_signed.iter().filter_map(|self_signed| self_signed.ca.clone()))
            .map(|path| files::read(&path))
            .collect()
    }

    fn load(&self, self_signed: Option<Key>) -> Result<LoadedCredentials, FilesError> {
        // Read these first, so that a change during loading triggers another reload.
        let file_contents = self.file_contents()?;
        let from_folder = self.folder.as_deref().map(files::load_folder).transpose()?;
        let (name, certified) =
            from_folder.map(|(name, key, trust_store)| (name, (key, trust_store))).unzip();
        let name = name
            .or_else(|| Some(self.self_signed.as_ref()?.name.clone()))
            .expect("sources have a folder or a key");
        let peer_ca = self
            .self_signed
            .as_ref()
            .and_then(|self_signed| {
                Some(files::optional_ca(self_signed.ca.as_ref()?, &self_signed.name.fleet))
            })
            .transpose()?;
        let server = handshake::server(
            certified.as_ref().map(|(key, _)| key),
            self_signed.as_ref(),
            self.notary.is_some(),
        );
        let renewal = self.self_signed.as_ref().and_then(|self_signed| {
            serde_json::from_slice(
                &fs::read(self_signed.file.with_extension(RENEWAL_EXTENSION)).ok()?,
            )
            .ok()
        });
        let cas = self
            .folder
            .iter()
            .map(|folder| folder.join("ca.crt"))
            .chain(self.self_signed.iter().filter_map(|self_signed| self_signed.ca.clone()));
        let expiries = Expiries {
            certificate: certified
                .iter()
                .flat_map(|(key, _)| &key.certified.cert)
                .filter_map(Expiry::of)
                .min(),
            ca: cas.filter_map(|file| Expiry::of_cas(&files::certificates(&file).ok()?)).min(),
        };
        Ok(LoadedCredentials {
            name,
            certified,
            self_signed,
            renewal,
            peer_ca,
            server,
            expiries,
            file_contents,
        })
    }
}

impl LoadedCredentials {
    fn signing_key(&self) -> Option<&Key> {
        self.certified.as_ref().map(|(key, _)| key).or(self.self_signed.as_ref())
    }

    /// Verifies a client's chain against the trusted CAs, and returns its name.
    pub(crate) fn verify_client(&self, chain: &[CertificateDer<'_>]) -> Result<Name, TrustError> {
        let now = UnixTime::now();
        let result =
            self.certified.as_ref().map(|(_, trust_store)| trust_store.verify_client(chain, now));
        match (result, &self.peer_ca) {
            (None | Some(Err(TrustError::UnknownCa)), Some(people_ca)) => {
                people_ca.verify_client(chain, now)?.of_kind(Kind::Person)
            }
            (result, _) => result.unwrap_or(Err(TrustError::Unproven)),
        }
    }
}
