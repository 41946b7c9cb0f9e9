//! Authentication, roles and signatures.

mod security;
mod signatures;
