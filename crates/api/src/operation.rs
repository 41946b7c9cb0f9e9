//! Operations: requests that change the fleet's state without starting a rollout.

use model::{
    HostId, RolloutId,
    fleet::{Ban, Evidence, Lock, Mutation, Operator, RemovalRequest, Request},
    signature::Signature,
};
use tonic::{Response, Status};

use crate::{
    SYSTEM, Signing,
    calls::Call,
    convert::{
        FromWire as _, Invalid, gate_name, parse_id, parse_operator, parse_policy_operator,
        parse_required, required,
    },
    operations,
    v1::{self, ban_request::Subject, break_lock_request, deployinator_client::DeployinatorClient},
};

macro_rules! define {
    ($($name:ident $message:ident $call:ident,)+) => {
        /// An operation's request. Each variant is named after its call.
        #[derive(Debug, Clone, PartialEq)]
        #[expect(clippy::large_enum_variant, reason = "there is one for each call, and none is stored")]
        pub enum Operation {
            $($call(v1::$message),)+
        }

        impl Operation {
            #[must_use]
            pub fn call(&self) -> Call {
                match self {
                    $(Self::$call(_) => Call::$call,)+
                }
            }

            /// Decodes the request of a call.
            pub(crate) fn decode(call: Call, request: &[u8]) -> Option<Self> {
                match call {
                    $(Call::$call => prost::Message::decode(request).ok().map(Self::$call),)+
                    _ => None,
                }
            }

            pub(crate) async fn send(
                self,
                mut wire: DeployinatorClient<Signing>,
            ) -> Result<Response<v1::OperateResponse>, Status> {
                match self {
                    $(Self::$call(message) => wire.$name(message).await,)+
                }
            }
        }
    };
}

operations!(define);

impl Operation {
    /// The service that the operation applies to, if any.
    #[must_use]
    pub fn service(&self) -> Option<&str> {
        self.describe().0
    }

    /// Returns the service, if any, and a description for error messages.
    pub(crate) fn describe(&self) -> (Option<&str>, String) {
        let (service, description) = match self {
            Self::Pause(it) => (&it.service, format!("pause the rollout of {}", it.service)),
            Self::Resume(it) => (&it.service, format!("resume the rollout of {}", it.service)),
            Self::Abort(it) => (&it.service, format!("abort the rollout of {}", it.service)),
            Self::Approve(it) => {
                (&it.service, format!("approve {} of {}", RolloutId(it.rollout), it.service))
            }
            Self::OpenGate(it) => (&it.service, format!("open gate {} of {}", it.gate, it.service)),
            Self::Freeze(_) => return (None, "freeze the fleet".into()),
            Self::ClusterChoose(it) => {
                return (None, format!("choose {}", it.host.as_deref().unwrap_or("the log")));
            }
            Self::Thaw(_) => return (None, "thaw the fleet".into()),
            Self::AddQuarantine(it) => {
                (&it.service, format!("quarantine {} of {}", it.release, it.service))
            }
            Self::Sign(it) => (&it.service, format!("sign {} of {}", it.release, it.service)),
            Self::GrantSecrets(it) => {
                (&it.service, format!("change who may have the secrets of {}", it.service))
            }
            Self::SetPolicy(it) => (&it.service, format!("set the policy of {}", it.service)),
            Self::ResolveMigration(it) => {
                (&it.service, format!("resolve the migration of {} of {}", it.release, it.service))
            }
            Self::RetryMigration(it) => {
                (&it.service, format!("retry the migration of {} of {}", it.release, it.service))
            }
            Self::ReleaseQuarantine(it) => {
                (&it.service, format!("lift the quarantine of {} of {}", it.release, it.service))
            }
            Self::BreakLock(it) => {
                let lock = match &it.lock {
                    Some(break_lock_request::Lock::SlotOf(host)) => format!("slot of {host} for"),
                    Some(break_lock_request::Lock::Job(job)) => format!("lock of the job {job} of"),
                    _ => "migration lock of".to_owned(),
                };
                (&it.service, format!("break the {lock} {}", it.service))
            }
            Self::RunJob(it) => (&it.service, format!("run the job {} of {}", it.job, it.service)),
            Self::MoveData(it) => (&it.service, format!("move {} to {}", it.service, it.to)),
            Self::ExcludeHost(it) => {
                (&it.service, format!("exclude {} from {}", it.host, it.service))
            }
            Self::IncludeHost(it) => {
                (&it.service, format!("include {} in {}", it.host, it.service))
            }
            Self::DrainHost(it) => (&it.service, format!("drain {} of {}", it.host, it.service)),
            Self::AdmitHost(it) => (&it.service, format!("admit {} to {}", it.host, it.service)),
            Self::Contract(it) => (&it.service, format!("run bin/contract of {}", it.service)),
            Self::SetSchema(it) => {
                (&it.service, format!("set the schema version of {}", it.service))
            }
            Self::RemoveService(it) => (&it.service, format!("remove {}", it.service)),
            Self::Stop(it) => (&it.service, format!("stop {}", it.service)),
            Self::Start(it) => (&it.service, format!("start {}", it.service)),
            Self::DrainServices(it) => return (None, format!("drain {}", it.host)),
            Self::RaiseLevel(_) => return (Some(SYSTEM), "raise the fleet level".into()),
            Self::MarkHostLost(it) if it.undo => return (None, format!("take {} back", it.host)),
            Self::MarkHostLost(it) => return (None, format!("mark {} as lost", it.host)),
            Self::RemoveHost(it) => return (None, format!("remove host {}", it.host)),
            Self::AddBan(it) => return (None, format!("ban {}", subject(it))),
            Self::LiftBan(it) => return (None, format!("lift the ban of {}", subject(it))),
            Self::RequireTls(it) => {
                return (None, if it.undo { "allow plaintext" } else { "require TLS" }.into());
            }
        };
        (Some(service), description)
    }
}

/// Validates the request and converts it. The authenticated caller is never taken from the request.
impl TryFrom<Operation> for Mutation {
    type Error = Invalid;

    fn try_from(operation: Operation) -> Result<Self, Invalid> {
        match operation {
            Operation::Pause(it) => service_mutation(&it.service, it.by, Request::Pause),
            Operation::Resume(it) => service_mutation(&it.service, it.by, Request::Resume),
            Operation::Abort(it) => {
                let by = Operator { basis: it.basis.map(Into::into), ..parse_operator(it.by)? };
                service_mutation_by(&it.service, by, Request::Abort { leave: it.leave })
            }
            Operation::Approve(it) => {
                let gate = it.gate.map(gate_name).transpose()?;
                service_mutation(
                    &it.service,
                    it.by,
                    Request::Approve { rollout: RolloutId(it.rollout), gate },
                )
            }
            Operation::OpenGate(it) => {
                let gate = gate_name(it.gate)?;
                service_mutation(
                    &it.service,
                    it.by,
                    Request::OpenGate { rollout: RolloutId(it.rollout), gate },
                )
            }
            Operation::Freeze(it) => Ok(Self::Freeze { by: parse_operator(it.by)? }),
            Operation::ClusterChoose(it) => choose(it),
            Operation::Thaw(it) => Ok(Self::Thaw { by: parse_operator(it.by)? }),
            Operation::Contract(it) => service_mutation(&it.service, it.by, Request::Contract),
            Operation::SetSchema(it) => set_schema(it),
            Operation::RaiseLevel(it) => service_mutation(SYSTEM, it.by, Request::AllowLevel),
            Operation::Stop(it) => service_mutation(&it.service, it.by, Request::Stop),
            Operation::Start(it) => service_mutation(&it.service, it.by, Request::Start),
            Operation::DrainServices(it) => drain_services(it),
            Operation::RemoveService(it) => remove_service(it),
            Operation::MoveData(it) => move_data(it),
            Operation::Sign(it) => sign(it),
            Operation::GrantSecrets(it) => it.try_into(),
            Operation::SetPolicy(it) => {
                let mut by = parse_policy_operator(it.by, it.policy.as_ref())?;
                if let Some(expected) = it.expected {
                    by.expected_policy = Some(Box::new(expected.try_into()?));
                }
                service_mutation_by(
                    &it.service,
                    by,
                    Request::SetPolicy { policy: parse_required("policy", it.policy)? },
                )
            }
            Operation::ResolveMigration(it) => {
                let verdict = model::fleet::Verdict::from_wire("verdict", it.verdict)?;
                let release = parse_id("release", &it.release)?;
                service_mutation(&it.service, it.by, Request::ResolveMigration { release, verdict })
            }
            Operation::RetryMigration(it) => retry_migration(it),
            Operation::AddQuarantine(it) => service_mutation(
                &it.service,
                it.by,
                Request::Quarantine { release: parse_id("release", &it.release)? },
            ),
            Operation::ReleaseQuarantine(it) => {
                let release = parse_id("release", &it.release)?;
                service_mutation(&it.service, it.by, Request::ReleaseQuarantine { release })
            }
            Operation::BreakLock(it) => {
                service_mutation(&it.service, it.by, break_lock(it.lock, it.expected_fence)?)
            }
            Operation::RunJob(it) => run_job(it),
            Operation::ExcludeHost(it) => host_mutation(it, |host| Request::Exclude { host }),
            Operation::IncludeHost(it) => host_mutation(it, |host| Request::Include { host }),
            Operation::DrainHost(it) => host_mutation(it, |host| Request::Drain { host }),
            Operation::AdmitHost(it) => host_mutation(it, |host| Request::Admit { host }),
            Operation::RemoveHost(it) => {
                let host = parse_id("host", &it.host)?;
                Ok(Self::Depart { host, evidence: Evidence::Removed(parse_operator(it.by)?) })
            }
            Operation::MarkHostLost(it) => {
                let host = parse_id("host", &it.host)?;
                Ok(Self::SetLost { host, is_lost: !it.undo, by: parse_operator(it.by)? })
            }
            Operation::AddBan(it) => {
                Ok(Self::Ban { ban: parse_ban(it.subject)?, by: parse_operator(it.by)? })
            }
            Operation::LiftBan(it) => {
                Ok(Self::LiftBan { ban: parse_ban(it.subject)?, by: parse_operator(it.by)? })
            }
            Operation::RequireTls(it) => {
                Ok(Self::RequireTls { required: !it.undo, by: parse_operator(it.by)? })
            }
        }
    }
}

fn service_mutation(
    service: &str,
    by: Option<v1::Operator>,
    request: Request,
) -> Result<Mutation, Invalid> {
    service_mutation_by(service, parse_operator(by)?, request)
}

fn service_mutation_by(service: &str, by: Operator, request: Request) -> Result<Mutation, Invalid> {
    Ok(Mutation::Request { service: parse_id("service", service)?, by, request })
}

fn host_mutation(
    wire: v1::HostRequest,
    request: fn(HostId) -> Request,
) -> Result<Mutation, Invalid> {
    service_mutation(&wire.service, wire.by, request(parse_id("host", &wire.host)?))
}

fn remove_service(wire: v1::RemoveServiceRequest) -> Result<Mutation, Invalid> {
    let hosts = wire.hosts.iter().map(|host| parse_id("hosts", host)).collect::<Result<_, _>>()?;
    service_mutation(
        &wire.service,
        wire.by,
        Request::Remove(RemovalRequest { hosts, deletes_data: wire.delete_data }),
    )
}

fn run_job(wire: v1::RunJobRequest) -> Result<Mutation, Invalid> {
    let host = wire.host.map(|host| parse_id("host", &host)).transpose()?;
    service_mutation(
        &wire.service,
        wire.by,
        Request::RunJob { job: parse_id("job", &wire.job)?, host },
    )
}

fn retry_migration(wire: v1::RetryMigrationRequest) -> Result<Mutation, Invalid> {
    service_mutation(
        &wire.service,
        wire.by,
        Request::RetryMigration { release: parse_id("release", &wire.release)? },
    )
}

fn set_schema(wire: v1::SetSchemaRequest) -> Result<Mutation, Invalid> {
    if let Some(backup) = wire.backup {
        return service_mutation(
            &wire.service,
            wire.by,
            Request::RecordRestore { backup: model::Revision(backup) },
        );
    }
    let undo = wire.undo.iter().map(|id| parse_id("undo", id)).collect::<Result<_, _>>()?;
    let generation = required("generation", wire.generation)?;
    service_mutation(
        &wire.service,
        wire.by,
        Request::SetSchema { generation, keep_migrations: wire.keep_migrations, undo },
    )
}

fn sign(wire: v1::SignRequest) -> Result<Mutation, Invalid> {
    let signature = Signature { content: wire.content, armored: wire.signature.into() };
    signature.check_form().map_err(|problem| Invalid::new("signature", problem))?;
    service_mutation(
        &wire.service,
        wire.by,
        Request::Sign { release: parse_id("release", &wire.release)?, signature },
    )
}

fn choose(request: v1::ClusterChooseRequest) -> Result<Mutation, Invalid> {
    if request.log == request.host.is_some() {
        return Err(Invalid::new("host", "set either this or log"));
    }
    let disk = request.host.map(|host| parse_id("host", &host)).transpose()?;
    Ok(Mutation::Choose { disk, by: parse_operator(request.by)? })
}

fn move_data(wire: v1::MoveDataRequest) -> Result<Mutation, Invalid> {
    let services = wire.services.iter().map(|name| parse_id("services", name));
    let stops = wire.stopped.iter().map(|stop| {
        Ok((parse_id("stopped", &stop.service)?, required("fence", stop.fence)?.into()))
    });
    let request = Request::MoveData {
        services: services.collect::<Result<_, _>>()?,
        to: parse_id("to", &wire.to)?,
        stopped_under: stops.collect::<Result<_, Invalid>>()?,
    };
    service_mutation(&wire.service, wire.by, request)
}

fn drain_services(wire: v1::DrainServicesRequest) -> Result<Mutation, Invalid> {
    if wire.services.iter().any(|name| name == SYSTEM) {
        return Err(Invalid::new("services", "@system cannot be drained: name only services"));
    }
    let services =
        wire.services.iter().map(|name| parse_id("services", name)).collect::<Result<_, _>>()?;
    Ok(Mutation::DrainHost {
        host: parse_id("host", &wire.host)?,
        services,
        by: parse_operator(wire.by)?,
    })
}

fn parse_ban(subject: Option<Subject>) -> Result<Ban, Invalid> {
    match required("subject", subject)? {
        Subject::Person(name) => {
            Ban::person(&name).map_err(|error| Invalid::new("person", error.problem))
        }
        Subject::Host(host) => parse_id("host", &host).map(Ban::Host),
        Subject::Key(key) => parse_id("key", &key).map(Ban::Key),
    }
}

fn subject(request: &v1::BanRequest) -> String {
    parse_ban(request.subject.clone()).map_or_else(|_| "an invalid subject".into(), String::from)
}

impl From<Ban> for Subject {
    fn from(ban: Ban) -> Self {
        match ban {
            Ban::Person(name) => Self::Person(name),
            Ban::Host(host) => Self::Host(host.into()),
            Ban::Key(key) => Self::Key(key.into()),
        }
    }
}

fn break_lock(
    lock: Option<break_lock_request::Lock>,
    fence: Option<v1::Fence>,
) -> Result<Request, Invalid> {
    use break_lock_request::Lock as Wire;
    let lock = match required("lock", lock)? {
        Wire::SlotOf(host) => Lock::SlotOf(parse_id("slot_of", &host)?),
        Wire::Job(job) => Lock::Job(parse_id("job", &job)?),
        Wire::Migration(true) => Lock::Migration,
        Wire::Migration(false) => return Err(Invalid::new("migration", "must be true")),
    };
    Ok(match (lock, fence) {
        (lock, Some(fence)) => Request::BreakGrant { lock, fence: fence.into() },
        (Lock::SlotOf(host), None) => Request::BreakSlot { host },
        (Lock::Migration, None) => Request::BreakMigrationLock,
        (Lock::Job(_), None) => {
            return Err(Invalid::new("expected_fence", "is required for a job"));
        }
    })
}

#[cfg(test)]
mod tests {
    use model::{Fence, Incarnation, Revision, fleet::Verdict};

    use super::*;

    /// Converts an operation on `web`. The error is the name of the invalid field.
    fn convert(operation: Operation) -> Result<Request, String> {
        match Mutation::try_from(operation) {
            Ok(Mutation::Request { service, request, .. }) => {
                assert_eq!(service.as_str(), "web");
                Ok(request)
            }
            Ok(other) => panic!("{other:?}"),
            Err(invalid) => Err(invalid.field),
        }
    }

    fn break_lock(lock: break_lock_request::Lock, expected_fence: Option<v1::Fence>) -> Operation {
        Operation::BreakLock(v1::BreakLockRequest {
            service: "web".into(),
            by: None,
            lock: Some(lock),
            expected_fence,
        })
    }

    #[test]
    fn break_lock_accepts_specific_or_any_grant() {
        use break_lock_request::Lock as Wire;
        let fence = Fence { incarnation: Incarnation(2), revision: Revision(17) };
        let host = || "h1".parse().unwrap();
        let slot = || Wire::SlotOf("h1".into());
        assert_eq!(convert(break_lock(slot(), None)), Ok(Request::BreakSlot { host: host() }));
        for (wire, lock) in
            [(slot(), Lock::SlotOf(host())), (Wire::Migration(true), Lock::Migration)]
        {
            assert_eq!(
                convert(break_lock(wire, Some(fence.into()))),
                Ok(Request::BreakGrant { lock, fence })
            );
        }
        assert_eq!(convert(break_lock(Wire::Migration(false), None)), Err("migration".into()));
        assert_eq!(
            convert(break_lock(Wire::Job("mail".into()), None)),
            Err("expected_fence".into())
        );
    }

    #[test]
    fn operation_keeps_caller_and_validates_fields() {
        let by = Some(v1::Operator { name: "ada".into(), reason: "as told".into(), caller: None });
        let service = "web".to_owned();
        let release = "abc-web-2".to_owned();
        let resolve = |verdict: v1::Verdict| {
            let verdict = verdict.into();
            let service = service.clone();
            let release = release.clone();
            Operation::ResolveMigration(v1::ResolveMigrationRequest {
                service,
                by: by.clone(),
                release,
                verdict,
            })
        };
        let request = Request::ResolveMigration {
            release: release.parse().unwrap(),
            verdict: Verdict::Retry,
        };
        let expected = Mutation::Request {
            service: "web".parse().unwrap(),
            by: Operator::new("ada", "as told"),
            request,
        };
        assert_eq!(Mutation::try_from(resolve(v1::Verdict::Retry)), Ok(expected));
        assert_eq!(convert(resolve(v1::Verdict::Unspecified)), Err("verdict".into()));
        let invalid = v1::PauseRequest { service: "a b".into(), by: None };
        assert_eq!(convert(Operation::Pause(invalid)), Err("service".into()));
    }
}
