//! The processor architecture of an image or a host.

use std::{fmt, str::FromStr};

/// A Linux platform, such as `linux/amd64` or `linux/arm/v7`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Platform {
    pub architecture: String,
    pub variant: Option<String>,
}

impl Platform {
    /// The platform of this machine's processor.
    #[must_use]
    pub fn native() -> Self {
        Self { architecture: oci_spec::image::Arch::default().to_string(), variant: None }
    }

    /// Whether programs for `architecture` run on this platform.
    #[must_use]
    pub fn can_run(&self, architecture: &str) -> bool {
        self.architecture == architecture
            || matches!(
                (self.architecture.as_str(), architecture),
                ("amd64", "386") | ("arm64", "arm")
            )
    }
}

impl FromStr for Platform {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (architecture, variant) = match text.split('/').collect::<Vec<_>>()[..] {
            ["linux", architecture] => (architecture, None),
            ["linux", architecture, variant] => (architecture, Some(variant.to_owned())),
            _ => ("", None),
        };
        let architecture = match architecture {
            "" => return Err("expected a platform such as linux/amd64 or linux/arm64".into()),
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            other => other,
        };
        Ok(Self { architecture: architecture.to_owned(), variant })
    }
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "linux/{}", self.architecture)?;
        self.variant.iter().try_for_each(|variant| write!(f, "/{variant}"))
    }
}
