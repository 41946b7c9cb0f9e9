//! The options of `init`.

use std::{
    fs,
    process::{Command, Output},
};

/// Runs `init` in a project named `shop`. Returns its output, and the parsed `deployinator.toml` if
/// it wrote one.
fn init(args: &[&str]) -> (Output, Option<toml::Table>) {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("shop");
    fs::create_dir(&root).unwrap();
    fs::write(root.join("Procfile"), "worker: jobs\nweb: serve").unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_deployinator"));
    command.arg("init").args(args).current_dir(&root);
    command.env_clear().env("HOME", dir.path());
    let output = command.output().unwrap();
    (output, fs::read_to_string(root.join(manifest::FILE)).ok().map(|text| text.parse().unwrap()))
}

#[test]
fn name_defaults_to_the_folder() {
    let (output, file) = init(&[]);
    assert!(
        String::from_utf8_lossy(&output.stdout).contains("the application is named shop"),
        "{output:?}"
    );
    assert_eq!(file.unwrap()["name"].as_str(), Some("shop"));
}

#[test]
fn options_choose_names_and_port() {
    let (output, file) = init(&["--name", "news", "--service", "blog", "--port", "9000"]);
    assert!(String::from_utf8_lossy(&output.stdout).contains(": blog, blog-worker"), "{output:?}");
    let file = file.unwrap();
    assert_eq!(file["name"].as_str(), Some("news"));
    assert_eq!(file["service"]["blog"]["port"].as_integer(), Some(9000));
    assert!(file["service"]["blog-worker"].get("port").is_none());
}

#[test]
fn invalid_options_write_no_file() {
    let long = "x".repeat(60);
    for args in
        [["--name", "Shop"], ["--service", "@system"], ["--service", &long], ["--port", "80"]]
    {
        let (output, file) = init(&args);
        assert!(!output.status.success() && file.is_none(), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(args[0]), "{output:?}");
    }
}
