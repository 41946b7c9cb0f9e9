//! Tells from a rollout's events which host takes and frees each lock.

use api::v1::{self, HostPhase, MigrationWord, SettledWord, event::Detail};

/// Turns events into lines.
#[derive(Debug, Default)]
pub(crate) struct Narrator {
    /// The holder of the migration lock. The event of a migration's end may name no host.
    migrating: Option<String>,
}

impl Narrator {
    /// The line for this event, if it is part of the story.
    pub(crate) fn tell(&mut self, event: &v1::Event) -> Option<String> {
        let action = match event.detail.as_ref()? {
            Detail::Migration(moved) => return self.migration(moved.state.as_ref()?),
            Detail::Granted(_) => "takes the upgrade lock".to_owned(),
            Detail::HostMoved(moved) => match moved.to() {
                HostPhase::Stopping => "  has drained, and stops the old bin/serve".to_owned(),
                HostPhase::Joining => {
                    "  has a healthy new bin/serve, which joins the load balancer".to_owned()
                }
                _ => return None,
            },
            Detail::HostFailed(failure) => format!("  fails: {}", failure.reason),
            Detail::HostSettled(settled) if settled.end() == SettledWord::Reverted => {
                "serves the old release again, and frees the upgrade lock".to_owned()
            }
            Detail::HostSettled(_) => "frees the upgrade lock".to_owned(),
            _ => return None,
        };
        Some(format!("{} {action}", event.host.as_ref()?))
    }

    fn migration(&mut self, state: &v1::MigrationState) -> Option<String> {
        let result = match state.word() {
            MigrationWord::Running if self.migrating != state.host => {
                self.migrating.clone_from(&state.host);
                let host = state.host.as_ref()?;
                return Some(format!("{host} takes the migration lock, and runs bin/migrate"));
            }
            MigrationWord::Succeeded => "bin/migrate succeeded",
            MigrationWord::Failed => "bin/migrate failed",
            _ => return None,
        };
        Some(format!("{} frees the migration lock: {result}", self.migrating.take()?))
    }
}
