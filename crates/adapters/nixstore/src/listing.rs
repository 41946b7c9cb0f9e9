//! Finds a release's executables in a cache's NAR listing.

use std::{
    fmt,
    path::{Component, Path, PathBuf},
};

use serde::{
    Deserialize, Deserializer,
    de::{DeserializeSeed, Error as _, IgnoredAny, MapAccess, Visitor},
};
use serde_json::Value;

use crate::path::StorePath;

/// One entry of a listing, usually `bin`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Node {
    /// A directory. Each flag is set if the program of that name is an executable file or a
    /// symlink.
    Directory {
        serve: bool,
        migrate: bool,
        contract: bool,
        /// `switch-to-configuration`.
        switch: bool,
    },
    /// A symlink and its target.
    Symlink(String),
    /// Neither a directory nor a symlink, with its place in the NAR if the listing has that.
    File(Option<Span>),
    Missing,
}

/// The place of a file's content in a NAR.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Span {
    pub(crate) nar_offset: u64,
    pub(crate) size: u64,
}

/// Reads one entry of a listing.
fn parse_node(bin: &Value) -> Result<Node, String> {
    let kind =
        |value: &Value| value.get("type").and_then(Value::as_str).unwrap_or_default().to_owned();
    match kind(bin).as_str() {
        "directory" => {
            let is_executable = |name: &str| {
                let entry = bin.get("entries").and_then(|entries| entries.get(name));
                entry.is_some_and(|entry| {
                    kind(entry) == "symlink" || entry.get("executable") == Some(&Value::Bool(true))
                })
            };
            Ok(Node::Directory {
                serve: is_executable("serve"),
                migrate: is_executable("migrate"),
                contract: is_executable("contract"),
                switch: is_executable(crate::content::SWITCH),
            })
        }
        "symlink" => match bin.get("target").and_then(Value::as_str) {
            Some(target) => Ok(Node::Symlink(target.to_owned())),
            None => Err("a link without a target".into()),
        },
        _ => Ok(Node::File(Span::deserialize(bin).ok())),
    }
}

/// Looks up one entry in a store path's listing, in the `write-nar-listing` format.
pub(crate) fn node_at(location: &Location, listing: &str) -> Result<Node, String> {
    let mut keys = vec!["root"];
    keys.extend(location.components.iter().flat_map(|name| ["entries", name.as_str()]));
    let mut json = serde_json::Deserializer::from_str(listing);
    let found = KeyPath(&keys).deserialize(&mut json).map_err(|error| error.to_string())?;
    found.map_or(Ok(Node::Missing), |bin| parse_node(&bin))
}

/// Deserializes only the value at this key path, because a listing may have 100,000 files.
struct KeyPath<'k>(&'k [&'k str]);

impl<'de> DeserializeSeed<'de> for KeyPath<'_> {
    type Value = Option<Value>;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<Self::Value, D::Error> {
        if self.0.is_empty() {
            Value::deserialize(json).map(Some)
        } else {
            json.deserialize_map(self)
        }
    }
}

impl<'de> Visitor<'de> for KeyPath<'_> {
    type Value = Option<Value>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a map that may have {:?}", self.0.first())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let Some((wanted, rest)) = self.0.split_first() else { return Ok(None) };
        let mut found = None;
        while let Some(key) = map.next_key::<String>()? {
            if key == *wanted {
                found = Some(map.next_value_seed(KeyPath(rest))?);
            } else {
                map.next_value::<IgnoredAny>()?;
            }
        }
        match found {
            // The JSON is not a listing. It may be a server's error response.
            None if *wanted == "root" => Err(A::Error::missing_field("root")),
            found => Ok(found.flatten()),
        }
    }
}

/// A location inside a store path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Location {
    path: StorePath,
    /// The path components below `path`.
    components: Vec<String>,
}

impl Location {
    /// An entry in the root of a store path.
    pub(crate) fn new(path: &StorePath, name: &str) -> Self {
        Self { path: path.clone(), components: vec![name.to_owned()] }
    }

    pub(crate) fn join(&self, name: &str) -> Self {
        Self {
            path: self.path.clone(),
            components: self.components.iter().cloned().chain([name.to_owned()]).collect(),
        }
    }

    pub(crate) fn path(&self) -> &StorePath {
        &self.path
    }

    /// Resolves a symlink at this location. `None` if it points outside the store.
    pub(crate) fn follow(&self, store_dir: &Path, target: &str) -> Option<Self> {
        let mut resolved = PathBuf::from(self.to_string());
        resolved.pop();
        for component in Path::new(target).components() {
            match component {
                Component::ParentDir => drop(resolved.pop()),
                Component::CurDir => (),
                other => resolved.push(other),
            }
        }
        let mut names = resolved.strip_prefix(store_dir).ok()?.iter().map(|name| name.to_str());
        let path = StorePath::parse(store_dir, store_dir.join(names.next()??).to_str()?).ok()?;
        Some(Self {
            path,
            components: names.map(|name| name.map(str::to_owned)).collect::<Option<_>>()?,
        })
    }

    /// The URL of the store path's listing in `cache`. `None` for cache types without listings.
    pub(crate) fn listing_url(&self, cache: &str) -> Option<String> {
        let (address, query) = cache.split_once('?').unwrap_or((cache, ""));
        let file = format!("{}/{}.ls", address.trim_end_matches('/'), self.path.hash());
        match address.split_once("://")?.0 {
            "http" | "https" | "file" => Some(file),
            // An S3 cache URL carries its region and endpoint in the query string.
            "s3" if query.is_empty() => Some(file),
            "s3" => Some(format!("{file}?{query}")),
            _ => None,
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.path)?;
        self.components.iter().try_for_each(|name| write!(f, "/{name}"))
    }
}

#[cfg(test)]
mod tests;
