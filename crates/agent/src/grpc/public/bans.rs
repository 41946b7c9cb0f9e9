//! The calls for managing bans. Bans are enforced where callers are identified: in
//! `auth::principal`, `auth::signed_calls` and the `tls` crate.

use api::{Stale, refusal, v1};
use model::fleet::{Ban, BanRecord, Fleet, Operator, Rollout};
use tonic::Status;

use super::{
    dispatch::{Dispatcher, Incoming},
    routing::Client,
};

impl Dispatcher {
    /// Refuses a ban that a plaintext connection could bypass.
    pub(crate) async fn check_enforceable(&self, ban: &Ban) -> Result<(), Status> {
        let refused = |why: String, hint| {
            Err(refusal::rejected(format!("the ban would have no effect: {why}"), Some(hint)))
        };
        let Some(trust) = &self.context().trust else {
            return refused(
                "without TLS, agents cannot identify callers".into(),
                "set transport.tls on all hosts",
            );
        };
        let plaintext = self.own_status(None).await?.plaintext;
        if !plaintext.is_empty() {
            return refused(
                format!("callers can connect to {} without TLS", plaintext.join(", ")),
                "set transport.tls on those hosts",
            );
        }
        if matches!(ban, Ban::Host(_))
            && self.context().settings.transport.insecure
            && !trust.credentials.is_tls_only()
        {
            return refused(
                "agents still accept plaintext from hosts".into(),
                "run `deployinator cluster require-tls` first",
            );
        }
        Ok(())
    }

    pub(crate) async fn query_bans(
        &self,
        incoming: Incoming<v1::ListBansRequest>,
    ) -> Result<v1::ListBansResponse, Status> {
        let forward =
            async |mut agent: Client, request| Ok(agent.list_bans(request).await?.into_inner());
        self.route(&incoming, forward, async |membership, source| {
            let fleet = membership.link.node().state().borrow().clone();
            let (stale, stale_reason, missing) = Stale::fields(source.into_parts().1);
            let bans = fleet
                .keyring
                .bans()
                .iter()
                .map(|(ban, record)| self.describe(&fleet, ban, record))
                .collect();
            let answered_by = membership.link.host().to_string();
            Ok(v1::ListBansResponse {
                bans,
                answered_by,
                revision: fleet.revision.0,
                stale,
                stale_reason,
                missing,
            })
        })
        .await
    }

    fn describe(&self, fleet: &Fleet, ban: &Ban, record: &BanRecord) -> v1::Ban {
        let (kind, name, note) = match ban {
            Ban::Person(name) => {
                let role = self
                    .context()
                    .configuration
                    .settings()
                    .people
                    .get(name)
                    .map(|it| it.role.to_string());
                ("person", name.clone(), role.unwrap_or_else(|| "not in `people`".into()))
            }
            Ban::Host(host) => {
                let note = if fleet.present().any(|(id, _)| id == host) {
                    "in the fleet"
                } else {
                    "not in the fleet"
                };
                ("host", host.to_string(), note.into())
            }
            Ban::Key(key) => {
                let owner = fleet.keyring.keys.get(key).map(|known| known.owner.to_string());
                ("key", key.to_string(), owner.unwrap_or_default())
            }
        };
        let pending = if let Ban::Person(name) = ban { pending(fleet, name) } else { Vec::new() };
        v1::Ban {
            kind: kind.into(),
            name,
            by: Some(record.by.clone().into()),
            at_ms: record.at.0,
            note,
            pending,
        }
    }
}

/// The person's requests that are still in effect.
fn pending(fleet: &Fleet, person: &str) -> Vec<String> {
    let is_theirs = |by: &Operator| by.person() == Some(person);
    let mut lines = Vec::new();
    if fleet.freeze().is_some_and(|freeze| is_theirs(&freeze.by)) {
        lines.push("froze the fleet; to end that: `deployinator thaw`".to_owned());
    }
    for (name, service) in &fleet.services {
        for rollout in [service.active(), service.next()].into_iter().flatten() {
            let remedy = match rollout {
                _ if rollout.is_rollback() => "it is a rollback".to_owned(),
                _ if service.next_id() == Some(rollout.id) => {
                    "it is queued, and a newer push replaces it".to_owned()
                }
                _ => format!("to stop it: `deployinator abort --service {name}`"),
            };
            let id = rollout.id;
            let actions = actions_in(rollout, is_theirs).join(", ");
            lines.extend(
                (!actions.is_empty()).then(|| format!("{id} of {name}: {actions}; {remedy}")),
            );
            if rollout.paused.as_ref().is_some_and(is_theirs) {
                lines.push(format!(
                    "paused {id} of {name}; to end that: `deployinator resume --service {name}`"
                ));
            }
        }
        if service.stopped().is_some_and(is_theirs) {
            lines.push(format!("stopped {name}; to end that: `deployinator start {name}`"));
        }
        for (host, host_service) in fleet.hosts_declaring(name) {
            if host_service.parked.as_ref().is_some_and(is_theirs) {
                lines.push(format!(
                    "drained {host}; to end that: `deployinator hosts admit {host} --service {name}`"
                ));
            }
            if host_service.excluded.as_ref().is_some_and(is_theirs) {
                lines.push(format!(
                    "excluded {host}; to end that: `deployinator hosts include {host} --service {name}`"
                ));
            }
        }
        let signatures = service.signatures().values().flat_map(|signatures| signatures.iter());
        if signatures.flat_map(|signature| &signature.caller).any(|caller| caller.name == person) {
            lines.push(format!(
                "signed releases of {name}; the signatures count until the hosts no longer list the key"
            ));
        }
    }
    lines
}

fn actions_in(rollout: &Rollout, is_theirs: impl Fn(&Operator) -> bool) -> Vec<String> {
    let approvals = rollout.gating.approvals.iter().filter(|approval| is_theirs(&approval.by)).map(
        |approval| {
            let effect =
                if approval.is_revoked { "revoked" } else { "still counts below fleet level 4" };
            format!("approved gate {} ({effect})", approval.gate)
        },
    );
    let overrides = rollout
        .gating
        .opened
        .iter()
        .filter(|(_, by)| is_theirs(by))
        .map(|(gate, _)| format!("overrode {gate}"));
    is_theirs(&rollout.by)
        .then(|| "requested it".to_owned())
        .into_iter()
        .chain(approvals)
        .chain(overrides)
        .collect()
}
