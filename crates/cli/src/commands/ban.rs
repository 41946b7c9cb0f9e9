//! `ban`: revokes access.

use api::{Exit, Operation, v1};
use model::{Revision, advice::RemoveHost, fleet::Ban};

use super::{
    Context, operator,
    shared::{confirm, secrets, session},
    stale_exit_code, unless_refused,
};
use crate::{
    args::{self, BanChange},
    failure::Failure,
    render::{self, Done},
};

pub(super) async fn run(context: &mut Context, args: args::Ban) -> Result<u8, Failure> {
    let done = match args {
        args::Ban::Add(change) => add(context, change).await?,
        args::Ban::Lift(change) => lift(context, change).await?,
        args::Ban::List => {
            let list = context.client.bans().await?;
            context.printer.bans(&list);
            session::remember_limits(context, false).await;
            return Ok(stale_exit_code(list.stale));
        }
    };
    context.printer.done(&done);
    Ok(Exit::Done.code())
}

async fn add(context: &Context, change: BanChange) -> Result<Done, Failure> {
    let (ban, request) = to_request(change);
    let is_own = confirm_if_own(context, &ban).await?;
    let secrets = if let Ban::Host(host) = &ban {
        secrets::known_to(&context.client, host).await
    } else {
        Vec::new()
    };
    let revision = context.client.operate(Operation::AddBan(request)).await.map_err(|error| {
        let failure = Failure::from(error);
        // Banning yourself closes your connection, often before the response is sent.
        let next = "if the ban has taken effect, this is refused: `deployinator whoami`";
        if is_own && failure.exit == Exit::Unavailable {
            Failure { next: Some(next.into()), ..failure }
        } else {
            failure
        }
    })?;
    session::remember_limits(context, !is_own).await;
    let mut done = done("ban add", revision)
        .line(format!("{ban} is banned; all hosts apply this within 15 s"));
    // Print the agent's note on the ban, which helps to spot a misspelt name. Ignore errors: a
    // caller who has banned itself cannot list bans.
    let list = context.client.bans().await.unwrap_or_default();
    if let Some(entry) = find(&list, &ban).filter(|entry| !entry.note.is_empty()) {
        done = done.line(format!("{}: {}", entry.name, entry.note));
    }
    for pending in find(&list, &ban).into_iter().flat_map(|entry| &entry.pending) {
        done = done.line(format!("pending: {pending}"));
    }
    done = secrets.into_iter().fold(done, Done::line);
    Ok(match ban {
        Ban::Host(host) => done.line("its services keep running, and it keeps its locks").next(format!(
            "shut the machine down, then remove it: `{}`", RemoveHost(host.as_str())
        )),
        Ban::Person(_) => done.next(
            "detached commands keep running; look for them: `deployinator runs list --service SERVICE`",
        ),
        Ban::Key(_) => {
            done.line("approvals that were given with this key still count; banning the person revokes them")
        }
    })
}

/// Returns whether the ban applies to the caller. If so, warns, and asks for confirmation on a
/// terminal. Without a terminal it proceeds, so that existing scripts keep working.
async fn confirm_if_own(context: &Context, ban: &Ban) -> Result<bool, Failure> {
    let caller = unless_refused(context.client.who_am_i().await)?;
    let is_own = match ban {
        Ban::Person(name) => *name == caller.name,
        Ban::Key(key) => key.to_string() == caller.key,
        Ban::Host(_) => false,
    };
    if is_own {
        render::warn(
            "this bans you. Only another admin, or root on a voter, can then lift the ban",
        );
        if confirm::can_prompt() || confirm::is_strict() {
            confirm::prompt(&format!("ban {ban}"))?;
        }
    }
    Ok(is_own)
}

async fn lift(context: &Context, change: BanChange) -> Result<Done, Failure> {
    let (ban, request) = to_request(change);
    let list = context.client.bans().await?;
    let forget = || {
        let folder = session::folder_of(&context.options);
        if let Some(Err(failure)) = folder.map(|it| provision::limits::forget(&it, &ban)) {
            render::warn(&failure.text);
        }
    };
    if !list.stale && find(&list, &ban).is_none() {
        forget();
        let text = format!("lift the ban of {ban}: no such ban");
        return Err(Failure::rejected(text, "list the bans: `deployinator ban list`"));
    }
    let revision = context.client.operate(Operation::LiftBan(request)).await?;
    forget();
    Ok(done("ban lift", revision)
        .line(format!("the ban of {ban} is lifted; all hosts apply this within 15 s")))
}

fn to_request(change: BanChange) -> (Ban, v1::BanRequest) {
    let ban = Ban::from(change.subject);
    (
        ban.clone(),
        v1::BanRequest { subject: Some(ban.into()), by: Some(operator(change.by).into()) },
    )
}

fn find<'l>(list: &'l v1::ListBansResponse, ban: &Ban) -> Option<&'l v1::Ban> {
    list.bans.iter().find(|entry| format!("{} {}", entry.kind, entry.name) == ban.to_string())
}

fn done(verb: &'static str, revision: Revision) -> Done {
    Done::for_services(verb, Vec::new(), revision)
}
