//! The properties of a release's files that a push records.

use std::{path::Path, sync::Arc};

use model::{Release, ReleaseId, Schema, definition::Definition};
use ports::store::{ResolveSourceError, Target};

#[derive(Debug, Clone)]
pub(crate) struct Summary {
    has_migrate_script: bool,
    /// An invalid manifest fails a push. It does not fail staging, because an older agent may have
    /// accepted the release.
    manifest: Result<(Option<Schema>, Option<Arc<Definition>>), manifest::Error>,
}

impl Summary {
    pub(crate) fn read(root: &Path, has_migrate_script: bool, target: Target) -> Self {
        let read = || Ok((manifest::schema_of(root, None)?, manifest::definition_of(root, None)?));
        Self {
            has_migrate_script,
            manifest: if target == Target::System { Ok((None, None)) } else { read() },
        }
    }

    pub(crate) fn release(
        &self,
        id: ReleaseId,
        source: &str,
    ) -> Result<Release, ResolveSourceError> {
        match self.manifest.clone() {
            Ok((schema, definition)) => {
                let migrates = self.has_migrate_script
                    || definition.as_deref().is_some_and(Definition::migrates);
                Ok(Release {
                    id,
                    source: source.to_owned(),
                    migrates,
                    schema,
                    definition,
                    secrets: None,
                })
            }
            Err(error) => Err(ResolveSourceError::Invalid {
                source_name: source.to_owned(),
                problem: format!("{}: {}", manifest::FILE, error.problem),
                next: error.hint.to_owned(),
            }),
        }
    }
}
