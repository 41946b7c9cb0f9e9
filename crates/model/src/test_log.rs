//! Saves the commands that unit tests send, as scripts for `cargo xtask sim --logs DIR --record
//! SCRIPTS`.

use std::{env, fs::File, io::Write, path::Path, thread};

use crate::{Revision, fleet::Command};

/// Appends the command to the running test's file in the folder `$SCRIPTS_DIR`, if that is set.
pub(crate) fn save(revision: Revision, command: &Command) {
    let Some(folder) = env::var_os("SCRIPTS_DIR") else { return };
    let path = Path::new(&folder).join(thread::current().name().unwrap());
    let mut file = File::options().create(true).append(true).open(path).unwrap();
    writeln!(file, "{}", serde_json::to_string(&(revision, command)).unwrap()).unwrap();
}
