//! `people join`: creates a person's key on their own machine, and saves the fleet of an
//! invitation.

use std::{
    fs::{self, DirBuilder},
    io::{self, Write as _},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use api::Exit;
use atomicfile::{PRIVATE, PUBLIC};
use provision::{
    certificates::Invitation,
    local::{failed, user_name},
    saved_fleets::{Fleets, SavedFleet},
};
use tls::{Credentials, PublicKey};

use crate::{
    args::Join,
    commands::{
        Context,
        shared::{confirm, connection, input},
    },
    failure::Failure,
    render::{Done, set_fleet_options, warn},
};

/// The file that stores a new private key until its invitation arrives. The key then moves to the
/// fleet's credentials, so that the next `people join` generates a new key.
const PENDING_KEY: &str = "pending.key";

pub(super) fn run(context: &mut Context, args: &Join) -> Result<u8, Failure> {
    let fleets = connection::saved_fleets()?;
    let name = context.options.fleet.as_deref();
    if let Some(file) = &args.invitation {
        context.printer.done(&accept(&fleets, file, name)?);
        return Ok(Exit::Done.code());
    }
    context.printer.done(&request(&fleets)?);
    let may_ask = confirm::can_prompt() && !context.json && !context.options.yes;
    while let Some(file) = may_ask.then(ask_for_file).flatten() {
        match accept(&fleets, &file, name) {
            Ok(done) => {
                context.printer.done(&done);
                break;
            }
            Err(failure) if failure.exit == Exit::Usage => warn(&failure.text),
            Err(failure) => return Err(failure),
        }
    }
    Ok(Exit::Done.code())
}

fn request(fleets: &Fleets) -> Result<Done, Failure> {
    let folder = fleets.credentials();
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&folder)
        .map_err(failed("create", &folder))?;
    let file = folder.join(PENDING_KEY);
    let key = PublicKey::of_key_file(&file).map_err(failed("create", &file))?;
    Ok(Done::plain("people join")
        .line("your key stays on this machine. Ask an admin of the fleet to run this, with the role that you need:")
        .line(format!("`deployinator people add {} --role deployer --key {key}`", user_name()))
        .next("they send you a file, for `deployinator people join FILE`"))
}

/// Prompts for the path of the invitation, which saves the user from running `people join` a second
/// time.
fn ask_for_file() -> Option<PathBuf> {
    // If the prompt cannot be shown, the user has still seen the command above.
    let _ = write!(io::stderr(), "path of that file, or Enter to continue later: ");
    let answer = io::stdin().lines().next()?.ok()?;
    // Terminals quote a file that is dropped on them.
    let path = answer.trim().trim_matches(['\'', '"']);
    match (path.strip_prefix("~/"), std::env::home_dir()) {
        (Some(rest), Some(home)) => Some(home.join(rest)),
        _ => (!path.is_empty()).then(|| path.into()),
    }
}

fn accept(fleets: &Fleets, file: &Path, name: Option<&str>) -> Result<Done, Failure> {
    let invalid = |cause: String| {
        let next = "name the file that the admin has sent you: `deployinator people join FILE`";
        Failure::usage(format!("read {}: {cause}", file.display()), next)
    };
    let invitation: Invitation = serde_json::from_str(&input::text(file).map_err(invalid)?)
        .map_err(|error| invalid(format!("it is not an invitation: {error}")))?;
    let public = PublicKey::of_certificate(&invitation.certificate)
        .ok_or_else(|| invalid("it has no certificate".into()))?;
    let name = name.unwrap_or(invitation.fleet.as_str());
    let key_file = find_key(fleets, public).ok_or_else(|| {
        let next =
            "run `deployinator people join` on this machine, and ask the admin to use the key that it prints";
        Failure::rejected(
            format!("{} is for a key that is not on this machine", file.display()),
            next,
        )
    })?;
    let earlier = fleets.replaceable(name, &invitation.ca, "add `--fleet NAME`")?;

    // Check the files together before they replace credentials that work.
    let root = fleets.credentials();
    let draft = tempfile::tempdir_in(&root).map_err(failed("write", &root))?;
    let key = fs::read(&key_file).map_err(failed("read", &key_file))?;
    let files = [
        ("ca.crt", invitation.ca.as_bytes(), PUBLIC),
        ("tls.key", &key[..], PRIVATE),
        ("tls.crt", invitation.certificate.as_bytes(), PUBLIC),
    ];
    let write = |folder: &Path| {
        fs::create_dir_all(folder)?;
        files.iter().try_for_each(|(file, content, mode)| {
            atomicfile::replace(&folder.join(file), content, *mode)
        })
    };
    write(draft.path()).map_err(failed("write", &root))?;
    let own_name = Credentials::open(draft.path())
        .map_err(|_| invalid("its certificate does not fit its CA".into()))?
        .name()
        .id;
    let folder = root.join(name);
    write(&folder).map_err(failed("write", &folder))?;

    // Keep the addresses that the user has added, such as that of a tunnel.
    let mut agents = earlier.map(|it| it.agents).unwrap_or_default();
    agents.extend(
        invitation
            .agents
            .iter()
            .filter(|agent| !agents.contains(agent))
            .cloned()
            .collect::<Vec<_>>(),
    );
    fleets.add(name, &SavedFleet::new(agents, Some(folder.display().to_string())))?;
    if key_file.ends_with(PENDING_KEY) {
        fs::remove_file(&key_file).map_err(failed("remove", &key_file))?;
    }
    if !fleets.offer_as_default(name)? {
        set_fleet_options(format!("--fleet {name}"));
    }
    Ok(Done::plain("people join")
        .line(format!("saved fleet {name}, with your certificate as {own_name}"))
        .next("check your access and your role: `deployinator whoami`"))
}

/// The file with the private half of `public`: the pending key, or the key of a fleet whose
/// certificate is being renewed.
fn find_key(fleets: &Fleets, public: PublicKey) -> Option<PathBuf> {
    let root = fleets.credentials();
    let joined = fs::read_dir(&root)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path().join("tls.key"));
    let mut files = [root.join(PENDING_KEY)].into_iter().chain(joined).filter(|file| file.exists());
    files.find(|file| PublicKey::of_key_file(file).is_ok_and(|key| key == public))
}
