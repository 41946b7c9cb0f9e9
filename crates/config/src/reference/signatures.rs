//! Reference of the `signatures` keys.

use super::{Key, key};

pub(super) fn keys() -> Vec<Key> {
    vec![
        key(
            "service.NAME.signatures.people",
            "1 to 8",
            "required in `signatures`",
            "Number of different people who must [sign](reference/access.md#require-signatures) a release before this host runs it.",
        ),
        key(
            "service.NAME.signatures.signers",
            "absolute path",
            "required in `signatures`",
            "File of allowed signers, in OpenSSH's format. It is read at each check.",
        ),
    ]
}
