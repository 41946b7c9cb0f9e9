//! Remembers which listeners outlived a lasting stop of the service. Later ones are foreign.

use std::{collections::BTreeSet, fs, path::PathBuf};

use serde::{Deserialize, Serialize};

use crate::{
    checks::{self, Listener},
    driver::world::World,
    ledger, state_file,
};

/// A stop since which the service has not had its ports.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(in crate::driver) struct Stop {
    /// The sockets that outlived the stop, and so may be the service's own.
    #[serde(skip)]
    sockets: Option<BTreeSet<u64>>,
    /// Their programs. A later agent goes by these, because Docker opens new sockets after a reboot.
    programs: BTreeSet<String>,
    /// The foreign sockets that the last start has met.
    pub(super) foreign: BTreeSet<u64>,
}

impl Stop {
    pub(super) fn has_left(&self, listener: &Listener) -> bool {
        match &self.sockets {
            Some(sockets) => sockets.contains(&listener.socket),
            None => self.programs.contains(listener.program()),
        }
    }
}

impl World {
    /// Call it after a stop that no start follows, when another program may take the ports.
    pub(in crate::driver) fn record_remaining_listeners(&self) {
        if self.context.addresses.is_empty() {
            return;
        }

        let listeners = checks::listeners_at(&self.context.addresses);
        let mut listeners: Vec<_> = listeners.into_iter().map(checks::with_owner).collect();
        let foreign = self.context.lock().before_start.clone();
        listeners.retain(|it| foreign.iter().all(|known| known.socket != it.socket));
        if let Some(earlier) = self.last_stop() {
            listeners.retain(|it| earlier.has_left(it));
        }
        self.save_stop(Stop {
            sockets: Some(listeners.iter().map(|it| it.socket).collect()),
            programs: listeners.iter().map(|it| it.program().to_owned()).collect(),
            foreign: BTreeSet::new(),
        });
    }

    pub(super) fn last_stop(&self) -> Option<Stop> {
        let known = self.context.lock().stop.clone();
        known.or_else(|| state_file::read(&self.stop_file()?).ok().flatten())
    }

    pub(super) fn save_stop(&self, stop: Stop) {
        if let Some(file) = self.stop_file()
            && let Err(error) = state_file::write(&file, &stop)
        {
            tracing::warn!(%error, "cannot record that the service has left its ports");
        }
        self.context.lock().stop = Some(stop);
    }

    pub(super) fn forget_stop(&self) {
        self.context.lock().stop = None;
        if let Some(file) = self.stop_file() {
            // Usually there is none.
            let _ = fs::remove_file(file);
        }
    }

    fn stop_file(&self) -> Option<PathBuf> {
        let service = self.definitions.service.as_ref()?;
        let dir = ledger::service_dir(&self.context.directories.state, service);
        Some(dir.join(format!("stop-{}.json", self.address.port())))
    }
}
