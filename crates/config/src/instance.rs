//! Completes a configuration with EC2 instance metadata. The caller fetches the metadata; this
//! module does no I/O.

use std::net::{IpAddr, Ipv4Addr};

use model::HostId;

use crate::{AddressKind, Inventory, Problem, Settings};

/// The metadata of an EC2 instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Instance {
    /// The instance id, used as the host id.
    pub host: HostId,
    /// The address of the kind that `inventory.address` selects.
    pub address: IpAddr,
    /// The availability zone.
    pub zone: Option<String>,
}

impl Instance {
    /// A valid dummy instance, used to validate the files before the real metadata is fetched.
    pub(crate) fn placeholder() -> Self {
        let host = "the-instance".parse().expect("a name");
        Self { host, address: IpAddr::V4(Ipv4Addr::LOCALHOST), zone: None }
    }
}

/// The result of loading a configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Loaded {
    /// The files are sufficient.
    Complete(Box<Settings>),
    /// Some keys must come from instance metadata.
    Partial(Partial),
}

/// A valid configuration that still needs instance metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Partial {
    pub(crate) origin: String,
    pub(crate) sources: Vec<(String, String)>,
    /// The missing keys. If the files set them all, no metadata is needed.
    pub keys: Vec<&'static str>,
    /// The kind of address to fetch.
    pub address: AddressKind,
}

impl Partial {
    /// Completes the settings with the instance's metadata.
    ///
    /// # Errors
    /// Fails if the metadata conflicts with the files, such as a non-loopback address without TLS.
    pub fn complete(&self, instance: &Instance) -> Result<Settings, Vec<Problem>> {
        crate::parse_with(&self.origin, &self.sources, Some(instance))
    }
}

/// Returns `Partial` if the inventory is EC2 and any of `keys` must come from the instance.
pub(crate) fn loaded(
    settings: Settings,
    keys: Vec<&'static str>,
    origin: &str,
    sources: Vec<(String, String)>,
) -> Loaded {
    match &settings.inventory {
        Inventory::Ec2(ec2) if !keys.is_empty() => Loaded::Partial(Partial {
            origin: origin.to_owned(),
            sources,
            keys,
            address: ec2.address,
        }),
        _ => Loaded::Complete(Box::new(settings)),
    }
}
