//! `ca`: certificates for those who have nobody else to make them.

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
            Done::plain("ca new").says(format!("the CA of {name} is in {folder}; keep {folder}/ca.key to yourself")).next(
                "`deployinator ca host HOST...` makes certificates for hosts, `deployinator ca person NAME` for people",
            )
        }
        args::Ca::Host(args) => {
            let done = issue("ca host", Kind::Host, &args.issue, args.addresses)?;
            done.next("copy each folder to its host, and name it there as transport.tls")
        }
        args::Ca::Person(args) => {
            let done = issue("ca person", Kind::Person, &args, Vec::new())?;
            done.next("give each folder to its owner, who names it with `--tls FOLDER`; people.NAME.role on the hosts says what each may do")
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
    let next = format!("`deployinator ca new FLEET --ca {}` makes a CA", args.ca.display());
    let authority =
        Authority::open(&args.ca).map_err(|error| failed(&error, &next))?.with_addresses(addresses);
    let (mut done, until) =
        (Done::plain(command), SystemTime::now() + Duration::from_secs(24 * 60 * 60) * args.days);
    if let Some(expiry) = authority.expiry().filter(|expiry| expiry.has_passed()) {
        let text = format!("the CA in {} {expiry}", args.ca.display());
        return Err(Failure::new(
            Exit::Usage,
            text,
            Some("make another one with `deployinator ca new FLEET --ca FOLDER`"),
        ));
    }
    for name in &args.names {
        let issued = authority.issue(kind, name, args.days, &args.into.join(name.as_str()));
        let Issued { name, folder, renewed } =
            issued.map_err(|error| failed(&error, "choose another folder with `--into FOLDER`"))?;
        let what = if renewed { "has a new certificate for its key" } else { "has a key and a certificate" };
        done = done.says(format!("{name} {what} in {}, for {} days", folder.display(), args.days));
    }
    if let Some(expiry) = authority.expiry().filter(|expiry| expiry.0 < until) {
        done = done.says(format!(
            "the CA expires first, on {}, and its certificates with it: replace it before then",
            expiry.date()
        ));
    }
    Ok(done)
}

fn failed(error: &AuthorityError, next: &(impl Display + ?Sized)) -> Failure {
    Failure::new(Exit::Usage, Chain(error).to_string(), Some(&next.to_string()))
}
