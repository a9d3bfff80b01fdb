//! Prepares the files of a failed delta restore (`keep_data`) for the next method.

use super::{InPlace, control_file_in, forget};
use crate::data_dir::attempt::Attempt;
use crate::data_dir::moving::relink;
use crate::data_dir::outside::{self, External};
use crate::data_dir::removal::remove_server_files;
use crate::data_dir::replaced_data::clear;
use crate::process::error::{Outcome, Tried};
use crate::server::Postgres;
use crate::server::control_data::{is_empty, read_major_version};
use crate::server::file_modes::write_server_file;
use std::path::{Path, PathBuf};

impl InPlace {
    pub(super) fn keep_files(&self, server: &Postgres, place: &Path) -> Outcome<()> {
        if is_empty(place).tried(|| format!("read {}", place.display()))? {
            return forget(server);
        }
        let Some(known) = &self.own_targets else {
            return Ok(());
        };
        Attempt::link_mapped_tablespaces(place);
        Attempt::latest(server)?.unlink_foreign_parts(place, known)?;
        self.undo_relocations(place, known)?;
        // Without `PG_VERSION`, the next method would refuse the new tablespaces as foreign.
        if read_major_version(place)?.is_none() {
            let parts = outside::possible_externals(place)?;
            let mut created = parts.iter().filter(|it| !known.contains(&it.target));
            if let Some(version) = created.find_map(External::version) {
                let (file, text) = (place.join("PG_VERSION"), format!("{version}\n"));
                write_server_file(place, &file, &text, server.options.run_as)?;
            }
        }
        // Otherwise the next method would abandon the WAL directory, or refuse it as foreign.
        if let Some(wal) = &self.wal
            && !place.join(&wal.link).is_symlink()
            && remove_server_files(&place.join(&wal.link), &wal.link)?.is_empty()
        {
            relink(&place.join(&wal.link), &wal.target)?;
        }
        let control_file = control_file_in(place)?;
        if control_file == self.control_file {
            return Ok(());
        }
        Self {
            control_file,
            ..self.clone()
        }
        .write(server)
    }

    /// The next method would refuse the member's own part if its link pointed elsewhere. Links to
    /// parts that the attempt has not created must have been removed.
    fn undo_relocations(&self, place: &Path, known: &[PathBuf]) -> Outcome<()> {
        let current = outside::possible_externals(place)?;
        for (link, target) in outside::links(place)? {
            let mut own = self.wal.iter().chain(&self.tablespaces);
            if let Some(own) = own.find(|it| it.link == link && it.place.is_dir())
                && !known.contains(&target)
            {
                for created in current.iter().filter(|it| it.link == link) {
                    clear(&created.place, created.is_wal())?;
                }
                relink(&place.join(link), &own.target)?;
            }
        }
        Ok(())
    }
}
