//! `cluster`: shows and administers the cluster of agents.

mod recovery;

use api::{Operation, v1};
use model::{HostId, fleet::since};

use super::{
    Context, operator,
    shared::{confirm::Override, fleet_level},
    stale_exit_code,
};
use crate::{
    args::{Bootstrap, Choose, Cluster, OperatorArgs, OverrideArgs},
    failure::Failure,
    render::Done,
};

pub(super) async fn run(context: &mut Context, args: Cluster) -> Result<u8, Failure> {
    match args {
        Cluster::Show => show(context).await,
        Cluster::Bootstrap(args) => bootstrap(context, args).await,
        Cluster::Backup(ref args) if let Some(parent) = &args.folder => {
            Box::pin(super::data::backup::run(context, parent, args)).await
        }
        Cluster::Backup(args) => recovery::backup(context, args).await,
        Cluster::Recover(args) => recovery::recover(context, args).await,
        Cluster::Choose(args) => choose(context, args).await,
        Cluster::RaiseLevel(confirmation) => raise_level(context, confirmation).await,
        Cluster::RequireTls { undo, by } => require_tls(context, undo, by).await,
    }
}

async fn choose(context: &mut Context, args: Choose) -> Result<u8, Failure> {
    let Choose { host, log, confirmation } = args;
    let status = context.client.status(None).await?;
    fleet_level::check_at_least(since::DISK_COMPARISON, &status, "this command")?;

    let (source, assumption, risk) = match &host {
        Some(host) => (
            format!("the disk of {host}"),
            format!("you trust {host}, and its releases work with the database"),
            "the other hosts move to its releases, open rollouts end, and secrets that it lacks are deleted",
        ),
        None => (
            "the log".to_owned(),
            "the log's releases work with the database as it is now".to_owned(),
            "the hosts go back to those releases, and newer secrets, quarantines, policies, stops and freezes are lost",
        ),
    };
    let claims = status
        .with_system()
        .filter_map(|service| Some(format!("{}: {}", service.service, service.disk_ahead()?.text)));
    Override {
        action: format!("continue from {source}"),
        current_state: claims.collect(),
        assumption,
        risk: risk.into(),
    }
    .confirm(confirmation.yes)?;

    let request = v1::ClusterChooseRequest {
        host: host.map(Into::into),
        log,
        by: Some(confirmation.operator().into()),
    };
    context.client.operate(Operation::ClusterChoose(request)).await?;
    let done = Done::plain("cluster choose").line(format!("the fleet continues from {source}"));
    context
        .printer
        .done(&done.next("follow the hosts, and any other choice: `deployinator status`"));
    Ok(0)
}

async fn require_tls(context: &mut Context, undo: bool, by: OperatorArgs) -> Result<u8, Failure> {
    context
        .client
        .operate(Operation::RequireTls(v1::RequireTlsRequest {
            undo,
            by: Some(operator(by).into()),
        }))
        .await?;
    let done = Done::plain("cluster require-tls");
    context.printer.done(&if undo {
        done.line(
            "within 10 s, agents with transport.insecure accept plaintext from hosts again"
                .to_owned(),
        )
    } else {
        let next = "remove transport.insecure from the configuration of new hosts";
        done.line("all agents stop using plaintext within 10 s".to_owned()).next(next.to_owned())
    });
    Ok(0)
}

async fn raise_level(context: &mut Context, confirmation: OverrideArgs) -> Result<u8, Failure> {
    let cluster = context.client.cluster().await?;
    let done = Done::plain("cluster raise-level")
        .next("check the levels: `deployinator hosts list`".to_owned());
    if cluster.level_held.is_none() && !cluster.stale {
        let text = format!(
            "nothing to do: the fleet level is {}, and no system holds it back",
            cluster.fleet_level
        );
        context.printer.done(&done.line(text));
        return Ok(0);
    }
    Override {
        action: "raise the fleet level".into(),
        current_state: Vec::new(),
        assumption: "no host needs its previous system again".into(),
        risk: "the agent of that system cannot rejoin the fleet, and the level cannot be lowered"
            .into(),
    }
    .confirm(confirmation.yes)?;
    let request = v1::RaiseLevelRequest { by: Some(confirmation.operator().into()) };
    context.client.operate(Operation::RaiseLevel(request)).await?;
    context.printer.done(&done.line("the fleet level rises to what all agents support".to_owned()));
    Ok(0)
}

async fn show(context: &mut Context) -> Result<u8, Failure> {
    let cluster = context.client.cluster().await?;
    context.printer.cluster(&cluster);
    Ok(stale_exit_code(cluster.stale))
}

async fn bootstrap(context: &mut Context, args: Bootstrap) -> Result<u8, Failure> {
    let Bootstrap { without, confirmation } = args;
    let names: Vec<&str> = without.iter().map(HostId::as_str).collect();
    let names = names.join(", ");
    Override {
        action: format!("form a cluster without {names}"),
        current_state: Vec::new(),
        assumption: format!("{names} never joined a cluster, or will never start again"),
        risk: "if one of them is in another cluster, now or later, the two clusters act independently and \
             no safety guarantee holds between them"
            .into(),
    }
    .confirm(confirmation.yes)?;
    context.client.bootstrap_without(&without, confirmation.operator()).await?;
    let text = format!("the agent continues without {names}");
    let next = "check whether the cluster has formed: `deployinator cluster show`";
    context.printer.done(&Done::plain("cluster bootstrap").line(text).next(next.to_owned()));
    Ok(0)
}
