//! Replaces the data directory with a complete base backup, together with an external WAL directory
//! and tablespaces. The steps are recorded before the first one runs. If pgherd or the machine
//! crashes, pgherd completes them at its next start.

use crate::data_dir::moving::{move_in, move_out, move_to_new, relink};
use crate::data_dir::{own_files, rewind_marker};
use crate::process::error::{Outcome, Tried};
use crate::server::control_data::is_data;
use crate::server::{Postgres, files};
use pgherd_postmaster::{Alive, alive};
use pgherd_state_file::names;
use pgherd_types::{bail, err};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// One directory that is swapped.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Part {
    /// The path of the directory.
    pub place: PathBuf,
    /// The new directory; `None` if the location is to be left empty.
    pub fresh: Option<PathBuf>,
    /// Where the current directory is kept until it is removed.
    #[serde(rename = "aside")]
    pub replaced: PathBuf,
    /// A volume is mounted on `pg_wal`, so only the other entries are moved.
    #[serde(default)]
    pub has_wal_volume: bool,
}

impl Part {
    /// Have the contents of a directory that cannot be renamed been moved aside?
    fn is_emptied(&self) -> Outcome<bool> {
        Ok(
            (self.has_wal_volume || self.replaced.starts_with(&self.place))
                && files::exists(&self.replaced)?,
        )
    }

    fn move_to(&self, to: &Path) -> Outcome<()> {
        match self.has_wal_volume {
            true => move_out(&self.place, to, &|name| is_data(name) && name != "pg_wal"),
            false => move_to_new(&self.place, to),
        }
    }

    fn move_from(&self, from: &Path) -> Outcome<()> {
        match self.has_wal_volume {
            true => move_in(from, &self.place),
            false => move_to_new(from, &self.place),
        }
    }
}

/// Everything that is swapped together.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Swap {
    /// The directories, the data directory last.
    pub parts: Vec<Part>,
    /// Links in the new data directory, relative to it, and their targets.
    pub links: Vec<(PathBuf, PathBuf)>,
}

fn record(server: &Postgres) -> PathBuf {
    server.state.path().join(names::SWAP)
}

/// Swaps the directories. Only unrecognized files of the old ones remain (`own_files.rs`).
pub fn execute(server: &Postgres, swap: &Swap) -> Outcome<()> {
    let text =
        serde_json::to_string(swap).tried(|| "serialize the directory swap record".to_owned())?;
    server.state.write(&record(server), &text)?;
    let mut completed = 0;
    if let Err(e) = roll_forward(swap, &mut completed) {
        // Old and new parts are mixed then, and neither may be used or removed. The panic
        // terminates the agent, and the record makes the next one complete the swap first.
        if let Err(undo) = roll_back(swap, completed) {
            let message = err!(
                "could not replace the data directory ({e}) or restore it ({undo})",
                hint = "correct the cause, and start pgherd again"
            );
            panic!("{message}");
        }
        forget(server)?;
        return Err(e);
    }
    finish(server, swap)
}

/// Completes a swap that was interrupted.
pub(crate) fn resume(server: &Postgres) -> Outcome<()> {
    let Some(text) = files::read(&record(server))? else {
        return Ok(());
    };
    let path = record(server);
    let swap: Swap = serde_json::from_slice(&text).tried(|| format!("read {}", path.display()))?;
    if alive(&server.options.data_dir) != Alive::Nothing {
        bail!(
            "could not complete an interrupted replacement of the data directory: PostgreSQL is \
             running in {}",
            server.options.data_dir.display(),
            hint = "stop that server first"
        );
    }
    log::warn!("the replacement of the data directory was interrupted; completing it now");
    roll_forward(&swap, &mut 0)?;
    finish(server, &swap)
}

/// `completed` counts the parts that have been swapped.
fn roll_forward(swap: &Swap, completed: &mut usize) -> Outcome<()> {
    for part in &swap.parts {
        replace(part)?;
        *completed += 1;
    }
    let Some(data) = swap.parts.last() else {
        return Ok(());
    };
    for (link, target) in &swap.links {
        relink(&data.place.join(link), target)?;
    }
    Ok(())
}

fn replace(part: &Part) -> Outcome<()> {
    if let Some(fresh) = &part.fresh
        && !files::exists(fresh)?
    {
        return Ok(());
    }
    let has_old_content = files::entry_exists(&part.place)? && !part.is_emptied()?;
    if has_old_content {
        part.move_to(&part.replaced)?;
    }
    match &part.fresh {
        Some(fresh) => part.move_from(fresh),
        None => Ok(()),
    }
}

/// Undoes the completed parts and the one that failed. After an error, `roll_forward` can continue.
fn roll_back(swap: &Swap, completed: usize) -> Outcome<()> {
    for (index, part) in swap.parts.iter().enumerate().take(completed + 1).rev() {
        if let Some(fresh) = &part.fresh
            && (index < completed || files::exists(fresh) == Ok(false))
        {
            part.move_to(fresh)?;
        }
        if files::exists(&part.replaced)? {
            part.move_from(&part.replaced)?;
        }
    }
    Ok(())
}

fn finish(server: &Postgres, swap: &Swap) -> Outcome<()> {
    // The marker describes the replaced data directory.
    rewind_marker::remove(server)?;
    for part in &swap.parts {
        own_files::retire(server, &part.replaced, &part.place);
    }
    forget(server)
}

fn forget(server: &Postgres) -> Outcome<()> {
    files::remove(&record(server))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::options::PostgresOptions;
    use std::fs;
    use std::path::Path;

    const SEGMENT: &str = "000000010000000000000001";
    const FILES: [&str; 3] = [
        "data/global/1262",
        "data/pg_wal/000000010000000000000001",
        "data/pg_tblspc/16400/PG_15_1/5/16401",
    ];

    /// An old and a new data directory, WAL directory and tablespace, and their swap. The last two
    /// locations also contain unrelated files.
    fn prepared() -> (tempfile::TempDir, PathBuf, Swap) {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().to_owned();
        for (data, wal, space) in [
            ("data", "wal", "space"),
            ("data.clone", "wal/.pgherd.wal.clone", "space/.pgherd.clone"),
        ] {
            for part in [
                &format!("{data}/pg_tblspc"),
                wal,
                &format!("{data}/global"),
                &format!("{space}/PG_15_1/5"),
            ] {
                fs::create_dir_all(dir.join(part)).unwrap();
            }
            fs::write(dir.join(data).join("PG_VERSION"), "15\n").unwrap();
            for file in [
                format!("{data}/global/1262"),
                format!("{wal}/{SEGMENT}"),
                format!("{space}/PG_15_1/5/16401"),
            ] {
                fs::write(dir.join(file), data).unwrap();
            }
            std::os::unix::fs::symlink(dir.join(wal), dir.join(data).join("pg_wal")).unwrap();
            std::os::unix::fs::symlink(dir.join(space), dir.join(data).join("pg_tblspc/16400"))
                .unwrap();
        }
        for others in ["wal/notes", "space/PG_14_1", "wal/lost+found"] {
            fs::create_dir(dir.join(others)).unwrap();
        }
        let part = |place: &str, fresh: &str, replaced: &str| Part {
            place: dir.join(place),
            fresh: Some(dir.join(fresh)),
            replaced: dir.join(replaced),
            has_wal_volume: false,
        };
        let parts = vec![
            part("wal", "wal/.pgherd.wal.clone", "wal/.pgherd.wal.old.1"),
            part(
                "space/PG_15_1",
                "space/.pgherd.clone/PG_15_1",
                "space/.pgherd.old.1",
            ),
            part("data", "data.clone", "data.old.1"),
        ];
        let links = vec![
            ("pg_wal".into(), dir.join("wal")),
            ("pg_tblspc/16400".into(), dir.join("space")),
        ];
        (home, dir, Swap { parts, links })
    }

    fn names(dir: &Path) -> Vec<String> {
        let mut names: Vec<_> = fs::read_dir(dir)
            .unwrap()
            .map(|e| e.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    fn assert_new(dir: &Path) {
        for file in FILES {
            assert_eq!(
                fs::read_to_string(dir.join(file)).unwrap(),
                "data.clone",
                "{file}"
            );
        }
        assert_eq!(names(dir), ["data", "data.pgherd", "space", "wal"]);
        assert_eq!(names(&dir.join("wal")), [SEGMENT, "lost+found", "notes"]);
        assert_eq!(
            names(&dir.join("space")),
            [".pgherd.clone", "PG_14_1", "PG_15_1"]
        );
    }

    #[test]
    fn an_interrupted_swap_is_completed_from_every_step() {
        let (_home, dir, swap) = prepared();
        let options = PostgresOptions::new("a".into(), "s", &dir.join("data"));
        execute(&Postgres::open(options).unwrap(), &swap).unwrap();
        assert_new(&dir);
        // Six moves and two links: the record alone, and after each of the moves.
        for steps in 0..=6 {
            let (_home, dir, swap) = prepared();
            let options = PostgresOptions::new("a".into(), "s", &dir.join("data"));
            let server = Postgres::open(options.clone()).unwrap();
            server
                .state
                .write(&record(&server), &serde_json::to_string(&swap).unwrap())
                .unwrap();
            let moves = swap.parts.iter().flat_map(|p| {
                [
                    (p.place.clone(), p.replaced.clone()),
                    (p.fresh.clone().unwrap(), p.place.clone()),
                ]
            });
            moves
                .take(steps)
                .for_each(|(from, to)| move_to_new(&from, &to).unwrap());
            drop(server);
            drop(Postgres::open(options).unwrap());
            assert_new(&dir);
        }
    }

    #[test]
    fn a_failed_swap_is_rolled_back() {
        let (_home, dir, mut swap) = prepared();
        let server =
            Postgres::open(PostgresOptions::new("a".into(), "s", &dir.join("data"))).unwrap();
        swap.parts[2].replaced = dir.join("no such directory").join("old");
        let cause = execute(&server, &swap).unwrap_err().to_string();
        assert!(cause.contains("rename"), "{cause}");
        for file in FILES {
            assert_eq!(
                fs::read_to_string(dir.join(file)).unwrap(),
                "data",
                "{file}"
            );
        }
        assert!(!record(&server).exists());
    }

    #[test]
    fn a_swap_that_cannot_be_rolled_back_is_completed_by_the_next_agent() {
        let (_home, dir, swap) = prepared();
        let open = || Postgres::open(PostgresOptions::new("a".into(), "s", &dir.join("data")));
        files::make_unreadable(&swap.parts[2].replaced);
        std::panic::catch_unwind(|| execute(&open().unwrap(), &swap)).unwrap_err();
        open().unwrap_err();
        fs::remove_file(&swap.parts[2].replaced).unwrap();
        drop(open().unwrap());
        assert_new(&dir);
    }

    #[test]
    fn an_unreadable_new_directory_is_not_mistaken_for_a_completed_move() {
        let (_home, dir, mut swap) = prepared();
        let server =
            Postgres::open(PostgresOptions::new("a".into(), "s", &dir.join("data"))).unwrap();
        files::make_unreadable(&dir.join("unreadable"));
        swap.parts[2].fresh = Some(dir.join("unreadable"));
        let cause = execute(&server, &swap).unwrap_err().to_string();
        assert!(cause.contains("could not read"), "{cause}");
        for file in FILES {
            assert_eq!(fs::read_to_string(dir.join(file)).unwrap(), "data");
        }
    }

    #[test]
    fn an_unreadable_record_of_an_operation_prevents_the_start_of_the_agent() {
        let (_home, dir, _) = prepared();
        let options = PostgresOptions::new("a".into(), "s", &dir.join("data"));
        drop(Postgres::open(options.clone()).unwrap());
        for name in ["exchange", "in_place", "operation", "rewind"] {
            let record = options.state_dir().join(name);
            files::make_unreadable(&record);
            let cause = Postgres::open(options.clone()).unwrap_err().to_string();
            assert!(cause.contains(&record.display().to_string()), "{cause}");
            fs::remove_file(&record).unwrap();
        }
    }
}
