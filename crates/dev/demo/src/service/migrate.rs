//! The demo's migration: it leaves one line per run in a file, so that runs can be counted.

use std::{
    fs::OpenOptions,
    io::{self, Write},
    path::Path,
};

/// Records a run by appending one line to `file` in a single write, and syncs the file.
pub fn record(file: &Path, line: &str) -> io::Result<()> {
    let mut file = OpenOptions::new().create(true).append(true).open(file)?;
    file.write_all(format!("{}\n", line.replace('\n', " ")).as_bytes())?;
    file.sync_all()
}

/// The number of runs recorded in `file`; 0 if it does not exist.
pub fn runs(file: &Path) -> io::Result<usize> {
    match std::fs::read_to_string(file) {
        Ok(text) => Ok(text.lines().count()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_appends_one_line_per_run() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("runs");
        assert_eq!(runs(&file).unwrap(), 0);
        record(&file, "r1 on h1").unwrap();
        record(&file, "two\nlines").unwrap();
        assert_eq!(runs(&file).unwrap(), 2);
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "r1 on h1\ntwo lines\n");
    }
}
