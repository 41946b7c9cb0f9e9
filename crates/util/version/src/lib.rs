//! The text of `--version`.
//!
//! The macro is invoked in each program's `main.rs`, so that a new commit recompiles only that
//! file. A build script would recompile the whole package.

use std::{
    env,
    path::{Path, PathBuf},
    process::Command,
};

use proc_macro::TokenStream;

/// The environment variable that supplies the commit in builds without git, such as Nix builds.
const COMMIT_VARIABLE: &str = "DEPLOYINATOR_COMMIT";
const COMMIT_DIGITS: usize = 7;
/// A file that identifies this repository, so that sources vendored into another one do not report
/// that one's commit.
const REPO_MARKER: &str = "crates/util/version/Cargo.toml";

/// Expands to `"0.3.0 (1a2b3c4)"`, or to `"0.3.0"` if the commit is unknown.
#[proc_macro]
pub fn with_commit(_: TokenStream) -> TokenStream {
    let folder = PathBuf::from(env::var_os("CARGO_MANIFEST_DIR").unwrap_or_default());
    let (commit, files) = match env::var(COMMIT_VARIABLE) {
        Ok(commit) => (Some(commit), Vec::new()),
        Err(_) => head(&folder).map(|(commit, files)| (Some(commit), files)).unwrap_or_default(),
    };
    let text = text(env!("CARGO_PKG_VERSION"), commit.as_deref());
    // Cargo rebuilds a target when a file that it includes, or a variable that it reads, has
    // changed.
    let tracked: String =
        files.iter().map(|file| format!("const _: &[u8] = include_bytes!({file:?});")).collect();
    let code = format!(
        "{{ const _: Option<&str> = option_env!({COMMIT_VARIABLE:?}); {tracked} {text:?} }}"
    );
    code.parse().expect("strings are quoted as Rust reads them")
}

fn text(version: &str, commit: Option<&str>) -> String {
    match commit.filter(|commit| !commit.is_empty()) {
        Some(commit) => format!("{version} ({})", commit.get(..COMMIT_DIGITS).unwrap_or(commit)),
        None => version.to_owned(),
    }
}

/// Returns the checked-out commit, and the git files to watch for a change of commit.
fn head(folder: &Path) -> Option<(String, Vec<String>)> {
    let git = |args: &[&str]| {
        let output =
            Command::new("git").arg("rev-parse").args(args).current_dir(folder).output().ok()?;
        Some(
            String::from_utf8(output.stdout)
                .ok()
                .filter(|_| output.status.success())?
                .trim_end()
                .to_owned(),
        )
    };
    if !Path::new(&git(&["--show-toplevel"])?).join(REPO_MARKER).is_file() {
        return None;
    }
    // A packed branch has no ref file until its next commit, so HEAD's reflog is watched too.
    let branch = git(&["--symbolic-full-name", "HEAD"])?;
    let files = ["HEAD", "logs/HEAD", &branch]
        .map(|name| folder.join(git(&["--git-path", name]).unwrap_or_default()));
    let files = files.iter().filter(|file| file.is_file()).filter_map(|file| file.to_str());
    Some((git(&["HEAD"])?, files.map(str::to_owned).collect()))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn git(folder: &Path, args: &str) {
        let mut command = Command::new("git");
        command.args(["-c", "user.name=a", "-c", "user.email=a@example.org"]).args(args.split(' '));
        command.env("GIT_CONFIG_GLOBAL", "/dev/null").current_dir(folder);
        assert!(command.output().unwrap().status.success(), "git {args}");
    }

    #[test]
    fn commit_is_shortened_or_left_out() {
        assert_eq!(text("0.3.0", Some("1a2b3c4d5e")), "0.3.0 (1a2b3c4)");
        assert_eq!([text("0.3.0", None), text("0.3.0", Some(""))], ["0.3.0", "0.3.0"]);
    }

    #[test]
    #[ignore = "needs git"]
    fn commit_is_tracked_only_in_our_repository() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join("crates/util/version");
        fs::create_dir_all(&folder).unwrap();
        assert_eq!(head(&folder), None, "there is no repository");
        git(dir.path(), "init");
        git(dir.path(), "commit --allow-empty -m one");
        assert_eq!(head(&folder), None, "the repository is another project's");

        fs::write(dir.path().join(REPO_MARKER), "").unwrap();
        git(dir.path(), "pack-refs --all");
        let (first, files) = head(&folder).unwrap();
        let contents = || files.iter().map(|file| fs::read(file).unwrap()).collect::<Vec<_>>();
        let before = contents();
        git(dir.path(), "commit --allow-empty -m two");
        assert_ne!(head(&folder).unwrap().0, first);
        assert_ne!(contents(), before);
    }
}
