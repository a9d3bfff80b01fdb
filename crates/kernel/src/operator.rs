//! Operators' requests to this node.

pub mod restart;
pub mod validation;
