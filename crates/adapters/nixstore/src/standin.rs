//! A stand-in for Nix, which notes what it is asked and says what it is told to.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};

use crate::{Options, Store};

/// A release of the stand-in's store.
pub(crate) const NAME: &str = "00000000000000000000000000000000-web-1";

/// Options of a store that runs these programs instead of Nix's: `nix-store` and `nix` with such arms of a `case` over all that they are asked.
/// Each question is a line of `asked`.
pub(crate) fn options(folder: &Path, nix_store: &str, nix: &str) -> Options {
    let bin = folder.join("bin");
    fs::create_dir_all(&bin).expect("the test's own directory");
    for (program, arms) in [("nix-store", nix_store), ("nix", nix)] {
        let script = format!(
            "#!/bin/sh\necho \"$*\" >> {}/asked\ncase \"$*\" in\n--version) echo 'nix-store (Nix) 2.31.5' ;;\n{arms}\nesac\n",
            folder.display(),
        );
        fs::write(bin.join(program), script).expect("the test's own file");
        make_executable(&bin.join(program));
    }
    Options {
        store_dir: folder.join("nix/store"),
        nix_bin: Some(bin),
        reserve_bytes: 0,
        ..Options::of(folder)
    }
}

/// What was asked, one question a line.
pub(crate) fn asked(folder: &Path) -> String {
    fs::read_to_string(folder.join("asked")).expect("it was asked")
}

pub(crate) fn make_executable(program: &Path) {
    fs::set_permissions(program, fs::Permissions::from_mode(0o755)).expect("the test's own file");
}

/// Opens a store that the test made up.
pub(crate) fn open(options: Options) -> Store {
    Store::open(options).expect("the test's own directories")
}
