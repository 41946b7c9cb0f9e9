//! The programs that are copied to the hosts.

use std::{env, fs, path::Path};

use api::Exit;

use crate::failure::Failure;

const NAMES: [&str; 3] = ["deployinatord", "deployinatord-keeper", "deployinator"];

pub(super) struct Program {
    pub(super) name: &'static str,
    /// The architecture, as `uname -m` prints it. `None` if unrecognized; only the test run on the host checks it then.
    pub(super) processor: Option<&'static str>,
    pub(super) content: Vec<u8>,
}

/// Reads the programs from `folder`, or else from the directory of the current executable.
pub(super) fn load(folder: Option<&Path>) -> Result<Vec<Program>, Failure> {
    let next = "install all programs with `cargo install --locked --path packaging` on Linux, or name a folder \
                with Linux builds: `--programs FOLDER`";
    let failed = |text: String| Failure::new(Exit::Usage, text, Some(next));
    let folder = match folder {
        Some(folder) => folder.to_owned(),
        None => env::current_exe()
            .map_err(|error| failed(format!("find this program: {error}")))?
            .with_file_name(""),
    };
    let read = |name| {
        let path = folder.join(name);
        let content = fs::read(&path).map_err(|error| failed(format!("read {}: {error}", path.display())))?;
        if !content.starts_with(b"\x7fELF") {
            return Err(failed(format!("{} is not a Linux executable", path.display())));
        }
        Ok(Program { name, processor: processor(&content), content })
    };
    NAMES.into_iter().map(read).collect()
}

/// Reads the `e_machine` field of an ELF header.
fn processor(elf: &[u8]) -> Option<&'static str> {
    match elf.get(18..20)? {
        [62, 0] => Some("x86_64"),
        [183, 0] => Some("aarch64"),
        [243, 0] => Some("riscv64"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_programs_must_be_linux_executables() {
        let dir = tempfile::tempdir().unwrap();
        let error = || load(Some(dir.path())).err().unwrap().text;
        assert!(error().contains("deployinatord: No such file"));
        for name in NAMES {
            fs::write(dir.path().join(name), [&b"\x7fELF"[..], &[0; 14], &[183, 0]].concat()).unwrap();
        }
        assert_eq!(load(Some(dir.path())).unwrap()[0].processor, Some("aarch64"));
        fs::write(dir.path().join("deployinator"), b"\xcf\xfa\xed\xfe").unwrap();
        assert!(error().ends_with("deployinator is not a Linux executable"));
    }
}
