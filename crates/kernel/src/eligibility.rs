//! May this member be promoted?

pub mod conditions;
pub mod requirements;
pub mod synchronous;
#[cfg(test)]
mod tests;
