//! Configuration errors and their locations.

use std::{cell::RefCell, fmt, rc::Rc};

/// A configuration error, with a message for the user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The file, or the directory when the key is in none of its files.
    pub file: String,
    /// The 1-based line number of a syntax error.
    pub line: Option<usize>,
    /// The key, such as `service.web.port`. Empty if the error concerns the whole file.
    pub key: String,
    /// Describes the error and the expected value.
    pub text: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.file)?;
        if let Some(line) = self.line {
            write!(f, ":{line}")?;
        }
        if !self.key.is_empty() {
            write!(f, ": {}", self.key)?;
        }
        write!(f, ": {}", self.text)
    }
}

impl std::error::Error for Problem {}

/// A key's file and dotted name.
#[derive(Debug, Clone)]
pub(crate) struct Location {
    pub(crate) file: Rc<str>,
    pub(crate) key: String,
}

/// Collects problems, so that all are reported at once.
#[derive(Debug, Default)]
pub(crate) struct Sink(RefCell<Vec<Problem>>);

impl Sink {
    /// Records a problem at `location`.
    pub(crate) fn at(&self, location: &Location, text: impl Into<String>) {
        self.add(Problem {
            file: location.file.to_string(),
            line: None,
            key: location.key.clone(),
            text: text.into(),
        });
    }

    pub(crate) fn add(&self, problem: Problem) {
        self.0.borrow_mut().push(problem);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }

    /// Returns the value if no problem was recorded. A caller that passes `None` must have recorded
    /// one.
    pub(crate) fn into_result<T>(self, value: Option<T>) -> Result<T, Vec<Problem>> {
        match (value, self.0.into_inner()) {
            (Some(value), problems) if problems.is_empty() => Ok(value),
            (_, problems) => Err(problems),
        }
    }
}
