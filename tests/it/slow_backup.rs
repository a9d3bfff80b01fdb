//! A backup is bounded by its lack of progress. The limit is an hour, so this test calls the library
//! with a shorter one instead of running an agent.

use pgherd_backup::{CopyRequest, Expiry, RecoveredCopy, create_repository, take_backup};
use pgherd_postgres::repository::require_pgbackrest;
use pgherd_postgres::settings::backup::{Location, RepositoryOptions};
use pgherd_postgres::{OperationControl, PostgresOptions, start_primary};
use pgherd_process::{PidFd, arguments, descendants};
use pgherd_testkit::eventually::{PATIENCE, eventually_blocking};
use pgherd_testkit::ports::lasting_port;
use pgherd_testkit::postgres::{TestDir, TestPostgres, end_server, options, run_as, sql};
use pgherd_types::{BackupKind, RestoreTarget};
use rustix::process::Signal;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const LIMIT: Duration = Duration::from_secs(5);
/// A sparse file of this size keeps a backup busy until the test truncates it.
const ENDLESS_BYTES: u64 = 1 << 40;

fn owned_directory(path: PathBuf) -> PathBuf {
    fs::create_dir(&path).unwrap();
    let (uid, gid) = run_as().unzip();
    std::os::unix::fs::chown(&path, uid, gid).unwrap();
    path
}

/// The processes of this server's running backup.
fn backup_processes(options: &PostgresOptions) -> Vec<i32> {
    let config = format!("--config={}", options.backup_dir().display());
    let is_backup = |pid: &i32| {
        let words = arguments(*pid);
        words.iter().any(|it| it.starts_with(config.as_bytes()))
            && words.iter().any(|it| it.starts_with(b"backup"))
    };
    let mut processes = descendants(std::process::id().try_into().unwrap());
    processes.retain(is_backup);
    processes
}

fn is_open(file: &Path, pid: i32) -> bool {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd"))
        .into_iter()
        .flatten();
    descriptors
        .flatten()
        .any(|it| it.path().read_link().is_ok_and(|it| it == file))
}

#[tokio::test]
async fn a_backup_is_killed_only_if_it_stalls() {
    if let Err(cause) = require_pgbackrest() {
        return eprintln!("skipped: {cause}");
    }
    let (dir, control) = (TestDir::new(), OperationControl::new(None));
    let mut own = options("a1", dir.path());
    own.stall_timeout = Some(LIMIT);
    own.backup = Some(RepositoryOptions {
        location: Location::Directory(owned_directory(dir.path().join("repository"))),
        stanza: "test".to_owned(),
        // A failed attempt of the asynchronous archiver would delay the next one.
        options: [("archive-async".to_owned(), "n".to_owned())].into(),
        passphrase_variable: None,
    });
    let it = TestPostgres::bootstrapped(own).await.unwrap();
    let (server, own) = (&*it.server, it.server.options());
    start_primary(server, &control).unwrap();
    create_repository(server, &control).unwrap();
    let path = own.data_dir.join("endless");
    let endless = File::create(&path).unwrap();
    endless.set_len(ENDLESS_BYTES).unwrap();

    let backup = |meanwhile: &dyn Fn()| {
        std::thread::scope(|threads| {
            let backup = threads
                .spawn(|| take_backup(server, BackupKind::Full, (Expiry::None, None), &control));
            eventually_blocking(PATIENCE, "the backup reads the endless file", || {
                let is_reading = backup_processes(own)
                    .into_iter()
                    .any(|pid| is_open(&path, pid));
                (is_reading || backup.is_finished()).then_some(())
            });
            meanwhile();
            backup.join().unwrap()
        })
    };
    let freeze = || {
        for pid in backup_processes(own) {
            let _ = PidFd::open(pid).map(|it| it.signal(Signal::STOP));
        }
    };
    let error = backup(&freeze).unwrap_err().to_string();
    assert!(error.contains("made no progress for 5 s"), "{error}");

    let outlast_the_limit = || {
        let began = Instant::now();
        eventually_blocking(PATIENCE, "the backup outlasts the limit", || {
            (began.elapsed() > LIMIT + Duration::from_secs(1)).then_some(())
        });
        endless.set_len(0).unwrap();
    };
    backup(&outlast_the_limit).unwrap();

    // The commands of a copy are idle while its server works.
    let request = CopyRequest {
        options: own,
        dir: &owned_directory(dir.path().join("copy")),
        port: lasting_port(),
        target: &RestoreTarget::default(),
        complete_until: None,
        is_temporary: true,
    };
    let copy = RecoveredCopy::create(&request, &control, &drop).unwrap();
    copy.check().unwrap();
    let data_dir = copy.data_dir();
    copy.serve().unwrap();
    let rows = sql(request.port, "SELECT pg_is_in_recovery()").await;
    end_server(&data_dir);
    assert_eq!(rows.unwrap(), ["t"]);
}
