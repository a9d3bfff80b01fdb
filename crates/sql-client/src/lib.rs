//! Connects to PostgreSQL or PgBouncer by the rules of libpq: connection strings, password files,
//! `sslmode` and Unix sockets. This crate has no knowledge of the local server.

pub mod client;
pub mod connection;
pub mod conninfo;
pub mod credentials;
mod encryption;
pub mod error;
pub mod libpq_defaults;
pub mod startup;
