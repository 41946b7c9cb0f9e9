//! Tells the user what an import has found.

use std::collections::BTreeSet;

use model::HostId;

use crate::{
    Host, Session, join,
    record::{FleetRecord, is_withheld, view},
};

pub(super) fn edits(session: &Session, expected: &FleetRecord, record: &FleetRecord) {
    let edits = view::describe(&view::differences(expected, record));
    if !expected.hosts.is_empty() && !edits.is_empty() {
        session.progress("keeping these changes, which were made on the hosts:");
        edits.iter().for_each(|line| session.progress(&format!("  {line}")));
    }
    for site in record.served_sites() {
        let service = &site.options.service;
        if site.directives.is_some() && site.active_directives().is_none() {
            session.warn_once(&format!(
                    "the site of {service} has lost its directives. Pass them again, or confirm that: `deployinator setup --service {service} --disable directives`"
                ));
        }
        for host in site.lagging.keys() {
            session.warn_once(&format!("the site of {service} on {host} lacks its recorded options or directives until `deployinator setup` has run"));
        }
    }

    for name in expected.hosts.iter().map(|host| &host.name) {
        let found = record.files_of(name);
        for (file, text) in expected.files_of(name).0 {
            if is_withheld(&text) && found.0.get(&file) != Some(&text) {
                session.warn_once(&format!(
                    "neither {name} nor this machine has the recorded version of {file}. Apply it again from its source: `deployinator hosts configure {file} --host {name}`"
                ));
            }
        }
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
    session.warn_once(&lines.join("\n  "));
}
