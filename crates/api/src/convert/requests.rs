//! Parses and validates the requests that start a rollout, and the `by` field of all requests.

use model::{
    Policy, Release, ServiceName,
    fleet::{Mutation, Operator, Provenance, PushOptions, Request, Rights},
    system::Reboot,
};

use super::{Invalid, check_length, parse_id, parse_optional};
use crate::v1;

/// Linux's `PATH_MAX`.
const SOURCE_LIMIT_BYTES: usize = 4096;
const NAME_LIMIT_BYTES: usize = 256;
/// The maximum size of each provenance field.
const PROVENANCE_LIMIT_BYTES: usize = 512;
const REASON_LIMIT_BYTES: usize = 2048;
/// Limited because a preview simulates the push once for each service.
const MAX_ADDITIONAL_SERVICES: usize = 31;

/// A validated push request. The receiving agent resolves its source to a release.
#[derive(Debug, Clone, PartialEq)]
pub struct Push {
    pub service: ServiceName,
    /// A store path, an absolute directory, or the address of an archive.
    pub source: String,
    /// Replaces the service's policy, if set.
    pub policy: Option<Policy>,
    pub by: Operator,
    pub provenance: Provenance,
    /// Additional services, and whether to allow downtime.
    pub options: PushOptions,
}

impl Push {
    /// All services that get the release, in their order.
    pub fn services(&self) -> impl Iterator<Item = &ServiceName> {
        std::iter::once(&self.service).chain(&self.options.also)
    }

    /// The request to the fleet, given the release that the source resolves to.
    #[must_use]
    pub fn into_mutation(self, release: Release) -> Mutation {
        let Self { service, policy, by, provenance, options, .. } = self;
        Mutation::Request {
            service,
            by,
            request: Request::Push { release, policy, provenance, options },
        }
    }
}

/// Parses the optional `by` field. Ignores its `caller`, which only authentication may set.
///
/// # Errors
/// Fails if the name or the reason is too long.
pub fn parse_operator(by: Option<v1::Operator>) -> Result<Operator, Invalid> {
    let v1::Operator { name, reason, .. } = by.unwrap_or_default();
    let name = check_length("by.name", name, NAME_LIMIT_BYTES)?;
    Ok(Operator::new(name, check_length("by.reason", reason, REASON_LIMIT_BYTES)?))
}

/// Like [`parse_operator`], for a request that can replace a policy.
pub(crate) fn parse_policy_operator(
    by: Option<v1::Operator>,
    policy: Option<&v1::Policy>,
) -> Result<Operator, Invalid> {
    let rights =
        Rights { knows_gates: policy.is_some_and(|policy| policy.knows_gates), is_operator: false };
    Ok(Operator { rights, ..parse_operator(by)? })
}

pub(super) fn additional_services(also: &[String]) -> Result<Vec<ServiceName>, Invalid> {
    if also.len() > MAX_ADDITIONAL_SERVICES {
        return Err(Invalid::new(
            "also",
            format!("must name at most {MAX_ADDITIONAL_SERVICES} services"),
        ));
    }
    also.iter().map(|name| parse_id("also", name)).collect()
}

impl TryFrom<v1::PushRequest> for Push {
    type Error = Invalid;
    fn try_from(wire: v1::PushRequest) -> Result<Self, Invalid> {
        if wire.source.is_empty() {
            return Err(Invalid::new(
                "source",
                "must be a store path, an absolute directory, or the address of an archive",
            ));
        }
        let also = additional_services(&wire.also)?;
        let rename_from =
            wire.rename_from.map(|name| parse_id("rename_from", &name)).transpose()?;
        Ok(Self {
            service: parse_id("service", &wire.service)?,
            source: check_length("source", wire.source, SOURCE_LIMIT_BYTES)?,
            by: Operator {
                basis: wire.basis.map(Into::into),
                ..parse_policy_operator(wire.by, wire.policy.as_ref())?
            },
            policy: parse_optional("policy", wire.policy)?,
            provenance: parse_optional("provenance", wire.provenance)?.unwrap_or_default(),
            options: PushOptions { also, downtime: wire.downtime, rename_from },
        })
    }
}

impl TryFrom<v1::PreviewPushRequest> for Push {
    type Error = Invalid;
    fn try_from(wire: v1::PreviewPushRequest) -> Result<Self, Invalid> {
        let v1::PreviewPushRequest { service, source, policy, also, downtime, rename_from, .. } =
            wire;
        v1::PushRequest {
            service,
            source,
            policy,
            also,
            downtime,
            rename_from,
            ..Default::default()
        }
        .try_into()
    }
}

/// Converts to the wire type. Returns `None` if all fields are empty.
#[must_use]
pub fn provenance_to_wire(provenance: Provenance) -> Option<v1::Provenance> {
    let is_set = !provenance.is_empty();
    let Provenance { git_rev, ci_run, author, subject } = provenance;
    is_set.then_some(v1::Provenance { git_rev, ci_run, author, subject })
}

impl TryFrom<v1::Provenance> for Provenance {
    type Error = Invalid;
    fn try_from(wire: v1::Provenance) -> Result<Self, Invalid> {
        Ok(Self {
            git_rev: one_line("git_rev", wire.git_rev)?,
            ci_run: one_line("ci_run", wire.ci_run)?,
            author: one_line("author", wire.author)?,
            subject: one_line("subject", wire.subject)?,
        })
    }
}

/// Validates a provenance field, which must be safe to print on one terminal line.
fn one_line(field: &str, value: String) -> Result<String, Invalid> {
    if value.chars().any(char::is_control) {
        return Err(Invalid::new(field, "must be one line, without control characters"));
    }
    check_length(field, value, PROVENANCE_LIMIT_BYTES)
}

impl From<v1::Basis> for model::fleet::Basis {
    fn from(wire: v1::Basis) -> Self {
        Self { revision: model::Revision(wire.revision), active: wire.active.map(model::RolloutId) }
    }
}

impl TryFrom<v1::RollbackRequest> for Mutation {
    type Error = Invalid;
    fn try_from(wire: v1::RollbackRequest) -> Result<Self, Invalid> {
        rollback(wire, Request::Rollback)
    }
}

/// Parses a `RollbackAndQuarantine` request. This is a separate call, because an older agent would
/// ignore a new `Rollback` field.
///
/// # Errors
/// Fails if a field is invalid.
pub fn rollback_and_quarantine(wire: v1::RollbackRequest) -> Result<Mutation, Invalid> {
    rollback(wire, Request::RollbackAndQuarantine)
}

fn rollback(wire: v1::RollbackRequest, request: Request) -> Result<Mutation, Invalid> {
    Ok(Mutation::Request {
        service: parse_id("service", &wire.service)?,
        by: Operator { basis: wire.basis.map(Into::into), ..parse_operator(wire.by)? },
        request,
    })
}

impl TryFrom<v1::RestartRequest> for Mutation {
    type Error = Invalid;
    fn try_from(wire: v1::RestartRequest) -> Result<Self, Invalid> {
        Ok(Self::Request {
            service: parse_id("service", &wire.service)?,
            by: parse_operator(wire.by)?,
            request: Request::Restart,
        })
    }
}

impl TryFrom<v1::RebootRequest> for Mutation {
    type Error = Invalid;
    fn try_from(wire: v1::RebootRequest) -> Result<Self, Invalid> {
        let request =
            Request::Reboot(if wire.if_needed { Reboot::IfNeeded } else { Reboot::Always });
        Ok(Self::Request { service: ServiceName::system(), by: parse_operator(wire.by)?, request })
    }
}

/// Parses an optional service name.
///
/// # Errors
/// Fails if the name is invalid.
pub fn service(field: Option<&str>) -> Result<Option<ServiceName>, Invalid> {
    field.map(|value| parse_id("service", value)).transpose()
}
