//! Migrations, backups and contracts on a real PostgreSQL.
//! `cargo verify --only databases` installs what these tests need, and runs them.
//!
//! The scripts and commands come from the documentation, so the tests fail if a page is wrong.

mod assets;
mod crashes;
mod django;
mod downtime;
mod notes;
mod page;
mod postgres;
mod rails;
mod rename;
mod site;
