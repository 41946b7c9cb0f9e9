//! The keys that restrict access: the section `access`, the sources of releases, and headers for
//! web servers.

use std::path::PathBuf;

use ports::channel::Address;
use toml::Value;

use crate::{
    fragment::absolute_path,
    section::Section,
    values::{one_of, text, texts},
};

/// Permissions of callers that are not in `people`. An absent key has a permissive default, which
/// `check` warns about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Access {
    /// Whether a verified caller who is not in `people` is a viewer.
    pub unlisted_may_view: Option<bool>,
    /// Without TLS: whether every local account is an admin, or only root and the agent's user.
    pub all_local_accounts: Option<bool>,
}

/// A file of HTTP headers, such as a token, to send to the URLs below `url`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeaderFile {
    /// A URL prefix, without a query.
    pub url: String,
    /// Contains one `Name: value` per line.
    pub file: PathBuf,
}

/// Parses the `access` table. `is_open_network` is true if the agent accepts plaintext from other
/// machines.
pub(crate) fn read(mut section: Section<'_>, is_open_network: bool) -> Option<Access> {
    let unlisted = section.read("unlisted", one_of([("viewer", true), ("none", false)]));
    let local = section.read("local_accounts", one_of([("all", true), ("root", false)]));
    if let Some((false, location)) = local.present().filter(|_| is_open_network) {
        section
            .sink()
            .at(location, "cannot be enforced with transport.insecure = true: set transport.tls");
    }
    section.finish(|_| None);
    Some(Access { unlisted_may_view: unlisted.optional()?, all_local_accounts: local.optional()? })
}

/// Reads the `headers` key. `refuses_plaintext` is true if `transport.insecure` is off.
pub(crate) fn header_files(
    section: &mut Section<'_>,
    refuses_plaintext: bool,
) -> Option<Vec<HeaderFile>> {
    section.tables("headers", |entry| header_file(entry, refuses_plaintext))
}

fn header_file(mut section: Section<'_>, refuses_plaintext: bool) -> Option<HeaderFile> {
    let url = section.read("url", |value| {
        let url = text(value)?;
        let is_local = |host: &str| host == "localhost" || host.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback());
        match url.parse() {
            Ok(Address::Http(web)) if refuses_plaintext && !is_local(web.host()) => {
                Err("must be https: the headers could be read in transit; on a trusted network, set transport.insecure = true".into())
            }
            Ok(Address::Https(_) | Address::Http(_)) if !url.contains('?') => Ok(url),
            _ => Err("must be a URL with a path and no query, such as \"https://files.example.com/web/\"".into()),
        }
    });
    let url = url.required(section.sink());
    let file = section.read("file", absolute_path).required(section.sink());
    section.finish(|_| None);
    Some(HeaderFile { url: url?, file: file? })
}

/// Parses the allowed prefixes of release sources.
pub(crate) fn sources(value: &Value) -> Result<Vec<String>, String> {
    let sources: Vec<String> = texts(value)?
        .iter()
        .map(|source| crate::values::expand_home(source))
        .collect::<Result<_, _>>()?;
    let is_prefix = |source: &&String| {
        let is_address = ["s3://", "https://", "http://"]
            .iter()
            .any(|kind| source.strip_prefix(kind).is_some_and(|rest| !rest.is_empty()));
        (source.starts_with('/') || is_address)
            && !source.contains(['?', '#'])
            && !source.contains("..")
    };
    match sources.iter().find(|source| !is_prefix(source) && *source != crate::UPLOAD_SOURCE) {
        Some(invalid) => Err(format!(
            "{invalid:?} must be \"upload\", an absolute directory, or an s3://, https:// or http:// address, without `..` or a query"
        )),
        None if sources.is_empty() => Err("must not be empty; omit it to allow all sources".into()),
        None => Ok(sources),
    }
}
