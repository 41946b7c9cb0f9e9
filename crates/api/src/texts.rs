//! Applies a filter to every string of a message, so that a new field cannot be forgotten. `build.rs` writes the implementations.

use model::output;

use crate::v1;

/// Changes a string. It gets the name of the field too.
pub type Edit = fn(&str, &mut String);

/// A message, or a part of one.
pub trait Texts {
    /// Calls `edit` for each string in it. `field` is the name of the field that holds it.
    fn edit_texts(&mut self, field: &str, edit: Edit);

    /// Hides the credentials in web addresses.
    fn redact(&mut self) {
        self.edit_texts("", |_, text| {
            if output::has_token(text) {
                *text = output::redact(text).into_owned();
            }
        });
    }

    /// Makes it safe to print. Only a program's last output and an alarm's query keep their line breaks: the first is printed
    /// with a mark before each line, the second as a quoted string.
    fn neutralize(&mut self) {
        self.edit_texts("", |field, text| {
            *text = if matches!(field, "tail" | "query") {
                output::neutral_lines(text)
            } else {
                output::neutral(text).into()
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

/// A description, and the file that follows it.
impl Texts for (v1::Backup, Vec<u8>) {
    fn edit_texts(&mut self, field: &str, edit: Edit) {
        self.0.edit_texts(field, edit);
    }
}

include!(concat!(env!("OUT_DIR"), "/texts.rs"));
