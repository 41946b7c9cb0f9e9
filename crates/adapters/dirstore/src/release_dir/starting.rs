//! Prepares a staged release for a service: its account's access, repairs and modification times.

use std::time::{SystemTime, UNIX_EPOCH};

use model::{ReleaseId, ServiceName};
use ports::fault::Chain;

use super::ReleaseDir;
use crate::{
    error::StoreError,
    isolation,
    listing::{Listing, ListingEntry},
    read, repair, sharing,
    usage::{self, ReleaseUsage},
    write,
};

impl ReleaseDir {
    /// Gives `user` read access to the release's private files. `None` means the agent's own user.
    ///
    /// If the user can write to the release, files that are hard-linked to other releases are
    /// replaced with copies. If that fails, `on_unshare_error` either returns the error or
    /// ignores it.
    pub(crate) fn grant_access(
        &self,
        id: &ReleaseId,
        service: &ServiceName,
        user: Option<u32>,
        on_unshare_error: impl FnOnce(StoreError) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let Some(listing) = self.originals.listing(id)? else { return Ok(()) };
        let _guard = self.repair_lock();
        let path = self.originals.uses_path();
        let before = ReleaseUsage::read(&path)?;
        let mut uses = before.clone();
        let readers = uses.grant_access(id, service, user);
        if uses.has_writer(id)
            && !before.has_writer(id)
            && let Err(error) = self.unshare(id, &listing)
        {
            on_unshare_error(error)?;
            // Do not record this user, so that the next start tries to unshare the files again.
            uses.revoke_access(id, service);
        }
        // Ignore a failed write unless the release has private files. Without them, the usage
        // record only decides whether later releases may hard-link to this one, which is no
        // reason to block a start on a full disk.
        if uses != before
            && let Err(error) = uses.write(&path)
            && listing.0.iter().any(ListingEntry::is_private)
        {
            return Err(error);
        }
        let root = self.root_of(id);
        if let Some(user) = user {
            isolation::allow(&root, user).map_err(StoreError::io("let the service read", &root))?;
        }
        usage::grant(&root, &listing, &readers)
    }

    fn unshare(&self, id: &ReleaseId, listing: &Listing) -> Result<(), StoreError> {
        // Only an agent that runs as root makes hard links between releases. Services cannot write
        // to an image's layers.
        if id.is_image() || !rustix::process::geteuid().is_root() {
            return Ok(());
        }
        let files = sharing::linked_files(&self.root_of(id), listing);
        if files.is_empty() {
            return Ok(());
        }
        self.check_space(files.len(), files.iter().map(|(_, metadata)| metadata.len()).sum())?;
        let temp_dir = self.temp_path("unshared");
        let unshared = sharing::unshare(&files, &temp_dir);
        write::remove(&temp_dir).and(unshared)
    }

    /// Prepares a verified release for `service`, which runs as `user`.
    pub(crate) fn prepare_start(
        &self,
        id: &ReleaseId,
        service: &ServiceName,
        user: Option<u32>,
    ) -> Result<(), StoreError> {
        if self.modified().contains(id) {
            self.repair(id)?;
            self.modified().remove(id);
        }
        // A service runs an image from its own unpacked copy.
        if id.is_image() {
            return Ok(());
        }
        // Only warn if unsharing fails: this start may be a rollback on a full disk, which must not
        // be blocked.
        self.grant_access(id, service, user, |error| {
            tracing::warn!(release = %id, "{service} can write to files that other releases share: {}", Chain(&error));
            Ok(())
        })?;
        if let Err(error) = self.set_mtimes(id, service) {
            // HTTP caches may serve stale pages for longer, but that should not block the start.
            tracing::warn!(release = %id, "failed to update the release's modification times: {error}");
        }
        Ok(())
    }

    fn repair(&self, id: &ReleaseId) -> Result<(), StoreError> {
        let Some(listing) = self.originals.listing(id)? else { return Ok(()) };
        let _guard = self.repair_lock();
        let temp_path = self.temp_path("mended");
        let mended = repair::repair(
            &self.root_of(id),
            &listing,
            &self.originals,
            &self.originals.modified_dir(id),
            &temp_path,
        )?;
        tracing::warn!(release = %id, ?mended, "restored modified files in a staged release");
        Ok(())
    }

    fn set_mtimes(&self, id: &ReleaseId, service: &ServiceName) -> Result<(), StoreError> {
        let _guard = self.repair_lock();
        let path = self.originals.uses_path();
        let mut uses = ReleaseUsage::read(&path)?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let now_secs = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        let Some(at_secs) = uses.record_start(id, service, now_secs) else { return Ok(()) };
        let root = self.root_of(id);
        let listing = match self.originals.listing(id)? {
            Some(listing) => listing,
            None => {
                let entries = read::scan(&root, &self.limits)?;
                Listing(entries.iter().map(|entry| ListingEntry::new(entry, [0; 32])).collect())
            }
        };
        usage::set_mtimes(&root, &listing, at_secs)?;
        uses.write(&path)
    }
}
