//! Renders the remedies for a hold, as command lines and as API calls.

use model::{
    HostId, ReleaseId, ServiceName,
    advice::{Advice, Remedy, RemoveHost, Rollback},
    fleet::Verdict,
};

use crate::{Call, format::date, v1};

/// The command line for a remedy.
fn command(remedy: &Remedy) -> String {
    let host_name =
        |host: &Option<HostId>| host.as_ref().map_or("HOST".to_owned(), HostId::to_string);
    let (arguments, needs_reason) = match remedy {
        Remedy::Contract(service) => (format!("contract --service {service}"), false),
        Remedy::SetSchema(generation, undo, service) => {
            (set_schema(*generation, service.as_str()) + &flags("undo", undo), true)
        }
        Remedy::RecordRestore(backup, _, service) => {
            (format!("schema set --backup {backup} --service {service}"), true)
        }
        Remedy::Stop(service) => (format!("stop --service {service} --wait"), true),
        Remedy::Start(service) => (format!("start --service {service}"), false),
        Remedy::Restart(service) => (format!("restart --service {service}"), false),
        Remedy::PushFix(services) if services.iter().any(ServiceName::is_system) => {
            ("system push RELEASE".to_owned(), false)
        }
        Remedy::PushFix(services) => (format!("push RELEASE{}", flags("service", services)), false),
        Remedy::RollBack(release, services) => {
            return Rollback::of(services).to(release).to_string();
        }
        Remedy::RetryMigration(release, service) => {
            (format!("migration retry {release} --service {service}"), true)
        }
        Remedy::Approve(rollout, service) => {
            (format!("approve {rollout} --service {service}"), false)
        }
        Remedy::OpenGate(gate, rollout, service) => {
            (format!("gate open {gate} --rollout {rollout} --service {service}"), true)
        }
        Remedy::Choose(Some(host)) => (format!("cluster choose --host {host}"), true),
        Remedy::Choose(None) => ("cluster choose --log".to_owned(), true),
        Remedy::RestoreData(service) => {
            (format!("data restore {service} --from FILE --host HOST"), false)
        }
        Remedy::Thaw => ("thaw".to_owned(), false),
        Remedy::Abort(service) => (format!("abort --service {service}"), false),
        Remedy::Resume(service) => (format!("resume --service {service}"), false),
        Remedy::ListLocks(service) => (format!("locks list --service {service}"), false),
        Remedy::BreakSlot(host, service) => {
            (format!("locks break {host} --service {service}"), true)
        }
        Remedy::BreakJobLock(job, service) => {
            (format!("locks break --job {job} --service {service}"), true)
        }
        Remedy::StopRun(run, service) => (format!("runs stop {run} --service {service}"), false),
        Remedy::BreakMigrationLock(service) => {
            (format!("locks break --migration --service {service}"), true)
        }
        Remedy::ResolveMigration(release, service, verdict) => {
            let verdict = match verdict {
                None => "succeeded|failed|retry",
                Some(Verdict::Succeeded) => "succeeded",
                Some(Verdict::Failed) => "failed",
                Some(Verdict::Retry) => "retry",
            };
            (format!("migration resolve {release} {verdict} --service {service}"), true)
        }
        Remedy::ReleaseQuarantine(release, service) => {
            (format!("quarantine release {release} --service {service}"), true)
        }
        Remedy::Sign(release, service) => {
            (format!("sign {release} --service {service} --key FILE"), false)
        }
        Remedy::GrantSecrets(host, service) => {
            (format!("secrets grant {host} --service {service}"), false)
        }
        Remedy::ImportSecrets(service) => {
            (format!("secrets import FILE --service {service}"), false)
        }
        Remedy::Admit(host) => (format!("hosts admit {host}"), false),
        Remedy::Exclude(host, None) => (format!("hosts exclude {}", host_name(host)), true),
        Remedy::Exclude(host, Some(service)) => {
            (format!("hosts exclude {} --service {service}", host_name(host)), true)
        }
        Remedy::Remove(host) => return RemoveHost(&host_name(host)).to_string(),
        Remedy::FormWithout(host) => (format!("cluster bootstrap --without {host}"), true),
    };
    let reason = if needs_reason { " --reason WHY" } else { "" };
    format!("deployinator {arguments}{reason}")
}

fn flags(name: &str, values: &[impl std::fmt::Display]) -> String {
    values.iter().map(|value| format!(" --{name} {value}")).collect()
}

pub(crate) fn set_schema(generation: u32, service: &str) -> String {
    format!("schema set {generation} --service {service}")
}

/// Renders advice as text, with each remedy as a command line.
#[must_use]
pub fn render_advice(advice: &Advice) -> String {
    advice.text(|remedy| format!("`{}`", command(remedy)), |at| format!("{} UTC", date(at.0)))
}

/// The remedies for a hold of `service`, as API calls. Read-only remedies, pushes and imports are
/// omitted.
pub(super) fn remedies(advice: &Advice, service: &ServiceName) -> Vec<v1::Remedy> {
    let steps = (1..)
        .zip(advice.choices())
        .flat_map(|(choice, steps)| steps.into_iter().map(move |step| (choice, step)));
    steps.filter_map(|(choice, step)| call(step, choice, service)).collect()
}

fn call(remedy: &Remedy, choice: u32, service: &ServiceName) -> Option<v1::Remedy> {
    type CallFields<'a> = (Call, Option<&'a HostId>, Option<&'a ReleaseId>, Option<Verdict>);
    let (call, host, release, verdict): CallFields<'_> = match remedy {
        Remedy::ListLocks(_)
        | Remedy::PushFix(_)
        | Remedy::ImportSecrets(_)
        | Remedy::RestoreData(_) => return None,
        Remedy::GrantSecrets(host, _) => (Call::GrantSecrets, Some(host), None, None),
        Remedy::Contract(_) => (Call::Contract, None, None, None),
        Remedy::Stop(_) => (Call::Stop, None, None, None),
        Remedy::Start(_) => (Call::Start, None, None, None),
        Remedy::Restart(_) => (Call::Restart, None, None, None),
        Remedy::RollBack(release, _) => (Call::Revert, None, Some(release), None),
        Remedy::RetryMigration(release, _) => (Call::RetryMigration, None, Some(release), None),
        Remedy::SetSchema(..) | Remedy::RecordRestore(..) => (Call::SetSchema, None, None, None),
        Remedy::Approve(..) => (Call::Approve, None, None, None),
        Remedy::OpenGate(..) => (Call::OpenGate, None, None, None),
        Remedy::Choose(host) => (Call::ClusterChoose, host.as_ref(), None, None),
        Remedy::Thaw => (Call::Thaw, None, None, None),
        Remedy::Abort(_) => (Call::Abort, None, None, None),
        Remedy::Resume(_) => (Call::Resume, None, None, None),
        Remedy::BreakSlot(host, _) => (Call::BreakLock, Some(host), None, None),
        Remedy::StopRun(..) => (Call::StopRun, None, None, None),
        Remedy::BreakMigrationLock(_) | Remedy::BreakJobLock(..) => {
            (Call::BreakLock, None, None, None)
        }
        Remedy::ResolveMigration(release, _, verdict) => {
            (Call::ResolveMigration, None, Some(release), *verdict)
        }
        Remedy::ReleaseQuarantine(release, _) => {
            (Call::ReleaseQuarantine, None, Some(release), None)
        }
        Remedy::Sign(release, _) => (Call::Sign, None, Some(release), None),
        Remedy::Admit(host) => (Call::AdmitHost, Some(host), None, None),
        Remedy::Exclude(host, _) => (Call::ExcludeHost, host.as_ref(), None, None),
        Remedy::Remove(host) => (Call::RemoveHost, host.as_ref(), None, None),
        Remedy::FormWithout(host) => (Call::ClusterBootstrap, Some(host), None, None),
    };
    // A remedy can apply to a service other than the hold's: it may concern the contract, stop, job
    // or gate of a service that shares the database, or exclude a host from `@system`.
    let service = match remedy {
        Remedy::Contract(other)
        | Remedy::Stop(other)
        | Remedy::StopRun(_, other)
        | Remedy::BreakJobLock(_, other)
        | Remedy::Exclude(_, Some(other))
        | Remedy::Approve(_, other)
        | Remedy::OpenGate(_, _, other) => Some(other),
        Remedy::Choose(_) | Remedy::Thaw => None,
        _ => Some(service),
    };
    let (rollout, gate) = match remedy {
        Remedy::Approve(rollout, _) => (Some(rollout.0), None),
        Remedy::OpenGate(gate, rollout, _) => (Some(rollout.0), Some(gate.clone())),
        _ => (None, None),
    };
    let (generation, backup, undo) = match remedy {
        Remedy::SetSchema(generation, undo, _) => {
            (Some(*generation), None, undo.iter().map(ToString::to_string).collect())
        }
        Remedy::RecordRestore(backup, generation, _) => (*generation, Some(backup.0), Vec::new()),
        _ => Default::default(),
    };
    let also = match remedy {
        Remedy::RollBack(_, services) => {
            let others = services.iter().filter(|other| Some(*other) != service);
            others.map(ToString::to_string).collect()
        }
        _ => Vec::new(),
    };
    Some(v1::Remedy {
        also,
        call: call.rules().name.to_owned(),
        command: command(remedy),
        service: service.map(ToString::to_string),
        rollout,
        gate,
        host: host.map(ToString::to_string),
        release: release.map(ToString::to_string),
        verdict: verdict.map(|verdict| v1::Verdict::from(verdict).into()),
        generation,
        backup,
        undo,
        choice,
        job: if let Remedy::BreakJobLock(job, _) = remedy { Some(job.to_string()) } else { None },
        run: if let Remedy::StopRun(run, _) = remedy { Some(run.clone()) } else { None },
    })
}
