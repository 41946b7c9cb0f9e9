//! The parts of an image's configuration that decide how it runs.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::Read as _,
    path::{Path, PathBuf},
};

use oci_spec::image::{ImageConfiguration, Os};
use serde::{Deserialize, Serialize};

use crate::{CONFIG_FILE, Error, invalid, is_sha256};

/// Docker's `PATH` for an image without one.
pub const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// The limit for each JSON document of an image, as in registries.
pub(crate) const MAX_JSON_BYTES: u64 = 4 << 20;
/// Docker's own limit is 127.
const MAX_LAYERS: usize = 256;

/// The content of [`CONFIG_FILE`]. Tools rewrite an image's history, labels and JSON when they copy
/// it, so these are left out. The encoding is a part of the release id, and must never change.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    pub architecture: String,
    /// The SHA-256 of each uncompressed layer, in hex, lowest first.
    pub layers: Vec<String>,
    pub entrypoint: Vec<String>,
    pub cmd: Vec<String>,
    pub environment: BTreeMap<String, String>,
    /// Absolute.
    pub working_directory: PathBuf,
    /// `USER` or `USER:GROUP`, by name or number. Empty for root.
    pub user: String,
    /// As the image names it. Empty for SIGTERM.
    pub stop_signal: String,
    /// The exposed TCP ports.
    pub ports: BTreeSet<u16>,
    pub volumes: BTreeSet<PathBuf>,
}

impl Config {
    /// Reads the configuration of the release in `root`.
    pub fn read(root: &Path) -> Result<Self, Error> {
        let path = root.join(CONFIG_FILE);
        let mut bytes = Vec::new();
        let read =
            File::open(&path).and_then(|file| file.take(MAX_JSON_BYTES).read_to_end(&mut bytes));
        read.map_err(Error::io(&path))?;
        match serde_json::from_slice::<Self>(&bytes) {
            Ok(config) => config.validated(),
            Err(error) => invalid(format!("{CONFIG_FILE} is invalid in line {}", error.line())),
        }
    }

    pub fn to_bytes(&self) -> Result<Vec<u8>, Error> {
        serde_json::to_vec(self).or_else(|error| invalid(error.to_string()))
    }

    pub(crate) fn from_oci(image: &ImageConfiguration) -> Result<Self, Error> {
        if *image.os() != Os::Linux {
            return invalid(format!("it is an image for {}, not for Linux", image.os()));
        }
        let config = image.config().clone().unwrap_or_default();
        let list = |items: &Option<Vec<String>>| items.clone().unwrap_or_default();
        let text = |text: &Option<String>| text.clone().unwrap_or_default();
        let variable = |text: &String| {
            let (name, value) = text.split_once('=').filter(|(name, _)| !name.is_empty())?;
            Some((name.to_owned(), value.to_owned()))
        };
        let port = |text: &String| text.strip_suffix("/tcp").unwrap_or(text).parse().ok();
        let layer = |id: &String| id.strip_prefix("sha256:").unwrap_or_default().to_owned();
        let config = Self {
            architecture: image.architecture().to_string(),
            layers: image.rootfs().diff_ids().iter().map(layer).collect(),
            // Docker resets an inherited entry point with a single empty string.
            entrypoint: Some(list(config.entrypoint()))
                .filter(|items| *items != [""])
                .unwrap_or_default(),
            cmd: list(config.cmd()),
            environment: list(config.env()).iter().filter_map(variable).collect(),
            working_directory: Path::new("/")
                .join(text(config.working_dir()))
                .components()
                .collect(),
            user: text(config.user()),
            stop_signal: text(config.stop_signal()),
            ports: list(config.exposed_ports()).iter().filter_map(port).collect(),
            volumes: list(config.volumes()).iter().map(|path| Path::new("/").join(path)).collect(),
        };
        config.validated()
    }

    fn validated(self) -> Result<Self, Error> {
        let variables = self.environment.iter().flat_map(|(name, value)| [name, value]);
        if self.entrypoint.iter().chain(&self.cmd).chain(variables).any(|text| text.contains('\0'))
        {
            return invalid("its command or one of its variables contains a NUL byte");
        }
        if !self.working_directory.is_absolute() {
            return invalid("its working directory is not an absolute path");
        }
        if self.layers.len() > MAX_LAYERS {
            return invalid(format!("it has more than {MAX_LAYERS} layers"));
        }
        if !self.layers.iter().all(|layer| is_sha256(layer)) {
            return invalid("its configuration names a layer by something other than a SHA-256");
        }
        Ok(self)
    }

    /// The program and arguments that Docker runs. `command` replaces `CMD`. `entrypoint` replaces
    /// the image's, and discards its `CMD`.
    #[must_use]
    pub fn docker_argv(
        &self,
        entrypoint: Option<&[String]>,
        command: Option<&[String]>,
    ) -> Vec<String> {
        match entrypoint {
            Some(entrypoint) => [entrypoint, command.unwrap_or_default()].concat(),
            None => [&self.entrypoint[..], command.unwrap_or(&self.cmd)].concat(),
        }
    }

    /// Whether the entry point is in shell form, and never refers to its arguments.
    #[must_use]
    pub fn ignores_arguments(&self) -> bool {
        let [shell, .., flag, script] = &self.entrypoint[..] else { return false };
        let is_argument = |name: &str| {
            name.trim_start_matches('{')
                .starts_with(|first: char| matches!(first, '@' | '*' | '0'..='9'))
        };
        let is_shell = matches!(shell.rsplit('/').next(), Some("sh" | "ash" | "bash" | "dash"));
        is_shell && flag == "-c" && !script.split('$').skip(1).any(is_argument)
    }

    /// The program and arguments for a service without the configuration key `container`. Differs
    /// from [`Self::docker_argv`] in two ways:
    ///
    /// - `command` also replaces the image's entry point, if that is in shell form or the image has
    ///   no `CMD`.
    /// - `entrypoint` does not discard the image's `CMD`.
    #[must_use]
    pub fn argv(&self, entrypoint: Option<&[String]>, command: Option<&[String]>) -> Vec<String> {
        let is_shell_form = matches!(&self.entrypoint[..], [_, flag, _] if flag == "-c");
        let is_replaced = command.is_some() && (self.cmd.is_empty() || is_shell_form);
        let image_entrypoint = if is_replaced { &[] } else { &self.entrypoint[..] };
        [entrypoint.unwrap_or(image_entrypoint), command.unwrap_or(&self.cmd)].concat()
    }

    /// The stop signal in the form `SIGQUIT`, if the image sets one.
    #[must_use]
    pub fn stop_signal_name(&self) -> Option<String> {
        let name = match self.stop_signal.as_str() {
            "" => return None,
            "1" => "HUP",
            "2" => "INT",
            "3" => "QUIT",
            "10" => "USR1",
            "12" => "USR2",
            "15" => "TERM",
            "28" => "WINCH",
            name => name,
        };
        let name = name.to_ascii_uppercase();
        Some(format!("SIG{}", name.strip_prefix("SIG").unwrap_or(&name)))
    }
}
