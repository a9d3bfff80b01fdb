//! A position in the write-ahead log.

use derive_more::Display;
use serde::{Deserialize, Serialize};

/// Log sequence number: a byte position in the WAL.
#[derive(
    Copy,
    Clone,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Debug,
    Default,
    Serialize,
    Deserialize,
    Display,
)]
#[serde(transparent)]
// PostgreSQL's text form, `0/4000060`.
#[display("{:X}/{:X}", self.0 >> 32, self.0 & 0xFFFF_FFFF)]
pub struct Lsn(pub u64);

impl Lsn {
    /// How many bytes this is ahead of `other`; zero if it is not.
    pub const fn ahead_of(self, other: Self) -> u64 {
        self.0.saturating_sub(other.0)
    }
    /// Whether this replay position includes every complete record up to `end`. WAL is flushed and
    /// sent up to the end of a record or of a page, so only a page boundary can be inside a record.
    pub const fn has_replayed(self, end: Self) -> bool {
        const PAGE_BYTES: u64 = 8192;
        const LARGE_RECORD_BYTES: u64 = 1 << 20;
        let missing = end.ahead_of(self);
        missing == 0 || (end.0.is_multiple_of(PAGE_BYTES) && missing < LARGE_RECORD_BYTES)
    }
    /// `0/0`, which PostgreSQL uses for "none".
    pub const fn is_zero(self) -> bool {
        self.0 == 0
    }
}

/// The unused rest of a WAL segment after a forced switch. It holds no records, so it is not lag.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct WalPadding {
    /// A position in the WAL page of the switch record, or the end of that page.
    pub start: Lsn,
    /// The end of the segment.
    pub end: Lsn,
}

impl WalPadding {
    /// How many of the bytes between two positions are padding.
    pub fn between(self, from: Lsn, to: Lsn) -> u64 {
        self.end.min(to).ahead_of(self.start.max(from))
    }
}

/// The text was not two hexadecimal numbers of up to 32 bits with a slash between them.
#[derive(Debug, PartialEq, Eq)]
pub struct NotAnLsn;

impl std::str::FromStr for Lsn {
    type Err = NotAnLsn;
    fn from_str(text: &str) -> Result<Self, NotAnLsn> {
        let (high, low) = text.trim().split_once('/').ok_or(NotAnLsn)?;
        let half = |part: &str| u32::from_str_radix(part, 16).map_err(|_| NotAnLsn);
        Ok(Self(u64::from(half(high)?) << 32 | u64::from(half(low)?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_form_round_trips_and_invalid_input_is_rejected() {
        for text in ["0/0", "0/4000060", "16/B374D848", "FFFFFFFF/FFFFFFFF"] {
            assert_eq!(text.parse::<Lsn>().unwrap().to_string(), text);
        }
        for text in ["", "/", "1", "G/1", "1/1/1", "100000000/0"] {
            assert_eq!(text.parse::<Lsn>(), Err(NotAnLsn), "{text}");
        }
    }
}
