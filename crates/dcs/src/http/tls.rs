//! The TLS configuration for connections to a DCS.

use pgherd_tls::{ClientConfig, ClientFiles, ClientMaterial};
use pgherd_types::Result;
use std::sync::Arc;

/// Two values are equal if their files had the same content. The system trust store is not compared,
/// so a value that uses it is equal to no other.
#[derive(Clone, derive_more::Debug)]
#[debug("ClientTls")]
pub struct ClientTls {
    material: ClientMaterial,
    uses_system_store: bool,
    pub(crate) config: Arc<ClientConfig>,
}

impl ClientTls {
    /// Blocks until the files are read. The error names the file.
    pub fn read(files: &ClientFiles) -> Result<Self> {
        let material = files.read()?;
        let config = material.config()?;
        let uses_system_store =
            files.authorities.is_none() && files.issuer.is_none() && !files.insecure;
        Ok(Self {
            material,
            uses_system_store,
            config,
        })
    }

    /// Verifies the CA but not the host name.
    pub(crate) fn for_any_name(&self) -> Result<Self> {
        Ok(Self {
            config: self.material.config_for_any_name()?,
            ..self.clone()
        })
    }
}

impl PartialEq for ClientTls {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.config, &other.config)
            || (self.material == other.material && !self.uses_system_store)
    }
}
