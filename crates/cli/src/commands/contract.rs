//! `contract`: runs the waiting `bin/contract` now.

use api::{
    ClientError, Exit, Operation,
    v1::{ServiceRequest, ServiceStatus, StatusResponse},
};
use model::ServiceName;

use super::{
    Context, operator,
    shared::{
        fleet_level,
        wait::{self, Pending},
    },
};
use crate::{
    args::Contract,
    failure::Failure,
    render::{self, Done},
};

pub(super) async fn run(context: &mut Context, args: Contract) -> Result<u8, Failure> {
    let has_contract = |service: &ServiceStatus| awaited_generation(service).is_some();
    let service = context.database_service(args.service_arg.name(), has_contract).await?;
    let before = context.client.status(Some(&service)).await?;
    fleet_level::check(&before, "bin/contract")?;
    let mut generation = before.service(service.as_str()).and_then(awaited_generation);
    let request =
        ServiceRequest { service: service.to_string(), by: Some(operator(args.by).into()) };
    match context.client.operate(Operation::Contract(request)).await {
        Ok(revision) => {
            let text = format!("bin/contract of {service} starts as soon as no older release runs");
            let done = Done::for_service("contract", service.clone(), revision).line(text);
            let done = match before.freeze {
                Some(_) => {
                    done.line("the fleet is frozen, so it also waits for `deployinator thaw`")
                }
                None => done,
            };
            let next = format!("check its result: `deployinator schema show {service}`");
            context.printer.done(&if args.wait.wait { done } else { done.next(next) });
        }
        // The contract has already run, perhaps on its timer. Still report its result.
        Err(ClientError::Refused { code: Some(code), .. })
            if args.wait.wait
                && generation.is_some()
                && matches!(&*code, "no_contract" | "contract_unresolved" | "not_now") => {}
        Err(error) => return Err(error.into()),
    }
    if args.wait.wait {
        if generation.is_none() {
            // No contract was pending in `before`, so the rollout that scheduled it has completed
            // since. Look again.
            generation = context
                .client
                .status(Some(&service))
                .await?
                .service(service.as_str())
                .and_then(awaited_generation);
        }
        let subject = format!("bin/contract of {service}");
        wait::until(context, &subject, args.wait.timeout, |status| {
            pending(status, &service, generation)
        })
        .await?;
        context.printer.reached(None, &[service], "contracted");
    }
    Ok(0)
}

/// The schema generation that `--wait` waits for: that of the pending contract, or else that of the
/// newest release if its contract has already succeeded.
fn awaited_generation(service: &ServiceStatus) -> Option<u32> {
    let database = service.database.as_ref()?;
    let newest = service.active.as_ref().map_or(&service.completed, |active| &active.target);
    let schema = newest.as_ref().and_then(|release| release.schema);
    let done = schema.filter(|it| it.contracts && it.generation <= database.contracted);
    database.contract.as_ref().map(|it| it.generation).or(done.map(|it| it.generation))
}

fn pending(
    status: &StatusResponse,
    name: &ServiceName,
    generation: Option<u32>,
) -> Result<Vec<Pending>, Failure> {
    let database =
        status.service(name.as_str()).and_then(|it| it.database.clone()).unwrap_or_default();
    if generation.is_some_and(|generation| generation <= database.contracted) {
        return Ok(Vec::new());
    }
    let Some(contract) = database.contract.filter(|it| Some(it.generation) == generation) else {
        return Err(wait::reversed_error(&format!("bin/contract of {name}"), name.as_str()));
    };
    if contract.needs_verdict() {
        return Err(Failure::new(
            Exit::Halted,
            render::contract_report(&contract),
            Some(&render::contract_remedy(&contract)),
        ));
    }
    let hold = status
        .service(&contract.service)
        .and_then(|service| service.holds.iter().find(|hold| hold.rollout.is_none()));
    let is_stopped = status.service(&contract.service).is_some_and(|it| it.stopped.is_some());
    let why = match hold {
        Some(hold) => hold.text.clone(),
        None if is_stopped => "bin/contract waits until the service is started".to_owned(),
        None => "waiting for bin/contract".to_owned(),
    };
    Ok(vec![Pending {
        host: hold.and_then(|it| it.host.clone()).unwrap_or_default(),
        service: contract.service,
        why,
    }])
}
