//! The environment file that caches a service's secrets.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, DirBuilder, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _},
    path::PathBuf,
};

use ports::{Fault, FaultKind, Secret, secret::Provider, supervisor::EnvironmentFile};
use rustix::process::geteuid;
use serde_json::Value;

/// The cache file, and the secrets that belong in it.
#[derive(Debug)]
pub(super) struct SecretsFile {
    pub(super) wanted: BTreeMap<String, Secret>,
    /// Only the agent's user may access this directory.
    pub(super) root: PathBuf,
    pub(super) file: PathBuf,
}

impl SecretsFile {
    /// The cached values of the configured secrets.
    fn read(&self) -> Result<BTreeMap<String, String>, Fault> {
        self.ensure_private_dir()?;
        let text = fs::read_to_string(&self.file).unwrap_or_default();
        let head: BTreeSet<&str> = text.lines().next().unwrap_or_default().split(' ').collect();
        let file = EnvironmentFile { path: self.file.clone(), optional: true };
        let mut cached = supervisor::environment::read(&[file]).unwrap_or_default();
        // Discard a value if its variable now refers to another secret. The first line records each
        // value's source.
        cached.retain(|name, _| {
            self.wanted
                .get(name)
                .is_some_and(|secret| head.contains(format!("{name}={secret}").as_str()))
        });
        Ok(cached)
    }

    /// The secrets to read because one of their variables has no cached value.
    pub(super) fn missing(&self) -> Result<BTreeSet<Secret>, Fault> {
        let cached = self.read()?;
        let missing = self.wanted.iter().filter(|(name, _)| !cached.contains_key(*name));
        Ok(missing.map(|(_, secret)| secret.without_key()).collect())
    }

    /// Stores all variables of one secret at once, so that values that belong together change
    /// together. A variable that fails keeps its cached value.
    pub(super) fn store(&self, whole_secret: &Secret, text: &str) -> Result<(), Fault> {
        let cached = self.read()?;
        let mut values = cached.clone();
        let mut result = Ok(());
        for (name, secret) in
            self.wanted.iter().filter(|(_, secret)| secret.without_key() == *whole_secret)
        {
            match value(secret, text) {
                Ok(value) => drop(values.insert(name.clone(), value)),
                Err(fault) => result = Err(fault),
            }
        }
        if values != cached
            && let Err(error) = self.write(&values)
        {
            let _ = fs::remove_file(self.temporary());
            return Err(Fault::new(
                FaultKind::Transient,
                format!("write {}", self.file.display()),
                error,
            ));
        }
        result
    }

    /// Creates the directory and checks its owner and mode. Outside `/run`, another user could have
    /// created it.
    fn ensure_private_dir(&self) -> Result<(), Fault> {
        let attempted = || format!("store secrets in {}", self.root.display());
        match DirBuilder::new().mode(0o700).create(&self.root) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                return Err(Fault::new(FaultKind::Transient, attempted(), error));
            }
            _ => (),
        }
        let metadata = fs::symlink_metadata(&self.root);
        let metadata =
            metadata.map_err(|error| Fault::new(FaultKind::Transient, attempted(), error))?;
        if metadata.is_dir() && metadata.uid() == geteuid().as_raw() && metadata.mode() & 0o077 == 0
        {
            return Ok(());
        }
        Err(Fault::new(
            FaultKind::Permanent,
            attempted(),
            "other users can read or change it: remove it",
        ))
    }

    fn temporary(&self) -> PathBuf {
        self.file.with_extension("new")
    }

    fn write(&self, values: &BTreeMap<String, String>) -> io::Result<()> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(self.file.parent().unwrap_or(&self.root))?;
        let temporary = self.temporary();
        // An earlier run may have left a temporary file behind.
        let _ = fs::remove_file(&temporary);
        let mut file =
            OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary)?;
        let addresses =
            values.keys().filter_map(|name| Some(format!(" {name}={}", self.wanted.get(name)?)));
        writeln!(file, "#{}", addresses.collect::<String>())?;
        for (name, value) in values {
            writeln!(file, "{name}=\"{}\"", quoted(value))?;
        }
        fs::rename(&temporary, &self.file)
    }
}

/// Extracts a variable's value from the whole secret.
fn value(secret: &Secret, content: &str) -> Result<String, Fault> {
    let Provider::SecretsManager { key: Some(key) } = &secret.provider else {
        return Ok(content.to_owned());
    };
    let invalid =
        |message: &str| Fault::new(FaultKind::Permanent, format!("read {secret}"), message);
    // The error must not quote the content, which is secret.
    let values: Value = serde_json::from_str(content).map_err(|_| invalid("it is not JSON"))?;
    match &values[key] {
        Value::String(value) => Ok(value.clone()),
        value @ (Value::Number(_) | Value::Bool(_)) => Ok(value.to_string()),
        _ => Err(invalid("its JSON has no string, number or boolean with that key")),
    }
}

/// Escapes a value for double quotes in an environment file.
pub(super) fn quoted(value: &str) -> String {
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
    use std::path::Path;

    use ports::fault::Chain;

    use super::*;

    fn cache(dir: &Path, wanted: &[(&str, &str)]) -> SecretsFile {
        let secret = |(name, address): &(&str, &str)| {
            ((*name).to_owned(), address.parse().expect("the address should be valid"))
        };
        let root = dir.join("a");
        SecretsFile {
            wanted: wanted.iter().map(secret).collect(),
            file: root.join("b/web.env"),
            root,
        }
    }

    fn store(cache: &SecretsFile, address: &str, text: &str) -> Result<(), Fault> {
        cache.store(&address.parse().expect("the address should be valid"), text)
    }

    fn missing(cache: &SecretsFile) -> Vec<String> {
        cache
            .missing()
            .expect("the cache should be readable")
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    fn read(cache: &SecretsFile) -> BTreeMap<String, String> {
        let file = EnvironmentFile { path: cache.file.clone(), optional: false };
        supervisor::environment::read(&[file]).expect("the keeper should parse the file")
    }

    #[test]
    fn a_secret_is_stored_unchanged_and_private() {
        let dir = tempfile::tempdir().unwrap();
        let odd = " a'b\"c\\d`e$f\n# g=h\n\\\"i ";
        let cache = cache(dir.path(), &[("PASSWORD", "ssm:/web")]);
        store(&cache, "ssm:/web", odd).unwrap();
        assert_eq!(read(&cache), BTreeMap::from([("PASSWORD".to_owned(), odd.to_owned())]));
        assert_eq!(fs::metadata(&cache.file).unwrap().mode() & 0o777, 0o600);
        assert_eq!(cache.read().unwrap(), read(&cache), "the agent reads it as the keeper does");
    }

    #[test]
    fn an_unreadable_secret_keeps_only_its_own_cached_value() {
        let dir = tempfile::tempdir().unwrap();
        let both = [("PASSWORD", "ssm:/web"), ("TOKEN", "secretsmanager:web#token")];
        let first = cache(dir.path(), &both);
        store(&first, "ssm:/web", "1").unwrap();
        assert_eq!(missing(&first), ["secretsmanager:web"]);
        store(&first, "secretsmanager:web", r#"{"token":7}"#).unwrap();
        store(&first, "ssm:/web", "2").unwrap();
        store(&first, "secretsmanager:web", "{}").expect_err("the key is gone");
        assert_eq!((read(&first)["PASSWORD"].as_str(), read(&first)["TOKEN"].as_str()), ("2", "7"));
        let moved = cache(dir.path(), &[("PASSWORD", "ssm:/other")]);
        assert_eq!(missing(&moved), ["ssm:/other"], "the new address should not be cached");
    }

    #[test]
    fn directory_accessible_to_others_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let cache = cache(dir.path(), &[("PASSWORD", "ssm:/web")]);
        DirBuilder::new().mode(0o755).create(&cache.root).unwrap();
        let fault = cache.read().expect_err("other users can read it");
        assert!(
            Chain(&fault).to_string().ends_with("other users can read or change it: remove it")
        );
    }
}
