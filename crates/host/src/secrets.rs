//! The secrets of a service. They are read before each start, and lie in a file in memory, never on a disk.
//!
//! The keeper reads that file as any other environment file: also when it starts a program again by itself, and while AWS does not answer. Without root the
//! file is in `/dev/shm`, which systemd empties at an ordinary user's last logout.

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

/// While a service runs, it is looked every few seconds whether it could be started. Secrets are read for that only when they are older than this, as AWS
/// counts and bills such calls.
pub(crate) const AT_REST: Duration = Duration::from_secs(300);
/// The same after a process has ended: maybe because a secret has changed. One that ends again and again makes no more calls than this.
pub(crate) const AFTER_AN_EXIT: Duration = Duration::from_secs(10);
/// Whoever only looks waits so long before it asks again for what was refused.
const AFTER_A_FAULT: Duration = Duration::from_secs(10);
/// Longest wait for an answer while the last values are known: the host may be out of service.
const HURRY: Duration = Duration::from_secs(2);
/// Longest wait for the first one. The call itself has a limit, too.
const PATIENCE: Duration = Duration::from_secs(10);

/// The secrets of one service on this host.
pub struct Secrets {
    service: ServiceName,
    source: Arc<dyn SecretSource>,
    kept: SecretsFile,
    /// Held while they are read.
    last: Mutex<Option<Last>>,
}

/// When they were read last, and why that did not do.
#[derive(Debug)]
struct Last {
    at: Instant,
    fault: Option<(FaultKind, String, String)>,
}

impl Secrets {
    /// Those that the configuration names. `state` is the agent's state directory: several agents of a machine keep theirs apart.
    pub(crate) fn new(
        wanted: BTreeMap<String, Secret>,
        source: Arc<dyn SecretSource>,
        state: &Path,
        service: &ServiceName,
    ) -> Self {
        let kept = SecretsFile { wanted, root: in_memory(), file: file_of(state, service) };
        Self { service: service.clone(), source, kept, last: Mutex::default() }
    }

    /// Reads them, unless that was done no longer ago than `age`.
    ///
    /// # Errors
    /// One could not be read, and no earlier value of it is known.
    pub(crate) async fn renew(&self, age: Duration) -> Result<(), Fault> {
        let mut last = self.last.lock().await;
        let known = self.kept.read()?;
        let is_whole = self.kept.wanted.len() == known.len();
        match &*last {
            Some(Last { at, .. }) if is_whole && at.elapsed() < age => return Ok(()),
            Some(Last { at, fault: Some((kind, attempted, words)) })
                if !is_whole && at.elapsed() < age.min(AFTER_A_FAULT) =>
            {
                return Err(Fault::new(*kind, attempted.clone(), words.clone()));
            }
            _ => (),
        }
        let answers = self.ask(if is_whole { HURRY } else { PATIENCE }).await;
        let taken = self.kept.take(known, answers);
        let fault = taken.as_ref().err();
        let fault =
            fault.map(|fault| (fault.kind, fault.attempted.clone(), Chain(&*fault.source).to_string()));
        *last = Some(Last { at: Instant::now(), fault });
        match taken? {
            Some(fault) if fault.kind == FaultKind::Permanent => {
                error!(service = %self.service, error = %Chain(&fault), "a secret cannot be read any more: its last value is used until the next boot");
            }
            Some(fault) => {
                warn!(service = %self.service, error = %Chain(&fault), "the last value of a secret is used");
            }
            None => (),
        }
        Ok(())
    }

    /// What AWS says, each secret by one answer: values that belong together are changed together.
    async fn ask(&self, limit: Duration) -> Vec<(Secret, Result<String, Fault>)> {
        let whole: BTreeSet<Secret> = self.kept.wanted.values().map(Secret::whole).collect();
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
    in_memory().join(state.strip_prefix("/").unwrap_or(state)).join(format!("{service}.env"))
}

/// The environment files of a service, followed by the one with its secrets.
pub fn environment_files(
    state: &Path,
    service: &ServiceName,
    mine: &config::Service,
) -> Vec<EnvironmentFile> {
    let secrets = (!mine.secrets.is_empty())
        .then(|| EnvironmentFile { path: file_of(state, service), optional: false });
    mine.programs.environment_files.iter().cloned().chain(secrets).collect()
}

/// A folder in memory, where secrets outlive the agent.
fn in_memory() -> PathBuf {
    let user = geteuid();
    if user.is_root() {
        return "/run/deployinator".into();
    }
    format!("/dev/shm/deployinator-{}", user.as_raw()).into()
}

/// The file, and what is to be in it.
#[derive(Debug)]
struct SecretsFile {
    wanted: BTreeMap<String, Secret>,
    /// Everything below it is for the agent's user only.
    root: PathBuf,
    file: PathBuf,
}

impl SecretsFile {
    /// The last values of those that are wanted now.
    fn read(&self) -> Result<BTreeMap<String, String>, Fault> {
        self.guard()?;
        let text = fs::read_to_string(&self.file).unwrap_or_default();
        let head: BTreeSet<&str> = text.lines().next().unwrap_or_default().split(' ').collect();
        let file = EnvironmentFile { path: self.file.clone(), optional: true };
        let mut known = supervisor::environment::read(&[file]).unwrap_or_default();
        // The value of another address is of no use.
        known.retain(|name, _| {
            self.wanted.get(name).is_some_and(|secret| head.contains(format!("{name}={secret}").as_str()))
        });
        Ok(known)
    }

    /// Keeps what came, and otherwise what was known. Returns what was wrong where that was enough.
    fn take(
        &self,
        known: BTreeMap<String, String>,
        answers: Vec<(Secret, Result<String, Fault>)>,
    ) -> Result<Option<Fault>, Fault> {
        let (mut values, mut wrong) = (known.clone(), None);
        for (whole, answer) in answers {
            let of_it = self.wanted.iter().filter(|(_, secret)| secret.whole() == whole);
            match answer {
                Ok(text) => {
                    for (name, secret) in of_it {
                        match value(secret, &text) {
                            Ok(value) => drop(values.insert(name.clone(), value)),
                            Err(fault) => wrong = Some(fault),
                        }
                    }
                }
                Err(fault) => wrong = Some(fault),
            }
        }
        if values != known
            && let Err(error) = self.write(&values)
        {
            let _ = fs::remove_file(self.fresh());
            wrong = Some(Fault::new(FaultKind::Transient, format!("write {}", self.file.display()), error));
            values = known;
        }
        if values.len() == self.wanted.len() {
            Ok(wrong)
        } else {
            Err(wrong.expect("what is not there was not read"))
        }
    }

    /// Makes the folder. Elsewhere than in `/run` somebody else might have made it.
    fn guard(&self) -> Result<(), Fault> {
        let attempted = || format!("keep secrets in {}", self.root.display());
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
        Err(Fault::new(FaultKind::Permanent, attempted(), "others may read or change it: remove it"))
    }

    fn fresh(&self) -> PathBuf {
        self.file.with_extension("new")
    }

    fn write(&self, values: &BTreeMap<String, String>) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(self.file.parent().unwrap_or(&self.root))?;
        let fresh = self.fresh();
        // One that an earlier run left behind.
        let _ = fs::remove_file(&fresh);
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&fresh)?;
        let addresses = values.keys().filter_map(|name| Some(format!(" {name}={}", self.wanted.get(name)?)));
        writeln!(file, "#{}", addresses.collect::<String>())?;
        for (name, value) in values {
            writeln!(file, "{name}=\"{}\"", quoted(value))?;
        }
        fs::rename(&fresh, &self.file)
    }
}

/// The value of a variable, from the whole secret.
fn value(secret: &Secret, whole: &str) -> Result<String, Fault> {
    let Provider::SecretsManager { key: Some(key) } = &secret.provider else { return Ok(whole.to_owned()) };
    let wrong = |words: &str| Fault::new(FaultKind::Permanent, format!("read {secret}"), words);
    // What was read is not said: it is secret.
    let values: Value = serde_json::from_str(whole).map_err(|_| wrong("it is not JSON"))?;
    match &values[key] {
        Value::String(value) => Ok(value.clone()),
        value @ (Value::Number(_) | Value::Bool(_)) => Ok(value.to_string()),
        _ => Err(wrong("its JSON has no such value")),
    }
}

/// As the format of environment files has it between double quotes.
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

    fn kept(dir: &Path, wanted: &[(&str, &str)]) -> SecretsFile {
        let secret =
            |(name, address): &(&str, &str)| ((*name).to_owned(), address.parse().expect("an address"));
        let root = dir.join("a");
        SecretsFile { wanted: wanted.iter().map(secret).collect(), file: root.join("b/web.env"), root }
    }

    fn take(kept: &SecretsFile, answers: &[(&str, Option<&str>)]) -> Result<Option<Fault>, Fault> {
        let silent = || Fault::new(FaultKind::Transient, "read it", "no answer in time");
        let answer = |(address, text): &(&str, Option<&str>)| {
            (address.parse().expect("an address"), text.map(str::to_owned).ok_or_else(silent))
        };
        kept.take(kept.read().expect("a folder"), answers.iter().map(answer).collect())
    }

    fn read(kept: &SecretsFile) -> BTreeMap<String, String> {
        let file = EnvironmentFile { path: kept.file.clone(), optional: false };
        supervisor::environment::read(&[file]).expect("the keeper can read it")
    }

    #[test]
    fn a_secret_comes_through_as_it_is_and_for_the_agents_user_only() {
        let dir = tempfile::tempdir().unwrap();
        let odd = " a'b\"c\\d`e$f\n# g=h\n\\\"i ";
        let kept = kept(dir.path(), &[("PASSWORD", "ssm:/web")]);
        assert!(take(&kept, &[("ssm:/web", Some(odd))]).unwrap().is_none());
        assert_eq!(read(&kept), BTreeMap::from([("PASSWORD".to_owned(), odd.to_owned())]));
        assert_eq!(fs::metadata(&kept.file).unwrap().mode() & 0o777, 0o600);
        assert_eq!(kept.read().unwrap(), read(&kept), "the agent reads it as the keeper does");
    }

    #[test]
    fn one_that_cannot_be_read_keeps_its_last_value_and_no_other_one() {
        let dir = tempfile::tempdir().unwrap();
        let both = [("PASSWORD", "ssm:/web"), ("TOKEN", "secretsmanager:web#token")];
        let of = |password, token| [("ssm:/web", password), ("secretsmanager:web", token)];
        let first = kept(dir.path(), &both);
        take(&first, &of(Some("1"), None)).expect_err("no token is known yet");
        assert_eq!(read(&first)["PASSWORD"], "1", "what came is kept for the next try");
        take(&first, &of(None, Some(r#"{"token":7}"#))).unwrap().expect("a warning about the password");
        take(&first, &of(Some("2"), None)).unwrap().expect("a warning about the token");
        assert_eq!((read(&first)["PASSWORD"].as_str(), read(&first)["TOKEN"].as_str()), ("2", "7"));
        let moved = kept(dir.path(), &[("PASSWORD", "ssm:/other")]);
        take(&moved, &[("ssm:/other", None)]).expect_err("that one was never read");
    }

    #[test]
    fn a_folder_that_others_may_change_is_not_used() {
        let dir = tempfile::tempdir().unwrap();
        let kept = kept(dir.path(), &[("PASSWORD", "ssm:/web")]);
        DirBuilder::new().mode(0o755).create(&kept.root).unwrap();
        let fault = kept.read().expect_err("others may look into it");
        assert!(Chain(&fault).to_string().ends_with("others may read or change it: remove it"));
    }
}
