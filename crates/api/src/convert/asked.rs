//! What begins a rollout, read and checked; and who asks.

use model::{
    Policy, Release, ServiceName,
    fleet::{Act, Operator, Provenance, PushOptions, Request, Rights},
    system::Reboot,
};

use super::{Invalid, maybe, named, text};
use crate::v1;

/// Longest source of a release: the longest path that there is.
const SOURCE_LIMIT_BYTES: usize = 4096;
/// Longest name of whoever asks.
const ASKER_LIMIT_BYTES: usize = 256;
/// Longest part of where a release comes from.
const PROVENANCE_LIMIT_BYTES: usize = 512;
/// Longest reason.
const REASON_LIMIT_BYTES: usize = 2048;
/// A preview simulates the push once for each service.
const MAX_FURTHER_SERVICES: usize = 31;

/// A push. Its source is judged by the agent that receives it, which makes a release of it.
#[derive(Debug, Clone, PartialEq)]
pub struct Push {
    /// The service.
    pub service: ServiceName,
    /// A store path, an absolute directory, or the address of an archive.
    pub source: String,
    /// The service's policy from now on; unchanged when absent.
    pub policy: Option<Policy>,
    /// Who asks, and why.
    pub by: Operator,
    /// Where the release comes from.
    pub provenance: Provenance,
    /// Further services, and downtime.
    pub options: PushOptions,
}

impl Push {
    /// All services that get the release, in their order.
    pub fn services(&self) -> impl Iterator<Item = &ServiceName> {
        std::iter::once(&self.service).chain(&self.options.also)
    }

    /// The request to the fleet, given the release that the source resolves to.
    #[must_use]
    pub fn into_act(self, release: Release) -> Act {
        let Self { service, policy, by, provenance, options, .. } = self;
        Act::Ask { service, by, request: Request::Push { release, policy, provenance, options } }
    }
}

/// Who asks, and why; nobody in particular when it is not said. Who made the call is not for the request to say.
///
/// # Errors
/// The field that is too long.
pub fn asker(by: Option<v1::Operator>) -> Result<Operator, Invalid> {
    let v1::Operator { name, reason, .. } = by.unwrap_or_default();
    let name = text("by.name", name, ASKER_LIMIT_BYTES)?;
    Ok(Operator::new(name, text("by.reason", reason, REASON_LIMIT_BYTES)?))
}

/// Like [`asker`], for a request that can replace a policy.
pub(crate) fn policy_sender(
    by: Option<v1::Operator>,
    policy: Option<&v1::Policy>,
) -> Result<Operator, Invalid> {
    let rights = Rights { knows_gates: policy.is_some_and(|policy| policy.knows_gates), is_operator: false };
    Ok(Operator { rights, ..asker(by)? })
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
        if MAX_FURTHER_SERVICES < wire.also.len() {
            return Err(Invalid::new("also", format!("must name at most {MAX_FURTHER_SERVICES} services")));
        }
        let also = wire.also.iter().map(|name| named("also", name)).collect::<Result<_, _>>()?;
        Ok(Self {
            service: named("service", &wire.service)?,
            source: text("source", wire.source, SOURCE_LIMIT_BYTES)?,
            by: Operator {
                basis: wire.basis.map(Into::into),
                ..policy_sender(wire.by, wire.policy.as_ref())?
            },
            policy: maybe("policy", wire.policy)?,
            provenance: maybe("provenance", wire.provenance)?.unwrap_or_default(),
            options: PushOptions { also, downtime: wire.downtime },
        })
    }
}

impl TryFrom<v1::PreviewPushRequest> for Push {
    type Error = Invalid;
    fn try_from(wire: v1::PreviewPushRequest) -> Result<Self, Invalid> {
        let v1::PreviewPushRequest { service, source, policy, also, downtime, .. } = wire;
        v1::PushRequest { service, source, policy, also, downtime, ..Default::default() }.try_into()
    }
}

/// Nothing is sent where nothing was said.
#[must_use]
pub fn write_provenance(provenance: Provenance) -> Option<v1::Provenance> {
    let is_said = !provenance.is_empty();
    let Provenance { git_rev, ci_run, author } = provenance;
    is_said.then_some(v1::Provenance { git_rev, ci_run, author })
}

impl TryFrom<v1::Provenance> for Provenance {
    type Error = Invalid;
    fn try_from(wire: v1::Provenance) -> Result<Self, Invalid> {
        Ok(Self {
            git_rev: one_line("git_rev", wire.git_rev)?,
            ci_run: one_line("ci_run", wire.ci_run)?,
            author: one_line("author", wire.author)?,
        })
    }
}

/// What is shown on a line of its own, on terminals too.
fn one_line(field: &str, value: String) -> Result<String, Invalid> {
    if value.chars().any(char::is_control) {
        return Err(Invalid::new(field, "must be one line, without control characters"));
    }
    text(field, value, PROVENANCE_LIMIT_BYTES)
}

impl From<v1::Basis> for model::fleet::Basis {
    fn from(wire: v1::Basis) -> Self {
        Self { revision: model::Revision(wire.revision), active: wire.active.map(model::RolloutId) }
    }
}

impl TryFrom<v1::RollbackRequest> for Act {
    type Error = Invalid;
    fn try_from(wire: v1::RollbackRequest) -> Result<Self, Invalid> {
        rollback(wire, Request::Rollback)
    }
}

/// Reads the request of `RollbackAndQuarantine`. It is a call of its own, because an older agent would ignore a new field.
///
/// # Errors
/// The invalid field.
pub fn rollback_and_quarantine(wire: v1::RollbackRequest) -> Result<Act, Invalid> {
    rollback(wire, Request::RollbackAndQuarantine)
}

fn rollback(wire: v1::RollbackRequest, request: Request) -> Result<Act, Invalid> {
    Ok(Act::Ask {
        service: named("service", &wire.service)?,
        by: Operator { basis: wire.basis.map(Into::into), ..asker(wire.by)? },
        request,
    })
}

impl TryFrom<v1::RestartRequest> for Act {
    type Error = Invalid;
    fn try_from(wire: v1::RestartRequest) -> Result<Self, Invalid> {
        Ok(Self::Ask {
            service: named("service", &wire.service)?,
            by: asker(wire.by)?,
            request: Request::Restart,
        })
    }
}

impl TryFrom<v1::RebootRequest> for Act {
    type Error = Invalid;
    fn try_from(wire: v1::RebootRequest) -> Result<Self, Invalid> {
        let request = Request::Reboot(if wire.if_needed { Reboot::IfNeeded } else { Reboot::Always });
        Ok(Self::Ask { service: ServiceName::system(), by: asker(wire.by)?, request })
    }
}

/// Reads the name of a service that may be absent.
///
/// # Errors
/// The field, when the name makes no sense.
pub fn service(field: Option<&str>) -> Result<Option<ServiceName>, Invalid> {
    field.map(|value| named("service", value)).transpose()
}
