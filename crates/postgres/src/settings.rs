//! The configuration that the server must run with: local, dynamic, and the merged result.

pub(crate) mod access_file;
pub mod backup;
pub(crate) mod binaries;
pub(crate) mod bootstrap_method;
pub(crate) mod controlled;
pub mod libraries;
pub(crate) mod local_options;
pub(crate) mod lockout;
pub(crate) mod managed_tls;
pub(crate) mod methods;
pub mod options;
pub mod paths;
pub(crate) mod results;
pub mod server_config;
pub(crate) mod units;
