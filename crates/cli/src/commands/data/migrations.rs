//! Finds the migrations that restored data may lack. A restore never repeats one, because the
//! database may be elsewhere.

use api::{
    archive::Label,
    format::{join_truncated, short},
    v1::{RolloutKind, ServiceStatus},
};
use provision::join;

use crate::{
    commands::{Context, unless_refused},
    failure::Failure,
};

pub(super) struct Gap {
    pub(super) warning: String,
    pub(super) remedy: String,
}

pub(super) fn gap(service: &ServiceStatus, host: &str, label: Option<&Label>) -> Option<Gap> {
    let label = label.filter(|it| it.release.is_some());
    let database = service.database.clone().unwrap_or_default();
    let mut missing: Vec<&String> = service.migrated_on(host).collect();
    missing.retain(|id| label.is_none_or(|it| !it.migrated.contains(*id)));
    if missing.is_empty() {
        let label = label.filter(|it| it.contracted < database.contracted)?;
        let name = &service.service;
        return Some(Gap {
            warning: format!(
                "this data is from before the contract of schema version {}",
                database.contracted
            ),
            remedy: format!(
                "if the database is in these folders, repeat it: `deployinator schema set {} --keep-migrations --service {name} --reason restore`, then `deployinator restart {name} --wait`",
                label.contracted
            ),
        });
    }

    let names = join_truncated(&Vec::from_iter(missing.iter().map(|id| short(id))), 3);
    let generation = label.map_or(database.floor, |it| it.generation);
    Some(Gap {
        warning: format!("this data may lack the migration of {names}, which counts as done"),
        remedy: remedy(service, missing, generation, &database.partners),
    })
}

/// A service without a site or a migration may be the database of any other.
pub(super) async fn gaps_of_clients(
    context: &Context,
    service: &ServiceStatus,
    label: Option<&Label>,
) -> Result<Vec<Gap>, Failure> {
    let mut gaps = Vec::new();
    if !service.migrations.is_empty() || !service.domains.is_empty() {
        return Ok(gaps);
    }

    let mut covered = Vec::new();
    for other in context.client.status(None).await?.services {
        let Ok(name) = other.service.parse() else { continue };
        if other.migrations.is_empty() || covered.contains(&other.service) {
            continue;
        }
        let mut later = unless_refused(context.client.history(&name, 0).await)?.rollouts;
        let saved_at_ms = label.map_or(0, |it| it.saved_at_ms);
        later.retain(|it| {
            it.kind() == RolloutKind::Push && it.ended_ms.is_none_or(|end| end > saved_at_ms)
        });
        let is_later = |id: &&String| {
            label.is_none() || later.iter().flat_map(|it| &it.target).any(|it| it.id == **id)
        };
        let missing: Vec<_> = other.migrated_on("").filter(is_later).collect();

        let database = other.database.clone().unwrap_or_default();
        let before = label.and(later.last()).and_then(|it| it.before.as_ref());
        let generation = before.map_or(database.floor, |it| it.generation());
        if !missing.is_empty() {
            gaps.push(Gap {
                warning: format!(
                    "if {name} uses {} as its database, this data may lack its last migration",
                    service.service
                ),
                remedy: remedy(&other, missing, generation, &database.partners),
            });
            covered.extend(database.partners);
        }
    }
    Ok(gaps)
}

fn remedy(
    service: &ServiceStatus,
    mut missing: Vec<&String>,
    generation: u32,
    partners: &[String],
) -> String {
    let name = &service.service;
    if service.migrations.iter().any(|it| it.host.is_some()) {
        return "if the database is in these folders, push a new release, which migrates each host"
            .into();
    }

    // The current release's migration includes the earlier ones.
    let current = service.completed.as_ref().filter(|it| it.migrates);
    if let Some(current) = current.filter(|it| missing.contains(&&it.id)) {
        let pushed = service.active.as_ref().and_then(|it| it.target.as_ref());
        missing.retain(|id| {
            **id == current.id
                || service.rolled_back.contains(id)
                || service.quarantine.iter().any(|it| it.release == **id)
                || pushed.is_some_and(|it| it.id == **id)
        });
    }

    let all = || [name].into_iter().chain(partners);
    let stop = join(all().map(|it| format!("`deployinator stop {it} --reason restore --wait`")));
    let undo = Vec::from_iter(missing.iter().map(|id| short(id))).join(" --undo ");
    let start = match current {
        Some(_) => {
            let start = join(all().map(|it| format!("`deployinator start {it} --wait`")));
            format!("{start}, in place of the rollback that it offers")
        }
        None => "the command that this prints, and push the release with the migration".into(),
    };
    format!(
        "if the database is in these folders, repeat it: {stop}, `deployinator schema set {generation} --undo {undo} --service {name} --reason restore`, then {start}"
    )
}
