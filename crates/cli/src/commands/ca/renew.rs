//! `ca renew`: renews the certificates of all hosts and people of a fleet from `setup`.

use std::time::Duration;

use api::Exit;
use model::key::KeyId;
use provision::{
    Host, Request, Session,
    certificates::{self, replace_key},
    cluster, incomplete, join, unchanged,
};
use tls::Kind;
use tokio::time::timeout;

use crate::{
    args::Renew,
    commands::{Context, shared::session},
    failure::Failure,
    render::Done,
};

/// How long to wait for an agent to load its new certificate. It checks the files every 10 s.
const LOAD_TIMEOUT: Duration = Duration::from_secs(60);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn run(context: &mut Context, args: &Renew) -> Result<u8, Failure> {
    let fallback_hint = "otherwise renew each certificate with `deployinator ca host HOST` or `deployinator ca person NAME`";
    let session = session::existing(context, &args.ssh, fallback_hint).await?;
    // During an unfinished `ca replace`, the new CA would sign the old keys that the replacement is
    // meant to lock out.
    if session.local.record.pending_ca.is_some() {
        let next = "finish it first: `deployinator ca replace`";
        return Err(Failure::rejected("the replacement of the CA is unfinished", next));
    }
    let authority = session.local.authority().map_err(unchanged)?;
    let hosts = session.select(&args.filter.hosts).map_err(unchanged)?;
    // With `--host`, skip other people but still renew the caller's own certificate. Once that has
    // expired, the caller could not even remove a dead host.
    let own_name = session.local.own_name();
    let mut people = certificates::people(&session.local);
    people.retain(|(name, _)| {
        args.filter.hosts.is_empty() || own_name.as_deref() == Some(name.as_str())
    });
    let names = join(hosts.iter().map(Host::name));
    if args.ssh.dry_run {
        let mut done = Done::plain("ca renew --dry-run")
            .line(format!("plan for fleet {}", session.local.fleet))
            .line(format!(
                "{names}: create a new key on the host, and install a certificate for it"
            ));
        done.details.extend(
            people
                .iter()
                .map(|(name, _)| format!("{name}: issue a new certificate for the same key")),
        );
        return context.finish(&session::dry_run(done));
    }
    let mut done = Done::plain("ca renew")
        .line(format!("renewed the certificates of {names}, for {} days", args.days));
    for (name, key) in &people {
        done = done.line(match certificates::invite(&session.local, name, key, args.days)? {
            Some(file) => {
                format!("{name}: send them {}, for `deployinator people join FILE`", file.display())
            }
            None if own_name.as_deref() == Some(name.as_str()) => {
                format!("{name}: your certificate is renewed")
            }
            None => {
                let folder = session.local.certificates(Kind::Person).join(name.as_str());
                format!("{name}: replace their tls.crt with the one in {}", folder.display())
            }
        });
    }
    let mut keys = Vec::new();
    for host in &hosts {
        session.progress(&format!("{}: replacing its key and certificate", host.name()));
        keys.push(renew(&session, host, args.days).map_err(incomplete)?);
    }
    session.progress("waiting until the agents have loaded their certificates");
    for (host, key) in hosts.iter().zip(keys) {
        done.details.extend(confirm(&session, host, key).await?);
    }
    if let Some(expiry) = authority
        .expiry()
        .filter(|ca| ca.at < std::time::SystemTime::now() + Duration::from_secs(86_400) * args.days)
    {
        done = done.line(format!(
            "the CA expires earlier, on {}, and so do its certificates. Before then, run `deployinator ca replace`",
            expiry.date()
        ));
    }
    context.finish(&done.next(format!("back up {}", session.local.folder.display())))
}

fn renew(session: &Session, host: &Host, days: u32) -> Result<KeyId, Failure> {
    let files = &host.facts.files;
    let folder = files
        .value(&["transport", "tls"])
        .and_then(|it| it.as_str().filter(|it| it.starts_with('/')).map(str::to_owned));
    let Some((folder, address)) = folder.zip(files.address()) else {
        return Err(host.refusal(
            "transport.tls is not a folder, or its address is invalid",
            "renew the other hosts with `--host NAME`",
        ));
    };
    let last = Some(Request::Check);
    Ok(replace_key(session, host, (&folder, address.ip()), days, last)?.id())
}

/// Waits until the agent presents the new key. Returns a note if that cannot be seen from this
/// machine.
async fn confirm(session: &Session, host: &Host, key: KeyId) -> Result<Option<String>, Failure> {
    let name = host.name();
    if !host.facts.is_running {
        return Ok(Some(format!(
            "{name}: its agent is not running, and loads the certificate when it starts"
        )));
    }
    let address = session.local.record.host(&name).map(|it| it.agent.clone()).unwrap_or_default();
    let timeout_message =
        ("the new certificate is not in use", "read `journalctl -t deployinatord` on that host");
    let confirmed = cluster::poll(session, timeout_message, LOAD_TIMEOUT, async |_| match timeout(
        CONNECT_TIMEOUT,
        tls::certified_key_at(&address),
    )
    .await
    {
        Ok(Ok(presented)) if presented == Some(key) => Ok(None),
        Ok(Ok(_)) => Err(format!("{name} still presents its old key")),
        _ => Ok(Some(format!(
            "{name}: this machine cannot reach its agent, which loads the certificate within 10 s"
        ))),
    });
    confirmed
        .await
        .map_err(|failure| if failure.exit == Exit::GaveUp { incomplete(failure) } else { failure })
}
