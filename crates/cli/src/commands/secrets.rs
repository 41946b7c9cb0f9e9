//! `secrets`: sets and lists the secrets of services. No output contains a value.

mod copies;
mod dotenv;
mod failed_push;
mod grants;
mod input;
mod remainders;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use api::{Client, Exit, v1};
use model::{Revision, ServiceName, fleet::since, secrets};

use super::{
    Context, check_quorum, operator,
    shared::{
        application, fleet_level,
        follow::{IfDown, report_and_follow},
        overlap,
    },
    stale_exit_code,
};
use crate::{
    args::{Secrets, SecretsApply, SecretsChange, SecretsOf, SecretsTarget, Wait},
    failure::Failure,
    render::{self, Done},
};

pub(super) async fn run(context: &mut Context, args: Secrets) -> Result<u8, Failure> {
    let request = v1::ChangeSecretsRequest::default();
    match args {
        Secrets::Set(args) => {
            input::check_arguments(&args.name, &args.rest)?;
            set(context, "secrets set", args.change, || input::value(&args.name)).await
        }
        Secrets::Import(args) => {
            set(context, "secrets import", args.change, || input::file(&args.file)).await
        }
        Secrets::Unset(args) => {
            args.names.iter().try_for_each(|name| input::check_arguments(name, &[]))?;
            let SecretsChange { stage, rollout: SecretsApply { target, wait } } = args.change;
            let request = v1::ChangeSecretsRequest { unset: args.names, stage, ..request };
            unset(context, target, request, &wait).await
        }
        Secrets::Apply(SecretsApply { target, wait }) => {
            let request = v1::ChangeSecretsRequest { apply_staged: true, ..request };
            Change::new(context, "secrets apply", target, request)
                .await?
                .submit(context, Some(&wait))
                .await
        }
        Secrets::Discard(target) => {
            let request = v1::ChangeSecretsRequest { discard_staged: true, ..request };
            Change::new(context, "secrets discard", target, request)
                .await?
                .submit(context, None)
                .await
        }
        Secrets::List(selection) => list(context, selection).await,
        Secrets::Grant(args) => grants::change(context, args, false).await,
        Secrets::Revoke(args) => grants::change(context, args, true).await,
    }
}

/// The named services; else those of `./deployinator.toml`; else the fleet's only one.
async fn services(
    context: &Context,
    selection: SecretsOf,
    is_mutation: bool,
) -> Result<Vec<ServiceName>, Failure> {
    let status = context.client.status(None).await?;
    fleet_level::check_at_least(since::SECRETS, &status, "this command")?;
    if is_mutation {
        check_quorum(&status, "change the secrets")?;
    }
    if !selection.service.is_empty() {
        return context.services(selection.service).await;
    }
    let defined = application::project_services()?;
    if defined.is_empty() {
        return context.services(None).await;
    }
    // Unlike other commands, this never falls back to a service that `deployinator.toml` does not
    // define.
    let found = application::with_hosts(&defined, &status)?;
    application::check_owner(&status, &found)?;
    for name in defined.iter().filter(|name| is_mutation && !found.contains(name)) {
        render::warn(&format!(
            "no host runs {name}, so it is left out; repeat this when it has one"
        ));
    }
    Ok(found)
}

/// Fetches the secret names and the host grants of one service.
async fn describe(context: &Context, service: &ServiceName) -> Result<v1::ServiceSecrets, Failure> {
    let mut list = context.client.secrets(Some(service)).await?;
    if let Some(stale) = api::MaybeStale::why_stale(&list) {
        let text = format!("read the grants of {service}: no quorum: {}", list.stale_reason);
        return Err(Failure::unavailable(text, &stale.hint()));
    }
    Ok(list.services.pop().unwrap_or_default())
}

async fn list(context: &mut Context, selection: SecretsOf) -> Result<u8, Failure> {
    let is_project =
        application::defined_in(Path::new(".")).is_ok_and(|defined| !defined.is_empty());
    let names = if selection.service.is_empty() && !is_project {
        fleet_level::check_at_least(
            since::SECRETS,
            &context.client.status(None).await?,
            "this command",
        )?;
        Vec::new()
    } else {
        services(context, selection, false).await?
    };
    let mut list = context.client.secrets(names.first().filter(|_| names.len() == 1)).await?;
    list.services
        .retain(|it| names.is_empty() || names.iter().any(|name| name.as_str() == it.service));
    context.printer.secrets(&list);
    Ok(stale_exit_code(list.stale))
}

/// Sends the values to some hosts, and then makes the change. `read` runs once the fleet is known
/// to be reachable.
async fn set(
    context: &mut Context,
    verb: &'static str,
    SecretsChange { stage, rollout: SecretsApply { target, wait } }: SecretsChange,
    read: impl FnOnce() -> Result<BTreeMap<String, String>, Failure>,
) -> Result<u8, Failure> {
    let batch = String::from(Client::new_batch());
    let request = v1::ChangeSecretsRequest { batch: batch.clone(), stage, ..Default::default() };
    let mut change = Change::new(context, verb, target, request).await?;
    let values: Vec<_> = read()?
        .into_iter()
        .map(|(name, value)| v1::SecretValue { batch: batch.clone(), name, value })
        .collect();
    api::check_secret_values(&values).map_err(|problem| {
        Failure::rejected(format!("{verb}: {problem}"), "nothing was changed; correct the input")
    })?;
    change.request.set = values.iter().map(|it| it.name.clone()).collect();
    warn_of_manifest_variables(&change.services, &change.request.set);
    grants::offer_future_hosts(context, &change.services, change.request.by.clone()).await?;
    for service in &change.services {
        let state = grants::grant_first_hosts(context, service, change.request.by.clone()).await?;
        if state.outdated && verb == "secrets set" {
            let text = format!(
                "the cluster was recovered without the last changes to the secrets of {service}"
            );
            let next = format!(
                "first set all again: `deployinator secrets import FILE --service {service}`"
            );
            return Err(Failure::rejected(text, &next));
        } else if state.outdated {
            render::warn(&format!(
                "the cluster was recovered without the last changes to the secrets of {service}. This must set all that have changed since"
            ));
        }
        if !copies::send(context, service, &state, &values).await? {
            change.short_of_copies.push(service.clone());
        }
    }
    let services = change.services.clone();
    let code = change.submit(context, Some(&wait)).await?;
    if code == Exit::Done.code() {
        failed_push::advise(context, &services).await;
    }
    Ok(code)
}

/// Names the variables of `./deployinator.toml` that these secrets override. The fleet does not
/// store a manifest's variables, so elsewhere only the next push can tell.
fn warn_of_manifest_variables(services: &[ServiceName], names: &[String]) {
    let root = Path::new(".");
    let Ok(project) = manifest::read(root, None) else { return };
    let defined = application::defined_in(root).unwrap_or_default();
    for service in services.iter().filter(|service| defined.contains(service)) {
        let variables = project.environment("", Some(service));
        let overridden = Vec::from_iter(names.iter().filter(|name| variables.contains_key(*name)));
        if !overridden.is_empty() {
            render::warn(&format!(
                "{} also sets {} for {service}, but a secret wins over that file. Set each variable in only one place",
                manifest::FILE,
                secrets::list(overridden)
            ));
        }
    }
}

async fn unset(
    context: &mut Context,
    target: SecretsTarget,
    request: v1::ChangeSecretsRequest,
    wait: &Wait,
) -> Result<u8, Failure> {
    let change = Change::new(context, "secrets unset", target, request).await?;
    let mut staged = BTreeSet::new();
    for service in &change.services {
        staged.extend(super::shared::secrets::staged(&context.client, service).await);
    }
    staged.retain(|name| !change.request.stage && change.request.unset.contains(name));
    let code = change.submit(context, Some(wait)).await?;
    if !staged.is_empty() {
        render::warn(&format!("this also dropped the staged change of {}", secrets::list(&staged)));
    }
    Ok(code)
}

struct Change {
    verb: &'static str,
    services: Vec<ServiceName>,
    request: v1::ChangeSecretsRequest,
    /// The services whose hosts must still fetch the values from each other.
    short_of_copies: Vec<ServiceName>,
}

impl Change {
    async fn new(
        context: &Context,
        verb: &'static str,
        target: SecretsTarget,
        request: v1::ChangeSecretsRequest,
    ) -> Result<Self, Failure> {
        let services = services(context, target.of, true).await?;
        if !request.stage && !request.discard_staged {
            overlap::confirm_restart(context, verb, &services).await?;
        }
        let request = v1::ChangeSecretsRequest {
            service: services[0].to_string(),
            also: services[1..].iter().map(ToString::to_string).collect(),
            by: Some(operator(target.by).into()),
            ..request
        };
        Ok(Self { verb, services, request, short_of_copies: Vec::new() })
    }

    async fn submit(self, context: &mut Context, wait: Option<&Wait>) -> Result<u8, Failure> {
        let mut split = None;
        if self.request.stage && self.services.len() > 1 {
            split = remainders::split_push(&context.service_statuses(&self.services).await?);
        }
        let response = context.client.change_secrets(&self.request).await?;
        split.iter().for_each(|text| render::warn(text));
        for service in &self.short_of_copies {
            copies::wait(context, service).await?;
        }
        let (restarted, others): (Vec<_>, Vec<_>) = self
            .services
            .iter()
            .cloned()
            .partition(|name| response.restarted.iter().any(|it| it == name.as_str()));
        match response.started.zip(wait) {
            Some((started, wait)) => {
                if !others.is_empty() {
                    let others = secrets::list(&others);
                    context.printer.progress(&format!(
                        "{others} needs no restart; a change there stays even if this one fails"
                    ));
                }
                let code =
                    report_and_follow(context, &restarted, started, wait, IfDown::Fail).await?;
                if wait.until().is_some() && code == Exit::Done.code() {
                    // The change has succeeded, even if no agent answers now.
                    let warnings = match context.service_statuses(&restarted).await {
                        Ok(services) => services.iter().filter_map(remainders::draining).collect(),
                        Err(_) => vec![remainders::MAY_DRAIN.to_owned()],
                    };
                    warnings.iter().for_each(|it| render::warn(it));
                }
                Ok(code)
            }
            None => {
                context.printer.done(&self.without_restart(Revision(response.revision)));
                Ok(Exit::Done.code())
            }
        }
    }

    fn without_restart(self, revision: Revision) -> Done {
        let request = &self.request;
        let services = secrets::list(&self.services);
        let names = secrets::list(request.set.iter().chain(&request.unset));
        let flags =
            self.services.iter().map(ServiceName::as_str).collect::<Vec<_>>().join(" --service ");
        let done = Done::for_services(self.verb, self.services, revision);
        if request.discard_staged {
            done.line(format!("the staged changes of {services} are dropped"))
        } else if request.stage {
            done.line(format!("staged for the next push of a new release to {services}: {names}"))
                .next(format!("if the current release can use them, restart with them now: `deployinator secrets apply --service {flags}`. For an \
                     earlier release, roll back with --with-staged-secrets"))
        } else {
            let subject = if request.apply_staged { "the staged changes" } else { &names };
            let action = if request.unset.is_empty() { "stored for" } else { "removed from" };
            done.line(format!("{action} {services}: {subject}"))
                .line("nothing was restarted; the next start uses the change")
        }
    }
}
