//! Converts the types that requests, responses and events share.

use model::{
    Fence, HostId, Incarnation, Release, ReleaseId, Revision, Schema,
    advice::Advice,
    fleet::{Failure, MigrationState, Operator},
    planner::{HoldReason, TimedHold},
};

use super::{
    Invalid,
    enums::ToWire,
    millis, parse_id,
    remedies::{remedies, render_advice},
};
use crate::v1;

impl From<Operator> for v1::Operator {
    fn from(operator: Operator) -> Self {
        let caller = operator
            .caller
            .map(|caller| v1::Caller { known_by: caller.auth_method, name: caller.name });
        Self { name: operator.name, reason: operator.reason, caller }
    }
}

impl From<Release> for v1::Release {
    fn from(release: Release) -> Self {
        let Release { id, source, migrates, schema, definition, secrets: _ } = release;
        let definition = definition.as_deref().map(Into::into);
        Self { id: id.into(), source, migrates, schema: schema.map(Into::into), definition }
    }
}

impl TryFrom<v1::Release> for Release {
    type Error = Invalid;
    fn try_from(release: v1::Release) -> Result<Self, Invalid> {
        let v1::Release { id, source, migrates, schema, definition } = release;
        let definition =
            definition.map(model::definition::Definition::try_from).transpose()?.map(Into::into);
        Ok(Self {
            id: parse_id("id", &id)?,
            source,
            migrates,
            schema: schema.map(Into::into),
            definition,
            secrets: None,
        })
    }
}

impl From<Schema> for v1::Schema {
    fn from(Schema { generation, tolerates, contracts, contract_digest }: Schema) -> Self {
        Self { generation, tolerates, contracts, contract_digest: contract_digest.0 }
    }
}

impl From<v1::Schema> for Schema {
    fn from(v1::Schema { generation, tolerates, contracts, contract_digest }: v1::Schema) -> Self {
        Self {
            generation,
            tolerates,
            contracts,
            contract_digest: model::ContractDigest(contract_digest),
        }
    }
}

impl From<Fence> for v1::Fence {
    fn from(fence: Fence) -> Self {
        Self { incarnation: fence.incarnation.0, revision: fence.revision.0 }
    }
}

impl From<v1::Fence> for Fence {
    fn from(fence: v1::Fence) -> Self {
        Self { incarnation: Incarnation(fence.incarnation), revision: Revision(fence.revision) }
    }
}

/// Converts a release's failure on a host to the wire type.
#[must_use]
pub fn failure_to_wire(
    host: &HostId,
    release: Option<&ReleaseId>,
    failure: &Failure,
) -> v1::HostFailure {
    v1::HostFailure {
        host: host.to_string(),
        phase: failure.phase.to_wire(),
        cause: failure.cause.to_wire(),
        reason: failure.reason.clone(),
        tail: failure.tail.to_string(),
        release: release.map(ToString::to_string),
    }
}

impl From<MigrationState> for v1::MigrationState {
    fn from(state: MigrationState) -> Self {
        use v1::MigrationWord as Word;
        let tag = |tag: Word| Self { word: tag.into(), ..Self::default() };
        match state {
            MigrationState::Never => tag(Word::Never),
            MigrationState::NotNeeded => tag(Word::NotNeeded),
            MigrationState::Running { host, started } => {
                Self { host: Some(host.into()), started, ..tag(Word::Running) }
            }
            MigrationState::Succeeded => tag(Word::Succeeded),
            MigrationState::Failed { reason, tail } => {
                Self { reason, tail: tail.to_string(), ..tag(Word::Failed) }
            }
            MigrationState::Unknown { host, reason, tail } => Self {
                host: Some(host.into()),
                reason,
                tail: tail.to_string(),
                ..tag(Word::Unknown)
            },
        }
    }
}

impl From<&TimedHold> for v1::Hold {
    fn from(timed: &TimedHold) -> Self {
        Self::with_advice(timed, &timed.hold.ends_when())
    }
}

impl v1::Hold {
    #[must_use]
    pub fn with_advice(TimedHold { hold, lasted, ends_in }: &TimedHold, advice: &Advice) -> Self {
        let name = hold.why.name().to_owned();
        Self {
            runbook: name.clone(),
            name,
            text: hold.why.to_string(),
            ends_when: render_advice(advice),
            remedies: remedies(advice, &hold.service),
            needs_person: Some(hold.needs_person),
            lasted_ms: millis(*lasted),
            ends_in_ms: ends_in.map(millis),
            host: hold.why.host().map(ToString::to_string),
            rollout: hold.rollout.map(|rollout| rollout.0),
            behind: hold.blocking_service().map(ToString::to_string),
            gate: if let HoldReason::Gate { wait } = &hold.why {
                Some(wait.gate().to_owned())
            } else {
                None
            },
        }
    }
}
