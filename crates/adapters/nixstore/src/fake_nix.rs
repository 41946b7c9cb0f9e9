//! A fake Nix that logs its arguments and prints scripted output.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};

use crate::{Options, Store};

/// A release id for tests.
pub(crate) const NAME: &str = "00000000000000000000000000000000-web-1";

/// Installs fake `nix-store` and `nix` scripts, and returns options that use them. `nix_store` and
/// `nix` are shell `case` arms that match on the command line.
pub(crate) fn options(folder: &Path, nix_store: &str, nix: &str) -> Options {
    let bin = folder.join("bin");
    fs::create_dir_all(&bin).expect("create the directory");
    for (program, arms) in [("nix-store", nix_store), ("nix", nix)] {
        let script = format!(
            "#!/bin/sh\necho \"$*\" >> {}/asked\ncase \"$*\" in\n--version) echo 'nix-store (Nix) 2.31.5' ;;\n{arms}\nesac\n",
            folder.display(),
        );
        // Write the script from a subprocess. If this process opened it for writing, another test's
        // child could inherit the descriptor, and running the script would fail with
        // ETXTBSY.
        let mut write = std::process::Command::new("sh");
        write.args(["-c", r#"printf %s "$1" >"$0""#]).arg(bin.join(program)).arg(script);
        assert!(write.status().unwrap().success());
        make_executable(&bin.join(program));
    }
    Options {
        store_dir: folder.join("nix/store"),
        nix_bin: Some(bin),
        reserve_bytes: 0,
        ..Options::in_folder(folder)
    }
}

/// The logged invocations, one per line.
pub(crate) fn invocations(folder: &Path) -> String {
    fs::read_to_string(folder.join("asked")).expect("read the invocation log")
}

pub(crate) fn make_executable(program: &Path) {
    fs::set_permissions(program, fs::Permissions::from_mode(0o755)).expect("set permissions");
}

pub(crate) fn open(options: Options) -> Store {
    Store::open(options).expect("open the store")
}
