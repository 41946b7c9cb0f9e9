//! A stub for the AWS adapters, for builds without the `aws` feature.

use std::{path::Path, sync::Arc};

use config::{Partial, Settings, TargetGroup};
use model::planner::AlarmReading;
use ports::{
    Balancer, BalancerGroups, Channel, Fault, Inventory, Lifecycle, SecretSource,
    alarm::AlarmArn,
    channel::Address,
    origin::{OpenArchive, Resume},
};

use super::{AdapterError, CloudIdentity, LeaderHealth, instance::MetadataError};

/// An uninhabited type. Each constructor fails, and names the configuration key that needs AWS.
#[derive(Clone)]
pub(super) enum Aws {}

impl Aws {
    pub(super) async fn open(_: &Settings, key: &'static str) -> Result<Self, AdapterError> {
        Err(AdapterError::NoAws(key))
    }

    pub(super) async fn discover(purpose: &'static str) -> Result<Self, AdapterError> {
        Err(AdapterError::NoAws(purpose))
    }

    pub(super) async fn instance(_: &Partial) -> Result<config::Instance, MetadataError> {
        Err(AdapterError::NoAws("inventory.kind = \"ec2\"").into())
    }

    pub(super) fn inventory(&self, _: &config::Ec2) -> Arc<dyn Inventory> {
        match *self {}
    }

    pub(super) fn balancer(
        &self,
        _: &[TargetGroup],
        _: u16,
        _: &Path,
        _: Arc<dyn LeaderHealth>,
    ) -> Arc<dyn Balancer> {
        match *self {}
    }

    pub(super) async fn check_target_groups(
        &self,
        _: &[TargetGroup],
        _: &ports::Target,
    ) -> Result<(), Fault> {
        match *self {}
    }

    pub(super) fn balancer_groups(&self) -> Arc<dyn BalancerGroups> {
        match *self {}
    }

    pub(super) fn secrets(&self) -> Arc<dyn SecretSource> {
        match *self {}
    }

    pub(super) async fn read_alarm(&self, _: &AlarmArn) -> AlarmReading {
        match *self {}
    }

    pub(super) fn lifecycle(&self) -> Arc<dyn Lifecycle> {
        match *self {}
    }

    pub(super) fn identity(
        &self,
        _: Arc<Settings>,
        _: Arc<dyn Inventory>,
    ) -> Box<dyn CloudIdentity> {
        match *self {}
    }

    pub(super) fn channel(&self, _: &Address) -> Result<Box<dyn Channel>, AdapterError> {
        match *self {}
    }

    pub(super) async fn archive(
        &self,
        _: &Address,
        _: Option<&Resume>,
    ) -> Result<OpenArchive, Fault> {
        match *self {}
    }

    pub(super) async fn group_warnings(&self, _: &[TargetGroup]) -> Vec<String> {
        match *self {}
    }

    pub(super) async fn warnings(&self, _: &Settings, _: &mut Vec<String>) {
        match *self {}
    }
}
