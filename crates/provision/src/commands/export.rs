//! `setup --export`: reads the hosts that answer, and prints the record as a fleet file.

use std::collections::BTreeSet;

use api::Failure;
use model::Policy;

use crate::{
    Session,
    edit::fleet_file::{export::OMITTED, policy},
    import::store::Transaction,
    inspect::Inspection,
};

pub async fn export(session: &Session) -> Result<String, Failure> {
    let inspection = Inspection::complete(session, Vec::new())?;
    let mut transaction = Transaction::open(session, &inspection.hosts)?;
    let mut unread: BTreeSet<_> = session.current_hosts().into_iter().map(|it| it.name).collect();
    unread.extend(session.members.iter().flatten().map(|(name, _)| name.clone()));
    unread.retain(|name| transaction.hosts.iter().all(|it| it.name() != *name));
    if transaction.hosts.is_empty() || unread.iter().any(|it| transaction.record.host(it).is_none())
    {
        inspection.require_all()?;
        session.check_all_recorded()?;
        let text = format!("the settings of {} cannot be read", crate::join(unread));
        return Err(Failure::rejected(text, crate::RECOVER_HINT));
    }
    for name in unread {
        session.warn(&format!("{name} does not answer, so the file has its recorded settings"));
    }
    if session.members.is_err() {
        session.warn(
            "the cluster does not answer, so the file has the recorded policies, which may be old",
        );
    }

    let status = session.status().await?;
    transaction.observe(|record| policy::observe(session, &status, record));
    // The serial reveals later changes only if the hosts know it.
    if !transaction.is_saved() {
        if transaction.is_claimed() {
            let text = "another command is changing the fleet, or was interrupted";
            let next =
                "wait for it, or repeat it; to keep the hosts as they are: `deployinator setup`";
            return Err(Failure::rejected(text, next));
        }
        transaction.begin(session)?;
        transaction.commit(session, None)?;
    }
    if session.members.is_ok() && !transaction.has_gone_back() {
        session.remember_limits().await;
    }

    let text =
        transaction.record.to_fleet_file(&session.frontend.policy_text(&Policy::default().into()));
    if text.contains(OMITTED) {
        session.warn("the file's comments name values that it leaves out. To build other hosts from it, put those into an attachment");
    }
    Ok(text)
}
