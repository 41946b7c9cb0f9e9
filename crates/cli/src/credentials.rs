//! Turns `--tls` and `--oidc` into credentials that authenticate the user and verify the agents.

use std::{
    env, fmt, fs,
    hash::{DefaultHasher, Hash, Hasher as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use model::key::KeyId;
use ports::fault::Chain;
use provision::saved_fleets::Fleets;
use tls::{Book, Credentials, Kind, Name, SelfSignedKey, Sources};

use crate::{
    failure::Failure,
    identity::{Account, GitHub, Token, UserNotary},
};

/// Cached agent keys, and the keys of other profiles and jobs, are deleted at this age.
const MAX_KEY_AGE: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// The parsed value of `--tls`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TlsSource {
    /// A directory with a certificate, its key and the trusted CA.
    Folder(PathBuf),
    /// The user's AWS identity. If `role` is set, the cluster's hosts must have that role.
    Aws { cluster: Option<String>, role: Option<String> },
    /// A CA file that verifies the fleet's agents. The user authenticates with an OIDC token.
    Ca { fleet: String, file: PathBuf },
}

impl TlsSource {
    pub(crate) fn read(text: &str) -> Self {
        let rest = match text.split_once(':') {
            Some(("aws", rest)) => rest,
            Some(("ca", rest)) => {
                let (fleet, file) = rest.split_once(':').unwrap_or(("", rest));
                return Self::Ca { fleet: fleet.into(), file: file.into() };
            }
            None if text == "aws" => "",
            _ => return Self::Folder(text.into()),
        };
        let (cluster, role) = rest.split_once('/').unwrap_or((rest, ""));
        let non_empty = |text: &str| Some(text.to_owned()).filter(|text| !text.is_empty());
        Self::Aws { cluster: non_empty(cluster), role: non_empty(role) }
    }

    /// Prepares the value for saving: makes paths absolute, and defaults the cluster name to the
    /// fleet name.
    pub(crate) fn for_fleet(self, fleet: &str) -> Result<Self, Failure> {
        let absolute = |path: &Path| {
            std::path::absolute(path).map_err(|error| {
                Failure::usage(format!("find {}: {error}", path.display()), "use an absolute path")
            })
        };
        match self {
            Self::Folder(folder) => absolute(&folder).map(Self::Folder),
            Self::Ca { fleet, file } => Ok(Self::Ca { fleet, file: absolute(&file)? }),
            Self::Aws { cluster, role } => {
                Ok(Self::Aws { cluster: cluster.or_else(|| Some(fleet.to_owned())), role })
            }
        }
    }
}

impl fmt::Display for TlsSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Folder(folder) => folder.display().fmt(f),
            Self::Ca { fleet, file } => write!(f, "ca:{fleet}:{}", file.display()),
            Self::Aws { cluster, role } => {
                write!(f, "aws:{}", cluster.as_deref().unwrap_or_default())?;
                role.iter().try_for_each(|role| write!(f, "/{role}"))
            }
        }
    }
}

/// TLS credentials. If they have no certificate, `notary` proves to agents who owns the key,
/// through AWS or OIDC.
pub(crate) struct Login {
    credentials: Credentials,
    notary: Option<Arc<UserNotary>>,
}

impl Login {
    /// Prefetches a token if one is needed, and returns the credentials.
    pub(crate) async fn prepare(self) -> Result<Credentials, Failure> {
        if let Some((notary, key)) = self.notary.zip(self.credentials.own_key()) {
            notary.prepare(key).await?;
        }
        Ok(self.credentials)
    }

    fn trusting(self, agents: Vec<KeyId>) -> Self {
        Self { credentials: self.credentials.with_pinned_keys(agents), ..self }
    }
}

/// Loads or creates the credentials. Agents with a `pinned` key are trusted without further checks.
pub(crate) fn login(
    source: &TlsSource,
    token: Option<Token>,
    pinned: &[KeyId],
) -> Result<Login, Failure> {
    match (source, &token) {
        (TlsSource::Folder(folder), None) => {
            Ok(Login { credentials: load_certificate(folder, pinned)?, notary: None })
        }
        (TlsSource::Ca { fleet, file }, Some(_)) if !fleet.is_empty() => {
            Ok(login_with_key(source, fleet, token, None, Some(file.clone()))?
                .trusting(pinned.to_vec()))
        }
        (TlsSource::Ca { .. }, None) => Err(Failure::usage(
            "--tls ca: verifies the agents, but does not authenticate you",
            "add `--oidc github` or `--oidc env:VARIABLE`",
        )),
        (TlsSource::Aws { cluster: None, .. }, _) => Err(Failure::usage(
            "--tls aws: a cluster name is required",
            "use the cluster.name of its hosts: `--tls aws:CLUSTER`",
        )),
        (TlsSource::Aws { cluster: Some(cluster), role }, _)
            if token.is_none() || role.as_ref().is_some_and(|role| role.starts_with("arn:")) =>
        {
            let next =
                "`--tls` takes aws:CLUSTER, aws:CLUSTER/ROLE, or a folder with a certificate";
            let aws = Account::new(cluster, role.as_deref())
                .map_err(|why| Failure::usage(format!("--tls aws: {why}"), next))?;
            Ok(login_with_key(source, cluster, token, Some(aws), None)?.trusting(pinned.to_vec()))
        }
        _ => Err(unverified_agents_error()),
    }
}

/// The error for `--oidc` without a suitable `--tls`. A token must never be sent to an unverified
/// agent.
pub(crate) fn unverified_agents_error() -> Failure {
    let next = "add `--tls aws:CLUSTER/ARN` with the role of the hosts, or `--tls ca:FLEET:FILE` with their ca.crt";
    Failure::usage("--oidc needs a way to verify the agents", next)
}

fn load_certificate(folder: &Path, pinned: &[KeyId]) -> Result<Credentials, Failure> {
    let next = "create a folder with ca.crt, tls.crt and tls.key: `deployinator ca person NAME`";
    let credentials = Credentials::open(folder).map_err(|error| {
        Failure::usage(
            Chain(&error).to_string(),
            if error.is_expired_ca() { api::REPLACE_CA_HINT } else { next },
        )
    })?;
    // Also trust the agent keys that this user has verified through AWS, which works during an AWS
    // outage.
    let mut agents = pinned.to_vec();
    for (fleets, fleet) in Fleets::for_current_user().iter().zip(credentials.fleets()) {
        let books = files(&fleets.keys(&fleet))
            .filter(|file| file.extension().is_some_and(|end| end == "json"));
        agents.extend(books.flat_map(|file| Book::open(&file, &fleet).find(|_| true).into_keys()));
    }
    Ok(credentials.with_pinned_keys(agents))
}

fn login_with_key(
    source: &TlsSource,
    fleet: &str,
    token: Option<Token>,
    aws: Option<Account>,
    ca: Option<PathBuf>,
) -> Result<Login, Failure> {
    let next = "set HOME or XDG_CONFIG_HOME to a writable folder; your key is stored there";
    let folder = Fleets::for_current_user()
        .ok_or_else(|| Failure::usage("no configuration folder to store a key in", next))?
        .keys(fleet);
    fs::create_dir_all(&folder)
        .map_err(|error| Failure::usage(format!("create {}: {error}", folder.display()), next))?;
    if let Some(ca) = &ca {
        tls::check_ca(ca).map_err(|error| {
            Failure::usage(Chain(&error).to_string(), "use the same ca.crt as the hosts")
        })?;
    }
    // Agents bind a key to one identity, so each profile or job needs its own key. Verified agents
    // are cached per `--tls` value, because passing one check does not imply passing a stricter
    // one.
    let identity = (
        &token,
        ["AWS_PROFILE", "AWS_ACCESS_KEY_ID", "AWS_ROLE_ARN"]
            .map(|name| env::var_os(name).filter(|_| token.is_none())),
    );
    let file = folder.join(format!("{:x}.key", hash(&identity)));
    let book = folder.join(format!("{:x}.json", hash(&source.to_string())));
    // Keep the current key: agents may still accept it, and a new one cannot be proven while STS is
    // down.
    let age = |file: &PathBuf| file.metadata().ok()?.modified().ok()?.elapsed().ok();
    for old in
        files(&folder).filter(|old| *old != file && age(old).is_some_and(|age| age > MAX_KEY_AGE))
    {
        let _ = fs::remove_file(old);
    }
    let name = Name { fleet: format!("spiffe://{fleet}"), kind: Kind::Person, id: "you".into() };
    let github = GitHub::new(file.with_extension("sent"));
    let notary = Arc::new(UserNotary {
        book: Book::open(&book, fleet),
        fleet: fleet.into(),
        token,
        github,
        aws,
    });
    let sources = Sources {
        folder: None,
        self_signed: Some(SelfSignedKey { file, name, ca }),
        notary: Some(notary.clone()),
    };
    let credentials = Credentials::new(sources)
        .map_err(|error| Failure::usage(Chain(&error).to_string(), next))?;
    Ok(Login { credentials, notary: Some(notary) })
}

/// Used only for file names. If another build hashes differently, the CLI just creates and
/// authenticates a new key.
fn hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

fn files(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_source_round_trips_through_text() {
        for (text, expected) in [
            ("aws", "aws:prod"),
            ("aws:", "aws:prod"),
            ("aws:blue", "aws:blue"),
            ("aws:blue/host", "aws:blue/host"),
            ("aws:/host", "aws:prod/host"),
            ("ca:blue:/ca.crt", "ca:blue:/ca.crt"),
            ("/etc/me", "/etc/me"),
        ] {
            let source = TlsSource::read(text).for_fleet("prod").unwrap();
            assert_eq!(source.to_string(), expected, "{text}");
            assert_eq!(TlsSource::read(expected), source);
        }
        assert!(matches!(TlsSource::read("./aws"), TlsSource::Folder(_)));
    }
}
