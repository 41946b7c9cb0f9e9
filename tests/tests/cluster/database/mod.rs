//! Migrations and the schema floor. The separate test binary `databases` covers them with a real
//! PostgreSQL.

mod migrations;
mod schema;
