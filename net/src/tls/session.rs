//! One connection's TLS state, on byte slices.

use std::io::{self, BufRead, Read, Write};

use rustls::Connection;

/// The size of one read during a blocking handshake.
const READ_BYTES: usize = 8 << 10;

/// The keys and buffers of a TLS connection.
#[derive(Debug)]
pub struct Session(Box<Connection>);

impl Session {
    pub(super) fn new(connection: impl Into<Connection>) -> Self {
        let mut connection = connection.into();
        // Callers bound what they seal at once.
        connection.set_buffer_limit(None);
        Self(Box::new(connection))
    }

    /// Decrypts received bytes, and appends their plaintext. Returns whether the peer has ended its side.
    ///
    /// Errors: the peer has sent an alert or an invalid record. [`Session::flush`] then yields the alert for it.
    pub(super) fn open(&mut self, mut bytes: &[u8], plain: &mut Vec<u8>) -> io::Result<bool> {
        while !bytes.is_empty() {
            self.0.read_tls(&mut bytes)?;
            let processed = self.0.process_new_packets();
            let mut reader = self.0.reader();
            while let Ok(chunk @ [_, ..]) = reader.fill_buf() {
                plain.extend_from_slice(chunk);
                let length = chunk.len();
                reader.consume(length);
            }
            if processed.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?.peer_has_closed() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Appends the records for some plaintext.
    ///
    /// Errors: the session has failed, or TLS 1.2 has used up its keys. The records then end with an alert.
    pub(super) fn seal(&mut self, plain: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
        let sealed = self.0.writer().write_all(plain);
        self.flush(out);
        sealed
    }

    /// Appends the records that TLS itself has to send.
    pub(super) fn flush(&mut self, out: &mut Vec<u8>) {
        while self.0.wants_write() {
            self.0.write_tls(out).expect("a vector takes all bytes");
        }
    }

    /// Appends the last records of the connection.
    pub(super) fn close(&mut self, out: &mut Vec<u8>) {
        self.0.send_close_notify();
        self.flush(out);
    }

    pub(super) fn is_handshaking(&self) -> bool {
        self.0.is_handshaking()
    }

    /// Runs the handshake on a blocking stream. Returns the plaintext that came with its last records.
    pub(super) fn shake_hands(&mut self, stream: &mut (impl Read + Write)) -> io::Result<Vec<u8>> {
        let (mut plain, mut buffer, mut opened) = (Vec::new(), [0; READ_BYTES], Ok(false));
        loop {
            let mut out = Vec::new();
            self.flush(&mut out);
            let written = stream.write_all(&out);
            opened.and(written)?;
            if !self.is_handshaking() {
                return Ok(plain);
            }
            opened = match stream.read(&mut buffer) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(bytes) => self.open(&buffer[..bytes], &mut plain),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(false),
                Err(error) => return Err(error),
            };
        }
    }

    /// The first valid DNS name in the certificate that the peer has proved.
    pub fn peer_name(&self) -> Option<String> {
        let certificate = webpki::EndEntityCert::try_from(self.0.peer_certificates()?.first()?).ok()?;
        certificate.valid_dns_names().next().map(str::to_owned)
    }
}
