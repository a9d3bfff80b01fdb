//! The TLS configuration for `https` endpoints.

use pgherd_tls::{ClientConfig, ClientFiles, ClientMaterial, TlsError};
use std::fmt;
use std::sync::Arc;

/// Two values are equal if their files had the same content.
#[derive(Clone)]
pub struct ClientTls {
    material: ClientMaterial,
    pub(super) config: Arc<ClientConfig>,
}

impl ClientTls {
    /// Blocks until the files are read. The error names the file.
    pub fn read(files: &ClientFiles) -> Result<Self, TlsError> {
        let material = files.read()?;
        let config = material.config()?;
        Ok(Self { material, config })
    }

    /// Verifies the CA but not the host name.
    pub(crate) fn for_any_name(&self) -> Result<Self, TlsError> {
        Ok(Self {
            config: self.material.config_for_any_name()?,
            material: self.material.clone(),
        })
    }
}

impl PartialEq for ClientTls {
    fn eq(&self, other: &Self) -> bool {
        self.material == other.material
    }
}

impl fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClientTls")
    }
}
