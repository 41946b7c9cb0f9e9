//! Errors of external systems, classified as throttled, transient or permanent.

use std::error::Error;

pub use model::host::FaultKind;

/// A failed call to an external system.
#[derive(Debug, thiserror::Error)]
#[error("{attempted}")]
pub struct Fault {
    /// The class of the failure.
    pub kind: FaultKind,
    /// The operation and its object, such as "deregister h1 from target group web".
    pub attempted: String,
    pub source: Box<dyn Error + Send + Sync>,
}

impl Fault {
    /// Creates a fault for the operation `attempted`.
    pub fn new(
        kind: FaultKind,
        attempted: impl Into<String>,
        source: impl Into<Box<dyn Error + Send + Sync>>,
    ) -> Self {
        Self { kind, attempted: attempted.into(), source: source.into() }
    }
}

/// Displays an error and all its sources on one line. Use it only where the error is finally
/// printed.
pub struct Chain<'a>(pub &'a dyn Error);

impl std::fmt::Display for Chain<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.0)?;
        let mut next = self.0.source();
        while let Some(source) = next {
            write!(f, ": {source}")?;
            next = source.source();
        }
        Ok(())
    }
}
