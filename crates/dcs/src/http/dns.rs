//! A minimal DNS client for SRV records, which the system resolver does not support.

use super::search_list::SearchList;
use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::rdata::SRV;
use hickory_proto::rr::{Name, RData, RecordType};
use pgherd_clock::boottime;
use pgherd_types::{Error, Instant, Result, bail, err};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};

const CONFIGURATION: &str = "/etc/resolv.conf";
const PORT: u16 = 53;
/// The timeout of one query to one name server.
const DNS_QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// Attempts per name server, because a datagram may be lost.
const ATTEMPTS: usize = 2;
/// Responses are kept for at most this time, even if their TTL is longer.
const CACHE_TTL_MAX: Duration = Duration::from_secs(600);
/// The same limit for negative responses.
const NEGATIVE_CACHE_TTL_MAX: Duration = Duration::from_secs(30);

struct CacheEntry {
    records: Vec<SRV>,
    until: Instant,
}

/// The name servers and a cache of their responses.
pub(crate) struct Resolver {
    servers: Vec<SocketAddr>,
    search_list: SearchList,
    cache: RefCell<BTreeMap<String, CacheEntry>>,
}

impl Resolver {
    pub fn new(servers: Vec<SocketAddr>) -> Self {
        Self {
            servers,
            search_list: SearchList::default(),
            cache: RefCell::default(),
        }
    }

    /// Uses the name servers and the search list of this machine.
    pub fn of_machine() -> Result<Self> {
        match std::fs::read(CONFIGURATION) {
            Ok(text) => Ok(Self::configured_by(&text)),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(Self::configured_by(b"")),
            Err(e) => bail!("could not load {CONFIGURATION}", source = e),
        }
    }

    /// Skips unknown options and invalid lines, as the C library does.
    fn configured_by(text: &[u8]) -> Self {
        let (configuration, errors) = resolv_conf::Config::parse_with_errors(text);
        for error in errors {
            log::debug!("ignoring part of {CONFIGURATION}: {error}");
        }
        let servers = configuration.get_nameservers_or_local().into_iter();
        Self {
            search_list: SearchList::of(&configuration),
            ..Self::new(servers.map(|ip| SocketAddr::new(ip.into(), PORT)).collect())
        }
    }

    /// The records of the first name of the search list that has any, in no particular order. Empty
    /// if there are none.
    pub async fn srv(&self, name: &str) -> Result<Vec<SRV>> {
        let mut failure = None;
        for candidate in self.search_list.candidates(name) {
            match self.srv_of_absolute(&candidate).await {
                Ok(records) if records.is_empty() => {}
                Ok(records) => return Ok(records),
                Err(cause) => failure = failure.or(Some(cause)),
            }
        }
        failure.map_or(Ok(Vec::new()), Err)
    }

    async fn srv_of_absolute(&self, name: &str) -> Result<Vec<SRV>> {
        let now = boottime();
        if let Some(known) = self.cache.borrow().get(name).filter(|it| now < it.until) {
            return Ok(known.records.clone());
        }
        let of_name = |cause: Error| err!("{name}", source = cause);
        let request = request(name).map_err(of_name)?;
        let response = self.query_with_retries(&request).await.map_err(of_name)?;
        let records = response.records.clone();
        self.cache.borrow_mut().insert(name.to_owned(), response);
        Ok(records)
    }

    async fn query_with_retries(&self, request: &Message) -> Result<CacheEntry> {
        let mut failure = err!("no name server is configured");
        for _ in 0..ATTEMPTS {
            for server in &self.servers {
                match query_server(*server, request).await {
                    Ok(response) => return Ok(read(&response)),
                    Err(cause) => {
                        failure = cause.reword(|cause| format!("{cause} from name server {server}"))
                    }
                }
            }
        }
        Err(failure)
    }
}

fn request(name: &str) -> Result<Message> {
    let name = Name::from_utf8(name).map_err(Error::new)?;
    let mut request = Message::query();
    request.metadata.recursion_desired = true;
    request.add_query(Query::query(name, RecordType::SRV));
    Ok(request)
}

/// Queries one name server. A truncated response is retried over TCP.
async fn query_server(server: SocketAddr, request: &Message) -> Result<Message> {
    let within = |e: tokio::time::error::Elapsed| io::Error::new(io::ErrorKind::TimedOut, e);
    let by_udp = tokio::time::timeout(DNS_QUERY_TIMEOUT, query_udp(server, request)).await;
    let mut response = by_udp.map_err(within).flatten();
    if response
        .as_ref()
        .is_ok_and(|response| response.metadata.truncation)
    {
        let by_tcp = tokio::time::timeout(DNS_QUERY_TIMEOUT, query_tcp(server, request)).await;
        response = by_tcp.map_err(within).flatten();
    }
    let response = response.map_err(|e| match e.kind() {
        io::ErrorKind::TimedOut => "no response".to_owned(),
        _ => format!("no response ({e})"),
    })?;
    match response.metadata.response_code {
        ResponseCode::NoError | ResponseCode::NXDomain => Ok(response),
        refused => bail!("response code \"{refused}\""),
    }
}

async fn query_udp(server: SocketAddr, request: &Message) -> io::Result<Message> {
    let any_address = match server {
        SocketAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        SocketAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    };
    let socket = UdpSocket::bind((any_address, 0)).await?;
    socket.connect(server).await?;
    socket.send(&bytes_of(request)?).await?;
    let mut buffer = [0; 4096];
    loop {
        let length = socket.recv(&mut buffer).await?;
        // Any other datagram may be late or forged.
        if let Ok(response) = Message::from_vec(&buffer[..length])
            && matches_query(&response, request)
        {
            return Ok(response);
        }
    }
}

async fn query_tcp(server: SocketAddr, request: &Message) -> io::Result<Message> {
    let mut stream = TcpStream::connect(server).await?;
    let request_bytes = bytes_of(request)?;
    let length = u16::try_from(request_bytes.len()).map_err(io::Error::other)?;
    let framed = [&length.to_be_bytes(), &request_bytes[..]].concat();
    stream.write_all(&framed).await?;
    let mut buffer = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut buffer).await?;
    let response = Message::from_vec(&buffer).map_err(io::Error::other)?;
    match matches_query(&response, request) {
        true => Ok(response),
        false => Err(io::Error::other("the response does not match the query")),
    }
}

fn bytes_of(request: &Message) -> io::Result<Vec<u8>> {
    request.to_vec().map_err(io::Error::other)
}

fn matches_query(response: &Message, request: &Message) -> bool {
    response.metadata.id == request.metadata.id && response.queries == request.queries
}

/// Extracts the records and their TTL. The TTL of a negative response comes from the SOA record.
fn read(response: &Message) -> CacheEntry {
    let mut ttl = CACHE_TTL_MAX;
    let mut records = Vec::new();
    for record in &response.answers {
        if let RData::SRV(srv) = &record.data {
            ttl = ttl.min(Duration::from_secs(record.ttl.into()));
            records.push(srv.clone());
        }
    }
    if records.is_empty() {
        let absence = response
            .authorities
            .iter()
            .find_map(|record| match &record.data {
                RData::SOA(soa) => Some(record.ttl.min(soa.minimum)),
                _ => None,
            });
        ttl = Duration::from_secs(absence.unwrap_or_default().into()).min(NEGATIVE_CACHE_TTL_MAX);
    }
    CacheEntry {
        records,
        until: boottime() + ttl,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hickory_proto::rr::Record;
    use tokio::net::TcpListener;

    fn response_to(request: &[u8], change: fn(&mut Message)) -> Vec<u8> {
        let mut response = Message::from_vec(request).unwrap().into_response();
        let name = response.queries[0].name.clone();
        let srv = SRV::new(1, 0, 8500, Name::from_ascii("dcs.test.").unwrap());
        response.add_answer(Record::from_rdata(name, 60, RData::SRV(srv)));
        change(&mut response);
        response.to_vec().unwrap()
    }

    /// A name server with one record. `change` modifies its UDP responses.
    async fn name_server(change: fn(&mut Message)) -> SocketAddr {
        let (streams, datagrams) = loop {
            let streams = TcpListener::bind("127.0.0.1:0").await.unwrap();
            // Another process may be using the same UDP port.
            if let Ok(datagrams) = UdpSocket::bind(streams.local_addr().unwrap()).await {
                break (streams, datagrams);
            }
        };
        let address = streams.local_addr().unwrap();
        actix_rt::spawn(async move {
            let mut request = [0; 512];
            while let Ok((length, from)) = datagrams.recv_from(&mut request).await {
                let response = response_to(&request[..length], change);
                datagrams.send_to(&response, from).await.unwrap();
            }
        });
        actix_rt::spawn(async move {
            while let Ok((mut stream, _)) = streams.accept().await {
                let mut request = vec![0; stream.read_u16().await.unwrap().into()];
                stream.read_exact(&mut request).await.unwrap();
                let response = response_to(&request, |_| ());
                let length = u16::try_from(response.len()).unwrap();
                stream.write_u16(length).await.unwrap();
                stream.write_all(&response).await.unwrap();
            }
        });
        address
    }

    async fn port_from(servers: Vec<SocketAddr>) -> Result<u16> {
        let records = Resolver::new(servers).srv("_dcs._tcp.test.").await?;
        Ok(records.first().ok_or("no record")?.port)
    }

    #[test]
    fn unknown_options_and_invalid_lines_are_ignored() {
        let resolver = Resolver::configured_by(
            b"options future-option ndots:5 retrans:1\nretry 2\nnameserver nowhere\n\
              nameserver 127.0.0.2\nsearch a.test\n",
        );
        assert_eq!(resolver.servers, ["127.0.0.2:53".parse().unwrap()]);
        assert_eq!(
            resolver.search_list.candidates("_dcs._tcp.db"),
            ["_dcs._tcp.db.a.test.", "_dcs._tcp.db."]
        );
    }

    #[actix_rt::test]
    async fn a_relative_name_is_found_through_the_search_list() {
        let knows_one_name = |response: &mut Message| {
            let code = match response.queries[0].name.to_utf8().as_str() {
                "_dcs._tcp.db.b.test." => return,
                "_dcs._tcp.db." => ResponseCode::ServFail,
                _ => ResponseCode::NXDomain,
            };
            response.answers.clear();
            response.metadata.response_code = code;
        };
        let resolver = Resolver {
            servers: vec![name_server(knows_one_name).await],
            ..Resolver::configured_by(b"search a.test b.test")
        };
        assert_eq!(resolver.srv("_dcs._tcp.db").await.unwrap()[0].port, 8500);
        assert_eq!(resolver.srv("_dcs._tcp.other").await, Ok(Vec::new()));
        assert!(resolver.srv("_dcs._tcp.db.").await.is_err());
    }

    #[actix_rt::test]
    async fn a_truncated_response_is_retried_over_tcp() {
        let cuts = |response: &mut Message| {
            response.answers.clear();
            response.metadata.truncation = true;
        };
        assert_eq!(port_from(vec![name_server(cuts).await]).await, Ok(8500));
    }

    #[actix_rt::test]
    async fn a_failing_name_server_is_skipped() {
        let refuses = |response: &mut Message| {
            response.answers.clear();
            response.metadata.response_code = ResponseCode::Refused;
        };
        let (refusing, working) = (name_server(refuses).await, name_server(|_| ()).await);
        assert_eq!(port_from(vec![refusing, working]).await, Ok(8500));
        let cause = port_from(vec![refusing]).await.unwrap_err();
        assert!(cause.to_string().contains("Refused"), "{cause}");
    }

    #[actix_rt::test]
    async fn a_response_to_another_query_is_ignored() {
        let another = |response: &mut Message| response.metadata.id ^= 1;
        let cause = port_from(vec![name_server(another).await])
            .await
            .unwrap_err();
        assert!(cause.to_string().contains("no response"), "{cause}");
    }
}
