//! The protocol between agent and guard. Messages have a fixed size and begin with the protocol
//! version. An agent discovers guards of other versions by their socket names. `Replaced` has the
//! same encoding in every version.
//!
//! The stand-in was added without a new version. Older agents send zeros in its field, and older
//! guards ignore both the field and the attached configuration file.

use pgherd_types::{FenceOrder, Instant, LeaseId};
use std::ops::Range;

/// Version of the messages and of the file names in the state directory.
pub(crate) const VERSION: u8 = 1;
/// The message size in bytes. Layout: version, kind, 6 bytes for the stand-in, number, lease,
/// stop_at, kill_at. Integers are little-endian.
pub(crate) const LEN: usize = 40;

const DISARMED: u8 = 1;
const ARMED: u8 = 2;
const QUIT: u8 = 3;
const REPLACED: u8 = 4;
const TAKEN: u8 = 5;
const REFUSED: u8 = 6;

const STAND_IN_FIELD: Range<usize> = 2..8;
/// The largest value of that field. Zero is `Off`, and any other value is a time in milliseconds.
const STAND_IN_KEEP: u64 = (1 << 48) - 1;

/// What the guard does about the stand-in. It applies only while the guard is armed.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub enum StandInOrder {
    /// No stand-in may run.
    #[default]
    Off,
    /// The agent is starting and does not need its REST port yet. A running stand-in continues.
    Keep,
    /// The agent serves `/primary`. If it dies, a stand-in may do so until this time.
    Until(Instant),
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Request {
    /// A new deadline, or none.
    Order(FenceOrder, StandInOrder),
    /// The agent is shutting down. Rejected while a deadline is set.
    Quit,
    /// A guard of another version has taken over.
    Replaced,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Response {
    Accepted,
    Refused,
}

pub(crate) type Message = [u8; LEN];

pub(crate) fn request(number: u64, request: Request) -> Message {
    match request {
        Request::Order(FenceOrder::Disarmed, _) => message(DISARMED, number, [0; 3]),
        Request::Order(
            FenceOrder::Armed {
                lease,
                stop_at,
                kill_at,
            },
            stand_in,
        ) => {
            let lease = lease.as_i64().cast_unsigned();
            let mut bytes = message(
                ARMED,
                number,
                [lease, stop_at.as_millis(), kill_at.as_millis()],
            );
            write_stand_in(&mut bytes, stand_in);
            bytes
        }
        Request::Quit => message(QUIT, number, [0; 3]),
        Request::Replaced => message(REPLACED, number, [0; 3]),
    }
}

pub(crate) fn response(number: u64, response: Response) -> Message {
    message(
        if response == Response::Accepted {
            TAKEN
        } else {
            REFUSED
        },
        number,
        [0; 3],
    )
}

/// Returns `None` for a message that this version cannot decode.
pub(crate) fn read_request(bytes: &[u8]) -> Option<(u64, Request)> {
    if bytes.get(1) == Some(&REPLACED) {
        return Some((0, Request::Replaced));
    }
    let (kind, [number, lease, stop_at, kill_at]) = read(bytes)?;
    let order = match kind {
        DISARMED => FenceOrder::Disarmed,
        ARMED => FenceOrder::Armed {
            lease: LeaseId::new(lease.cast_signed()),
            stop_at: Instant::from_millis(stop_at),
            kill_at: Instant::from_millis(kill_at),
        },
        QUIT => return Some((number, Request::Quit)),
        _ => return None,
    };
    Some((number, Request::Order(order, read_stand_in(bytes))))
}

fn write_stand_in(bytes: &mut Message, order: StandInOrder) {
    let value = match order {
        StandInOrder::Off => 0,
        StandInOrder::Keep => STAND_IN_KEEP,
        StandInOrder::Until(until) => until.as_millis().min(STAND_IN_KEEP - 1),
    };
    bytes[STAND_IN_FIELD].copy_from_slice(&value.to_le_bytes()[..STAND_IN_FIELD.len()]);
}

fn read_stand_in(bytes: &[u8]) -> StandInOrder {
    let mut value = [0; 8];
    value[..STAND_IN_FIELD.len()].copy_from_slice(&bytes[STAND_IN_FIELD]);
    match u64::from_le_bytes(value) {
        0 => StandInOrder::Off,
        STAND_IN_KEEP => StandInOrder::Keep,
        until => StandInOrder::Until(Instant::from_millis(until)),
    }
}

pub(crate) fn read_response(bytes: &[u8]) -> Option<(u64, Response)> {
    match read(bytes)? {
        (TAKEN, [number, ..]) => Some((number, Response::Accepted)),
        (REFUSED, [number, ..]) => Some((number, Response::Refused)),
        _ => None,
    }
}

fn message(kind: u8, number: u64, rest: [u64; 3]) -> Message {
    let mut bytes = [0; LEN];
    bytes[0] = VERSION;
    bytes[1] = kind;
    let (places, _) = bytes[8..].as_chunks_mut();
    for (place, value) in places.iter_mut().zip([number, rest[0], rest[1], rest[2]]) {
        *place = value.to_le_bytes();
    }
    bytes
}

fn read(bytes: &[u8]) -> Option<(u8, [u64; 4])> {
    if bytes.len() != LEN || bytes[0] != VERSION {
        return None;
    }
    let places = bytes[8..].as_chunks().0.first_chunk()?;
    Some((bytes[1], places.map(u64::from_le_bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_and_responses_round_trip() {
        let armed = FenceOrder::Armed {
            lease: LeaseId::new(-7),
            stop_at: Instant::from_millis(u64::MAX),
            kill_at: Instant::from_millis(3),
        };
        for wanted in [
            Request::Order(FenceOrder::Disarmed, StandInOrder::Off),
            Request::Order(armed, StandInOrder::Off),
            Request::Order(armed, StandInOrder::Keep),
            Request::Order(armed, StandInOrder::Until(Instant::from_millis(1 << 40))),
            Request::Quit,
        ] {
            assert_eq!(read_request(&request(9, wanted)), Some((9, wanted)));
            assert_eq!(read_response(&request(9, wanted)), None);
        }
        for wanted in [Response::Accepted, Response::Refused] {
            assert_eq!(
                read_response(&response(u64::MAX, wanted)),
                Some((u64::MAX, wanted))
            );
            assert_eq!(read_request(&response(1, wanted)), None);
        }
    }

    #[test]
    fn the_stand_in_uses_only_bytes_that_the_previous_release_left_unused() {
        let armed = FenceOrder::Armed {
            lease: LeaseId::new(7),
            stop_at: Instant::from_millis(8),
            kill_at: Instant::from_millis(9),
        };
        let mut previous = [0; 40];
        for (at, byte) in [(0, 1), (1, 2), (8, 5), (16, 7), (24, 8), (32, 9)] {
            previous[at] = byte;
        }
        assert_eq!(
            read_request(&previous),
            Some((5, Request::Order(armed, StandInOrder::Off)))
        );
        let mut current = request(5, Request::Order(armed, StandInOrder::Keep));
        current[2..8].fill(0);
        assert_eq!(current, previous);
    }

    #[test]
    fn other_versions_and_sizes_are_rejected_except_for_replaced() {
        let mut foreign = request(1, Request::Quit);
        foreign[0] = VERSION + 1;
        assert_eq!(read_request(&foreign), None);
        assert_eq!(read_request(&request(1, Request::Quit)[..LEN - 1]), None);
        assert_eq!(read_request(&[]), None);
        assert_eq!(
            read_request(&[VERSION + 1, REPLACED]),
            Some((0, Request::Replaced))
        );
    }
}
