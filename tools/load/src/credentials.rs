//! TLS and the login of every connection that the program opens.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use annulus_net::resp::writer;
use annulus_net::tls::{Authorities, CertificateChain, Connector, Stream};

const PASSWORD_VARIABLE: &str = "ANNULUS_PASSWORD";
const REPLY_BYTES_MAX: usize = 1024;

/// The flags that all subcommands share.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Credentials {
    /// Log in as this user; the password is in the variable ANNULUS_PASSWORD [default: default, if that is set]
    #[arg(long, global = true, value_name = "NAME")]
    user: Option<String>,
    /// Connect with TLS, and trust the system's certificate authorities
    #[arg(long, global = true)]
    tls: bool,
    /// Connect with TLS, and trust the authorities in this PEM file instead
    #[arg(long, global = true, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// Connect with TLS, and present this client certificate
    #[arg(long, global = true, value_name = "FILE", requires = "cert_key")]
    cert: Option<PathBuf>,
    /// The key of the client certificate
    #[arg(long = "key", global = true, value_name = "FILE", requires = "cert")]
    cert_key: Option<PathBuf>,
    /// Connect with TLS, and expect this name in the servers' certificates [default: their IP addresses]
    #[arg(long, global = true, value_name = "HOST")]
    sni: Option<String>,
}

#[derive(Default)]
struct Prepared {
    connector: Option<Connector>,
    server_name: Option<String>,
    /// The AUTH command.
    login: Option<Vec<u8>>,
}

static PREPARED: OnceLock<Prepared> = OnceLock::new();

fn read(path: &Path) -> Result<String, String> {
    let bytes = std::fs::read(path).map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

impl Credentials {
    /// Whether any of the flags was given.
    pub(crate) fn is_given(&self) -> bool {
        self.has_tls() || self.user.is_some()
    }

    fn has_tls(&self) -> bool {
        self.tls || self.cacert.is_some() || self.cert.is_some() || self.sni.is_some()
    }

    /// Reads the files, and makes [`open`] use them. The error names the file.
    pub(crate) fn install(self) -> Result<(), String> {
        let connector = self.has_tls().then(|| self.connector()).transpose()?;
        let password = std::env::var(PASSWORD_VARIABLE).ok().or(self.user.as_ref().map(|_| String::new()));
        let login = password.map(|password| {
            let mut command = Vec::new();
            writer::array_header(&mut command, 3);
            for word in ["AUTH", self.user.as_deref().unwrap_or("default"), &password] {
                writer::bulk(&mut command, word.as_bytes());
            }
            command
        });
        assert!(PREPARED.set(Prepared { connector, server_name: self.sni, login }).is_ok(), "flags are read once");
        Ok(())
    }

    fn connector(&self) -> Result<Connector, String> {
        let trusted = match &self.cacert {
            Some(path) => Authorities::parse(&read(path)?).map_err(|error| format!("{}: {error}", path.display()))?,
            None => Authorities::of_system(),
        };
        let own = self.cert.as_ref().zip(self.cert_key.as_ref()).map(|(cert, key)| {
            let chain = CertificateChain::parse(&read(cert)?, &read(key)?);
            chain.map_err(|error| format!("{}: {error}", if error.is_of_key() { key } else { cert }.display()))
        });
        Ok(Connector::new(&trusted, own.transpose()?.as_ref()))
    }
}

/// Runs the TLS handshake and logs in, as far as the flags ask for it, within the socket's timeouts.
pub(crate) fn open(socket: TcpStream) -> io::Result<Stream> {
    let Prepared { connector, server_name, login } = PREPARED.get_or_init(Prepared::default);
    let host = server_name.clone().map_or_else(|| socket.peer_addr().map(|address| address.ip().to_string()), Ok)?;
    let mut stream = match connector {
        Some(connector) => connector.connect(socket, &host)?,
        None => Stream::plain(socket),
    };
    let Some(login) = login else { return Ok(stream) };
    stream.write_all(login)?;
    let (mut reply, mut byte) = (Vec::new(), [0]);
    while !reply.ends_with(b"\n") && reply.len() < REPLY_BYTES_MAX {
        stream.read_exact(&mut byte)?;
        reply.extend(byte);
    }
    if reply == b"+OK\r\n" {
        Ok(stream)
    } else {
        Err(io::Error::other(format!("AUTH: {}", reply.trim_ascii().escape_ascii())))
    }
}
