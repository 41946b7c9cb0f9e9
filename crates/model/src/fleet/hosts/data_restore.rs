//! Records the result of a restore of persistent folders (fleet level 7).

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{
    HostId,
    fleet::{EventKind, Refusal, context::ServiceContext, since},
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataRestore {
    pub by: String,
    /// The new content, such as "empty folders".
    pub content: String,
    pub error: Option<String>,
}

impl fmt::Display for DataRestore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { by, content, error } = self;
        match error {
            None => write!(f, "restored by {by}, with {content}"),
            Some(error) => write!(f, "the restore by {by} failed: {error}"),
        }
    }
}

impl ServiceContext<'_> {
    pub(in crate::fleet) fn on_data_restore(
        &mut self,
        host: &HostId,
        restore: &DataRestore,
    ) -> Result<(), Refusal> {
        // This is the copy of a move, which has its own event.
        if self.host(host)?.stands_by && self.members().any(|(_, it)| !it.stands_by) {
            return Ok(());
        }

        if restore.error.is_none() {
            self.allow_another_start(host)?;
        }
        self.emit(None, Some(host), EventKind::DataRestore { restore: restore.clone() });
        Ok(())
    }

    /// A host that runs nothing may have failed only for its data, or for lack of its database.
    pub(super) fn allow_another_start(&mut self, host: &HostId) -> Result<(), Refusal> {
        let record = self.host(host)?;
        if self.level >= since::DATA_RESTORES
            && record.current.is_none()
            && self.service.active_id().is_none()
        {
            self.host_mut(host)?.failed = None;
        }
        Ok(())
    }
}
