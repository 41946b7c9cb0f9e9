//! Writes a project's first `.deployinatorignore`.

use std::{fs, path::Path};

use super::project::Project;
use crate::{
    commands::shared::folder::{Folder, IGNORE_FILE, MAX_LISTED_CREDENTIALS, list_paths, secrets},
    failure::Failure,
};

const HEADER: &str = "\
# Files that a push leaves out, in the syntax of .gitignore.
# To send one of them, add the line !PATH at the end.
.git
/auth.json
";
const RAILS_KEYS: [&str; 2] = ["config/credentials/production.key", "config/master.key"];

/// Writes the file unless there is one, and returns notes on what a push leaves out and sends.
pub(super) fn write(root: &Path, project: &Project) -> Result<Vec<String>, Failure> {
    let file = root.join(IGNORE_FILE);
    if file.symlink_metadata().is_ok() {
        return Ok(vec![format!("kept your {IGNORE_FILE}")]);
    }
    fs::write(&file, render(&Folder::open(root, &[])?, project)).map_err(|error| {
        let next = "before you push this folder, list .git and its credentials in that file";
        Failure::failed(format!("write {IGNORE_FILE}: {error}"), next)
    })?;

    let folder = Folder::open(root, &[])?;
    let mut excluded = folder.excluded();
    // The list may be cut short, and dependencies' files matter least.
    excluded.sort_by_key(|path| path.components().count());
    let Some(paths) = list_paths(excluded.iter().map(AsRef::as_ref), MAX_LISTED_CREDENTIALS) else {
        return Ok(vec![format!("wrote {IGNORE_FILE}, for .git and files with credentials")]);
    };
    let mut notes = vec![format!("wrote {IGNORE_FILE}, which leaves out {paths}")];
    if project.is_image() {
        notes.push("an image is sent whole, so make sure that .dockerignore lists them too".into());
    }

    let is_excluded = |name: &&str| excluded.iter().any(|path| path == *name);
    if excluded.iter().any(|path| secrets::is_environment_file(path)) {
        let file = [".env.production", ".env"].into_iter().find(is_excluded).unwrap_or("FILE");
        notes.push(format!(
            "to give the hosts such variables, once they have production's values: `deployinator secrets import {file}`"
        ));
    }
    if let Some(key) = RAILS_KEYS.into_iter().find(is_excluded) {
        notes.push(format!(
            "give Rails its key: `deployinator secrets set RAILS_MASTER_KEY < {key}`"
        ));
    }
    Ok(notes)
}

/// The rules have no wildcards, which would also match built files and templates.
fn render(folder: &Folder, project: &Project) -> String {
    let at_any_depth =
        |name: &str| if name.contains('/') { format!("**/{name}") } else { name.to_owned() };
    let mut rules = secrets::USUAL_FILES.map(at_any_depth).to_vec();

    // Other finds, such as a key store, may be needed to run. `push` asks about them.
    for path in folder.credentials() {
        let is_listed =
            path == "auth.json" || secrets::USUAL_FILES.iter().any(|name| path.ends_with(name));
        let is_certain =
            secrets::is_environment_file(path) || secrets::is_composer_login(folder.root(), path);
        let name = path.to_string_lossy();
        let is_plain = name.chars().all(|c| c.is_alphanumeric() || "/.-_@".contains(c));
        if is_certain && is_plain && !is_listed {
            rules.push(format!("/{name}"));
        }
    }

    // A Python environment is sometimes named `.env`.
    for (path, _) in folder.files().filter(|(path, _)| path.ends_with(".env/pyvenv.cfg")) {
        rules.extend(path.parent().map(|parent| format!("!/{}/", parent.display())));
    }
    rules.extend(project.build_cache.map(|cache| format!("/{cache}")));
    format!("{HEADER}{}\n", rules.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_left_out_and_built_files_are_kept() {
        let sent = [
            ".deployinatorignore",
            ".env.example",
            ".gitignore",
            "api/.env/pyvenv.cfg",
            "api/composer.json",
            "dist/app.js",
            "locales/auth.json",
        ];
        let left_out = [
            ".env",
            ".env.qa",
            ".git/config",
            ".kamal/secrets.qa",
            ".next/standalone/.env",
            "api/.npmrc",
            "api/auth.json",
            "config/.env/production",
            "config/master.key",
            "infra/terraform.tfstate",
        ];
        let root = tempfile::tempdir().unwrap();
        for name in sent[1..].iter().chain(&left_out) {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "dist").unwrap();
        }

        let notes = write(root.path(), &Project::default()).unwrap().join("\n");
        for expected in
            ["leaves out .env, .env.qa, .git,", "secrets import .env`", "RAILS_MASTER_KEY"]
        {
            assert!(notes.contains(expected), "{notes}");
        }
        let folder = Folder::open(root.path(), &[]).unwrap();
        assert_eq!(
            folder.files().map(|(path, _)| path.to_str().unwrap()).collect::<Vec<_>>(),
            sent
        );
        assert_eq!(folder.warnings(None), [""; 0]);
    }

    #[test]
    fn next_cache_is_left_out_of_the_build() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join(".next/cache")).unwrap();
        for name in ["package.json", ".next/BUILD_ID", ".next/cache/page"] {
            fs::write(root.path().join(name), r#"{"dependencies": {"next": "16"}}"#).unwrap();
        }

        write(root.path(), &Project::detect(root.path())).unwrap();
        let folder = Folder::open(root.path(), &[]).unwrap();
        let sent: Vec<_> = folder.files().map(|(path, _)| path.to_str().unwrap()).collect();
        assert_eq!(sent, [IGNORE_FILE, ".next/BUILD_ID", "package.json"]);
    }

    #[test]
    fn existing_file_is_kept() {
        let root = tempfile::tempdir().unwrap();
        let file = root.path().join(IGNORE_FILE);
        fs::write(&file, "log").unwrap();
        write(root.path(), &Project::default()).unwrap();
        assert_eq!(fs::read_to_string(file).unwrap(), "log");
    }
}
