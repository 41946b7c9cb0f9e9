//! Programs from PyPI, in virtual environments under the target directory. Needs Python with venv
//! and pip.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};

use crate::{
    setup::{self, PYTHON_CHECK},
    shell::Shell,
};

/// The default interpreter. `$PYTHON` overrides it.
const PYTHON: &str = "python3";

/// Checks `$PYTHON` if it is set. Otherwise runs `cargo xtask setup PART`, whose packages include
/// Python.
pub(crate) fn prepare(shell: &Shell, part: &str) -> Result<()> {
    match from_env() {
        Some(python) => check_interpreter(shell, &python),
        None => setup::ensure(part),
    }
}

/// Returns the interpreter of the virtual environment in `folder`, which is recreated when
/// `requirements` changes.
pub(crate) fn environment(shell: &Shell, requirements: &str, folder: &Path) -> Result<PathBuf> {
    let requirements_path = shell.root().join(requirements);
    let requirements_text = fs::read_to_string(&requirements_path)
        .with_context(|| format!("read {}", requirements_path.display()))?;
    let python = folder.join("bin/python");
    let installed = folder.join("installed.txt");
    if fs::read_to_string(&installed).is_ok_and(|text| text == requirements_text) {
        return Ok(python);
    }
    let system = from_env().unwrap_or_else(|| PYTHON.into());
    check_interpreter(shell, &system)?;
    if folder.exists() {
        fs::remove_dir_all(folder).with_context(|| format!("remove {}", folder.display()))?;
    }
    eprintln!("installing {requirements} in {}; once, for about 20 s", folder.display());
    run(
        shell,
        Command::new(&system).args(["-m", "venv"]).arg(folder),
        "make a virtual environment",
    )?;
    run(
        shell,
        &mut pip(&python, "install", requirements),
        &format!("install {requirements} with pip"),
    )?;
    fs::write(&installed, requirements_text)
        .with_context(|| format!("write {}", installed.display()))?;
    Ok(python)
}

/// Downloads the wheels that `requirements` lists into `folder`, unless it exists.
pub(crate) fn download(
    shell: &Shell,
    python: &Path,
    requirements: &str,
    folder: &Path,
) -> Result<()> {
    if folder.exists() {
        return Ok(());
    }
    let partial = folder.with_extension("partial");
    let description = format!("download {requirements} with pip");
    run(shell, pip(python, "download", requirements).arg("--dest").arg(&partial), &description)?;
    fs::rename(&partial, folder).with_context(|| format!("create {}", folder.display()))
}

fn pip(python: &Path, verb: &str, requirements: &str) -> Command {
    let mut pip = Command::new(python);
    pip.args(["-m", "pip", verb, "--quiet", "--disable-pip-version-check", "--no-input"]);
    pip.args(["--require-hashes", "--only-binary", ":all:", "-r", requirements]);
    pip
}

fn from_env() -> Option<PathBuf> {
    std::env::var_os("PYTHON").map(PathBuf::from)
}

fn check_interpreter(shell: &Shell, python: &Path) -> Result<()> {
    run(
        shell,
        Command::new(python).args(["-c", PYTHON_CHECK]),
        "Python 3.10 or newer, with venv and pip, is needed (on Debian: python3-venv; on macOS: brew install python); name another one in PYTHON",
    )
}

fn run(shell: &Shell, command: &mut Command, description: &str) -> Result<()> {
    let output = command.current_dir(shell.root()).output();
    let output =
        output.with_context(|| format!("{description}: start {:?}", command.get_program()))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{description}: {}\n{}", output.status, stderr.trim());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_python_error_names_the_requirement() {
        let shell = Shell::new(false).unwrap();
        let error =
            run(&shell, &mut Command::new("no-such-python"), "Python is needed").unwrap_err();
        assert!(
            format!("{error:#}").starts_with("Python is needed: start \"no-such-python\""),
            "{error:#}"
        );
        let error =
            run(&shell, Command::new("sh").args(["-c", "echo no venv >&2; exit 1"]), "needed");
        assert!(format!("{:#}", error.unwrap_err()).contains("no venv"));
    }
}
