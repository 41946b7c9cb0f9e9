//! The git repositories of Deployinator and of the user, and a stand-in for nixpkgs.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::Result;

use super::{ROOT, commands::Engineer};
use crate::{fleet::Lab, net};

const NIXPKGS_FLAKE: &str = include_str!("nixpkgs.nix");

/// The user's repository.
pub(super) fn working_copy(lab: &Lab) -> PathBuf {
    lab.dir().join("repository")
}

/// Stands in for the user's repository on GitHub.
pub(super) fn origin(lab: &Lab) -> String {
    format!("{}/origin", lab.dir().display())
}

/// Deployinator's repository.
pub(super) fn upstream(lab: &Lab) -> String {
    format!("{}/upstream", lab.dir().display())
}

/// Creates the user's empty repository, and Deployinator's with flakes that name `nixpkgs`.
pub(super) async fn create(lab: &Lab, engineer: &Engineer, nixpkgs: &str) -> Result<()> {
    let origin = origin(lab);
    let upstream = upstream(lab);
    fs::create_dir(working_copy(lab))?;
    fs::create_dir(&upstream)?;

    // Only tracked files, to leave out the state of a developer's own `terraform apply`.
    let copy = "cd \"$1\" && git ls-files -z terraform nixos action.yml packaging/action | xargs -0 cp --parents -t \"$2\"";
    net::run(&["bash", "-o", "pipefail", "-c", copy, "copy", ROOT, &upstream])?;

    let script = format!(
        r#"git init --quiet --bare --initial-branch=main {origin}
        git init --quiet
        git remote add origin {origin}
        cd {upstream}
        sed -i 's,github:NixOS/nixpkgs[^"]*,{nixpkgs},' terraform/examples/nixos/*/flake.nix
        git init --quiet
        git add --all
        git commit --quiet --message 'A release'"#
    );
    engineer.run(lab, &script).await.map(drop)
}

/// Commits a change to Deployinator's userdata that adds `comment`, and returns the commit.
pub(super) async fn release_upstream(
    lab: &Lab,
    engineer: &Engineer,
    comment: &str,
) -> Result<String> {
    let script = format!(
        "cd {}
        echo '{comment}' >> terraform/fleet/userdata/common.sh
        git commit --quiet --all --message 'Another release'
        git rev-parse HEAD",
        upstream(lab)
    );
    Ok(engineer.run(lab, &script).await?.trim().to_owned())
}

/// Writes a stand-in for nixpkgs that has this kernel, and returns its flake reference.
pub(super) fn nixpkgs(lab: &Lab, programs: &Path, kernel: &str) -> Result<String> {
    let nixpkgs = tempfile::tempdir_in(lab.dir())?.keep();
    for file in fs::read_dir(format!("{ROOT}/nixos/tests"))? {
        let file = file?;
        fs::copy(file.path(), nixpkgs.join(file.file_name()))?;
    }
    fs::copy(format!("{ROOT}/tests/elixir/shop.nix"), nixpkgs.join("shop.nix"))?;

    let flake = NIXPKGS_FLAKE.replace("@PROGRAMS@", &programs.display().to_string());
    fs::write(nixpkgs.join("flake.nix"), flake.replace("@KERNEL@", kernel))?;
    fs::create_dir(nixpkgs.join("virtualisation"))?;
    fs::write(nixpkgs.join("virtualisation/amazon-image.nix"), "{ }")?;
    Ok(format!("path:{}", nixpkgs.display()))
}
