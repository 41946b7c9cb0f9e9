//! Parses the JSON and text output of all supported Nix versions.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

/// A path's signature information.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Info {
    /// The names of the signing keys.
    pub(crate) signed_by: Vec<String>,
    /// Content-addressed paths need no signature.
    pub(crate) content_addressed: bool,
}

/// Parses format 1 of `nix path-info --json`: a list up to Nix 2.18, and a map in later versions.
/// Missing paths map to `None`.
pub(crate) fn path_infos(json: &str) -> Result<BTreeMap<String, Option<Info>>, String> {
    by_path(json, info)
}

/// Like [`path_infos`], with a custom parser for each path's JSON object.
pub(crate) fn by_path<T>(
    json: &str,
    info: fn(&Value) -> Result<T, String>,
) -> Result<BTreeMap<String, T>, String> {
    let value: Value = serde_json::from_str(json).map_err(|error| error.to_string())?;
    match value {
        Value::Array(items) => items
            .into_iter()
            .map(|item| {
                let path =
                    item.get("path").and_then(Value::as_str).ok_or("a path without a name")?;
                Ok((path.to_owned(), info(&item)?))
            })
            .collect(),
        Value::Object(items) => items
            .into_iter()
            .map(|(path, item)| Ok((path, info(&item)?)))
            .collect::<Result<_, String>>(),
        _ => Err("neither a list nor a map".into()),
    }
}

fn info(item: &Value) -> Result<Option<Info>, String> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Raw {
        #[serde(default)]
        valid: Option<bool>,
        #[serde(default)]
        nar_hash: Option<Value>,
        #[serde(default)]
        ca: Option<Value>,
        #[serde(default)]
        signatures: Vec<String>,
    }
    if item.is_null() {
        return Ok(None);
    }
    let raw: Raw = serde_json::from_value(item.clone()).map_err(|error| error.to_string())?;
    if raw.valid == Some(false) || raw.nar_hash.is_none() {
        return Ok(None);
    }
    Ok(Some(Info {
        signed_by: raw.signatures.iter().map(|signature| name_of(signature).to_owned()).collect(),
        content_addressed: raw.ca.is_some_and(|ca| !ca.is_null() && ca.as_str() != Some("")),
    }))
}

/// The Nix settings that affect substitution.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Settings {
    /// The `substituters`, in configuration order. Nix itself queries them by priority.
    pub(crate) caches: Vec<String>,
    /// The `trusted-public-keys`.
    pub(crate) keys: Vec<String>,
    /// Whether `require-sigs` is off.
    pub(crate) accepts_unsigned: bool,
}

impl Settings {
    /// Parses the output of `nix show-config --json`.
    pub(crate) fn read(json: &str) -> Result<Self, String> {
        let value: Value = serde_json::from_str(json).map_err(|error| error.to_string())?;
        let setting = |name: &str| value.get(name).and_then(|setting| setting.get("value"));
        let texts = |name: &str| -> Vec<String> {
            match setting(name) {
                Some(Value::Array(items)) => {
                    items.iter().filter_map(Value::as_str).map(str::to_owned).collect()
                }
                Some(Value::String(text)) => text.split_whitespace().map(str::to_owned).collect(),
                _ => Vec::new(),
            }
        };
        Ok(Self {
            caches: texts("substituters"),
            keys: texts("trusted-public-keys"),
            accepts_unsigned: setting("require-sigs") == Some(&Value::Bool(false)),
        })
    }

    /// Predicts whether Nix will accept the path from `cache`. Compares only key names, without
    /// verifying signatures.
    pub(crate) fn trusts(&self, cache: &str, info: &Info) -> bool {
        let names: Vec<&str> = self.keys.iter().map(|key| name_of(key)).collect();
        let is_trusted_cache = cache.split_once('?').is_some_and(|(_, query)| {
            query
                .split('&')
                .any(|pair| matches!(pair, "trusted=1" | "trusted=true" | "trusted=yes"))
        });
        let has_trusted_signer =
            info.signed_by.iter().any(|signer| names.contains(&signer.as_str()));
        self.accepts_unsigned || info.content_addressed || is_trusted_cache || has_trusted_signer
    }

    pub(crate) fn key_names(&self) -> Vec<String> {
        self.keys.iter().map(|key| name_of(key).to_owned()).collect()
    }
}

/// The `NAME` part of a `NAME:DATA` key or signature.
pub(crate) fn name_of(key: &str) -> &str {
    key.split_once(':').map_or(key, |(name, _)| name)
}

/// The parsed output of `nix-store --realise --dry-run`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Plan {
    /// Paths to fetch from caches.
    pub(crate) fetched: Vec<String>,
    /// Paths that no cache has.
    pub(crate) unknown: Vec<String>,
    /// The unpacked size of `fetched`.
    pub(crate) unpacked_bytes: u64,
    /// URLs that failed to download during the dry run.
    pub(crate) unreachable: Vec<String>,
}

impl Plan {
    /// The subset of `caches` without failed downloads.
    pub(crate) fn reachable_caches(&self, caches: &[String]) -> Vec<String> {
        let is_reachable = |cache: &&String| {
            !self.unreachable.iter().any(|unreachable| belongs_to(cache, unreachable))
        };
        caches.iter().filter(is_reachable).cloned().collect()
    }

    /// Parses the dry run's stderr.
    pub(crate) fn read(stderr: &[String]) -> Self {
        #[derive(Clone, Copy)]
        enum List {
            None,
            Fetched,
            Unknown,
        }
        let mut plan = Self::default();
        let mut list = List::None;
        for line in stderr {
            if let Some(path) = line.strip_prefix("  ") {
                match list {
                    List::Fetched => plan.fetched.push(path.trim().to_owned()),
                    List::Unknown => plan.unknown.push(path.trim().to_owned()),
                    List::None => (),
                }
            } else if line.contains("will be fetched") {
                list = List::Fetched;
                plan.unpacked_bytes = unpacked(line).unwrap_or(0);
            } else if line.contains("don't know how to build") {
                list = List::Unknown;
            } else if let Some(address) = failed_url(line) {
                plan.unreachable.push(address.to_owned());
            } else {
                list = List::None;
            }
        }
        plan
    }
}

/// Whether the URL `address` belongs to `cache`.
fn belongs_to(cache: &str, address: &str) -> bool {
    let cache = cache.split_once('?').map_or(cache, |(cache, _)| cache).trim_end_matches('/');
    let base = host_and_path(cache);
    let address = host_and_path(address);
    match cache.strip_prefix("s3://") {
        // Nix may report the resolved https:// URL, with the bucket in the host name or the first
        // path segment.
        Some(bucket) => {
            address.starts_with(&format!("{bucket}."))
                || address.split('/').take(2).any(|part| part == bucket)
        }
        None => address.strip_prefix(base).is_some_and(|rest| rest.starts_with('/')),
    }
}

/// The host and path of a URL. Newer Nix versions omit the user and password from their messages.
fn host_and_path(address: &str) -> &str {
    let rest = address.split_once("://").map_or(address, |(_, rest)| rest);
    let host = rest.find('/').unwrap_or(rest.len());
    rest[..host].rfind('@').map_or(rest, |at| &rest[at + 1..])
}

/// Extracts the URL from a download error that Nix will not retry.
fn failed_url(line: &str) -> Option<&str> {
    let (_, address) = line.split_once("unable to download '")?;
    let (address, rest) = address.split_once('\'')?;
    (!rest.contains("retrying")).then_some(address)
}

/// The second size of `these 2 paths will be fetched (8.00 MiB download, 9.00 MiB unpacked):`, in
/// bytes.
fn unpacked(line: &str) -> Option<u64> {
    let inner = line.split_once('(')?.1.split_once(')')?.0;
    let size = inner.split(", ").find_map(|part| part.strip_suffix(" unpacked"))?;
    let (number, unit) = size.split_once(' ')?;
    let unit = match unit {
        "KiB" => 1_u64 << 10,
        "GiB" => 1 << 30,
        "TiB" => 1 << 40,
        _ => 1 << 20,
    };
    // Newer versions round to one decimal place, so add the maximum rounding error.
    Some(((number.parse::<f64>().ok()? + 0.05) * unit as f64) as u64)
}

#[cfg(test)]
mod tests;
