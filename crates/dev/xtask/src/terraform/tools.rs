//! Finds Terraform and its AWS provider, or installs them from conda-forge. Never contacts the
//! Terraform registry.

use std::{
    env,
    ffi::OsStr,
    fmt, fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, bail};
use serde::Deserialize;

use crate::{conda::Conda, shell::Shell};

/// The oldest Terraform and provider that the modules work with, as their `versions.tf` say.
const OLDEST: Version = Version([1, 9, 0]);
const OLDEST_PROVIDER: Version = Version([5, 100, 0]);
/// The AWS provider's path within a mirror.
const PROVIDER: &str = "registry.terraform.io/hashicorp/aws";
/// The environment variable that names a provider mirror.
const MIRROR: &str = "TF_PLUGIN_MIRROR";
const PACKAGES: [&str; 2] = ["terraform=1", "terraform-provider-aws=6"];

/// A Terraform that can be run, with its provider.
pub(super) struct Terraform {
    program: PathBuf,
    version: Version,
    mirror: PathBuf,
    provider: Version,
    /// The CLI configuration file.
    settings: PathBuf,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Version([u32; 3]);

impl Terraform {
    /// Finds Terraform and its AWS provider. If either is missing, installs them under `folder`.
    pub(super) fn find_or_install(shell: &Shell, folder: &Path) -> Result<Self> {
        let installed = folder.join("conda");
        let on_path = find_program("terraform".as_ref());
        let mirror = find_mirror(&search_dirs())?;
        if (on_path.is_none() || mirror.is_none())
            && find_program(installed.join("bin/terraform").as_ref()).is_none()
        {
            install(shell, &installed)?;
        }
        let from_conda = || find_program(installed.join("bin/terraform").as_ref());
        let (program, version) =
            on_path.or_else(from_conda).context("conda-forge's terraform does not run")?;
        let mirror = match mirror {
            Some(found) => Some(found),
            None => find_mirror(&[installed.join("plugins")])?,
        };
        let (mirror, provider) = mirror
            .context("conda-forge's terraform-provider-aws has no provider for this machine")?;
        let settings = folder.join("terraform.tfrc");
        let text = format!(
            "disable_checkpoint = true\nprovider_installation {{\n  filesystem_mirror {{\n    path = {:?}\n  }}\n}}\n",
            mirror.display().to_string()
        );
        fs::create_dir_all(folder).with_context(|| format!("create {}", folder.display()))?;
        fs::write(&settings, text).with_context(|| format!("write {}", settings.display()))?;
        Ok(Self { program, version, mirror, provider, settings })
    }

    /// The binary's directory, or `None` if it is on the path.
    pub(super) fn dir(&self) -> Option<&Path> {
        self.program.parent().filter(|folder| folder.is_absolute())
    }

    /// A command in `folder`, which sees no settings and no credentials of the user.
    pub(super) fn command(&self, folder: &Path) -> Command {
        let mut command = isolated_command(&self.program);
        command.env("TF_CLI_CONFIG_FILE", &self.settings).current_dir(folder);
        command
    }
}

impl fmt::Display for Terraform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { program, version, mirror, provider, .. } = self;
        write!(
            f,
            "terraform {version} ({}), provider for AWS {provider} ({})",
            program.display(),
            mirror.display()
        )
    }
}

impl Version {
    fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split('.').map(|number| number.parse().ok());
        let version = [numbers.next()??, numbers.next()??, numbers.next()??];
        numbers.next().is_none().then_some(Self(version))
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self([major, minor, patch]) = self;
        write!(f, "{major}.{minor}.{patch}")
    }
}

fn isolated_command(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in env::vars_os() {
        if name.to_str().is_some_and(|name| name.starts_with("TF_") || name.starts_with("AWS_")) {
            command.env_remove(name);
        }
    }
    // A test whose mock does not apply gets the real provider, which would look for credentials.
    command.env("AWS_EC2_METADATA_DISABLED", "true");
    // Disable the update check.
    command.env("CHECKPOINT_DISABLE", "1").env("TF_IN_AUTOMATION", "1").stdin(Stdio::null());
    command
}

/// This Terraform and its version, if it runs and is new enough.
fn find_program(program: &OsStr) -> Option<(PathBuf, Version)> {
    #[derive(Deserialize)]
    struct VersionOutput {
        terraform_version: String,
    }
    let output = isolated_command(program.as_ref()).args(["version", "-json"]).output().ok()?;
    let parsed: VersionOutput = serde_json::from_slice(&output.stdout).ok()?;
    let version = Version::parse(&parsed.terraform_version)?;
    (version >= OLDEST).then(|| (program.into(), version))
}

/// The candidate mirrors: `$TF_PLUGIN_MIRROR` if set, otherwise Terraform's default locations and
/// `/opt/tf-plugins`.
fn search_dirs() -> Vec<PathBuf> {
    if let Some(named) = env::var_os(MIRROR) {
        return vec![named.into()];
    }
    let home = env::var_os("HOME").map(PathBuf::from).unwrap_or_default();
    let data =
        env::var_os("XDG_DATA_HOME").map_or_else(|| home.join(".local/share"), PathBuf::from);
    let shared =
        env::var_os("XDG_DATA_DIRS").unwrap_or_else(|| "/usr/local/share:/usr/share".into());
    let data_dirs = [data]
        .into_iter()
        .chain(env::split_paths(&shared))
        .map(|folder| folder.join("terraform/plugins"));
    let mut search_dirs = vec![home.join(".terraform.d/plugins")];
    search_dirs.extend(env::var_os("TF_PLUGIN_CACHE_DIR").map(PathBuf::from));
    search_dirs.extend(data_dirs);
    search_dirs.push("/opt/tf-plugins".into());
    search_dirs
}

/// The first folder with a provider for AWS that is new enough, and its newest version.
fn find_mirror(search_dirs: &[PathBuf]) -> Result<Option<(PathBuf, Version)>> {
    let found = search_dirs.iter().find_map(|dir| Some((dir.clone(), newest(dir)?)));
    if found.is_none()
        && env::var_os(MIRROR).is_some_and(|named| search_dirs == [PathBuf::from(named)])
    {
        bail!(
            "{MIRROR}: {} has no {PROVIDER} of {OLDEST_PROVIDER} or later for {}: `terraform providers mirror` fills such a folder",
            search_dirs[0].display(),
            platform()
        );
    }
    Ok(found)
}

/// The newest usable provider version in a mirror. Each is either a folder `VERSION/PLATFORM`, or a
/// zip file.
fn newest(mirror: &Path) -> Option<Version> {
    let platform = platform();
    let entries = fs::read_dir(mirror.join(PROVIDER)).ok()?.filter_map(Result::ok);
    let versions = entries.filter_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        match name.strip_prefix("terraform-provider-aws_") {
            Some(packed) => Version::parse(packed.strip_suffix(&format!("_{platform}.zip"))?),
            None => entry.path().join(&platform).is_dir().then(|| Version::parse(&name))?,
        }
    });
    versions.filter(|version| *version >= OLDEST_PROVIDER).max()
}

/// This machine, as Terraform names it.
fn platform() -> String {
    let architecture = match env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    format!("{}_{architecture}", env::consts::OS)
}

/// Installs both packages, even if only one is missing.
fn install(shell: &Shell, folder: &Path) -> Result<()> {
    let Some(conda) = Conda::find() else {
        bail!(
            "terraform {OLDEST} or later, and its provider for AWS, are needed. Install Terraform, and name in {MIRROR} a folder that `terraform providers \
             mirror` filled; or install micromamba, and both are taken from conda-forge"
        );
    };
    conda.install(shell, folder, &PACKAGES, "1.4 GB")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_newest_packed_or_unpacked_provider() {
        let mirror = env::temp_dir().join(format!("xtask-mirror-{}", std::process::id()));
        let folder = mirror.join(PROVIDER);
        let found = || newest(&mirror).map(|version| version.to_string());
        fs::create_dir_all(folder.join("9.0.0/plan9_mips")).unwrap();
        fs::create_dir_all(folder.join("4.67.0").join(platform())).unwrap();
        assert_eq!(found(), None);
        fs::create_dir_all(folder.join("5.100.0").join(platform())).unwrap();
        assert_eq!(found().as_deref(), Some("5.100.0"));
        fs::write(folder.join(format!("terraform-provider-aws_6.46.0_{}.zip", platform())), "")
            .unwrap();
        assert_eq!(found().as_deref(), Some("6.46.0"));
        fs::remove_dir_all(mirror).unwrap();
    }

    #[test]
    fn a_version_has_three_numbers() {
        assert_eq!(Version::parse("1.11.4"), Some(Version([1, 11, 4])));
        assert!(Version::parse("1.9.0") < Version::parse("1.11.4"));
        for text in ["", "1.9", "1.9.0.1", "1.9.0-rc1"] {
            assert_eq!(Version::parse(text), None, "{text}");
        }
    }
}
