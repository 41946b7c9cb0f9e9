//! The file that `setup --export` prints, and `setup --file` applies.
//!
//! It is a request to edit the [record](crate::record): what it leaves out stays as it is.

pub(crate) mod export;
mod kept;
pub(crate) mod policy;
pub(crate) mod settings;

use std::{
    collections::BTreeMap,
    fs,
    io::ErrorKind,
    net::IpAddr,
    num::NonZeroU16,
    path::{Component, Path, PathBuf},
};

use api::Failure;
use model::{HostId, ServiceName};
use serde::Deserialize;
use toml::{Spanned, Table, de::DeTable};

use crate::{
    options::{Destination, Domain, TrustedProxy},
    record::site::Hold,
};

/// The path of a file below the fleet file's folder.
pub(crate) type Attachment = Spanned<PathBuf>;

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FleetFile {
    version: u32,
    pub fleet: HostId,
    pub(crate) serial: Option<Spanned<u64>>,
    pub(crate) jobs: Option<bool>,
    #[serde(default)]
    files: Vec<Attachment>,
    #[serde(default)]
    settings: Table,
    #[serde(default, rename = "host")]
    pub(crate) hosts: BTreeMap<HostId, HostTable>,
    #[serde(default, rename = "service")]
    pub(crate) services: BTreeMap<ServiceName, ServiceTable>,
    #[serde(skip)]
    pub(crate) path: PathBuf,
    #[serde(skip)]
    text: String,
    /// The attachments that exist on this machine.
    #[serde(skip)]
    contents: BTreeMap<PathBuf, String>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct HostTable {
    pub(crate) ssh: Destination,
    pub(crate) address: Option<IpAddr>,
    pub(crate) agent_port: Option<NonZeroU16>,
    #[serde(default)]
    files: Vec<Attachment>,
    #[serde(default)]
    settings: Table,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ServiceTable {
    pub(crate) hosts: Vec<HostId>,
    files: Vec<Attachment>,
    settings: Table,
    pub(crate) site: Option<SiteTable>,
    pub(crate) policy: Option<Table>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct SiteTable {
    pub(crate) domains: Vec<Domain>,
    pub(crate) fronts: Vec<HostId>,
    pub(crate) redirect: Option<Vec<Domain>>,
    pub(crate) trusted_proxy: Option<Vec<TrustedProxy>>,
    pub(crate) compress: Option<bool>,
    pub(crate) access_log: Option<bool>,
    pub(crate) hold: Option<Hold>,
    pub(crate) acme_directory: Option<String>,
    pub(crate) acme_root: Option<Attachment>,
    pub(crate) directives: Option<Attachment>,
    pub(crate) maintenance_page: Option<Attachment>,
}

impl FleetFile {
    /// Reads the file and its attachments.
    pub fn read(path: &Path) -> Result<Self, Failure> {
        let mut file = Self::parse(path)?;
        if file.version != 1 {
            return Err(file.refusal(&["version"], "this release reads only version = 1"));
        }
        file.check_settings()?;
        for (name, host) in &mut file.hosts {
            host.ssh.name = name.clone();
        }

        let mut contents = BTreeMap::new();
        for attachment in file.attachments() {
            let name = attachment.get_ref();
            let text = read_attachment(path, name)
                .map_err(|cause| file.bad_attachment(attachment, &cause))?;
            contents.extend(text.map(|text| (name.clone(), text)));
        }
        Ok(Self { contents, ..file })
    }

    fn parse(path: &Path) -> Result<Self, Failure> {
        let text = ports::text::read_file(path, config::FILE_LIMIT_BYTES).map_err(|error| {
            let next = "name a file in the format of `deployinator setup --export`";
            Failure::usage(format!("read {}: {error}", path.display()), next)
        })?;
        let invalid = |line, cause: &str| {
            let explanations = config::lookalikes::explanations(&text);
            let is_malformed = tomldepth::check(&text).is_err() || DeTable::parse(&text).is_err();
            refusal(
                path,
                line,
                explanations.get(&line).filter(|_| is_malformed).map_or(cause, String::as_str),
            )
        };
        tomldepth::check(&text).map_err(|error| invalid(error.line, &error.to_string()))?;
        let file = toml::from_str(&text).map_err(|error| {
            invalid(line_at(&text, error.span().unwrap_or_default().start), error.message())
        })?;
        Ok(Self { path: path.to_owned(), text, ..file })
    }

    /// The attachments that may have passwords, if `path` is a fleet file.
    pub fn private_attachments(path: &Path) -> Vec<PathBuf> {
        let Ok(file) = Self::parse(path) else { return Vec::new() };
        let directives =
            file.services.values().filter_map(|it| it.site.as_ref()?.directives.as_ref());
        file.host_files().chain(directives).map(|it| path.with_file_name(it.get_ref())).collect()
    }

    fn host_files(&self) -> impl Iterator<Item = &Attachment> {
        let services = self.services.values().flat_map(|it| &it.files);
        self.files.iter().chain(services).chain(self.hosts.values().flat_map(|it| &it.files))
    }

    fn attachments(&self) -> impl Iterator<Item = &Attachment> {
        let sites = self.services.values().filter_map(|it| it.site.as_ref());
        let of_sites = sites.flat_map(|it| [&it.directives, &it.maintenance_page, &it.acme_root]);
        self.host_files().chain(of_sites.flatten())
    }

    /// An attachment that this machine lacks keeps its stored content, so that Git can ignore it.
    pub(crate) fn content(
        &self,
        attachment: &Attachment,
        stored: Option<&String>,
    ) -> Result<String, Failure> {
        let text = self.contents.get(attachment.get_ref()).or(stored);
        text.cloned().ok_or_else(|| {
            self.bad_attachment(attachment, "it is missing, and the fleet has no copy")
        })
    }

    pub(crate) fn missing_attachments(&self) -> impl Iterator<Item = &PathBuf> {
        self.attachments().map(Spanned::get_ref).filter(|name| !self.contents.contains_key(*name))
    }

    pub(crate) fn bad_attachment(&self, attachment: &Attachment, cause: &str) -> Failure {
        let line = line_at(&self.text, attachment.span().start);
        refusal(&self.path, line, &format!("{}: {cause}", attachment.get_ref().display()))
    }

    /// A failure at the line of this key, or of its nearest parent.
    pub(crate) fn refusal(&self, key: &[&str], cause: &str) -> Failure {
        let (root, _) = DeTable::parse_recoverable(&self.text);
        let mut table = Some(root.get_ref());
        let mut offset = 0;
        for part in key {
            let Some((name, value)) = table.and_then(|it| it.get_key_value(*part)) else { break };
            offset = name.span().start;
            table = value.get_ref().as_table();
        }
        refusal(&self.path, line_at(&self.text, offset), cause)
    }

    /// Rewrites the number in the line `serial = N`, unless the file was edited meanwhile.
    pub(crate) fn update_serial(&self, serial: u64) -> std::io::Result<()> {
        let Some(old) = self.serial.as_ref().filter(|old| *old.get_ref() != serial) else {
            return Ok(());
        };
        let mut text = ports::text::read_file(&self.path, config::FILE_LIMIT_BYTES)?;
        if text != self.text {
            return Err(std::io::Error::other("it was edited meanwhile"));
        }
        text.replace_range(old.span(), &serial.to_string());
        let path = self.path.canonicalize()?;
        let mode = std::os::unix::fs::MetadataExt::mode(&fs::metadata(&path)?);
        atomicfile::replace(&path, text.as_bytes(), mode & 0o777)
    }
}

/// A commit must not be able to publish a private file, such as the CA's key, as a maintenance page.
fn read_attachment(file: &Path, name: &Path) -> Result<Option<String>, String> {
    const OUTSIDE: &str = "it is outside this file's folder";
    if !name.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir)) {
        return Err(OUTSIDE.into());
    }
    let folder = file.with_file_name(".").canonicalize().map_err(|error| error.to_string())?;
    let path = match folder.join(name).canonicalize() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        path => path.map_err(|error| error.to_string())?,
    };
    let inner = path.strip_prefix(&folder).map_err(|_| OUTSIDE)?;
    if inner.iter().any(|part| part.as_encoded_bytes().starts_with(b".")) {
        return Err("it is hidden, and such files often have credentials".into());
    }
    ports::text::read_file(&path, config::FILE_LIMIT_BYTES)
        .map(Some)
        .map_err(|error| error.to_string())
}

fn refusal(path: &Path, line: usize, cause: &str) -> Failure {
    Failure::rejected(format!("{}:{line}: {cause}", path.display()), "correct the file")
}

fn line_at(text: &str, offset: usize) -> usize {
    1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count()
}
