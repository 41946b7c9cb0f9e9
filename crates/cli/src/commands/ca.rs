//! `ca`: creates a CA and issues certificates, for fleets without their own PKI.

mod renew;
mod replace;

use std::{
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use ports::fault::Chain;
use provision::{
    certificates::{stored, stored_key},
    local::{self, RECORD_FILE},
};
use tls::{Authority, AuthorityError, Kind};

pub(super) use self::replace::locked_out;
use super::{Context, shared::session};
use crate::{
    args::{self, GlobalOptions},
    failure::Failure,
    render::{Done, warn},
};

const DEFAULT_CA: &str = "ca";

pub(super) async fn run(context: &mut Context, args: args::Ca) -> Result<u8, Failure> {
    let done = match args {
        args::Ca::New(args::NewCa { name, ca }) => {
            let result = Authority::new(&name).and_then(|authority| authority.write(&ca));
            result.map_err(|error| match &error {
                AuthorityError::Exists(_) => {
                    to_failure(&error, "use it, or name another folder with `--ca FOLDER`")
                }
                _ => to_failure(&error, "choose another folder with `--ca FOLDER`"),
            })?;
            let folder = ca.display();
            Done::plain("ca new")
                .line(format!("created the CA of {name} in {folder}; keep {folder}/ca.key secret"))
                .next(
                    "issue certificates for hosts: `deployinator ca host HOST...`; and for people: \
                 `deployinator ca person NAME`",
                )
        }
        args::Ca::Host(args) => issue(Kind::Host, &args.issue, args.addresses, &context.options)?,
        args::Ca::Person(args) => issue(Kind::Person, &args, Vec::new(), &context.options)?,
        args::Ca::Renew(args) => return renew::run(context, &args).await,
        args::Ca::Replace(args) => return replace::run(context, &args).await,
    };
    context.finish(&done)
}

/// The folder of the CA, and the one for the certificates.
fn folders(kind: Kind, args: &args::Issue, options: &GlobalOptions) -> (PathBuf, PathBuf) {
    let setup_folder = session::folder_of(options)
        .filter(|_| args.ca.is_none() && !Path::new(DEFAULT_CA).exists());
    let (ca, into) = match setup_folder {
        Some(folder) => (folder.join(DEFAULT_CA), folder.join(local::certificates_folder(kind))),
        None => (DEFAULT_CA.into(), ".".into()),
    };
    (args.ca.clone().unwrap_or(ca), args.into.clone().unwrap_or(into))
}

fn issue(
    kind: Kind,
    args: &args::Issue,
    addresses: Vec<tls::Address>,
    options: &GlobalOptions,
) -> Result<Done, Failure> {
    let (ca, into) = folders(kind, args, options);
    let next = format!(
        "name your fleet's CA with `--ca FOLDER`, or a fleet from setup with `--fleet NAME`. For a new fleet, create one: \
         `deployinator ca new FLEET --ca {}`",
        ca.display()
    );
    let authority =
        Authority::open(&ca).map_err(|error| to_failure(&error, &next))?.with_addresses(addresses);
    // In a fleet created by `setup`, private keys stay on their owners' machines, so a renewal
    // signs the stored public key instead of creating a new one.
    let is_from_setup =
        [ca.join(".."), into.join("..")].iter().any(|folder| folder.join(RECORD_FILE).exists());
    let command = if kind == Kind::Host { "ca host" } else { "ca person" };
    let mut done = Done::plain(command);
    let until = SystemTime::now() + Duration::from_secs(24 * 60 * 60) * args.days;
    if let Some(expiry) = authority.expiry().filter(|expiry| expiry.has_passed()) {
        let text = format!("the CA in {} {expiry}", ca.display());
        return Err(Failure::usage(
            text,
            "create a new one: `deployinator ca new FLEET --ca FOLDER`",
        ));
    }
    let mut has_new_key = false;
    for name in &args.names {
        let folder = into.join(name.as_str());
        let issued = match stored_key(&folder)
            .filter(|_| is_from_setup && !folder.join("tls.key").exists())
        {
            Some(key) => authority
                .certify(kind, name, args.days, &key)
                .and_then(|pem| authority.store(&pem, &folder))
                .map(|()| true),
            None => authority.issue(kind, name, args.days, &folder).map(|issued| issued.renewed),
        };
        let renewed = issued
            .map_err(|error| to_failure(&error, "choose another folder with `--into FOLDER`"))?;
        let default_folder = ca.with_file_name(local::certificates_folder(kind));
        if !renewed
            && default_folder != into
            && stored(&default_folder.join(name.as_str())).is_some()
        {
            warn(&format!(
                "this is a second key for {name}, so its tls.crt does not fit the key in use. To renew that one, add `--into {}`",
                default_folder.display()
            ));
        }
        has_new_key |= !renewed;
        let name = authority.name(kind, name);
        let action = if renewed {
            "has a new certificate for its key"
        } else {
            "has a key and a certificate"
        };
        done = done.line(format!(
            "{name} {action} in {}, valid for {} days",
            folder.display(),
            args.days
        ));
    }
    if let Some(expiry) = authority.expiry().filter(|expiry| expiry.at < until) {
        done = done.line(format!(
            "the CA expires earlier, on {}, and so do its certificates: replace it before then",
            expiry.date()
        ));
    }
    Ok(done.next(match (kind, is_from_setup) {
        (Kind::Host, true) if !has_new_key => {
            "prefer `deployinator ca renew`, which also installs them. A tls.crt from here fits only if no other machine has renewed that host since"
        }
        (Kind::Host, _) => "copy each folder to its host, and set transport.tls to its path",
        (Kind::Person, true) => "give each folder to its owner, to use with `--tls FOLDER`; set a role with `deployinator people add NAME --role deployer`",
        (Kind::Person, false) => {
            "give each folder to its owner, to use with `--tls FOLDER`; set their permissions with people.NAME.role on the hosts"
        }
    }))
}

fn to_failure(error: &AuthorityError, next: &str) -> Failure {
    Failure::usage(Chain(error).to_string(), next)
}
