//! The inspection of a server that pgherd does not manage.

use crate::servers::{primary, primary_with};
use pgherd_postgres::{Extent, inspect};
use pgherd_testkit::postgres::{TestDir, options};
use std::cell::RefCell;
use std::fs::File;
use std::time::{Duration, SystemTime};

#[tokio::test]
async fn a_hung_archiver_is_reported_once_a_file_has_waited_for_a_minute() {
    let dir = TestDir::new();
    let mut options = options("a1", dir.path());
    // The command ends when the test's directory is removed.
    let hangs = "while test -e %p; do sleep 1; done; false";
    for (name, value) in [("archive_mode", "on"), ("archive_command", hangs)] {
        options.parameters.insert(name.to_owned(), value.to_owned());
    }
    let it = primary_with(options.clone()).await;
    let switch = "SELECT pg_walfile_name(pg_switch_wal()) FROM pg_create_restore_point('a')";
    let segment = it.sql(switch).await.unwrap().concat();
    let findings = async || {
        let (_, host) = inspect(&options, None, Extent::Complete(&|_, _| ()))
            .await
            .unwrap();
        Vec::from_iter(host.findings.iter().map(|it| it.error.to_string()))
    };
    assert_eq!(findings().await, [""; 0]);

    let status = format!("pg_wal/archive_status/{segment}.ready");
    let status = File::open(options.data_dir.join(status)).unwrap();
    let earlier = SystemTime::now() - Duration::from_secs(120);
    status.set_modified(earlier).unwrap();
    assert_eq!(findings().await, ["WAL archiving is stalled"]);
}

#[tokio::test]
async fn a_complete_inspection_visits_every_database_and_reports_its_progress() {
    let dir = TestDir::new();
    let it = primary(&dir, "a1").await;
    for name in ["one", "two"] {
        it.sql(&format!("CREATE DATABASE {name}")).await.unwrap();
    }
    let reports = RefCell::new(Vec::new());
    let progress = |visited, total| reports.borrow_mut().push((visited, total));

    let result = inspect(it.server.options(), None, Extent::Complete(&progress)).await;

    assert_eq!(result.unwrap().1.failures, []);
    assert_eq!(reports.into_inner(), [(1, 4), (2, 4), (3, 4), (4, 4)]);
}
