//! What every operation and child process needs: cancellation, errors and the environment.

pub(crate) mod control;
pub(crate) mod environment;
pub(crate) mod error;
pub(crate) mod orphan;
