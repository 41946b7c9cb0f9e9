//! Computes the digest by which a push notices that `bin/contract` has changed.

use model::ContractDigest;
use sha2::{Digest as _, Sha256};

use crate::MAX_BYTES;

const NIX_HASH_CHARS: usize = 32;

/// The digest of a script. Compiled programs have none, and Nix hashes are ignored, because both
/// change with every build.
#[must_use]
pub fn contract_digest(program: &str) -> ContractDigest {
    if !program.starts_with("#!") || program.len() > MAX_BYTES {
        return ContractDigest(None);
    }
    let mut digest = Sha256::new();
    for (at, part) in program.trim_end().split("/nix/store/").enumerate() {
        digest.update(part.get(NIX_HASH_CHARS..).filter(|_| at > 0).unwrap_or(part));
    }
    ContractDigest(digest.finalize().first_chunk().copied().map(u32::from_be_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_digest_ignores_store_hash_in_shebang() {
        let script = |hash: &str, steps| {
            contract_digest(&format!("#!/nix/store/{}-bash/bin/sh\n{steps}", hash.repeat(32))).0
        };
        assert_eq!(script("a", "drop fax"), script("b", "drop fax"));
        assert_ne!(script("a", "drop fax"), script("a", "drop fax title"));
        assert_eq!(contract_digest("\x7fELF").0, None);
    }
}
