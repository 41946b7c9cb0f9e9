//! Checks a release's signatures once and stores the result, so that a reboot or a key that expires
//! later cannot keep a service down (P8).

use std::{
    collections::BTreeSet,
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::Arc,
};

use config::{Settings, Signatures};
use model::{
    ClusterId, ReleaseId, ServiceName,
    fleet::{Assignment, SIGNATURES_KEPT},
    host::Ledger,
    signature::{Signature, Statement, UNSIGNED},
};
use ports::{Fault, FaultKind, ReleaseStore};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, watch};
use tracing::{info, warn};

use super::{
    keygen::{self, Crashed, Signer},
    signers,
};
use crate::state_file::{self, FileError};

/// The list of [`AdmittedRelease`] releases in a service's directory, oldest first.
pub(super) const FILE: &str = "signed.json";
/// The number of releases to remember, in addition to older ones that are still staged.
const MAX_REMEMBERED: usize = 64;

/// A release that this host may run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct AdmittedRelease {
    pub(super) release: ReleaseId,
    /// The content digest. `None` for a release that ran before signatures were required, until
    /// the store supplies it.
    content: Option<String>,
    /// The signers. Empty if the release ran before signatures were required.
    pub(super) people: Vec<String>,
}

/// Decides which releases of one service this host may run.
pub struct Guard {
    rule: Signatures,
    cluster: ClusterId,
    service: ServiceName,
    dir: PathBuf,
    assignments: watch::Receiver<Arc<Assignment>>,
    admitted: Mutex<Vec<AdmittedRelease>>,
}

impl Guard {
    /// Returns `None` if the service requires no signatures.
    pub fn open(
        settings: &Settings,
        service: &ServiceName,
        dir: &Path,
        ledger: &Ledger,
        assignments: watch::Receiver<Arc<Assignment>>,
    ) -> Result<Option<Self>, FileError> {
        Self::with_history(
            settings,
            service,
            dir,
            ledger.release_history().cloned().collect(),
            assignments,
        )
    }

    /// Like [`Self::open`], with the releases that have run on this host.
    pub(crate) fn with_history(
        settings: &Settings,
        service: &ServiceName,
        dir: &Path,
        ran: BTreeSet<ReleaseId>,
        assignments: watch::Receiver<Arc<Assignment>>,
    ) -> Result<Option<Self>, FileError> {
        let file = dir.join(FILE);
        let Some(rule) =
            settings.release_rules(service).and_then(|rules| rules.signatures.cloned())
        else {
            // Delete the list, so that releases that run in the meantime are accepted if signatures
            // are required again.
            if let Err(error) = fs::remove_file(&file)
                && error.kind() != ErrorKind::NotFound
            {
                warn!(%error, file = %file.display(), "cannot remove the list of signed releases");
            }
            return Ok(None);
        };
        let admitted = match state_file::read(&file)? {
            Some(admitted) => admitted,
            // Signatures were just enabled, so admit the releases that have already run. The ledger
            // is trusted only this once: later, a forged grant could put any release
            // into it.
            None => {
                let ran: Vec<_> = ran
                    .into_iter()
                    .map(|release| AdmittedRelease { release, content: None, people: Vec::new() })
                    .collect();
                state_file::write(&file, &ran)?;
                ran
            }
        };
        let cluster = settings.cluster.name.clone();
        let service = service.clone();
        Ok(Some(Self {
            rule,
            cluster,
            service,
            dir: dir.to_owned(),
            assignments,
            admitted: Mutex::new(admitted),
        }))
    }

    /// The staged releases that may run. Also brings the list up to date with the store.
    pub(crate) async fn admitted(
        &self,
        store: &impl ReleaseStore,
    ) -> Result<BTreeSet<ReleaseId>, Fault> {
        let mut admitted = self.admitted.lock().await;
        let staged = store.staged().await?;
        let mut kept = Vec::new();
        for (index, mut entry) in admitted.clone().into_iter().enumerate() {
            if entry.content.is_none() {
                entry.content = store.content_digest(&entry.release).await.ok();
            }
            // Forget a release that is no longer staged and has no known digest: its Nix store path
            // could be fetched again with any content.
            if staged.contains(&entry.release)
                || (entry.content.is_some() && admitted.len() <= index + MAX_REMEMBERED)
            {
                kept.push(entry);
            }
        }
        self.save(&mut admitted, kept)?;
        Ok(admitted
            .iter()
            .map(|entry| entry.release.clone())
            .filter(|id| staged.contains(id))
            .collect())
    }

    /// Succeeds if the release may run with this content.
    pub(crate) async fn admit(&self, release: &ReleaseId, content: String) -> Result<(), Fault> {
        let mut admitted = self.admitted.lock().await;
        let is_match = |entry: &AdmittedRelease| {
            entry.release == *release
                && entry.content.as_ref().is_none_or(|known| *known == content)
        };
        if admitted.iter().any(is_match) {
            return Ok(());
        }
        // If the release was admitted with different content, it must stop counting as staged.
        let mut kept: Vec<_> =
            admitted.iter().filter(|entry| entry.release != *release).cloned().collect();
        self.save(&mut admitted, kept.clone())?;
        let people = self.check(release, &content).await?;
        info!(service = %self.service, %release, content, people = people.join(", "), "the release is signed");
        kept.push(AdmittedRelease { release: release.clone(), content: Some(content), people });
        self.save(&mut admitted, kept)
    }

    /// Returns the signers, if there are enough.
    async fn check(&self, release: &ReleaseId, content: &str) -> Result<Vec<String>, Fault> {
        let cluster = self.cluster.clone();
        let service = self.service.clone();
        let statement =
            Statement { cluster, service, release: release.clone(), content: content.to_owned() };
        let mut valid = Vec::<Signer>::new();
        let mut reasons = BTreeSet::new();
        let mut crash = None;
        for signature in self.signatures(release).iter().take(SIGNATURES_KEPT) {
            if signature.content != content {
                reasons.insert(format!("it is for other content than {content}"));
                continue;
            }
            match keygen::verify(&self.rule.signers, &self.dir, &statement, &signature.armored)
                .await
            {
                Ok(Ok(signer)) => valid.push(signer),
                Ok(Err(why)) => drop(reasons.insert(why.to_owned())),
                // One malformed signature must not block a release that has enough valid ones.
                Err(fault) if fault.source.is::<Crashed>() => crash = Some(fault),
                Err(fault) => return Err(fault),
            }
        }
        let mut people = Vec::new();
        for person in signers::merged(valid.iter().map(|signer| signer.aliases.clone())) {
            let mut names = valid
                .iter()
                .filter(|signer| signer.aliases.is_subset(&person))
                .map(|signer| signer.names.join("/"));
            let Some(first) = names.next() else { continue };
            reasons.extend(names.filter(|name| *name != first).map(|name| {
                format!("{name} is the same person as {first}, by a shared name or key")
            }));
            people.push(first);
        }
        if self.rule.people <= people.len() {
            return Ok(people);
        }
        if let Some(fault) = crash {
            return Err(fault);
        }
        let signer_list =
            if people.is_empty() { String::new() } else { format!(" ({})", people.join(", ")) };
        let reasons: String =
            reasons.iter().map(|why| format!("; a signature does not count: {why}")).collect();
        let text =
            format!("{} of {} people signed{signer_list}{reasons}", people.len(), self.rule.people);
        Err(Fault::new(FaultKind::Permanent, UNSIGNED, text))
    }

    fn signatures(&self, release: &ReleaseId) -> Vec<Signature> {
        let assigned = self.assignments.borrow();
        assigned
            .services
            .get(&self.service)
            .and_then(|assignment| assignment.signatures.get(release))
            .cloned()
            .unwrap_or_default()
    }

    fn save(
        &self,
        admitted: &mut Vec<AdmittedRelease>,
        new: Vec<AdmittedRelease>,
    ) -> Result<(), Fault> {
        if *admitted != new {
            state_file::write(&self.dir.join(FILE), &new).map_err(|error| {
                Fault::new(FaultKind::Transient, "record which releases are signed", error)
            })?;
            *admitted = new;
        }
        Ok(())
    }
}
