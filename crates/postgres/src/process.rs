//! What every operation and child process needs: cancellation, errors and the environment.

pub mod control;
pub(crate) mod environment;
pub mod error;
pub(crate) mod orphan;
