//! A DNS server for tests. The tests of `lifecycle` and the end-to-end tests include this file with `#[path]`.

use std::net::{Ipv4Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::{io, thread};

const HEADER_BYTES: usize = 12;
const TYPE_A: u8 = 1;
const TYPE_SRV: u8 = 33;
const NXDOMAIN: u8 = 3;

/// Serves `zone` until the process ends. Each of its lines is `NAME A ADDRESS` or `NAME SRV PRIORITY PORT TARGET`.
pub(crate) fn start(address: impl ToSocketAddrs, zone: &str) -> io::Result<SocketAddr> {
    let socket = UdpSocket::bind(address)?;
    let address = socket.local_addr()?;
    let records: Vec<Record> = zone.lines().map(Record::parse).collect();
    thread::spawn(move || {
        let mut query = [0; 1500];
        while let Ok((length, from)) = socket.recv_from(&mut query) {
            // After an error, the client repeats its query.
            drop(socket.send_to(&respond(&records, &query[..length]), from));
        }
    });
    Ok(address)
}

/// A record in wire format.
struct Record {
    name: Vec<u8>,
    kind: u8,
    data: Vec<u8>,
}

impl Record {
    fn parse(line: &str) -> Self {
        let number = |text: &str| text.parse::<u16>().expect("a number").to_be_bytes();
        let (name, kind, data) = match line.split_whitespace().collect::<Vec<_>>()[..] {
            [name, "A", ip] => (name, TYPE_A, ip.parse::<Ipv4Addr>().expect("an address").octets().to_vec()),
            [name, "SRV", priority, port, target] => (
                name,
                TYPE_SRV,
                [&number(priority), &number("0"), &number(port), &encode_name(target)[..]].concat(),
            ),
            _ => panic!("invalid record: {line}"),
        };
        Self { name: encode_name(name), kind, data }
    }
}

fn encode_name(name: &str) -> Vec<u8> {
    name.split('.')
        .flat_map(|label| [label.len() as u8].into_iter().chain(label.bytes()))
        .chain([0])
        .collect()
}

fn respond(records: &[Record], query: &[u8]) -> Vec<u8> {
    let question = &query[HEADER_BYTES..];
    let (name, rest) = question.split_at(question.iter().position(|byte| *byte == 0).expect("a name") + 1);
    let named = || records.iter().filter(|record| record.name.eq_ignore_ascii_case(name));
    let answers = || named().filter(|record| rest.starts_with(&[0, record.kind]));
    let (code, count) = (if named().count() == 0 { NXDOMAIN } else { 0 }, answers().count() as u8);
    let header = [query[0], query[1], 0x81, 0x80 | code, 0, 1, 0, count, 0, 0, 0, 0];
    let mut response = [&header, name, &rest[..4]].concat();
    for Record { kind, data, .. } in answers() {
        // A pointer to the name in the question, the type, class IN, a TTL of one minute, and the length.
        response.extend([0xc0, HEADER_BYTES as u8, 0, *kind, 0, 1, 0, 0, 0, 60, 0, data.len() as u8]);
        response.extend(data);
    }
    response
}
