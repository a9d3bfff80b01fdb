//! ZooKeeper's client protocol. Numbers are big-endian. Every message, string, buffer and list
//! begins with its length in four bytes, which is -1 for null.

use super::options::{Acl, Credential};

/// An error code in a response.
pub(super) type Code = i32;

pub(super) const NO_NODE: Code = -101;
pub(super) const NO_AUTH: Code = -102;
pub(super) const BAD_VERSION: Code = -103;
pub(super) const NODE_EXISTS: Code = -110;
pub(super) const NOT_EMPTY: Code = -111;
/// In a failed transaction, the result of every operation after the one that failed.
const SKIPPED: Code = -2;

pub(super) const ANY_VERSION: i32 = -1;
/// The request ID in a watch notification.
pub(super) const NOTIFICATION: i32 = -1;

const CREATE: i32 = 1;
const DELETE: i32 = 2;
const GET_DATA: i32 = 4;
const SET_DATA: i32 = 5;
const GET_CHILDREN: i32 = 8;
const CHECK: i32 = 13;
const ERROR: i32 = -1;

/// An operation on the node with this path.
pub(super) type Step = (String, Operation);

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Operation {
    /// Creates a node without data.
    Create {
        acl: Vec<Acl>,
        is_ephemeral: bool,
    },
    Delete {
        version: i32,
    },
    SetData {
        data: Vec<u8>,
        version: i32,
    },
    Check {
        version: i32,
    },
    GetData,
    GetChildren,
}

pub(super) enum Request<'r> {
    /// Writes and checks that succeed or fail together. Even a failed transaction needs a quorum.
    Multi(&'r [Step]),
    /// Reads from one state of one server, which may be outdated. Each has its own result.
    MultiRead(&'r [Step]),
    /// A persistent watch on a path and everything below it.
    AddWatch(&'r str),
    Auth(&'r Credential),
    Sasl(&'r [u8]),
    Ping,
    CloseSession,
}

/// The result of an [`Operation`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Outcome {
    Done,
    Written(Stat),
    Node(Node),
    Children(Vec<String>),
    Failed(Code),
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Node {
    pub data: Vec<u8>,
    pub stat: Stat,
}

/// The metadata of a node. A zxid is the position of a transaction among all transactions.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Stat {
    pub created_zxid: i64,
    pub modified_zxid: i64,
    /// When a child was last created or deleted.
    pub children_zxid: i64,
    /// The number of writes since the node was created.
    pub version: i32,
    /// The session of an ephemeral node, otherwise 0.
    pub owner: i64,
}

/// What a client needs to resume a session. The default value requests a new session.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct SessionKey {
    pub id: i64,
    pub password: [u8; 16],
    /// 0 in a response if the session has expired.
    pub timeout_ms: u32,
}

impl SessionKey {
    /// The first message on a connection. It claims that no transaction has been seen, so a server
    /// that was restored from a backup accepts it.
    pub fn encode(&self) -> Vec<u8> {
        let mut message = Encoder::default();
        let timeout_ms = i32::try_from(self.timeout_ms).unwrap_or(i32::MAX);
        message.int(0).long(0).int(timeout_ms).long(self.id);
        message.buffer(&self.password).flag(false);
        message.finish()
    }

    pub fn decode(message: &[u8]) -> Option<Self> {
        let mut fields = Decoder(message);
        let (_protocol, timeout_ms, id) = (fields.int()?, fields.int()?, fields.long()?);
        Some(Self {
            id,
            password: fields.buffer()?.try_into().ok()?,
            timeout_ms: u32::try_from(timeout_ms).ok()?,
        })
    }
}

impl Request<'_> {
    /// The request ID that the response will have. Pings and credentials have fixed ones.
    pub const fn id(&self, sequence: i32) -> i32 {
        match self {
            Self::Ping => -2,
            Self::Auth(_) => -4,
            _ => sequence,
        }
    }

    pub fn encode(&self, id: i32) -> Vec<u8> {
        const PERSISTENT_RECURSIVE: i32 = 1;
        let mut message = Encoder::default();
        message.int(id);
        match self {
            Self::Multi(steps) => message.int(14).steps(steps),
            Self::MultiRead(steps) => message.int(22).steps(steps),
            Self::AddWatch(path) => message.int(106).text(path).int(PERSISTENT_RECURSIVE),
            Self::Auth(it) => message.int(100).int(0).text(&it.scheme).text(&it.secret),
            Self::Sasl(token) => message.int(102).buffer(token),
            Self::Ping => message.int(11),
            Self::CloseSession => message.int(-11),
        };
        message.finish()
    }
}

pub(super) struct Response {
    pub id: i32,
    /// 0 on success, and for a transaction whose operations failed.
    pub code: Code,
    body: Vec<u8>,
}

impl Response {
    pub fn decode(message: &[u8]) -> Option<Self> {
        let mut fields = Decoder(message);
        let (id, _zxid, code) = (fields.int()?, fields.long()?, fields.int()?);
        let body = fields.0.to_vec();
        Some(Self { id, code, body })
    }

    pub fn sasl_token(&self) -> Option<&[u8]> {
        Decoder(&self.body).buffer()
    }

    /// The results of a `Multi` or `MultiRead` request.
    pub fn outcomes(&self) -> Option<Vec<Outcome>> {
        let (mut fields, mut outcomes) = (Decoder(&self.body), Vec::new());
        loop {
            let (kind, [is_end], _code) = (fields.int()?, fields.take()?, fields.int()?);
            if is_end != 0 {
                return Some(outcomes);
            }
            outcomes.push(fields.outcome(kind)?);
        }
    }
}

/// The position and the error of the operation that made a transaction fail.
pub(super) fn failed_step(outcomes: &[Outcome]) -> Option<(usize, Code)> {
    let errors = outcomes.iter().enumerate().filter_map(|(at, it)| match it {
        Outcome::Failed(code) => Some((at, *code)),
        _ => None,
    });
    errors.min_by_key(|(_, code)| matches!(*code, 0 | SKIPPED))
}

#[derive(Default)]
struct Encoder(Vec<u8>);

impl Encoder {
    fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.extend_from_slice(bytes);
        self
    }
    fn int(&mut self, number: i32) -> &mut Self {
        self.bytes(&number.to_be_bytes())
    }
    fn long(&mut self, number: i64) -> &mut Self {
        self.bytes(&number.to_be_bytes())
    }
    fn flag(&mut self, flag: bool) -> &mut Self {
        self.bytes(&[u8::from(flag)])
    }
    fn length(&mut self, length: usize) -> &mut Self {
        self.int(i32::try_from(length).unwrap_or(i32::MAX))
    }
    fn buffer(&mut self, bytes: &[u8]) -> &mut Self {
        self.length(bytes.len()).bytes(bytes)
    }
    fn text(&mut self, text: &str) -> &mut Self {
        self.buffer(text.as_bytes())
    }

    fn steps(&mut self, steps: &[Step]) -> &mut Self {
        for (path, operation) in steps {
            match operation {
                Operation::Create { acl, is_ephemeral } => {
                    self.step(CREATE, path).buffer(&[]).length(acl.len());
                    for it in acl {
                        self.int(it.permissions).text(&it.scheme).text(&it.id);
                    }
                    self.int(i32::from(*is_ephemeral))
                }
                Operation::Delete { version } => self.step(DELETE, path).int(*version),
                Operation::SetData { data, version } => {
                    self.step(SET_DATA, path).buffer(data).int(*version)
                }
                Operation::Check { version } => self.step(CHECK, path).int(*version),
                Operation::GetData => self.step(GET_DATA, path).flag(false),
                Operation::GetChildren => self.step(GET_CHILDREN, path).flag(false),
            };
        }
        self.int(-1).flag(true).int(-1)
    }
    fn step(&mut self, kind: i32, path: &str) -> &mut Self {
        self.int(kind).flag(false).int(-1).text(path)
    }

    fn finish(self) -> Vec<u8> {
        let mut framed = Self::default();
        framed.buffer(&self.0);
        framed.0
    }
}

/// Every method returns `None` if the message is too short or invalid.
struct Decoder<'m>(&'m [u8]);

impl<'m> Decoder<'m> {
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (bytes, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*bytes)
    }
    fn int(&mut self) -> Option<i32> {
        self.take().map(i32::from_be_bytes)
    }
    fn long(&mut self) -> Option<i64> {
        self.take().map(i64::from_be_bytes)
    }
    /// Null is treated as empty.
    fn length(&mut self) -> Option<usize> {
        usize::try_from(self.int()?.max(0)).ok()
    }
    fn buffer(&mut self) -> Option<&'m [u8]> {
        let length = self.length()?;
        self.0.split_off(..length)
    }
    fn text(&mut self) -> Option<String> {
        Some(String::from_utf8_lossy(self.buffer()?).into_owned())
    }

    fn stat(&mut self) -> Option<Stat> {
        let (created_zxid, modified_zxid) = (self.long()?, self.long()?);
        let (_times, version) = (self.take::<16>()?, self.int()?);
        let (_other_versions, owner) = (self.take::<8>()?, self.long()?);
        let (_sizes, children_zxid) = (self.take::<8>()?, self.long()?);
        Some(Stat {
            created_zxid,
            modified_zxid,
            children_zxid,
            version,
            owner,
        })
    }

    fn outcome(&mut self, kind: i32) -> Option<Outcome> {
        Some(match kind {
            CREATE => self.buffer().map(|_path| Outcome::Done)?,
            DELETE | CHECK => Outcome::Done,
            SET_DATA => Outcome::Written(self.stat()?),
            GET_DATA => Outcome::Node(Node {
                data: self.buffer()?.to_vec(),
                stat: self.stat()?,
            }),
            GET_CHILDREN => {
                let names = (0..self.length()?).map(|_| self.text());
                Outcome::Children(names.collect::<Option<_>>()?)
            }
            ERROR => Outcome::Failed(self.int()?),
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_response_is_rejected() {
        let mut message = Encoder::default();
        message.int(7).long(99).int(0);
        message.int(GET_CHILDREN).flag(false).int(0);
        message.length(1).text("a");
        message.int(GET_DATA).flag(false).int(0);
        message.int(-1).bytes(&[0; 68]);
        message.int(ERROR).flag(false).int(NO_NODE).int(NO_NODE);
        message.steps(&[]);
        let outcomes = |length| Response::decode(&message.0[..length])?.outcomes();
        let expected = vec![
            Outcome::Children(vec!["a".to_owned()]),
            Outcome::Node(Node::default()),
            Outcome::Failed(NO_NODE),
        ];
        assert_eq!(outcomes(message.0.len()), Some(expected));
        assert!((0..message.0.len()).all(|length| outcomes(length).is_none()));
    }

    #[test]
    fn the_cause_of_a_failed_transaction_is_found() {
        let outcomes = [0, BAD_VERSION, SKIPPED].map(Outcome::Failed);
        assert_eq!(failed_step(&outcomes), Some((1, BAD_VERSION)));
        assert_eq!(failed_step(&[Outcome::Done]), None);
    }
}
