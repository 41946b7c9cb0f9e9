//! `ca replace`: gives a fleet from `setup` a new CA and admin.

use provision::{
    join,
    options::ReplaceCa,
    replace_ca::{self, Plan},
    unchanged,
};

use crate::{
    commands::{
        Context,
        shared::{confirm::Override, session},
    },
    failure::Failure,
    render::Done,
};

pub(super) async fn run(context: &mut Context, args: &ReplaceCa) -> Result<u8, Failure> {
    let mut session = session::without_credentials(context, &args.ssh)?;
    let plan =
        replace_ca::prepare(&session, args, context.options.fleet.is_some()).map_err(unchanged)?;
    let mut fleet = plan.fleet.to_string();
    if plan.fleet != session.local.fleet {
        fleet = format!("{fleet} (as {} on this machine)", session.local.fleet);
    }
    let hosts = join(plan.hosts());
    let action = match session.local.record.pending_ca {
        Some(_) => {
            format!(
                "finish replacing the CA of fleet {fleet} on {hosts}, with the CA of the last run"
            )
        }
        None => format!("replace the CA of fleet {fleet} on {hosts}"),
    };
    if args.ssh.dry_run {
        let mut done = Done::plain("ca replace --dry-run").line(action).line(effect(&plan));
        done.details.extend(locked_out(&plan));
        return context.finish(&session::dry_run(done));
    }
    Override {
        action,
        current_state: Vec::new(),
        assumption: "the fleet's other people and CI jobs can wait for new certificates".into(),
        risk: effect(&plan),
    }
    .confirm(args.yes)?;
    let is_resumed = session.local.record.pending_ca.is_some();
    replace_ca::install(&mut session, &plan).await?;
    replace_ca::finish(&mut session, &plan).await?;

    let mut done = Done::plain("ca replace")
        .line(format!(
            "fleet {fleet} has a new CA, and none of its hosts trusts the old one: {hosts}"
        ))
        .line(format!("you are its admin {}", plan.admin));
    if is_resumed {
        done = done
            .line("this CA is from an earlier run; if its key may have leaked since, run the command again");
    }
    done.details.extend(locked_out(&plan));
    let done = done
        .line("take new snapshots of the hosts: one restored from an earlier snapshot trusts the old CA, and serves its old data")
        .line("if a machine was stolen, also remove its SSH key from the hosts, and change the secrets")
        .next(format!("back up {}, and keep it secret", session.local.folder.display()));
    context.finish(&done)
}

fn effect(plan: &Plan) -> String {
    let mut text = format!(
        "all certificates of the old CA stop working, and you become the admin {}. Agents restart; services keep running",
        plan.admin
    );
    if !plan.skipped.is_empty() {
        text.push_str(&format!(". The fleet loses contact with {}", join(&plan.skipped)));
    }
    text
}

/// Lists who needs a new certificate, and how they get it.
pub(in crate::commands) fn locked_out(plan: &Plan) -> Vec<String> {
    let people = plan.people();
    let mut lines = Vec::new();
    if !people.is_empty() {
        let names = join(people.iter().map(|(name, role)| format!("{name} ({role})")));
        lines.extend([
            format!("these need a new certificate, and keep their roles: {names}"),
            "  a colleague runs `deployinator people join`, and sends you the command that it prints; set its --role"
                .to_owned(),
            "  for a CI job, run `deployinator ca person NAME`, and give it the new folder".to_owned(),
        ]);
    }
    lines.push(
        "CI jobs that sign in with a token need the new ca/ca.crt of the fleet's folder".to_owned(),
    );
    lines
}
