//! Every crate needs a description in its manifest, and module docs at its root.

use super::tree::Tree;
use crate::{
    metadata::{Metadata, Package, Target},
    verify::Problem,
};

pub(super) fn check(metadata: &Metadata, tree: &Tree) -> Vec<Problem> {
    metadata.members().flat_map(|package| check_crate(metadata, tree, package)).collect()
}

fn check_crate(metadata: &Metadata, tree: &Tree, package: &Package) -> Vec<Problem> {
    let description = package.description.as_deref().unwrap_or_default().trim();
    let manifest = metadata.relative(&package.manifest_path);
    let undescribed = description.is_empty().then(|| {
        Problem::in_file(manifest, "`description` is empty; say in one line what the crate is for")
    });
    let roots = package.targets.iter().filter(|target| needs_docs(target));
    let undocumented = roots.filter_map(|target| {
        let path = metadata.relative(&target.src_path);
        let starts_with_docs = tree.text(path)?.trim_start().starts_with("//!");
        (!starts_with_docs).then(|| {
            Problem::at(
                path,
                1,
                "starts without `//!` docs; describe its purpose, guarantees and scope",
            )
        })
    });
    undescribed.into_iter().chain(undocumented).collect()
}

/// Tests and build scripts need no crate docs.
fn needs_docs(target: &Target) -> bool {
    target.kind.iter().any(|kind| matches!(kind.as_str(), "lib" | "bin" | "proc-macro"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn problem_messages(description: Option<&str>, kind: &str, text: &str) -> Vec<String> {
        let metadata = json!({
            "packages": [{
                "id": "a", "name": "a", "version": "0.1.0", "description": description, "dependencies": [],
                "manifest_path": "/repo/crates/a/Cargo.toml",
                "targets": [{ "kind": [kind], "name": "a", "test": true, "src_path": "/repo/crates/a/src/x.rs" }],
            }],
            "workspace_members": ["a"], "workspace_root": "/repo", "target_directory": "/repo/target",
        });
        let metadata = serde_json::from_value(metadata).expect("valid metadata");
        let problems = check(&metadata, &Tree::from_files(&[("crates/a/src/x.rs", text)]));
        problems.iter().map(Problem::to_string).collect()
    }

    #[test]
    fn documented_crate_passes() {
        assert_eq!(
            problem_messages(Some("Does it"), "lib", "\n//! Does it.\n"),
            Vec::<String>::new()
        );
        assert_eq!(problem_messages(Some("Does it"), "test", "use a::b;\n"), Vec::<String>::new());
    }

    #[test]
    fn missing_description_or_docs_is_reported() {
        for description in [None, Some(""), Some(" ")] {
            let messages = problem_messages(description, "lib", "//! Does it.\n");
            assert!(
                messages.len() == 1
                    && messages[0].starts_with("crates/a/Cargo.toml: `description`"),
                "{messages:?}"
            );
        }
        for kind in ["lib", "bin"] {
            let messages =
                problem_messages(Some("Does it"), kind, "/// Not about the crate.\nfn main() {}\n");
            assert!(
                messages.len() == 1
                    && messages[0].starts_with("crates/a/src/x.rs:1: starts without"),
                "{messages:?}"
            );
        }
    }
}
