//! Tells the user what an import has found.

use std::collections::BTreeSet;

use model::HostId;

use crate::{
    Host, Session, join,
    record::{FleetRecord, is_withheld, view},
};

pub(super) fn edits(session: &Session, expected: &FleetRecord, record: &FleetRecord) {
    // `setup --address` writes a host's address ahead of the record.
    let differences = view::differences(expected, record);
    let edits = view::describe(differences.iter().filter(|difference| !difference.is_address()));
    if !expected.hosts.is_empty() && !edits.is_empty() {
        session.progress("keeping these changes, which were made on the hosts:");
        edits.iter().for_each(|line| session.progress(&format!("  {line}")));
    }
    for site in record.served_sites() {
        let service = &site.options.service;
        if site.directives.is_some() && site.active_directives().is_none() {
            session.warn(&format!(
                    "the site of {service} has lost its directives. Pass them again, or confirm that: `deployinator setup --service {service} --disable directives`"
                ));
        }
        for host in site.lagging.keys() {
            session.warn(&format!("the site of {service} on {host} lacks its recorded options or directives until `deployinator setup` has run"));
        }
    }

    for name in expected.hosts.iter().map(|host| &host.name) {
        let found = record.files_of(name);
        for (file, text) in expected.files_of(name).0 {
            if is_withheld(&text) && found.0.get(&file) != Some(&text) {
                session.warn(&format!(
                    "neither {name} nor this machine has the recorded version of {file}. Apply it again from its source: `deployinator hosts configure {file} --host {name}`"
                ));
            }
        }
    }
}

/// Names the roles and directives that this machine has, and that a rebuild on another machine
/// lacks. This machine's record is about to be replaced, and may have the last trace of them.
pub(crate) fn rebuild(session: &Session, own: &FleetRecord, current: &FleetRecord) {
    let has_old_host = own.hosts.iter().any(|host| current.host(&host.name).is_some());
    if !current.was_rebuilt || (own.was_rebuilt && has_old_host) {
        return;
    }
    let differences = view::differences(own, current);
    let lines = view::describe(differences.iter().filter(|it| it.grants_access()));
    if !own.hosts.is_empty() && !lines.is_empty() {
        session.warn(&format!(
            "the rebuilt fleet has other roles or directives than this machine last saw. Repeat any change that you made after the backup:\n  {}",
            lines.join("\n  ")
        ));
    }
}

pub(super) fn outdated(
    session: &Session,
    record: &FleetRecord,
    hosts: &[&Host],
    names: &BTreeSet<HostId>,
) {
    if names.is_empty() {
        return;
    }
    let mut found = FleetRecord { serial: 0, ..record.clone() };
    found.import(hosts);
    let mut lines = vec![format!(
        "the settings of {} are outdated, as after a restore from a snapshot. `deployinator recover` and `deployinator setup` update them",
        join(names)
    )];
    lines.extend(view::describe(&view::differences(&found, record)));

    for name in names {
        let wanted = record.services_of(name);
        for service in found.services_of(name).iter().filter(|it| !wanted.contains(it)) {
            lines.push(format!("{name} may run the removed {service} again. To stop it: `deployinator remove {service} --host {name}`"));
        }
    }
    session.warn(&lines.join("\n  "));
}
