//! `ca`: creates a CA and issues certificates, for fleets without their own PKI.

use std::{
    fmt::Display,
    time::{Duration, SystemTime},
};

use api::Exit;
use ports::fault::Chain;
use tls::{Authority, AuthorityError, Issued, Kind};

use crate::{
    args,
    failure::Failure,
    render::{Done, Printer},
};

pub(super) fn run(printer: &mut Printer, args: args::Ca) -> Result<u8, Failure> {
    let done = match args {
        args::Ca::New(args::NewCa { name, ca }) => {
            let made = Authority::new(&name).and_then(|authority| authority.write(&ca));
            made.map_err(|error| match &error {
                AuthorityError::Exists(_) => {
                    failed(&error, "use it, or name another folder with `--ca FOLDER`")
                }
                _ => failed(&error, "choose another folder with `--ca FOLDER`"),
            })?;
            let folder = ca.display();
            Done::plain("ca new")
                .line(format!("created the CA of {name} in {folder}; keep {folder}/ca.key secret"))
                .next(
                    "issue certificates for hosts: `deployinator ca host HOST...`; and for people: \
                 `deployinator ca person NAME`",
                )
        }
        args::Ca::Host(args) => {
            let done = issue("ca host", Kind::Host, &args.issue, args.addresses)?;
            done.next("copy each folder to its host, and set transport.tls to its path")
        }
        args::Ca::Person(args) => {
            let done = issue("ca person", Kind::Person, &args, Vec::new())?;
            done.next(
                "give each folder to its owner, to use with `--tls FOLDER`; set their permissions with \
                 people.NAME.role on the hosts",
            )
        }
    };
    printer.done(&done);
    Ok(Exit::Done.code())
}

fn issue(
    command: &'static str,
    kind: Kind,
    args: &args::Issue,
    addresses: Vec<tls::Address>,
) -> Result<Done, Failure> {
    let next = format!("create a CA: `deployinator ca new FLEET --ca {}`", args.ca.display());
    let authority =
        Authority::open(&args.ca).map_err(|error| failed(&error, &next))?.with_addresses(addresses);
    let (mut done, until) =
        (Done::plain(command), SystemTime::now() + Duration::from_secs(24 * 60 * 60) * args.days);
    if let Some(expiry) = authority.expiry().filter(|expiry| expiry.has_passed()) {
        let text = format!("the CA in {} {expiry}", args.ca.display());
        return Err(Failure::new(
            Exit::Usage,
            text,
            Some("create a new one: `deployinator ca new FLEET --ca FOLDER`"),
        ));
    }
    for name in &args.names {
        let issued = authority.issue(kind, name, args.days, &args.into.join(name.as_str()));
        let Issued { name, folder, renewed } =
            issued.map_err(|error| failed(&error, "choose another folder with `--into FOLDER`"))?;
        let action =
            if renewed { "has a new certificate for its key" } else { "has a key and a certificate" };
        done = done.line(format!("{name} {action} in {}, valid for {} days", folder.display(), args.days));
    }
    if let Some(expiry) = authority.expiry().filter(|expiry| expiry.0 < until) {
        done = done.line(format!(
            "the CA expires earlier, on {}, and so do its certificates: replace it before then",
            expiry.date()
        ));
    }
    Ok(done)
}

fn failed(error: &AuthorityError, next: &(impl Display + ?Sized)) -> Failure {
    Failure::new(Exit::Usage, Chain(error).to_string(), Some(&next.to_string()))
}
