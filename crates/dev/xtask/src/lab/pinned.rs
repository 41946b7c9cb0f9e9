//! Keeps the programs of a lab run from changing while it lasts.
//!
//! A run takes up to half an hour, and each scenario looks for the programs when it starts a host.
//! A build meanwhile would replace them, perhaps with programs that lack AWS.

use std::{fs, path::Path};

use anyhow::{Context, Result};
use tempfile::TempDir;

use crate::testing::programs::Program;

/// Hard links to the programs of one build. Cargo replaces a program instead of writing into it, so
/// the links keep their contents. Dropping this removes them.
pub(super) struct PinnedPrograms {
    /// The scenarios' program, which finds the others in the folder above its own.
    pub(super) lab: Program,
    _folder: TempDir,
}

impl PinnedPrograms {
    /// `lab` is in `TARGET/PROFILE/deps`, where Cargo puts tests.
    pub(super) fn of(lab: &Program) -> Result<Self> {
        let built = lab.executable.ancestors().nth(2).context("find the lab's build folder")?;
        let folder = TempDir::with_prefix_in("lab-", built)
            .with_context(|| format!("create a folder in {}", built.display()))?;
        for entry in fs::read_dir(built).with_context(|| format!("list {}", built.display()))? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                link(&entry.path(), &folder.path().join(entry.file_name()))?;
            }
        }
        fs::create_dir(folder.path().join("deps"))?;
        let executable = folder.path().join(lab.executable.strip_prefix(built)?);
        link(&lab.executable, &executable)?;
        Ok(Self { lab: Program { executable, ..lab.clone() }, _folder: folder })
    }
}

fn link(original: &Path, link: &Path) -> Result<()> {
    fs::hard_link(original, link).with_context(|| format!("link {}", original.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_build_does_not_change_pinned_programs() -> Result<()> {
        let built = TempDir::new()?;
        let agent = built.path().join("deployinatord");
        let executable = built.path().join("deps/lab-1");
        fs::create_dir(built.path().join("deps"))?;
        fs::write(&agent, "with AWS")?;
        fs::write(&executable, "scenarios")?;
        let pinned =
            PinnedPrograms::of(&Program { executable, ..Program::fake("lab", built.path(), &[]) })?;

        fs::remove_file(&agent)?;
        fs::write(&agent, "without AWS")?;

        let folder = pinned.lab.executable.ancestors().nth(2).unwrap().to_owned();
        assert_eq!(fs::read_to_string(folder.join("deployinatord"))?, "with AWS");
        assert_eq!(fs::read_to_string(&pinned.lab.executable)?, "scenarios");
        drop(pinned);
        assert!(!folder.exists());
        Ok(())
    }
}
