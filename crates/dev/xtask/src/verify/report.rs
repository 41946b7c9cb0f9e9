//! Step results, and the problems that they report.

use std::{fmt, path::PathBuf, process::ExitCode};

use crate::shell::CommandResult;

/// How a step ended.
pub(crate) enum StepResult {
    Passed {
        /// Lines to print despite success, such as warnings and test counts.
        notes: Vec<String>,
    },
    Failed {
        report: String,
    },
    /// The step failed only in these tests, given by their ids.
    TestsFailed {
        report: String,
        tests: Vec<String>,
    },
}

/// A problem, with its location and suggested fix.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Problem {
    pub(crate) file: PathBuf,
    pub(crate) line: Option<usize>,
    pub(crate) text: String,
}

impl Problem {
    /// A problem with a whole file.
    pub(crate) fn in_file(file: impl Into<PathBuf>, text: impl Into<String>) -> Self {
        Self { file: file.into(), line: None, text: text.into() }
    }

    /// A problem on one line, counted from 1.
    pub(crate) fn at(file: impl Into<PathBuf>, line: usize, text: impl Into<String>) -> Self {
        Self { line: Some(line), ..Self::in_file(file, text) }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.file.display())?;
        if let Some(line) = self.line {
            write!(f, ":{line}")?;
        }
        write!(f, ": {}", self.text)
    }
}

impl From<CommandResult> for StepResult {
    fn from(result: CommandResult) -> Self {
        if result.succeeded {
            Self::Passed { notes: Vec::new() }
        } else {
            Self::Failed { report: result.unprinted_output }
        }
    }
}

impl StepResult {
    pub(crate) fn passed(&self) -> bool {
        matches!(self, Self::Passed { .. })
    }

    /// Prints the notes or the report.
    pub(crate) fn print(&self) -> ExitCode {
        match self {
            Self::Passed { notes } => {
                notes.iter().for_each(|note| println!("{note}"));
                ExitCode::SUCCESS
            }
            Self::Failed { report } | Self::TestsFailed { report, .. } => {
                println!("{}", report.trim_end());
                ExitCode::FAILURE
            }
        }
    }

    pub(crate) fn from_problems(mut problems: Vec<Problem>) -> Self {
        if problems.is_empty() {
            return Self::Passed { notes: Vec::new() };
        }
        problems.sort();
        let lines: Vec<_> = problems.iter().map(Problem::to_string).collect();
        Self::Failed { report: lines.join("\n") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problems_are_reported_in_file_order() {
        let problems = vec![Problem::at("b.rs", 3, "bad"), Problem::in_file("a.rs", "long")];
        let StepResult::Failed { report } = StepResult::from_problems(problems) else {
            panic!("expected a failure")
        };
        assert_eq!(report, "a.rs: long\nb.rs:3: bad");
    }
}
