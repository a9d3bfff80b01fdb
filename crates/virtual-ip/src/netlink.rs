//! Requests to the Linux kernel through netlink. The kernel processes a request synchronously, so
//! the response is available as soon as `send` returns.

use netlink_packet_core::{
    DecodeError, EmitWriter, Emitable, EncodeError, NLM_F_ACK, NLM_F_DUMP, NLM_F_DUMP_INTR,
    NLM_F_REQUEST, NetlinkDeserializable, NetlinkHeader, NetlinkMessage, NetlinkMessagePayload,
    NetlinkPayload,
};
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send, socket_with,
};
use std::io::{Error, ErrorKind, Result};
use std::os::fd::OwnedFd;

/// The largest datagram that the kernel sends.
const RESPONSE_BYTES_MAX: usize = 32 << 10;
const MESSAGE_ALIGNMENT: usize = 4;
/// A concurrent change interrupts a dump, which may then lack entries.
const DUMP_ATTEMPTS: usize = 5;

#[derive(Copy, Clone)]
pub(crate) enum Request {
    SetLink = 19,
    NewAddress = 20,
    DeleteAddress = 21,
    GetAddresses = 22,
    NewRoute = 24,
    DeleteRoute = 25,
}

/// The payload of a request. Avoids the netlink crate's enum of all route messages, which would
/// link the code for every message type into the binary.
struct Outgoing<'m>(Request, &'m dyn Emitable);

impl NetlinkMessagePayload for Outgoing<'_> {
    fn message_type(&self) -> u16 {
        self.0 as u16
    }
}

impl Emitable for Outgoing<'_> {
    fn emit_value(&self, out: &mut EmitWriter<'_>) -> std::result::Result<(), EncodeError> {
        self.1.emit_value(out)
    }
}

/// The payload of a response, still encoded.
struct Incoming(Vec<u8>);

impl NetlinkDeserializable for Incoming {
    fn deserialize(_: &NetlinkHeader, bytes: &[u8]) -> std::result::Result<Self, DecodeError> {
        Ok(Self(bytes.to_vec()))
    }
}

pub(crate) fn change(request: Request, flags: u16, message: &impl Emitable) -> Result<()> {
    receive(&submit(request, NLM_F_ACK | flags, message)?).map(drop)
}

/// Returns the encoded entries.
pub(crate) fn dump(request: Request, message: &impl Emitable) -> Result<Vec<Vec<u8>>> {
    let attempt = || receive(&submit(request, NLM_F_DUMP, message)?);
    for _ in 1..DUMP_ATTEMPTS {
        match attempt() {
            Err(e) if e.kind() == ErrorKind::Interrupted => {}
            result => return result,
        }
    }
    attempt()
}

pub(crate) fn unreadable(error: DecodeError) -> Error {
    Error::new(ErrorKind::InvalidData, error.to_string())
}

fn submit(request: Request, flags: u16, message: &impl Emitable) -> Result<OwnedFd> {
    let mut header = NetlinkHeader::default();
    header.flags = NLM_F_REQUEST | flags;
    let mut bytes = Vec::new();
    NetlinkMessage::new(header, Outgoing(request, message).into())
        .emit(&mut bytes)
        .map_err(|e| Error::new(ErrorKind::InvalidInput, e.to_string()))?;
    // The default protocol is NETLINK_ROUTE.
    let socket = socket_with(
        AddressFamily::NETLINK,
        SocketType::RAW,
        SocketFlags::CLOEXEC,
        None,
    )?;
    send(&socket, &bytes, SendFlags::empty())?;
    Ok(socket)
}

/// Reads up to the acknowledgement or the end of the dump.
fn receive(socket: &OwnedFd) -> Result<Vec<Vec<u8>>> {
    let mut entries = Vec::new();
    let mut buffer = vec![0; RESPONSE_BYTES_MAX];
    loop {
        let (len, _) = recv(socket, &mut buffer[..], RecvFlags::DONTWAIT)?;
        let mut rest = &buffer[..len];
        while !rest.is_empty() {
            let message = NetlinkMessage::<Incoming>::deserialize(rest).map_err(unreadable)?;
            if message.header.flags & NLM_F_DUMP_INTR != 0 {
                return Err(ErrorKind::Interrupted.into());
            }
            let len = (message.header.length as usize).next_multiple_of(MESSAGE_ALIGNMENT);
            rest = rest.get(len..).unwrap_or_default();
            match message.payload {
                NetlinkPayload::InnerMessage(Incoming(entry)) => entries.push(entry),
                NetlinkPayload::Error(error) if !error.is_ack() => return Err(error.to_io()),
                NetlinkPayload::Done(done) if let Some(code @ ..0) = done.code => {
                    return Err(Error::from_raw_os_error(-code));
                }
                NetlinkPayload::Error(_) | NetlinkPayload::Done(_) => return Ok(entries),
                _ => {}
            }
        }
    }
}
