//! The properties of a release's files that a push records.

use std::path::Path;

use model::{Release, ReleaseId, Schema};
use ports::store::{NotARelease, Target};

#[derive(Debug, Clone)]
pub(crate) struct Summary {
    migrates: bool,
    /// An invalid manifest fails a push. It does not fail staging, because an older agent may have accepted the release.
    schema: Result<Option<Schema>, manifest::Error>,
}

impl Summary {
    pub(crate) fn read(root: &Path, migrates: bool, target: Target) -> Self {
        let schema = if target == Target::System { Ok(None) } else { manifest::schema_of(root, None) };
        Self { migrates, schema }
    }

    pub(crate) fn release(&self, id: ReleaseId, source: &str) -> Result<Release, NotARelease> {
        match &self.schema {
            Ok(schema) => {
                Ok(Release { id, source: source.to_owned(), migrates: self.migrates, schema: *schema })
            }
            Err(error) => Err(NotARelease::Invalid {
                source_name: source.to_owned(),
                problem: format!("{}: {}", manifest::FILE, error.problem),
                next: error.next.to_owned(),
            }),
        }
    }
}
