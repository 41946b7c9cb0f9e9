//! Reads a service's secrets before each start, and caches them in a file in memory, never on disk.
//!
//! The keeper reads that file like any other environment file, so it can restart a program by itself, even while AWS is
//! unreachable. Without root the file is in `/dev/shm`, which systemd empties at an ordinary user's last logout.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, DirBuilder, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use model::ServiceName;
use ports::{
    Fault, FaultKind, Secret, SecretSource, fault::Chain, secret::Provider, supervisor::EnvironmentFile,
};
use rustix::process::geteuid;
use serde_json::Value;
use tokio::{sync::Mutex, time::timeout};
use tracing::{error, warn};

/// Maximum age of the cache for the prestart checks. They run every few seconds while a service is up, and AWS counts
/// and bills each read.
pub(crate) const MAX_AGE: Duration = Duration::from_secs(300);
/// Maximum age after a process exits, possibly because a secret was rotated. It limits the calls that a crash loop causes.
pub(crate) const MAX_AGE_AFTER_EXIT: Duration = Duration::from_secs(10);
/// The prestart checks wait this long before they retry a failed read.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// Timeout for a read when cached values exist. It is short, because the host may be out of service.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for a read without cached values. The call also has its own timeout.
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The secrets of one service on this host.
pub struct Secrets {
    service: ServiceName,
    source: Arc<dyn SecretSource>,
    cache: SecretsFile,
    /// Held during a read.
    last: Mutex<Option<LastRead>>,
}

/// The time of the last read, and its error.
#[derive(Debug)]
struct LastRead {
    at: Instant,
    fault: Option<(FaultKind, String, String)>,
}

impl Secrets {
    /// `state` is the agent's state directory. It separates the secrets of several agents on one machine.
    pub(crate) fn new(
        wanted: BTreeMap<String, Secret>,
        source: Arc<dyn SecretSource>,
        state: &Path,
        service: &ServiceName,
    ) -> Self {
        let cache = SecretsFile { wanted, root: runtime_dir(), file: file_of(state, service) };
        Self { service: service.clone(), source, cache, last: Mutex::default() }
    }

    /// Reads the secrets, unless they were read within `age`.
    ///
    /// # Errors
    /// A secret could not be read, and has no cached value.
    pub(crate) async fn renew(&self, age: Duration) -> Result<(), Fault> {
        let mut last = self.last.lock().await;
        let known = self.cache.read()?;
        let is_complete = self.cache.wanted.len() == known.len();
        match &*last {
            Some(LastRead { at, .. }) if is_complete && at.elapsed() < age => return Ok(()),
            Some(LastRead { at, fault: Some((kind, attempted, message)) })
                if !is_complete && at.elapsed() < age.min(RETRY_DELAY) =>
            {
                return Err(Fault::new(*kind, attempted.clone(), message.clone()));
            }
            _ => (),
        }
        let answers = self.fetch(if is_complete { REFRESH_TIMEOUT } else { FIRST_READ_TIMEOUT }).await;
        let updated = self.cache.update(known, answers);
        let fault = updated.as_ref().err();
        let fault =
            fault.map(|fault| (fault.kind, fault.attempted.clone(), Chain(&*fault.source).to_string()));
        *last = Some(LastRead { at: Instant::now(), fault });
        match updated? {
            Some(fault) if fault.kind == FaultKind::Permanent => {
                error!(service = %self.service, error = %Chain(&fault), "cannot read a secret: using its cached value until the next boot");
            }
            Some(fault) => {
                warn!(service = %self.service, error = %Chain(&fault), "cannot read a secret for now: using its cached value");
            }
            None => (),
        }
        Ok(())
    }

    /// Reads each secret with a single call, so that values that belong together change together.
    async fn fetch(&self, limit: Duration) -> Vec<(Secret, Result<String, Fault>)> {
        let whole: BTreeSet<Secret> = self.cache.wanted.values().map(Secret::whole).collect();
        let read = whole.into_iter().map(|secret| async {
            let answer = timeout(limit, self.source.read(&secret)).await;
            let late =
                |_| Err(Fault::new(FaultKind::Transient, format!("read {secret}"), "no answer in time"));
            let answer = answer.unwrap_or_else(late);
            (secret, answer)
        });
        join_all(read).await
    }
}

fn file_of(state: &Path, service: &ServiceName) -> PathBuf {
    runtime_dir().join(state.strip_prefix("/").unwrap_or(state)).join(format!("{service}.env"))
}

/// The environment files of a service, followed by the one with its secrets.
pub fn environment_files(
    state: &Path,
    service: &ServiceName,
    configured: &config::Service,
) -> Vec<EnvironmentFile> {
    let secrets = (!configured.secrets.is_empty())
        .then(|| EnvironmentFile { path: file_of(state, service), optional: false });
    configured.programs.environment_files.iter().cloned().chain(secrets).collect()
}

/// A directory in memory, where secrets outlive the agent process.
fn runtime_dir() -> PathBuf {
    let user = geteuid();
    if user.is_root() {
        return "/run/deployinator".into();
    }
    format!("/dev/shm/deployinator-{}", user.as_raw()).into()
}

/// The cache file, and the secrets that belong in it.
#[derive(Debug)]
struct SecretsFile {
    wanted: BTreeMap<String, Secret>,
    /// Only the agent's user may access this directory.
    root: PathBuf,
    file: PathBuf,
}

impl SecretsFile {
    /// The cached values of the configured secrets.
    fn read(&self) -> Result<BTreeMap<String, String>, Fault> {
        self.ensure_private_dir()?;
        let text = fs::read_to_string(&self.file).unwrap_or_default();
        let head: BTreeSet<&str> = text.lines().next().unwrap_or_default().split(' ').collect();
        let file = EnvironmentFile { path: self.file.clone(), optional: true };
        let mut known = supervisor::environment::read(&[file]).unwrap_or_default();
        // Discard a value that was read from a different address.
        known.retain(|name, _| {
            self.wanted.get(name).is_some_and(|secret| head.contains(format!("{name}={secret}").as_str()))
        });
        Ok(known)
    }

    /// Stores the new values, and keeps the cached ones for failed reads. Returns the fault as `Ok` if every secret still has a value.
    fn update(
        &self,
        known: BTreeMap<String, String>,
        answers: Vec<(Secret, Result<String, Fault>)>,
    ) -> Result<Option<Fault>, Fault> {
        let (mut values, mut last_fault) = (known.clone(), None);
        for (whole, answer) in answers {
            let variables = self.wanted.iter().filter(|(_, secret)| secret.whole() == whole);
            match answer {
                Ok(text) => {
                    for (name, secret) in variables {
                        match value(secret, &text) {
                            Ok(value) => drop(values.insert(name.clone(), value)),
                            Err(fault) => last_fault = Some(fault),
                        }
                    }
                }
                Err(fault) => last_fault = Some(fault),
            }
        }
        if values != known
            && let Err(error) = self.write(&values)
        {
            let _ = fs::remove_file(self.temporary());
            last_fault =
                Some(Fault::new(FaultKind::Transient, format!("write {}", self.file.display()), error));
            values = known;
        }
        if values.len() == self.wanted.len() {
            Ok(last_fault)
        } else {
            Err(last_fault.expect("a missing value has a fault"))
        }
    }

    /// Creates the directory and checks its owner and mode. Outside `/run`, another user could have created it.
    fn ensure_private_dir(&self) -> Result<(), Fault> {
        let attempted = || format!("store secrets in {}", self.root.display());
        match DirBuilder::new().mode(0o700).create(&self.root) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                return Err(Fault::new(FaultKind::Transient, attempted(), error));
            }
            _ => (),
        }
        let found = fs::symlink_metadata(&self.root);
        let found = found.map_err(|error| Fault::new(FaultKind::Transient, attempted(), error))?;
        if found.is_dir() && found.uid() == geteuid().as_raw() && found.mode() & 0o077 == 0 {
            return Ok(());
        }
        Err(Fault::new(FaultKind::Permanent, attempted(), "other users can read or change it: remove it"))
    }

    fn temporary(&self) -> PathBuf {
        self.file.with_extension("new")
    }

    fn write(&self, values: &BTreeMap<String, String>) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(self.file.parent().unwrap_or(&self.root))?;
        let temporary = self.temporary();
        // An earlier run may have left one behind.
        let _ = fs::remove_file(&temporary);
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary)?;
        let addresses = values.keys().filter_map(|name| Some(format!(" {name}={}", self.wanted.get(name)?)));
        writeln!(file, "#{}", addresses.collect::<String>())?;
        for (name, value) in values {
            writeln!(file, "{name}=\"{}\"", quoted(value))?;
        }
        fs::rename(&temporary, &self.file)
    }
}

/// Extracts a variable's value from the whole secret.
fn value(secret: &Secret, whole: &str) -> Result<String, Fault> {
    let Provider::SecretsManager { key: Some(key) } = &secret.provider else { return Ok(whole.to_owned()) };
    let invalid = |message: &str| Fault::new(FaultKind::Permanent, format!("read {secret}"), message);
    // The error must not quote the content, which is secret.
    let values: Value = serde_json::from_str(whole).map_err(|_| invalid("it is not JSON"))?;
    match &values[key] {
        Value::String(value) => Ok(value.clone()),
        value @ (Value::Number(_) | Value::Bool(_)) => Ok(value.to_string()),
        _ => Err(invalid("its JSON has no string, number or boolean with that key")),
    }
}

/// Escapes a value for double quotes in an environment file.
fn quoted(value: &str) -> String {
    let mut text = String::with_capacity(value.len());
    for c in value.chars() {
        if matches!(c, '\\' | '"' | '`' | '$') {
            text.push('\\');
        }
        text.push(c);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cache(dir: &Path, wanted: &[(&str, &str)]) -> SecretsFile {
        let secret =
            |(name, address): &(&str, &str)| ((*name).to_owned(), address.parse().expect("an address"));
        let root = dir.join("a");
        SecretsFile { wanted: wanted.iter().map(secret).collect(), file: root.join("b/web.env"), root }
    }

    fn update(cache: &SecretsFile, answers: &[(&str, Option<&str>)]) -> Result<Option<Fault>, Fault> {
        let silent = || Fault::new(FaultKind::Transient, "read it", "no answer in time");
        let answer = |(address, text): &(&str, Option<&str>)| {
            (address.parse().expect("an address"), text.map(str::to_owned).ok_or_else(silent))
        };
        cache.update(cache.read().expect("a folder"), answers.iter().map(answer).collect())
    }

    fn read(cache: &SecretsFile) -> BTreeMap<String, String> {
        let file = EnvironmentFile { path: cache.file.clone(), optional: false };
        supervisor::environment::read(&[file]).expect("the keeper can read it")
    }

    #[test]
    fn a_secret_is_stored_unchanged_and_private() {
        let dir = tempfile::tempdir().unwrap();
        let odd = " a'b\"c\\d`e$f\n# g=h\n\\\"i ";
        let cache = cache(dir.path(), &[("PASSWORD", "ssm:/web")]);
        assert!(update(&cache, &[("ssm:/web", Some(odd))]).unwrap().is_none());
        assert_eq!(read(&cache), BTreeMap::from([("PASSWORD".to_owned(), odd.to_owned())]));
        assert_eq!(fs::metadata(&cache.file).unwrap().mode() & 0o777, 0o600);
        assert_eq!(cache.read().unwrap(), read(&cache), "the agent reads it as the keeper does");
    }

    #[test]
    fn an_unreadable_secret_keeps_only_its_own_cached_value() {
        let dir = tempfile::tempdir().unwrap();
        let both = [("PASSWORD", "ssm:/web"), ("TOKEN", "secretsmanager:web#token")];
        let of = |password, token| [("ssm:/web", password), ("secretsmanager:web", token)];
        let first = cache(dir.path(), &both);
        update(&first, &of(Some("1"), None)).expect_err("no token is known yet");
        assert_eq!(read(&first)["PASSWORD"], "1", "the value that was read is cached for the next attempt");
        update(&first, &of(None, Some(r#"{"token":7}"#))).unwrap().expect("a warning about the password");
        update(&first, &of(Some("2"), None)).unwrap().expect("a warning about the token");
        assert_eq!((read(&first)["PASSWORD"].as_str(), read(&first)["TOKEN"].as_str()), ("2", "7"));
        let moved = cache(dir.path(), &[("PASSWORD", "ssm:/other")]);
        update(&moved, &[("ssm:/other", None)]).expect_err("that one was never read");
    }

    #[test]
    fn a_folder_that_others_may_change_is_not_used() {
        let dir = tempfile::tempdir().unwrap();
        let cache = cache(dir.path(), &[("PASSWORD", "ssm:/web")]);
        DirBuilder::new().mode(0o755).create(&cache.root).unwrap();
        let fault = cache.read().expect_err("other users can read it");
        assert!(Chain(&fault).to_string().ends_with("other users can read or change it: remove it"));
    }
}
