//! Parses a `signatures` table.

use std::path::PathBuf;

use model::signature::MAX_REQUIRED_SIGNERS;

use crate::{
    fragment::absolute_path,
    section::{Field, Section},
    values::number,
};

pub(crate) struct SignaturesFragment {
    pub(crate) people: Field<usize>,
    pub(crate) signers: Field<PathBuf>,
}

pub(crate) fn read(mut section: Section<'_>) -> SignaturesFragment {
    let people = section.read("people", number(1..=MAX_REQUIRED_SIGNERS));
    let signers = section.read("signers", absolute_path);
    section.finish(|_| None);
    SignaturesFragment { people, signers }
}
