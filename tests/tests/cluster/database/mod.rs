//! Migrations and the schema floor. The program `databases` tests them on PostgreSQL.

mod migrations;
mod schema;
