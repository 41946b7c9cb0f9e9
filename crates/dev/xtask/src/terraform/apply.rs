//! Applies the examples to moto, on this machine's loopback, and plans once more: a second apply must replace nothing.
//!
//! moto is the provider's proxy, so that no request leaves the machine, whatever its address. It also answers at the names that S3 makes of an account.

use std::{
    fs,
    io::{BufRead, BufReader},
    path::Path,
    process::{Child, Command, Stdio},
    thread,
    time::Instant,
};

use anyhow::{Context, Result, bail};
use serde::Deserialize;

use super::{EXAMPLES, Found, Work, copy};
use crate::{metadata::Metadata, python, shell::Shell};

/// The examples' required variables. Terraform ignores those that an example does not declare.
const VARIABLES: [(&str, &str); 4] = [
    ("TF_VAR_admin", "arn:aws:iam::123456789012:role/Admin"),
    ("TF_VAR_operator_cidrs", r#"["203.0.113.7/32"]"#),
    ("TF_VAR_organisation", "acme"),
    ("TF_VAR_public_key", "builds-1:mXLl3qtKrWNPKXhcWMUDLFUVHTJrSjBBlKLHSK3nkTo="),
];

/// What moto is, with all that it needs: the same as for the comparison with fakeaws, and in the same environment.
const REQUIREMENTS: &str = "crates/dev/fakeaws/conformance/requirements.txt";
const ENVIRONMENT: &str = "conformance/moto";
/// The images that the examples look for, which moto does not have.
const IMAGES: &str = include_str!("images.json");
/// Where the provider believes AWS to be: a name that no server has.
const AWS: &str = "http://aws.test";
/// What is added to the example, because moto would take the first part of that name for a bucket.
const PROVIDER: &str = "provider \"aws\" {\n  s3_use_path_style = true\n}\n";

/// Sees to Python.
pub(super) fn prepare(shell: &Shell) -> Result<()> {
    python::prepare(shell, "conformance")
}

/// Applies each example.
pub(super) fn apply(shell: &Shell, work: &Work) -> Result<Vec<Found>> {
    let target = Metadata::of_workspace(shell)?.target_directory;
    let python = python::environment(shell, REQUIREMENTS, &target.join(ENVIRONMENT))?;
    let moto = Moto::start(&python, &work.folder)?;
    // In a folder of its own: the examples are checked at the same time.
    let root = work.folder.join("applied");
    copy(shell, &root)?;
    thread::scope(|scope| {
        let root = &root;
        let moto = &moto;
        let applies =
            EXAMPLES.map(|example| scope.spawn(move || apply_one(shell, work, moto, root, example)));
        applies.into_iter().map(|apply| apply.join().expect("it does not panic")).collect()
    })
}

fn apply_one(shell: &Shell, work: &Work, moto: &Moto, root: &Path, example: &str) -> Result<Found> {
    let began = Instant::now();
    let folder = root.join(example);
    write(&folder.join("moto_override.tf"), PROVIDER)?;
    // Nothing of it is run.
    let package = folder.join("deployinator.deb");
    let release = folder.join(format!("hello-{}.tar.zst", "0".repeat(64)));
    write(&package, "a package")?;
    write(&release, "a release")?;

    let terraform = |words: &[&str]| {
        let mut command = work.terraform.command(&folder);
        command.env("TF_VAR_package", &package).env("TF_VAR_release", &release).envs(VARIABLES);
        command.env("HTTP_PROXY", &moto.url).env("HTTPS_PROXY", &moto.url);
        command.env_remove("NO_PROXY").env_remove("no_proxy");
        command.env("AWS_ENDPOINT_URL", AWS).env("AWS_EC2_METADATA_DISABLED", "true");
        command.env("AWS_ACCESS_KEY_ID", "moto").env("AWS_SECRET_ACCESS_KEY", "moto");
        command.env("AWS_CONFIG_FILE", "/dev/null").env("AWS_SHARED_CREDENTIALS_FILE", "/dev/null");
        command.args(words).args(["-input=false", "-no-color"]);
        shell.run(command)
    };
    for words in [&["init"][..], &["apply", "-auto-approve"]] {
        let ran = terraform(words)?;
        if !ran.succeeded {
            return Ok(Found::Bad(format!(
                "{example}: terraform {} on moto\n{}",
                words[0],
                errors(&ran.unseen)
            )));
        }
    }
    let again = terraform(&["plan", "-json"])?;
    Ok(match changes(&again.output) {
        // moto forgets a few attributes, which are then to be changed each time.
        Some(Changes { add: 0, remove: 0, .. }) => {
            Found::Good(format!("{example}: applied to moto in {:.0} s", began.elapsed().as_secs_f64()))
        }
        _ => Found::Bad(format!("{example}: a second apply would replace something\n{}", again.output)),
    })
}

/// What is wrong, without the long plan before it.
fn errors(said: &str) -> &str {
    said.find("\nError: ").map_or(said, |at| &said[at + 1..])
}

/// What a plan comes to.
#[derive(Debug, PartialEq, Eq, Deserialize)]
struct Changes {
    add: u32,
    change: u32,
    remove: u32,
}

/// Among the lines of JSON that Terraform writes.
fn changes(said: &str) -> Option<Changes> {
    #[derive(Deserialize)]
    struct Line {
        changes: Changes,
    }
    said.lines().rev().find_map(|line| serde_json::from_str::<Line>(line).ok()).map(|line| line.changes)
}

fn write(file: &Path, text: &str) -> Result<()> {
    fs::write(file, text).with_context(|| format!("write {}", file.display()))
}

/// A moto that ends with this.
struct Moto {
    process: Child,
    url: String,
}

impl Moto {
    fn start(python: &Path, folder: &Path) -> Result<Self> {
        let images = folder.join("images.json");
        write(&images, IMAGES)?;
        let mut command = Command::new(python);
        command.args(["-u", "-m", "moto.server", "-H", "127.0.0.1", "-p", "0"]);
        command.env_clear().env("PATH", "/usr/bin:/bin").env("MOTO_AMIS_PATH", images);
        command.env("S3_IGNORE_SUBDOMAIN_BUCKETNAME", "true");
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        let process = command.spawn().with_context(|| format!("start moto with {}", python.display()))?;
        let mut moto = Self { process, url: String::new() };
        let mut lines = BufReader::new(moto.process.stderr.take().context("moto's stderr")?).lines();
        let mut said = Vec::new();
        for line in lines.by_ref() {
            let line = line.context("read what moto says")?;
            if let Some((_, url)) = line.split_once("Running on ") {
                url.trim().clone_into(&mut moto.url);
                break;
            }
            said.push(line);
        }
        if moto.url.is_empty() {
            bail!("moto ended: {}", said.join("\n"));
        }
        // It goes on to log there, and would stop when nobody reads.
        thread::spawn(move || lines.for_each(drop));
        Ok(moto)
    }
}

impl Drop for Moto {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_is_read_among_other_lines() {
        let said = r#"{"@level":"info","type":"version"}
            {"@level":"info","changes":{"add":0,"change":3,"import":0,"remove":0,"operation":"plan"},"type":"change_summary"}
            {"@level":"info","outputs":{},"type":"outputs"}"#;
        assert_eq!(changes(said), Some(Changes { add: 0, change: 3, remove: 0 }));
        assert_eq!(changes("Error: no"), None);
    }

    #[test]
    fn errors_are_shown_without_the_plan() {
        assert_eq!(errors("Plan: 1 to add\n\nError: no\n\n  on main.tf\n"), "Error: no\n\n  on main.tf\n");
        assert_eq!(errors("killed"), "killed");
    }
}
