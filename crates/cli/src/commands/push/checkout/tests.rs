use std::fs::{self, File};

use tempfile::TempDir;

use super::*;
use crate::commands::shared::source;

/// A checkout with one commit, which has `bin/serve` and ignores `dist`.
pub(crate) struct Project {
    folder: TempDir,
    pub(crate) head: String,
}

impl Project {
    pub(crate) async fn new() -> Self {
        let mut project = Self { folder: tempfile::tempdir().unwrap(), head: String::new() };
        project.write("bin/serve");
        fs::write(project.path().join(".gitignore"), "dist\n").unwrap();
        fs::create_dir(project.path().join(".git")).unwrap();
        let commit = "-c user.name=a -c user.email=a@example.com commit --no-gpg-sign -m first";
        for command in ["init", "add .", commit] {
            git(project.path(), &command.split(' ').collect::<Vec<_>>()).await.expect(command);
        }
        project.head = git(project.path(), &["rev-parse", "HEAD"]).await.unwrap();
        project
    }

    pub(crate) fn path(&self) -> &Path {
        self.folder.path()
    }

    pub(crate) fn write(&self, name: &str) -> File {
        let path = self.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        File::create(path).unwrap()
    }

    /// The revision of a source, with `HEAD` in place of the hash.
    async fn revision(&self, name: &str) -> Option<String> {
        let source = source::resolve(&self.path().join(name), None).unwrap();
        Some(revision(&source, &["*.log".into()]).await?.replace(&self.head, "HEAD"))
    }
}

#[tokio::test]
async fn edited_file_marks_revision_dirty() {
    let project = Project::new().await;
    assert_eq!(project.revision(".").await.unwrap(), "HEAD");
    fs::write(project.path().join("bin/serve"), "edited").unwrap();
    assert_eq!(project.revision(".").await.unwrap(), "HEAD-dirty");
}

#[tokio::test]
async fn new_file_marks_revision_dirty_unless_excluded() {
    let project = Project::new().await;
    project.write("debug.log");
    project.write("dist/app.js");
    assert_eq!(project.revision(".").await.unwrap(), "HEAD");
    project.write("lib/new.js");
    assert_eq!(project.revision(".").await.unwrap(), "HEAD-dirty");
}

#[tokio::test]
async fn stale_build_has_no_revision() {
    let project = Project::new().await;
    let built = project.write("dist/app");
    for source in ["dist", "dist/app"] {
        built.set_modified(SystemTime::now()).unwrap();
        assert_eq!(project.revision(source).await.unwrap(), "HEAD");
        built.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        assert_eq!(project.revision(source).await, None);
    }
}

#[tokio::test]
async fn unrelated_files_have_no_commit() {
    let project = Project::new().await;
    project.write("downloads/other.tar");
    assert_eq!(project.revision("downloads").await, None);
    assert_eq!(project.revision("downloads/other.tar").await, None);
}
