//! The instances that a call applies to.

use model::host::Instances;

/// Either all instances of a service, or a subset.
#[derive(Debug, Clone, Default)]
pub struct Selection(Option<Instances>);

impl Selection {
    /// Only these instances.
    #[must_use]
    pub fn only(instances: Instances) -> Self {
        Self(Some(instances))
    }

    /// Whether the call applies to this instance.
    #[must_use]
    pub fn contains(&self, number: usize) -> bool {
        self.0
            .as_ref()
            .is_none_or(|only| u32::try_from(number).is_ok_and(|number| only.contains(&number)))
    }

    /// Whether the call applies to all instances.
    #[must_use]
    pub fn is_all(&self) -> bool {
        self.0.is_none()
    }

    /// The selected items of `all`, each with its instance number.
    pub fn of<T>(&self, all: impl IntoIterator<Item = T>) -> impl Iterator<Item = (usize, T)> {
        all.into_iter().enumerate().filter(|(number, _)| self.contains(*number))
    }
}
