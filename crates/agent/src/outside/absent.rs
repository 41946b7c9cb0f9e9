//! What stands in for AWS in a build without it: nothing that could be used.

use std::{collections::BTreeSet, convert::Infallible, net::IpAddr, sync::Arc, time::Duration};

use aws::{Before, Registered, scaling::Hook};
use config::{Partial, Settings, TargetGroup};
use model::{key::Owner, notice::Notice};
use ports::{
    Balancer, Channel, Fault, Inventory, Listed, Secret, Target, TargetHealth,
    channel::{Address, Poll},
    origin::{Body, Bytes, Opened, Resume},
};

use tls::Binding;

use super::{Inventories, OutsideError};

/// The way to AWS, which there is none of.
#[derive(Debug, Clone)]
pub struct Aws(Infallible);

impl Aws {
    #[allow(clippy::unused_async, reason = "as the one in a build with AWS")]
    pub(super) async fn open(_: &Settings, key: &'static str) -> Result<Self, OutsideError> {
        Err(OutsideError::NoAws(key))
    }

    #[allow(clippy::unused_async, reason = "as the one in a build with AWS")]
    pub(super) async fn find(key: &'static str) -> Result<Self, OutsideError> {
        Err(OutsideError::NoAws(key))
    }

    pub(super) fn channel(&self, _: &Address) -> Result<AwsChannel, OutsideError> {
        match self.0 {}
    }

    pub(crate) fn secrets(&self) -> SecretSource {
        match self.0 {}
    }

    pub(crate) fn witness(&self, _: Arc<Settings>, _: Arc<Inventories>) -> Witness {
        Witness(self.0)
    }

    pub(super) fn inventory(&self, _: &config::Ec2) -> Ec2 {
        Ec2(self.0)
    }

    #[allow(clippy::unused_async, reason = "as the one in a build with AWS")]
    pub(crate) async fn notice(&self) -> Result<Option<Notice>, Fault> {
        match self.0 {}
    }

    #[allow(clippy::unused_async, reason = "as the one in a build with AWS")]
    pub(crate) async fn scaling_group(&self) -> Result<Option<ScalingGroup>, Fault> {
        match self.0 {}
    }

    #[allow(clippy::unused_async, reason = "as the one in a build with AWS")]
    pub(super) async fn warnings(&self, _: usize) -> Vec<String> {
        match self.0 {}
    }

    #[allow(clippy::unused_async, reason = "as the one in a build with AWS")]
    pub(crate) async fn sweep(
        &self,
        _: &(String, u16),
        _: &BTreeSet<IpAddr>,
    ) -> Result<(Vec<String>, Vec<String>), Fault> {
        match self.0 {}
    }

    #[allow(clippy::unused_async, reason = "as the one in a build with AWS")]
    pub(crate) async fn standing(
        &self,
        _: &str,
        _: &Target,
        _: Duration,
    ) -> Result<(TargetHealth, Duration), Fault> {
        match self.0 {}
    }

    pub(super) fn target_groups(&self, _: &[TargetGroup], _: u16, _: &Before) -> Groups {
        Groups(self.0)
    }
}

/// Nobody can be asked who the instance is.
pub(super) fn instance(_: &Partial) -> Result<config::Instance, OutsideError> {
    Err(OutsideError::NoAws("inventory.kind = \"ec2\""))
}

/// An inventory that there is none of.
#[derive(Debug, Clone, Copy)]
pub struct Ec2(Infallible);

impl Inventory for Ec2 {
    async fn list(&self) -> Result<Vec<Listed>, Fault> {
        match self.0 {}
    }
}

/// An Auto Scaling group that there is none of.
#[derive(Debug)]
pub(crate) struct ScalingGroup(Infallible);

#[allow(clippy::unused_async, reason = "as the one in a build with AWS")]
impl ScalingGroup {
    pub(crate) async fn hook(&self) -> Result<Option<Hook>, Fault> {
        match self.0 {}
    }

    pub(crate) async fn heartbeat(&self, _: &Hook) -> Result<bool, Fault> {
        match self.0 {}
    }

    pub(crate) async fn complete(&self, _: &Hook) -> Result<bool, Fault> {
        match self.0 {}
    }
}

/// What would read secrets, which there is none of.
#[derive(Debug)]
pub(crate) struct SecretSource(Infallible);

impl SecretSource {
    #[allow(clippy::unused_async, reason = "as the one in a build with AWS")]
    pub(crate) async fn read(&self, _: &Secret) -> Result<String, Fault> {
        match self.0 {}
    }
}

/// Target groups that there are none of.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Groups(Infallible);

impl Groups {
    #[allow(clippy::unused_async, reason = "as the one in a build with AWS")]
    pub(super) async fn registered(&self, _: &Target) -> Vec<Registered> {
        match self.0 {}
    }

    #[allow(clippy::unused_async, reason = "as the one in a build with AWS")]
    pub(super) async fn warnings(&self) -> Vec<String> {
        match self.0 {}
    }
}

impl Balancer for Groups {
    async fn join(&self, _: &Target) -> Result<(), Fault> {
        match self.0 {}
    }

    async fn leave(&self, _: &Target) -> Result<Option<Duration>, Fault> {
        match self.0 {}
    }

    async fn standing(&self, _: &Target) -> Result<TargetHealth, Fault> {
        match self.0 {}
    }

    async fn check(&self, _: &Target) -> Result<(), Fault> {
        match self.0 {}
    }
}

/// A channel that there is none of.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AwsChannel(Infallible);

impl Channel for AwsChannel {
    async fn look(&self, _: Option<&str>) -> Result<Poll, Fault> {
        match self.0 {}
    }
}

impl AwsChannel {
    #[allow(clippy::unused_async, reason = "as the one in a build with AWS")]
    pub(super) async fn open(&self, _: Option<&Resume>) -> Result<Opened<Arriving>, Fault> {
        match self.0 {}
    }
}

/// An archive that does not arrive.
#[derive(Debug)]
pub(crate) struct Arriving(Infallible);

impl Body for Arriving {
    async fn next(&mut self) -> Result<Option<Bytes>, Fault> {
        match self.0 {}
    }
}

pub(crate) struct Witness(Infallible);

impl Witness {
    pub(crate) async fn prove(&self, _: Binding) -> Result<String, String> {
        match self.0 {}
    }

    pub(crate) async fn verify(&self, _: &str, _: Binding, _: IpAddr) -> Result<Owner, String> {
        match self.0 {}
    }
}
