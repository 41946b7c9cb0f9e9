//! The warnings of `deployinatord check` for a service that requires signatures.

use std::{
    env, fs,
    io::{self, Write as _},
    os::unix::process::ExitStatusExt as _,
    process::{Command, Stdio},
};

use crate::ledger;
use config::{Settings, Signatures};
use model::{ServiceName, signature::NAMESPACE};
use ports::fault::Chain;

use super::{
    guard::{AdmittedRelease, FILE},
    keygen::{Crashed, PROGRAM, TempFile, read_signers},
    signers,
};
use crate::state_file;

/// A list with one signer, and a signature by its key. ECDSA also works in FIPS mode.
const SAMPLE_SIGNERS: &str = "sample ecdsa-sha2-nistp256 AAAAE2VjZHNhLXNoYTItbmlzdHAyNTYAAAAIbmlzdHAyNTYAAABBBCZVC6LI76Td6m+FeUsMZb/Sb06zfhoA+QauWNLpdJbFR8jthTayEzG7gpVgy85PU1a6AmtUxAYLbH9bgv+nMBk=\n";
const SAMPLE_SIGNATURE: &str = "\
-----BEGIN SSH SIGNATURE-----
U1NIU0lHAAAAAQAAAGgAAAATZWNkc2Etc2hhMi1uaXN0cDI1NgAAAAhuaXN0cDI1NgAAAE
EEJlULosjvpN3qb4V5Swxlv9JvTrN+GgD5Bq5Y0ul0lsVHyO2FNrITMbuClWDLzk9TVroC
a1TEBgtsf1uC/6cwGQAAAAVjaGVjawAAAAAAAAAGc2hhNTEyAAAAZAAAABNlY2RzYS1zaG
EyLW5pc3RwMjU2AAAASQAAACEAxTMK3BHF7JFUOe+7mk+JIC8cRsQOQs7ql/TejARM3gMA
AAAge7nWZM/DQSRh1YFDVALrXx3GDK8TD/HI4nNmxATkh+E=
-----END SSH SIGNATURE-----
";

/// The problems with the signature rule of a service, or of `@system`.
#[must_use]
pub fn warnings(settings: &Settings, service: &ServiceName) -> Vec<String> {
    let Some(rule) = settings.release_rules(service).and_then(|rules| rules.signatures) else {
        return Vec::new();
    };
    let mut problems = match read_signers(&rule.signers) {
        Ok(text) => signer_warnings(rule, &text).unwrap_or_else(|error| {
            vec![format!("cannot check signatures: run {PROGRAM}: {error}; install the OpenSSH client, and put it on the agent's PATH")]
        }),
        Err(fault) => vec![format!("cannot check signatures: {}", Chain(&fault))],
    };
    problems.extend(crash_warning());
    problems.extend(running_release_warning(settings, service));
    problems
}

/// Warns if `ssh-keygen` crashes on a sample signature. Checking its version is not enough, because
/// some builds of 8.7 are patched.
fn crash_warning() -> Option<String> {
    let [signers, signature] = [SAMPLE_SIGNERS, SAMPLE_SIGNATURE].map(|text| {
        let file = TempFile(
            env::temp_dir().join(format!("deployinator-{}", uuid::Uuid::new_v4().simple())),
        );
        fs::write(&file.0, text).is_ok().then_some(file)
    });
    let signers = signers?;
    let signature = signature?;
    let mut command = Command::new(PROGRAM);
    command.args(["-Y", "find-principals", "-f"]).arg(&signers.0).arg("-s").arg(&signature.0);
    let signal = command.output().ok()?.status.signal()?;
    Some(format!("cannot check signatures: run {PROGRAM}: {}", Crashed(signal)))
}

fn running_release_warning(settings: &Settings, service: &ServiceName) -> Option<String> {
    let dir = ledger::service_dir(&settings.agent.state_dir, service);
    let release = ledger::load(&dir).ok()?.serving?.id;
    let admitted: Vec<AdmittedRelease> =
        state_file::read(&dir.join(FILE)).ok()?.unwrap_or_default();
    let is_signed =
        admitted.iter().any(|entry| entry.release == release && !entry.people.is_empty());
    (!is_signed).then(|| {
        format!(
            "{release} was started before signatures were required, and keeps running here, but a new host needs signatures for it. If it is not signed yet, run `deployinator sign {release} --service {service} --key FILE`"
        )
    })
}

/// Finds common mistakes. Only `ssh-keygen` decides whether a signature is valid.
fn signer_warnings(rule: &Signatures, text: &str) -> io::Result<Vec<String>> {
    let file = rule.signers.display();
    let mut problems = Vec::new();
    let mut eligible = Vec::new();
    for line in signers::lines(text) {
        let namespaces =
            line.rest.split_once("namespaces=\"").and_then(|(_, list)| list.split('"').next());
        if !is_key(line.rest)? {
            problems.push(format!("{file}, line {}: must be a name and a public key", line.number));
        } else if namespaces
            .is_none_or(|list| list.contains(NAMESPACE) || list.contains(['*', '?']))
        {
            eligible.push(line);
        }
    }
    let has_authority = eligible.iter().any(signers::Line::is_authority);
    let people = signers::people(eligible.into_iter());
    if people.len() < rule.people && !has_authority {
        let wanted = rule.people;
        let eligible = people.len();
        problems.push(format!(
            "signatures.people is {wanted}, but {file} lets only {eligible} sign in the namespace {NAMESPACE}"
        ));
    }
    Ok(problems)
}

/// Whether this is a public key, with or without options before it.
fn is_key(text: &str) -> io::Result<bool> {
    let mut command = Command::new(PROGRAM);
    command
        .args(["-l", "-f", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let mut child = command.spawn()?;
    let written = child.stdin.take().is_some_and(|mut stdin| writeln!(stdin, "{text}").is_ok());
    Ok(child.wait()?.success() && written)
}
