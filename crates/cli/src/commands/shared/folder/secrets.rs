//! Finds entries that usually contain credentials.

use std::{
    fs::{File, Metadata},
    path::Path,
};

use provision::backup::{RECORD_FILE, SECRETS_FILE, STATE_FILE};

use super::head;

/// The usual files with credentials, as the last parts of their paths.
pub(crate) const USUAL_FILES: [&str; 26] = [
    ".env",
    ".env.local",
    ".env.development",
    ".env.development.local",
    ".env.test",
    ".env.test.local",
    ".env.staging",
    ".env.production",
    ".env.production.local",
    ".envrc",
    ".aws/credentials",
    ".git-credentials",
    ".kamal/secrets",
    ".kamal/secrets-common",
    ".netrc",
    ".npmrc",
    ".my.cnf",
    ".pgpass",
    ".pypirc",
    "config/master.key",
    "config/credentials/production.key",
    "id_ecdsa",
    "id_ed25519",
    "id_rsa",
    "terraform.tfstate",
    "terraform.tfstate.backup",
];
/// Directories of third-party code, whose sample keys are no secret.
const DEPENDENCIES: [&str; 3] = ["node_modules", "site-packages", "vendor"];
const TEMPLATE_EXTENSIONS: [&str; 4] = ["example", "sample", "template", "dist"];
const KEY_EXTENSIONS: [&str; 5] = ["key", "p12", "pfx", "ppk", "jks"];
/// Files that may be keys or certificates, so that their content decides. Cloud providers put keys
/// into JSON.
const AMBIGUOUS_EXTENSIONS: [&str; 4] = ["", "pem", "p8", "json"];
const BACKUP_EXTENSIONS: [&str; 9] =
    ["", "tar", "backup", "bak", "json", "new", "gz", "tgz", "zst"];
const MAX_KEY_BYTES: u64 = 32 << 10;

/// Whether the entry at `path`, below `root`, is a git repository, a backup, or a file with credentials.
pub(super) fn is_secret(root: &Path, path: &Path, metadata: &Metadata) -> bool {
    // Look at the parents only, so that a repository is reported once and not with the files inside
    // it.
    let mut parents = path.parent().into_iter().flatten();
    if parents.any(|parent| parent == ".git" || DEPENDENCIES.iter().any(|name| parent == *name)) {
        return false;
    }
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let extension = path.extension().unwrap_or_default().to_string_lossy();
    if !metadata.is_file() {
        return metadata.is_dir() && name == ".git";
    }
    let may_be_backup = BACKUP_EXTENSIONS.contains(&&*extension)
        || name.contains(".tar.")
        || name.contains(".backup.");
    if is_environment_file(path)
        || is_composer_login(root, path)
        || (may_be_backup && is_backup(&root.join(path)))
        || USUAL_FILES.iter().any(|usual| path.ends_with(usual))
    {
        return true;
    }
    let has_key = |text: String| text.contains("-----BEGIN ") && text.contains("PRIVATE KEY-----");
    KEY_EXTENSIONS.contains(&&*extension)
        || (AMBIGUOUS_EXTENSIONS.contains(&&*extension)
            && metadata.len() <= MAX_KEY_BYTES
            && head(&root.join(path), MAX_KEY_BYTES).is_some_and(has_key))
}

/// Whether `data save` or `cluster backup` has written this file.
fn is_backup(file: &Path) -> bool {
    let is_part = [SECRETS_FILE, RECORD_FILE].iter().any(|name| file.ends_with(name));
    if is_part && file.with_file_name(STATE_FILE).exists() {
        return true;
    }

    let head = File::open(file).and_then(|it| dirstore::plain_head(it, 1024)).unwrap_or_default();
    let text = String::from_utf8_lossy(&head);
    api::archive::Label::find(&head).is_some()
        || (text.starts_with(r#"{"format":"#) && text.contains(r#""taken_by":"#))
}

pub(crate) fn is_environment_file(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let extension = path.extension().unwrap_or_default().to_string_lossy();
    let is_kamal = path.with_extension("").ends_with(".kamal/secrets");
    (name.starts_with(".env") || extension == "env" || is_kamal)
        && !TEMPLATE_EXTENSIONS.contains(&&*extension)
}

/// Elsewhere, an `auth.json` is usually a translation or a built page.
pub(crate) fn is_composer_login(root: &Path, path: &Path) -> bool {
    path == "auth.json"
        || (path.ends_with("auth.json") && root.join(path).with_file_name("composer.json").exists())
}
