//! Random passwords for a generated configuration.

use pgherd_node_config::exposure::SAMPLE_PASSWORD;
use pgherd_types::{Result, ResultExt};
use std::io::Read;

/// 128 random bits. The leading letter keeps YAML from reading the digits as a number.
pub fn generate() -> Result<String> {
    let mut bytes = [0; 16];
    let read =
        std::fs::File::open("/dev/urandom").and_then(|mut source| source.read_exact(&mut bytes));
    read.context("could not generate a password")?;
    Ok(format!("p{:032x}", u128::from_be_bytes(bytes)))
}

/// Replaces a sample password at the end of a line, unless the line is a comment.
pub fn replace_sample(line: &str) -> Result<String> {
    match line.split_once(SAMPLE_PASSWORD) {
        Some((key, _)) if !key.contains('#') => Ok(format!("{key}{}", generate()?)),
        _ => Ok(line.to_owned()),
    }
}
