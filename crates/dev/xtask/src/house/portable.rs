//! Checks that the command line has no Linux-only dependencies. It must also work on macOS, which CI cannot compile for.

use anyhow::Result;

use super::tree::Tree;
use crate::{shell::Shell, verify::Problem};

/// The code that must be portable.
const PACKAGE: &str = "cli";
const ELSEWHERE: &str = "aarch64-apple-darwin";

/// Name prefixes of third-party crates that are Linux-only.
const LINUX_CRATES: [&str; 10] = [
    "caps",
    "cgroups",
    "inotify",
    "io-uring",
    "libsystemd",
    "linux-",
    "netlink",
    "procfs",
    "sd-notify",
    "systemd",
];
/// Source patterns that indicate a Linux-only feature.
const LINUX_WORDS: [&str; 4] = ["os::linux", "\"/proc/", "\"/sys/", "\"/run/systemd"];

pub(super) fn check(shell: &Shell, tree: &Tree) -> Result<Vec<Problem>> {
    // Exclude build-time dependencies, which Cargo resolves for the build machine.
    let mut command =
        shell.cargo(["tree", "--locked", "--edges", "normal,no-proc-macro", "--prefix", "none"]);
    command.args(["--format", "{p}", "--package", PACKAGE, "--target", ELSEWHERE]);
    Ok(problems(&shell.read(command)?, tree))
}

/// `listed` has a crate on each line: `api v0.1.0 (/repo/crates/api)`.
fn problems(listed: &str, tree: &Tree) -> Vec<Problem> {
    let theirs = listed.lines().filter(|line| LINUX_CRATES.iter().any(|name| line.starts_with(name)));
    let theirs = theirs.map(|line| {
        let text = format!(
            "{PACKAGE} is built from {line}, which only Linux has a use for, and is to work on macOS too"
        );
        Problem::of("Cargo.toml", text)
    });
    let folders = listed.lines().filter_map(|line| line.split_once("/crates/")?.1.split(')').next());
    let folders: Vec<String> = folders.map(|name| format!("crates/{name}/src")).collect();
    let sources =
        tree.with_extension("rs").filter(|(path, _)| folders.iter().any(|folder| path.starts_with(folder)));
    let ours = sources.flat_map(|(path, text)| {
        let lines = (1..).zip(text.lines());
        let found = lines.filter(|(_, line)| LINUX_WORDS.iter().any(|word| line.contains(word)));
        found.map(move |(number, _)| {
            let text = format!(
                "only Linux has this, and {PACKAGE}, which is built from it, is to work on macOS too"
            );
            Problem::at(path, number, text)
        })
    });
    theirs.chain(ours).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(listed: &str) -> Vec<String> {
        let reads = "fn f() {\n    read(\"/proc/self/exe\");\n}\n";
        let tree = Tree::of(&[("crates/agent/src/a.rs", reads), ("crates/api/src/b.rs", "fn f() {}\n")]);
        problems(listed, &tree).iter().map(Problem::to_string).collect()
    }

    #[test]
    fn what_works_everywhere_passes() {
        let listed = "cli v0.1.0 (/repo/crates/cli)\napi v0.1.0 (/repo/crates/api) (*)\nlibc v0.2.191\n";
        assert_eq!(found(listed), Vec::<String>::new());
    }

    #[test]
    fn what_needs_linux_is_named_in_their_crates_and_in_ours() {
        let found = found("agent v0.1.0 (/repo/crates/agent)\nsd-notify v0.5.0\n");
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(found[0].starts_with("Cargo.toml: cli is built from sd-notify v0.5.0"), "{found:?}");
        assert!(found[1].starts_with("crates/agent/src/a.rs:2: only Linux has this"), "{found:?}");
    }
}
