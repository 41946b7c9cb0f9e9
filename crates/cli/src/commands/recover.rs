//! `recover`: repairs a fleet from `setup` after a loss.

use provision::{Outages, Session, incomplete, join, recover, unchanged};

use super::{
    Context, ca, data, operator,
    shared::{confirm::Override, connection, session},
};
use crate::{args::RecoverFleet, failure::Failure, render::Done};

const NEXT: &str = "check the services: `deployinator status`";

pub(super) async fn run(context: &mut Context, args: RecoverFleet) -> Result<u8, Failure> {
    let RecoverFleet { mut options, mut by } = args;
    open_folder(context, &mut options).map_err(unchanged)?;
    let mut session = session::without_credentials(context, &options.ssh)?;
    let is_named = context.options.fleet.is_some();
    let plan = recover::prepare(&mut session, &options, is_named).await.map_err(unchanged)?;
    let fleet = session.local.fleet.clone();
    if plan.steps.is_empty() {
        let outages = match options.ssh.dry_run {
            true => Outages::default(),
            false => recover::await_sites(&mut session, &plan, &options).await?,
        };
        let mut done = Done::plain("recover").line(format!("nothing to do for fleet {fleet}"));
        done.details.extend(plan.notes);
        done.details.extend(recover::open_decisions(&session).await?);
        outages.check(&format!("the hosts of fleet {fleet} need no repair"), &done.details[1..])?;
        return context.finish(&done.next(NEXT));
    }

    let details = plan.lines(&fleet);
    if options.ssh.dry_run && plan.stay_down.is_empty() {
        return context
            .finish(&session::dry_run(Done { details, ..Done::plain("recover --dry-run") }));
    }
    details.iter().for_each(|line| session.progress(line));
    if options.ssh.dry_run {
        let names = join(&plan.stay_down);
        let text = format!("the real run would bring the rest back, but fail for {names}");
        let next = "the plan and the warnings above say why";
        return Err(unchanged(Failure::failed(text, next)));
    }
    let (assumption, risk) = if options.lost.is_empty() {
        ("you trust the hosts in this plan".to_owned(), "the steps above run")
    } else {
        (
            format!("these hosts are off, and stay off: {}", join(&options.lost)),
            "if one still runs, jobs and migrations may run twice",
        )
    };
    Override {
        action: format!("recover fleet {fleet}"),
        current_state: Vec::new(),
        assumption,
        risk: risk.into(),
    }
    .confirm(options.yes)?;

    // The user may have taken long to answer.
    if !options.yes
        && recover::prepare(&mut session, &options, is_named).await.map_err(unchanged)?.steps
            != plan.steps
    {
        let text = "the fleet has changed since this plan was made";
        return Err(unchanged(Failure::rejected(text, "run the same command again")));
    }
    if by.reason.trim().is_empty() {
        by.reason = "recover".into();
    }
    // The first wait would otherwise leave a handler that swallows Ctrl-C during later steps.
    let _ = signal_hook::flag::register_conditional_default(
        signal_hook::consts::SIGINT,
        std::sync::Arc::new(true.into()),
    );
    let by = operator(by);
    let applied = Box::pin(recover::apply(&mut session, &plan, &options, &by)).await;
    let mut details = applied.map_err(incomplete)?;
    if let Some(backup) = &options.folder {
        let restored = data::recovery::run(context, &mut session, backup, &by, options.timeout);
        details.splice(..0, Box::pin(restored).await.map_err(incomplete)?);
    }
    let outages = recover::await_sites(&mut session, &plan, &options).await;
    // Without a folder, the summary of a rebuild lists what is left to do.
    if outages.is_ok() && (plan.has_survivors() || options.folder.is_some()) {
        details.extend(recover::open_decisions(&session).await?);
    }
    details.extend(plan.notes);
    if options.folder.is_some() {
        details.extend(steps_for_others(&session, options.replace_ca));
    }
    if let Some(new_ca) = &plan.new_ca {
        details.extend(ca::locked_out(new_ca));
        details.push(format!("back up {}, and keep it secret", session.local.folder.display()));
    }
    // A second run would not repeat what this one has done, such as the new CA.
    let outages = outages.map_err(|failure| Failure {
        text: [std::slice::from_ref(&failure.text), &details[1..]].concat().join("\n  "),
        ..failure
    })?;
    outages.check(&format!("fleet {fleet} is recovered"), &details[1..])?;
    context.finish(&Done { details, ..Done::plain("recover") }.next(NEXT))
}

/// What other machines need after a recovery from a backup folder.
fn steps_for_others(session: &Session, has_new_ca: bool) -> Vec<String> {
    const OTHERS: &str = "on the backup machine, and any other with the fleet's folder, now run";
    let local = &session.local;
    if !has_new_ca {
        return vec![format!("{OTHERS} `deployinator recover {}`", local.record.hosts[0].ssh)];
    }
    let fleet = &local.fleet;
    let folder = local.folder.display();
    vec![
        format!(
            "back up {folder}, which has the CA. With a new one, other people and CI need new certificates: `deployinator people add --help`"
        ),
        format!(
            "{OTHERS} `deployinator fleets remove {fleet}`, move that folder elsewhere, \
             and run `deployinator fleets add {fleet} --from COPY` with a copy of yours"
        ),
    ]
}

/// Checks the backup, if it is a folder. On a new machine, it also names the fleet.
fn open_folder(context: &mut Context, options: &mut recover::Options) -> Result<(), Failure> {
    data::recovery::open(options)?;
    let Some(backup) = &options.folder else { return Ok(()) };
    if context.options.fleet.is_none() && connection::saved_fleets()?.default_name()?.is_none() {
        context.options.fleet = Some(backup.index.fleet.to_string());
    }
    Ok(())
}
