//! Finds and reads the configuration files. [`crate::parse`] validates their content.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use crate::{Instance, Loaded, Problem, Settings, instance, problem::Sink, tree};

/// The largest size of a configuration file.
pub const FILE_LIMIT_BYTES: usize = 1024 * 1024;

/// The name of the file that `deployinator setup --domain` keeps for a service.
#[must_use]
pub fn https_file(service: &str) -> String {
    format!("45-https-{service}.toml")
}

/// Every key that these (file name, text) pairs set, by its dotted name, with its value as TOML.
#[must_use]
pub fn keys(sources: &[(String, String)]) -> BTreeMap<String, String> {
    let mut keys = BTreeMap::new();
    tree::merge("", sources, &Sink::default()).flatten("", &mut keys);
    keys
}

/// Reads the configuration at `path`: one file, or a directory whose `*.toml` files are merged in
/// name order. Hidden files, such as editors' temporary files, are skipped.
///
/// # Errors
/// Returns all problems, both I/O errors and invalid content.
pub fn load(path: &Path) -> Result<Loaded, Vec<Problem>> {
    let Files { origin, sources, mut problems } = Files::read(path);
    if sources.is_empty() {
        return Err(problems);
    }
    let placeholder = Instance::placeholder();
    let parsed = crate::parse_available(&origin, &sources, problems.is_empty(), Some(&placeholder));
    match parsed {
        Ok((settings, instance_keys)) => {
            Ok(instance::loaded(settings, instance_keys, &origin, sources))
        }
        Err(parse_problems) => {
            problems.extend(parse_problems);
            Err(problems)
        }
    }
}

/// A snapshot of the configuration files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Files {
    origin: String,
    sources: Vec<(String, String)>,
    /// Errors from reading the files.
    problems: Vec<Problem>,
}

impl Files {
    /// Reads the same files as [`load`], without parsing them.
    #[must_use]
    pub fn read(path: &Path) -> Self {
        let mut snapshot =
            Self { origin: path.display().to_string(), sources: Vec::new(), problems: Vec::new() };
        for file in
            files(path).map_err(|problem| snapshot.problems.push(problem)).unwrap_or_default()
        {
            match ports::text::read_file(&file, FILE_LIMIT_BYTES) {
                Ok(text) => snapshot.sources.push((file.display().to_string(), text)),
                Err(error) => {
                    snapshot.problems.push(file_problem(&file, format!("cannot be read: {error}")));
                }
            }
        }
        snapshot
    }

    /// Parses the files, given the instance's metadata.
    ///
    /// # Errors
    /// Returns all problems found.
    pub fn settings(&self, instance: &Instance) -> Result<Settings, Vec<Problem>> {
        if !self.problems.is_empty() {
            return Err(self.problems.clone());
        }
        crate::parse_with(&self.origin, &self.sources, Some(instance))
    }

    /// See [`keys`].
    #[must_use]
    pub fn keys(&self) -> BTreeMap<String, String> {
        keys(&self.sources)
    }
}

fn file_problem(path: &Path, text: impl Into<String>) -> Problem {
    Problem { file: path.display().to_string(), line: None, key: String::new(), text: text.into() }
}

fn files(path: &Path) -> Result<Vec<PathBuf>, Problem> {
    let unreadable = |error: std::io::Error| file_problem(path, format!("cannot be read: {error}"));
    if !fs::metadata(path).map_err(unreadable)?.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut files = Vec::new();
    for entry in fs::read_dir(path).map_err(unreadable)? {
        let file = entry.map_err(unreadable)?.path();
        let hidden = file.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
        if file.extension().is_some_and(|extension| extension == "toml") && !hidden {
            files.push(file);
        }
    }
    if files.is_empty() {
        return Err(file_problem(path, "contains no *.toml file"));
    }
    files.sort();
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problems(path: &Path) -> String {
        let problems = load(path).expect_err("expected problems");
        let list: Vec<String> = problems.iter().map(ToString::to_string).collect();
        list.join("\n").replace(&path.display().to_string(), "DIR")
    }

    fn load_settings(path: &Path) -> crate::Settings {
        match load(path).expect("valid configuration") {
            Loaded::Complete(settings) => *settings,
            Loaded::Partial(partial) => panic!("expected complete settings, got {partial:?}"),
        }
    }

    fn write(folder: &Path, name: &str, text: impl AsRef<[u8]>) {
        fs::write(folder.join(name), text).expect("failed to write a test file");
    }

    #[test]
    fn files_are_merged_in_the_order_of_their_names() {
        let folder = tempfile::tempdir().unwrap();
        write(folder.path(), "10-base.toml", crate::EXAMPLE);
        write(
            folder.path(),
            "20-site.toml",
            "[store]\nkeep_releases = 7\n[agent]\nlog = \"debug\"\n",
        );
        write(folder.path(), "15-between.toml", "[store]\nkeep_releases = 6\n");
        for ignored in [".30-hidden.toml", "40-notes.txt", "50-old.toml~"] {
            write(folder.path(), ignored, "this is no TOML");
        }
        let settings = load_settings(folder.path());
        assert_eq!(settings.store, crate::Store::Directory { keep_releases: 7 });
        assert_eq!(settings.agent.log, "debug");
        assert_eq!(settings.agent.host.as_str(), "h1");
    }

    #[test]
    fn single_file_can_be_loaded() {
        let folder = tempfile::tempdir().unwrap();
        write(folder.path(), "all.conf", crate::EXAMPLE);
        assert_eq!(load_settings(&folder.path().join("all.conf")).cluster.name.as_str(), "demo");
    }

    #[test]
    fn file_encoding_does_not_affect_settings() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("all.toml");
        fs::write(&file, crate::EXAMPLE).unwrap();
        let plain = load_settings(&file);
        let windows = crate::EXAMPLE.replace('\n', "\r\n");
        let utf16 =
            format!("\u{feff}{windows}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [[b"\xef\xbb\xbf", windows.as_bytes()].concat(), utf16] {
            fs::write(&file, &bytes).unwrap();
            assert_eq!(load_settings(&file), plain);
        }
    }

    #[test]
    fn unreadable_files_do_not_hide_other_problems() {
        let folder = tempfile::tempdir().unwrap();
        write(folder.path(), "10-site.toml", "[agent]\nlog_format = \"xml\"\n");
        write(folder.path(), "20-latin.toml", b"# caf\xe9\n");
        write(folder.path(), "30-long.toml", "#".repeat(1024 * 1024 + 1));
        fs::create_dir(folder.path().join("40-dir.toml")).unwrap();
        assert_eq!(
            problems(folder.path()),
            "DIR/20-latin.toml: cannot be read: it must be UTF-8 text, but line 1 is in another encoding: save it as UTF-8\n\
             DIR/30-long.toml: cannot be read: it is larger than the limit of 1024 KiB\n\
             DIR/40-dir.toml: cannot be read: it is not a regular file\n\
             DIR/10-site.toml: agent.log_format: must be \"text\" or \"json\""
        );
    }

    #[test]
    fn empty_or_missing_directory_is_rejected() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(problems(folder.path()), "DIR: contains no *.toml file");
        let gone = folder.path().join("gone");
        assert!(
            problems(&gone).starts_with("DIR: cannot be read: No such file"),
            "{}",
            problems(&gone)
        );
    }
}
