//! `sign`: prints a statement that identifies a release, and signs it with `ssh-keygen`. OpenSSH
//! handles private keys, passphrases and hardware keys.

use std::{
    env,
    fs::File,
    io::{self, Write as _},
    path::Path,
    process::{Command, Stdio},
};

use api::{
    Exit, Operation,
    v1::{Operator, Rollout, ServiceStatus, SignRequest, StatementRequest},
};
use model::{
    RolloutId, ServiceName,
    signature::{self, NAMESPACE, Statement},
};

use super::{
    Context, into_service, operator,
    shared::{application::for_each, confirm, lookup},
};
use crate::{args::Sign, failure::Failure, render::Done};

/// Tells OpenSSH whether to ask for a passphrase or PIN in a window.
const ASKPASS_VARIABLE: &str = "SSH_ASKPASS_REQUIRE";

pub(super) async fn run(context: &mut Context, args: Sign) -> Result<u8, Failure> {
    let services = context.services(args.service.clone()).await?;
    for_each(&services, async |service| sign(context, service, &args).await).await
}

async fn sign(context: &mut Context, service: ServiceName, args: &Sign) -> Result<u8, Failure> {
    let status =
        into_service(context.client.status(Some(&service)).await?, &service).unwrap_or_default();
    let history = context.client.history(&service, 0).await?;
    let release = resolve_release(args.what.as_deref(), &status, &history.rollouts)?;
    let action = format!("sign {release} of {service}");
    let query = StatementRequest { release: release.clone(), content: args.content.clone() };
    let details = context.client.statement(query).await?;
    // Build the statement locally from validated fields, so that an agent cannot get anything else
    // signed.
    let content = args.content.clone().unwrap_or(details.content);
    signature::check_content(&content)
        .map_err(|problem| Failure::new(Exit::Usage, format!("{action}: {problem}"), None))?;
    let statement = Statement {
        cluster: details.cluster.parse().map_err(|error| lookup::invalid_id(&error))?,
        service: service.clone(),
        release: release.parse().map_err(|error| lookup::invalid_id(&error))?,
        content,
    };
    show(&statement, &status, &history.rollouts);
    // The parser does not check a `--yes` that precedes the command.
    if !args.yes || args.what.is_none() {
        if !confirm::can_prompt() {
            let next = "name the rollout or the release, and add --yes";
            return Err(Failure::usage(
                format!("{action}: confirmation is required, and there is no terminal to ask on"),
                next,
            ));
        }
        confirm::prompt(&action)?;
    }
    let signature = keygen(&args.key, &statement).map_err(|error| {
        let next = match error.kind() {
            io::ErrorKind::NotFound => "install the OpenSSH client",
            _ => "set --key to your private SSH key, or to a public key whose private key is in ssh-agent",
        };
        Failure::rejected(format!("{action}: run ssh-keygen: {error}"), next)
    })?;
    let request = SignRequest {
        service: service.to_string(),
        by: Some(operator(args.by.clone()).into()),
        release: release.clone(),
        content: statement.content,
        signature,
    };
    let revision = context.client.operate(Operation::Sign(request)).await?;
    let text = format!("signed {release} of {service}");
    let next = format!(
        "see whether more signatures are needed: `deployinator status --service {service}`"
    );
    let done = Done::for_service("sign", service, revision).line(text).next(next);
    context.printer.done(&Done { release: Some(release), ..done });
    Ok(0)
}

/// Returns the id of the release to sign.
fn resolve_release(
    query: Option<&str>,
    status: &ServiceStatus,
    rollouts: &[Rollout],
) -> Result<String, Failure> {
    let action = format!("sign a release of {}", status.service);
    let hint = format!("list past pushes: `deployinator history --service {}`", status.service);
    let not_found = |why: String| Failure::rejected(format!("{action}: {why}"), &hint);
    let Some(query) = query else {
        let open =
            status.next.iter().chain(&status.active).find_map(|rollout| rollout.target.as_ref());
        let release = open.or(status.completed.as_ref()).map(|release| release.id.clone());
        return release
            .ok_or_else(|| not_found("no release is deployed or being rolled out".into()));
    };
    if query.starts_with('r')
        && let Ok(RolloutId(id)) = query.parse()
    {
        let target = rollouts
            .iter()
            .find(|rollout| rollout.id == id)
            .and_then(|rollout| rollout.target.as_ref());
        return target
            .map(|release| release.id.clone())
            .ok_or_else(|| not_found(format!("there is no rollout {query} with a release")));
    }
    let known =
        rollouts.iter().filter_map(|rollout| rollout.target.as_ref()).chain(&status.completed);
    // A commit is only the pusher's label, so it must not choose what is signed.
    lookup::release(known.map(|release| &release.id), query, &action, &hint)
}

fn show(statement: &Statement, status: &ServiceStatus, rollouts: &[Rollout]) {
    let pusher;
    let mut details =
        vec![("current release", status.completed.as_ref().map_or("none", |release| &release.id))];
    let mut pushes =
        rollouts.iter().filter_map(|rollout| Some((rollout, rollout.target.as_ref()?)));
    if let Some((rollout, target)) =
        pushes.find(|(_, target)| target.id == statement.release.as_str())
    {
        details.push(("source", &target.source));
        pusher = rollout.by.as_ref().map(Operator::attribution).unwrap_or_default();
        details.push(("pushed by", &pusher));
        if let Some(provenance) = &rollout.provenance {
            details.extend([
                ("revision", &*provenance.git_rev),
                ("author", &*provenance.author),
                ("CI run", &*provenance.ci_run),
            ]);
        }
    }
    eprintln!("unverified details, not covered by your signature:");
    for (name, value) in details.into_iter().filter(|(_, value)| !value.is_empty()) {
        // The pusher controls these values, and control characters could hide the statement.
        eprintln!("  {name} {}", model::output::sanitize(value));
    }
    eprintln!("statement to sign:");
    for line in statement.to_string().lines() {
        eprintln!("  {line}");
    }
}

fn keygen(key: &Path, statement: &Statement) -> io::Result<String> {
    let mut command = Command::new("ssh-keygen");
    command.args(["-q", "-Y", "sign", "-n", NAMESPACE, "-f"]).arg(key);
    // With a pipe as stdin, `ssh-keygen` on a desktop would run `ssh-askpass`, which may not be
    // installed.
    let has_askpass = env::var_os("SSH_ASKPASS")
        .is_some_and(|program| !Path::new(&program).is_absolute() || Path::new(&program).is_file());
    if !has_askpass && env::var_os(ASKPASS_VARIABLE).is_none() && File::open("/dev/tty").is_ok() {
        command.env(ASKPASS_VARIABLE, "never");
    }
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let written =
        child.stdin.take().map(|mut stdin| stdin.write_all(statement.to_string().as_bytes()));
    let output = child.wait_with_output()?;
    if !output.status.success() {
        return Err(io::Error::other(output.status.to_string()));
    }
    written.transpose()?;
    String::from_utf8(output.stdout).map_err(io::Error::other)
}
