//! Applies a filter to every string of a message, so that a new field cannot be forgotten.
//! `build.rs` writes the implementations.

use model::output;

use crate::v1;

/// Edits a string in place. The first argument is the field name.
pub type Edit = fn(&str, &mut String);

/// A message or field whose strings can be edited.
pub trait Texts {
    /// Calls `edit` for each string. `field` is the name of the field that holds `self`.
    fn edit_texts(&mut self, field: &str, edit: Edit);

    /// Redacts credentials in URLs.
    fn redact(&mut self) {
        self.edit_texts("", |_, text| {
            if output::has_token(text) {
                *text = output::redact(text).into_owned();
            }
        });
    }

    /// Makes all strings safe to print. Only `tail` and `query` keep their line breaks, because a
    /// tail is printed with a prefix on each line, and a query as a quoted string.
    fn sanitize(&mut self) {
        self.edit_texts("", |field, text| {
            *text = if matches!(field, "tail" | "query") {
                output::sanitize_lines(text)
            } else {
                output::sanitize(text).into()
            };
        });
    }
}

impl Texts for String {
    fn edit_texts(&mut self, field: &str, edit: Edit) {
        edit(field, self);
    }
}

impl<T: Texts> Texts for Option<T> {
    fn edit_texts(&mut self, field: &str, edit: Edit) {
        self.iter_mut().for_each(|it| it.edit_texts(field, edit));
    }
}

impl<T: Texts> Texts for Vec<T> {
    fn edit_texts(&mut self, field: &str, edit: Edit) {
        self.iter_mut().for_each(|it| it.edit_texts(field, edit));
    }
}

/// Edits a backup's metadata, but not its content.
impl Texts for (v1::Backup, Vec<u8>) {
    fn edit_texts(&mut self, field: &str, edit: Edit) {
        self.0.edit_texts(field, edit);
    }
}

include!(concat!(env!("OUT_DIR"), "/texts.rs"));
