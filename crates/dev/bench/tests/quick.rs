//! The quick run produces every figure, and leaves neither processes nor files behind. No time is
//! asserted.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
};

use serde_json::Value;

/// Every part, with its minimum number of figures.
const PARTS: [(&str, usize); 21] = [
    // Needs the Nomad of `cargo xtask bench`.
    ("deploy", 0),
    // Needs its Caddy.
    ("caddy", 0),
    ("overhead", 6),
    ("handoff", 1),
    ("push", 2),
    ("leader", 2),
    ("idle", 7),
    ("responder", 1),
    ("traffic", 1),
    // Needs curl, zstd and tar.
    ("archive", 0),
    ("tls", 1),
    ("joint", 1),
    ("beside", 4),
    ("peers", 2),
    ("scale", 4),
    ("stand_ins", 1),
    // Needs root and rsync.
    ("spread", 0),
    ("files", 0),
    // Needs the base image of `cargo xtask bench`.
    ("image", 0),
    // Needs sshd and GNU time.
    ("data", 0),
    // Needs root.
    ("save_stop", 0),
];

#[test]
#[ignore = "stress test"]
fn quick_run_measures_every_part_and_cleans_up() {
    demo::programs::Programs::find().expect("the binaries should be built");
    let dir = tempfile::TempDir::new().unwrap();
    let result = dir.path().join("result.json");
    let states = dir.path().join("states");
    fs::create_dir(&states).unwrap();
    let mut bench = Command::new(env!("CARGO_BIN_EXE_deployinator-bench"));
    bench.arg("--quick").arg("--json").arg(&result).arg("--dir").arg(&states);
    let output = bench.stdin(Stdio::null()).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}\n{stderr}", output.status);

    let report: Value = serde_json::from_slice(&fs::read(&result).unwrap()).unwrap();
    let sections = report["sections"].as_array().unwrap();
    for (part, minimum) in PARTS {
        let section = sections.iter().find(|section| section["part"] == part);
        let figures =
            section.unwrap_or_else(|| panic!("no part {part}"))["figures"].as_array().unwrap();
        assert!(figures.len() >= minimum, "{part}: {figures:#?}");
        for figure in figures {
            let measured =
                figure["number"].as_f64().is_some_and(f64::is_finite) && figure["unit"] != "";
            assert!(measured && figure["samples"] != 0, "{part}: {figure}");
        }
    }
    let page = String::from_utf8_lossy(&output.stdout);
    assert_eq!(page.matches("\n### ").count(), PARTS.len(), "{page}");

    let left: Vec<_> = fs::read_dir(&states).unwrap().collect();
    assert!(left.is_empty(), "files are left: {left:?}");
    assert_eq!(processes_of(&states), Vec::<String>::new(), "processes are left");
}

/// The processes with `dir` in their arguments or working directory.
fn processes_of(dir: &Path) -> Vec<String> {
    let dir = dir.to_str().unwrap();
    let processes = fs::read_dir("/proc").unwrap().flatten();
    let lines = processes.filter_map(|process| {
        let cwd = fs::read_link(process.path().join("cwd")).ok()?;
        Some(format!(
            "{} in {}",
            fs::read_to_string(process.path().join("cmdline")).ok()?,
            cwd.display()
        ))
    });
    lines.filter(|line| line.contains(dir)).collect()
}
