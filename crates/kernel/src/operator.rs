//! Operators' requests to this node.

pub mod reinitialization;
pub mod restart;
pub mod validation;
