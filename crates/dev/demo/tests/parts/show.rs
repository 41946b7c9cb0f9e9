//! The demo as a whole.

use std::process::Command;

use demo::programs::Programs;

#[test]
#[ignore = "slow"]
fn demo_tells_who_takes_and_frees_each_lock() {
    Programs::find().unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_deployinator-demo")).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));

    let lines: Vec<&str> = text.lines().map(str::trim).filter(|it| it.contains(" lock")).collect();
    assert_eq!(lines.len(), 8, "{text}");
    for (pair, lock) in lines.chunks(2).zip(["migration", "upgrade", "upgrade", "upgrade"]) {
        let (host, action) = pair[0].split_once(' ').unwrap();
        assert!(action.starts_with(&format!("takes the {lock} lock")), "{text}");
        assert!(pair[1].starts_with(&format!("{host} frees the {lock} lock")), "{text}");
    }
}
