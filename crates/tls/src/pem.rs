//! Reads and parses PEM files of limited size.

use pgherd_types::{Error, Result, err};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde::{Deserialize, Serialize};
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};

/// About four times the size of a bundle of all public CAs.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The content of a file. `Debug` omits the bytes, because they may include a private key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[debug("{} ({} bytes)", self.path.display(), self.bytes.len())]
pub struct PemFile {
    pub path: PathBuf,
    pub bytes: Vec<u8>,
}

impl PemFile {
    /// Blocks until the file is read.
    pub fn read(path: &Path) -> Result<Self> {
        let unreadable = |e: std::io::Error| in_file(path, plain(&e));
        let file = std::fs::File::open(path).map_err(unreadable)?;
        if !file.metadata().map_err(unreadable)?.is_file() {
            return Err(in_file(
                path,
                err!("not a regular file", hint = "specify a PEM file"),
            ));
        }
        let mut bytes = Vec::new();
        file.take(FILE_BYTES_MAX + 1)
            .read_to_end(&mut bytes)
            .map_err(unreadable)?;
        if bytes.len() as u64 > FILE_BYTES_MAX {
            return Err(in_file(path, format!("larger than {FILE_BYTES_MAX} bytes")));
        }
        Ok(Self {
            path: path.to_owned(),
            bytes,
        })
    }

    /// Like `read`, unless `inline` has the content for this path.
    pub(crate) fn find_or_read(path: &Path, inline: &[Self]) -> Result<Self> {
        let found = inline.iter().find(|file| file.path == path);
        found.cloned().map_or_else(|| Self::read(path), Ok)
    }

    /// All certificates, in file order. Fails if there is none.
    pub fn certificates(&self) -> Result<Vec<CertificateDer<'static>>> {
        let certificates: Vec<_> = CertificateDer::pem_slice_iter(&self.bytes)
            .collect::<Result<_, _>>()
            .map_err(|e| self.error(format!("not valid PEM: {e}")))?;
        match certificates.is_empty() {
            true => {
                Err(self.error("has no certificate in PEM format (-----BEGIN CERTIFICATE-----)"))
            }
            false => Ok(certificates),
        }
    }

    pub fn error(&self, what: impl Into<Error>) -> Error {
        in_file(&self.path, what)
    }
}

/// Describes an I/O error, with a hint where there is one.
fn plain(error: &std::io::Error) -> Error {
    match error.kind() {
        ErrorKind::NotFound => err!("no such file"),
        ErrorKind::PermissionDenied => err!(
            "permission denied",
            hint = "make the file readable for the user that runs pgherd"
        ),
        _ => err!("could not read the file: {error}"),
    }
}

/// The cause must not contain key material.
fn in_file(path: &Path, cause: impl Into<Error>) -> Error {
    err!("{}", path.display(), source = cause.into())
}
