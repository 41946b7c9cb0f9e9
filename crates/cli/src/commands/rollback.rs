//! `rollback`: asks the fleet for its plan, and then requests it.
//!
//! The leader accepts the request only if no rollout has started or ended since the plan was made.

mod aborted;
mod builds;
mod legacy;
mod scope;

use std::collections::BTreeSet;

use api::{
    Exit,
    v1::{
        HistoryResponse, Quarantine, Release, RevertAction, RevertPlan, RevertRequest,
        RevertResponse, StatusResponse,
    },
};
use model::{self, RolloutId, ServiceName, fleet::since};

use self::scope::Scope;
use super::{
    Context, check_quorum, operator, precondition,
    shared::{
        application, confirm, fleet_level,
        follow::{IfDown, report_and_follow},
        lookup,
        source::resolve_if_path,
        witness,
    },
};
use crate::{
    args::{Rollback, Wait},
    failure::Failure,
    render,
};

/// The state from which a rollback is planned.
struct Snapshot {
    status: StatusResponse,
    /// The named services, in order. Never empty.
    services: Vec<(ServiceName, HistoryResponse)>,
}

pub(super) async fn run(context: &mut Context, args: Rollback) -> Result<u8, Failure> {
    let scope = Scope::new(context.services_to_roll_back(&args.services).await?, &args.services);
    let Rollback { to, from, quarantine, with_staged_secrets, urgent, dry_run, services, wait, by } =
        args;
    let argument = services.named;
    let services = &scope.services;
    if quarantine && !dry_run && by.reason.trim().is_empty() {
        return Err(Failure::usage("--quarantine needs a reason", "add --reason WHY"));
    }
    if !dry_run {
        witness::check(context, &services[0], wait.witness).await?;
    }
    // With `--from`, success means only that the service has left that release, so an outage is
    // just a warning.
    let if_down = if from.is_none() && !dry_run && wait.until().is_some() {
        IfDown::Fail
    } else {
        IfDown::Warn
    };
    let mut snapshot =
        Snapshot::read(context, services).await.map_err(|failure| suggest_to(failure, argument))?;
    context.printer.names.add_rollouts(snapshot.services[0].1.rollouts.iter());
    snapshot.warn_of_full_disks();
    scope.warn_of_split(context, &snapshot.status).await?;
    if with_staged_secrets {
        fleet_level::check_at_least(
            since::ORDERED_SECRETS,
            &snapshot.status,
            "--with-staged-secrets",
        )?;
    }
    if urgent {
        fleet_level::check_at_least(since::FAST_ROLLOUTS, &snapshot.status, "--urgent")?;
    }
    let commit = from.clone().filter(|_| to.is_none());
    let mut request = RevertRequest {
        service: services[0].to_string(),
        also: services[1..].iter().map(ToString::to_string).collect(),
        from: from.map(|input| snapshot.resolve(&resolve_if_path(input), true)).transpose()?,
        to: to.map(|input| snapshot.resolve(&resolve_if_path(input), false)).transpose()?,
        quarantine,
        with_staged_secrets,
        urgent,
        by: Some(operator(by).into()),
        basis: None,
    };
    let is_plain = request.from.is_none() && request.to.is_none();
    loop {
        // During an election there is no preview, but the request itself waits for the new leader.
        let plans = match snapshot.is_legacy() || snapshot.status.stale {
            true => legacy::plan(&snapshot, &request),
            false => {
                let preview = context.client.preview_revert(&request).await;
                if request.to.is_none()
                    && preview.as_ref().is_err_and(|error| error.exit() == Exit::Rejected)
                {
                    snapshot.warn_of_quarantined_targets();
                }
                let preview =
                    preview.map_err(|error| snapshot.advise_reunion(error.into(), is_plain));
                Ok(preview?.plans)
            }
        };
        let is_change = |plan: &RevertPlan| {
            !matches!(plan.action(), RevertAction::Nothing | RevertAction::Join)
        };
        if dry_run || !plans.as_ref().is_ok_and(|plans| plans.iter().any(is_change)) {
            check_quorum(&snapshot.status, &format!("roll back {}", services[0]))?;
        }
        let mut plans = plans?;
        if let Some(commit) = commit.as_ref().filter(|_| request.to.is_none()) {
            request.to = builds::earlier_commit(&snapshot, &plans[0], commit)?;
            if request.to.is_some() {
                continue;
            }
        }
        snapshot.add_job_changes(&mut plans);
        if dry_run || plans.iter().all(|plan| plan.action() == RevertAction::Nothing && !quarantine)
        {
            context.printer.rollback_plans(&plans, dry_run);
            return snapshot.check_unchanged(&plans, if_down);
        }
        confirm_surprises(&snapshot.status, &mut plans, with_staged_secrets)?;
        request.basis = precondition(&snapshot.status, &services[0]);
        let result = match snapshot.is_legacy() {
            true => legacy::send(context, &snapshot, &request, &plans).await,
            false => context.client.revert(&request).await.map_err(Failure::from),
        };
        let failure = match result {
            Ok(response) => {
                return follow(context, &snapshot, &request, &plans, response, wait, if_down).await;
            }
            Err(failure) => failure,
        };
        // If another caller won the race, pin `from`, so that the retry does not roll back one
        // release too far.
        if request.from.is_none() && (is_plain || quarantine) {
            request.from =
                Some(snapshot.release_to_leave(&request).ok_or_else(|| failure.clone())?);
        }
        // The target that skips the commit's other builds was chosen for the old state.
        if commit.is_some() {
            request.to = None;
        }
        snapshot = snapshot.after_race(context, services, failure, is_plain).await?;
        context.printer.progress(&format!("{} changed in the meantime", services[0]));
    }
}

/// Points to `--to` if the fleet refuses an argument that looks like a target.
fn suggest_to(mut failure: Failure, argument: Option<ServiceName>) -> Failure {
    let is_target =
        |name: &str| name.parse::<RolloutId>().is_ok() || name.split('-').any(lookup::is_hash);
    if let Some(target) =
        argument.filter(|it| failure.exit == Exit::Rejected && is_target(it.as_str()))
    {
        failure.next =
            Some(format!("if that is the target: `deployinator rollback --to {target}`"));
    }
    failure
}

/// Asks on a terminal if the rollback may not do what the user expects.
fn confirm_surprises(
    status: &StatusResponse,
    plans: &mut [RevertPlan],
    with_staged_secrets: bool,
) -> Result<(), Failure> {
    let question = if plans.iter().any(api::sentences::also_rolls_back) {
        "roll back the running release"
    } else if plans.iter().any(|plan| plan.follows_undo) {
        "go back a second release"
    } else if !with_staged_secrets && plans.iter().any(|plan| !plan.kept_secrets.is_empty()) {
        "roll back with the current secrets"
    } else if confirm::may_ask() && plans.iter().any(|plan| risks_data(status, plan)) {
        // A strict script is not refused for this, because it may be ending an outage.
        "roll back to other persistent folders"
    } else {
        return Ok(());
    };
    if !confirm::must_confirm() {
        return Ok(());
    }

    let mut seen = BTreeSet::new();
    plans
        .iter_mut()
        .flat_map(|plan| plan.warnings.drain(..))
        .filter(|warning| seen.insert(warning.clone()))
        .for_each(|warning| render::warn(&warning));
    confirm::prompt(question)
}

/// Whether the fleet warns of a target that treats the service's folders differently.
fn risks_data(status: &StatusResponse, plan: &RevertPlan) -> bool {
    let data_keys = |release: Option<&Release>| {
        let release = model::Release::try_from(release?.clone()).ok()?;
        let service = release.service(&plan.service.parse().ok()?)?;
        Some((service.persistent()?.clone(), service.keys.get("data").cloned()))
    };
    let current = data_keys(status.service(&plan.service).and_then(|it| it.completed.as_ref()));
    current.is_some() && current != data_keys(plan.to.as_ref()) && !plan.warnings.is_empty()
}

fn warn_of_old_name(status: &StatusResponse, plans: &[RevertPlan]) {
    let old_name = plans.iter().find_map(|plan| {
        let old = plan.to.as_ref()?.definition.as_ref()?.name.as_deref()?;
        (*application::owners(status, &plan.service.parse().ok()?).last()? != old).then_some(old)
    });
    if let Some(old) = old_name {
        render::warn(&format!(
            "the application is named {old} again. Use that name in deployinator.toml, or push with --rename-from {old}"
        ));
    }
}

async fn follow(
    context: &mut Context,
    snapshot: &Snapshot,
    request: &RevertRequest,
    plans: &[RevertPlan],
    response: RevertResponse,
    mut wait: Wait,
    if_down: IfDown,
) -> Result<u8, Failure> {
    let Some(mut started) = response.started else {
        context.printer.rollback_plans(plans, false);
        return snapshot.check_unchanged(plans, if_down);
    };
    context.printer.rollback_started(plans);
    warn_of_old_name(&snapshot.status, plans);
    let services = response
        .services
        .iter()
        .map(|name| name.parse().map_err(|error| lookup::invalid_id(&error)));
    let mut services = services.collect::<Result<Vec<ServiceName>, _>>()?;
    // If the named services have nothing to undo, the response names the aborted rollout instead.
    let mut is_cancelled = plans
        .iter()
        .any(|plan| plan.action() == RevertAction::Abort && plan.rollout == Some(started.rollout));
    if is_cancelled {
        match aborted::find_undo(context, snapshot, &started).await {
            Ok(None) => (),
            Ok(Some(undo)) => {
                (services, started) = undo;
                is_cancelled = false;
            }
            // Without `--wait`, the accepted request is the result.
            Err(_) if wait.until().is_none() => is_cancelled = false,
            Err(failure) => return Err(failure),
        }
    }

    // Scripts rely on these rollbacks having quarantined the release when the command ends.
    let awaits_quarantine = legacy::quarantines_afterwards(snapshot, plans);
    wait.wait |= awaits_quarantine;
    if wait.until().is_none() {
        snapshot.warn_of_unreachable_hosts(&services);
    }
    let ended = if is_cancelled {
        aborted::report_cancelled(context, &services, &started, &wait, if_down).await
    } else {
        report_and_follow(context, &services, started, &wait, if_down).await
    };
    if awaits_quarantine && snapshot.is_legacy() {
        return legacy::finish_quarantine(context, request, plans, ended).await;
    }
    ended
}

impl Snapshot {
    /// Reads the status before the histories, so that a check of the status's revision covers both.
    async fn read(context: &Context, names: &[ServiceName]) -> Result<Self, Failure> {
        let status = context.client.status(names.first().filter(|_| names.len() == 1)).await?;
        let mut services = Vec::new();
        for name in names {
            services.push((name.clone(), context.client.history(name, 0).await?));
        }
        Ok(Self { status, services })
    }

    /// The services of a split application have no common previous release.
    fn advise_reunion(&self, failure: Failure, is_plain: bool) -> Failure {
        let application = self.status.application_of(self.services[0].0.as_str());
        match application.and_then(|it| it.split(&self.status)) {
            Some(split) if is_plain && failure.exit == Exit::Rejected => {
                Failure { next: Some(split.to_string()), ..failure }
            }
            _ => failure,
        }
    }

    fn add_job_changes(&self, plans: &mut [RevertPlan]) {
        for plan in plans.iter_mut().filter(|plan| plan.action() != RevertAction::Nothing) {
            if let (Some(to), Some(service)) = (&plan.to, self.status.service(&plan.service)) {
                plan.text.extend(to.job_changes(service.completed.as_ref(), &plan.service));
            }
        }
    }

    /// The result of a rollback that starts no rollout.
    fn check_unchanged(&self, plans: &[RevertPlan], if_down: IfDown) -> Result<u8, Failure> {
        let unchanged = plans.iter().filter(|plan| plan.action() == RevertAction::Nothing);
        if_down.check(unchanged.filter_map(|plan| self.status.service(&plan.service))).map(|()| 0)
    }

    /// Explains why a service with earlier releases has none to roll back to.
    fn warn_of_quarantined_targets(&self) {
        for (name, history) in &self.services {
            let Some(service_status) =
                self.status.service(name.as_str()).filter(|it| it.rollback_target.is_none())
            else {
                continue;
            };
            let completed = || {
                history
                    .rollouts
                    .iter()
                    .filter(|it| it.exit_code() == Some(0))
                    .flat_map(|it| &it.target)
            };
            for Quarantine { release, reason, .. } in &service_status.quarantine {
                if completed().any(|it| it.id == *release)
                    && !service_status.rolled_back.contains(release)
                {
                    render::warn(&format!(
                        "skipping {release}, which is quarantined ({reason}). If it is good: `deployinator quarantine lift {release} --service {name} --reason WHY`"
                    ));
                }
            }
        }
    }

    /// Warns of unreachable hosts. Without `--wait`, nothing else would say that they block the
    /// rollback.
    fn warn_of_unreachable_hosts(&self, services: &[ServiceName]) {
        let hosts = services
            .iter()
            .filter_map(|name| self.status.service(name.as_str()))
            .flat_map(|it| &it.hosts);
        let unreachable =
            hosts.filter(|it| it.silent_ms.is_some() && it.excluded.is_none() && !it.stands_by);
        for host in unreachable.map(|it| &it.host).collect::<BTreeSet<_>>() {
            render::warn(&format!(
                "{host} is unreachable, and the rollback waits for it. To go on without it: `deployinator hosts exclude {host} --reason WHY`"
            ));
        }
    }

    fn warn_of_full_disks(&self) {
        for host in self.status.hosts_with_notice(api::v1::Notice::FULL_DISK) {
            render::warn(&format!(
                "{host} has a full disk. If the service writes files when it starts, free some space first"
            ));
        }
    }

    fn is_legacy(&self) -> bool {
        self.status.fleet_level < since::REVERTS
    }

    /// Resolves `--from` or `--to` to an id. If a git revision has several builds, `--from` means
    /// the deployed one.
    fn resolve(&self, input: &str, is_from: bool) -> Result<String, Failure> {
        let (service, history) = &self.services[0];
        let service_status = self.status.service(service.as_str());
        let action = format!("roll back {service}");
        let hint = format!("list past releases: `deployinator history {service}`");
        let matching = lookup::known_releases(service_status, history, input, &action, &hint)
            .or_else(|failure| {
                let mut rollouts = self.services.iter().flat_map(|(_, history)| &history.rollouts);
                let named = rollouts.find(|it| RolloutId(it.id).to_string() == input);
                named.and_then(|it| it.target.as_ref()).map(|target| vec![target]).ok_or(failure)
            })?;
        if !is_from {
            return Ok(lookup::only(&matching, input, &action)?.id.clone());
        }
        let mut in_use = service_status.into_iter().flat_map(|service_status| {
            let target = |has_begun| {
                service_status
                    .active
                    .iter()
                    .filter(move |active| (active.waves > 0) == has_begun)
                    .flat_map(|active| &active.target)
            };
            target(true)
                .chain(&service_status.completed)
                .chain(service_status.hosts.iter().flat_map(|host| &host.current))
                .chain(target(false))
        });
        Ok(in_use
            .find(|used| matching.iter().any(|release| release.id == used.id))
            .unwrap_or(matching[0])
            .id
            .clone())
    }

    /// The release that the request rolls back from, according to this snapshot. Computed locally,
    /// because the fleet's preview may already reflect a later state.
    fn release_to_leave(&self, request: &RevertRequest) -> Option<String> {
        let plan = legacy::plan(self, request).ok()?.into_iter().next()?;
        if plan.action() != RevertAction::Join {
            return plan.from;
        }
        let (_, history) = self.services.iter().find(|(name, _)| name.as_str() == plan.service)?;
        let find = |id| history.rollouts.iter().find(|rollout| rollout.id == id);
        let rollback = find(plan.rollout?)?;
        let source_release = if rollback.is_undo() {
            &find(rollback.watched_id().0)?.target
        } else {
            &rollback.before
        };
        Some(source_release.as_ref()?.id.clone())
    }

    /// Returns the new state if the request failed because a rollout has started or ended, and is
    /// safe to repeat.
    async fn after_race(
        self,
        context: &Context,
        names: &[ServiceName],
        failure: Failure,
        is_plain: bool,
    ) -> Result<Self, Failure> {
        let service = &names[0];
        let Some(before) =
            precondition(&self.status, service).filter(|_| failure.exit == Exit::Rejected)
        else {
            return Err(failure);
        };
        let latest = Self::read(context, names).await?;
        let mut newer = latest.services[0]
            .1
            .rollouts
            .iter()
            .filter(|rollout| before.revision < rollout.id)
            .peekable();
        if newer.peek().is_none()
            && precondition(&latest.status, service)
                .is_none_or(|current| current.active == before.active)
        {
            return Err(failure);
        }
        if let Some(push) = newer.find(|rollout| is_plain && legacy::is_push(rollout)) {
            let text = format!(
                "roll back {service}: {} was pushed at the same time; nothing was changed",
                RolloutId(push.id)
            );
            let next =
                format!("check the new state before you retry: `deployinator status {service}`");
            return Err(Failure::rejected(text, &next));
        }
        Ok(latest)
    }
}
