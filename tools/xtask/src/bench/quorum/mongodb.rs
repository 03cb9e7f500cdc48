//! MongoDB: its command line, its replica set, and an upsert that waits for the journals of a majority.

use super::bson::{self, Fields, Value};
use super::connection::{self, Outcome, Protocol};
use crate::bench::node::ANSWER;
use std::io::{Read, Write};

pub(super) const PROGRAM: &str = "mongod";
const REPLICA_SET: &str = "bench";

const OP_MSG: u32 = 2013;
/// Before a message's document come its length, two request numbers, its type, its flags and the type of its section.
const HEADER_BYTES: usize = 21;
const NOT_UNDERSTOOD: &str = "a reply of MongoDB is not understood";

/// The arguments of the node on `port`. The logs of slow queries and of diagnostic data are off, since they cost CPU.
pub(super) fn arguments(data: &str, port: u16) -> Vec<String> {
    vec![
        "--bind_ip=127.0.0.1".into(),
        format!("--port={port}"),
        "--nounixsocket".into(),
        format!("--dbpath={data}"),
        format!("--replSet={REPLICA_SET}"),
        "--oplogSize=512".into(),
        "--wiredTigerCacheSizeGB=1".into(),
        "--quiet".into(),
        "--slowms=10000".into(),
        "--setParameter=diagnosticDataCollectionEnabled=false".into(),
    ]
}

/// Makes a replica set of the nodes. It is an error while one of them is still starting.
pub(super) fn initiate(ports: &[u16]) -> Result<(), String> {
    let mut members = Vec::new();
    for (number, &port) in (0..).zip(ports) {
        ask(port, "isMaster", Value::Integer(1))?;
        let host = format!("127.0.0.1:{port}");
        members.push(bson::document(&[("_id", Value::Integer(number)), ("host", Value::Text(&host))]));
    }
    let settings = [("_id", Value::Text(REPLICA_SET)), ("members", Value::Array(&members))];
    let reply = ask(ports[0], "replSetInitiate", Value::Document(&settings))?;
    let fields = Fields::parse(&reply).ok_or(NOT_UNDERSTOOD)?;
    // An earlier attempt may have succeeded after we had stopped waiting for it.
    if fields.is_true("ok") || fields.text("codeName") == Some("AlreadyInitialized") {
        return Ok(());
    }
    Err(error_text(&fields))
}

/// Calls for the first election, for which a new replica set would wait ten seconds.
pub(super) fn elect(ports: &[u16]) -> Result<(), String> {
    if primary(ports)?.is_none() {
        ask(ports[0], "replSetStepUp", Value::Integer(1))?;
        return Err("no node is the primary".into());
    }
    Ok(())
}

/// The port of the primary, if there is one. It is an error while a node is neither primary nor secondary.
pub(super) fn primary(ports: &[u16]) -> Result<Option<u16>, String> {
    let mut primary = None;
    for &port in ports {
        let reply = ask(port, "isMaster", Value::Integer(1))?;
        let fields = Fields::parse(&reply).ok_or(NOT_UNDERSTOOD)?;
        if fields.is_true("ismaster") {
            primary = Some(port);
        } else if !fields.is_true("secondary") {
            return Err(format!("port {port}: the node is neither primary nor secondary"));
        }
    }
    Ok(primary)
}

/// Sends an administrative command over its own connection, and returns the reply's document.
fn ask(port: u16, command: &str, argument: Value) -> Result<Vec<u8>, String> {
    let mut request = Vec::new();
    push_message(&mut request, &bson::document(&[(command, argument), ("$db", Value::Text("admin"))]));
    let mut stream = connection::connect(port, ANSWER).map_err(connection::at(port))?;
    stream.write_all(&request).map_err(connection::at(port))?;
    let mut header = [0; HEADER_BYTES];
    stream.read_exact(&mut header).map_err(connection::at(port))?;
    let length = bson::read_length(&header).and_then(|length| length.checked_sub(HEADER_BYTES));
    let mut reply = vec![0; length.ok_or(NOT_UNDERSTOOD)?];
    stream.read_exact(&mut reply).map_err(connection::at(port))?;
    Ok(reply)
}

fn push_message(output: &mut Vec<u8>, document: &[u8]) {
    let request_id: u32 = 1;
    let response_to = 0;
    let flags = 0;
    output.extend_from_slice(&bson::length(HEADER_BYTES + document.len()));
    for field in [request_id, response_to, OP_MSG, flags] {
        output.extend_from_slice(&field.to_le_bytes());
    }
    // A section of type 0 holds one document.
    output.push(0);
    output.extend_from_slice(document);
}

fn error_text(fields: &Fields) -> String {
    fields.text("errmsg").unwrap_or("the write or its replication has failed").into()
}

/// An upsert with `w: majority` and `j: true`.
pub(super) struct Upsert;

impl Protocol for Upsert {
    fn encode(&mut self, key: &str, value: &str, output: &mut Vec<u8>) {
        let update = bson::document(&[
            ("q", Value::Document(&[("_id", Value::Text(key))])),
            ("u", Value::Document(&[("v", Value::Text(value))])),
            ("upsert", Value::Boolean(true)),
        ]);
        let command = bson::document(&[
            ("update", Value::Text("values")),
            ("updates", Value::Array(&[update])),
            ("writeConcern", Value::Document(&[("w", Value::Text("majority")), ("j", Value::Boolean(true))])),
            ("$db", Value::Text("bench")),
        ]);
        push_message(output, &command);
    }

    fn decode(&mut self, input: &mut Vec<u8>, _: &mut Vec<u8>) -> Result<Option<Outcome>, String> {
        let Some(message) = bson::read_length(input).and_then(|length| input.get(..length)) else { return Ok(None) };
        let fields = message.get(HEADER_BYTES..).and_then(Fields::parse).ok_or(NOT_UNDERSTOOD)?;
        // `ok` says only that the command has run, and `n` counts the documents that it has written.
        let is_written = fields.is_true("ok") && fields.is_true("n") && !fields.has("writeErrors");
        let outcome = if is_written && !fields.has("writeConcernError") {
            Outcome::Acknowledged
        } else {
            Outcome::Refused(error_text(&fields))
        };
        let length = message.len();
        input.drain(..length);
        Ok(Some(outcome))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(fields: &[(&str, Value)]) -> Outcome {
        let mut input = Vec::new();
        push_message(&mut input, &bson::document(fields));
        assert_eq!(Upsert.decode(&mut input[..input.len() - 1].to_vec(), &mut Vec::new()), Ok(None));
        let outcome = Upsert.decode(&mut input, &mut Vec::new()).unwrap().unwrap();
        assert!(input.is_empty());
        outcome
    }

    #[test]
    fn an_upsert_asks_for_the_journals_of_a_majority() {
        let mut request = Vec::new();
        Upsert.encode("key", "value", &mut request);
        assert_eq!(bson::read_length(&request), Some(request.len()));
        assert_eq!(request[12..HEADER_BYTES], *b"\xdd\x07\0\0\0\0\0\0\0");
        assert_eq!(Fields::parse(&request[HEADER_BYTES..]).unwrap().text("update"), Some("values"));
        let concern = b"\x02w\0\x09\0\0\0majority\0\x08j\0\x01";
        assert!(request.windows(concern.len()).any(|bytes| bytes == concern));
    }

    #[test]
    fn only_a_write_that_a_majority_has_is_acknowledged() {
        let one = |name| (name, Value::Integer(1));
        assert_eq!(outcome(&[one("n"), one("ok")]), Outcome::Acknowledged);
        let not_primary = [("ok", Value::Integer(0)), ("errmsg", Value::Text("not primary"))];
        assert_eq!(outcome(&not_primary), Outcome::Refused("not primary".into()));
        assert_ne!(outcome(&[("n", Value::Integer(0)), one("ok")]), Outcome::Acknowledged);
        assert_ne!(outcome(&[one("n"), one("writeConcernError"), one("ok")]), Outcome::Acknowledged);
        assert!(Upsert.decode(&mut b"\x05\0\0\0\0".to_vec(), &mut Vec::new()).is_err());
    }
}
