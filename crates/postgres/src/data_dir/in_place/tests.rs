use super::*;
use crate::settings::options::PostgresOptions;

#[test]
fn a_failed_delta_restore_leaves_no_new_link_to_the_wal_of_another_cluster() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let (data, segment) = (dir.join("data"), dir.join("wal/000000010000000000000001"));
    for part in ["data", "wal"] {
        fs::create_dir_all(dir.join(part)).unwrap();
    }
    fs::write(&segment, "").unwrap();
    let written = segment.metadata().unwrap().modified().ok();
    let server = Postgres::open(PostgresOptions::new("a".into(), "s", &data)).unwrap();
    // File times advance in steps of some milliseconds.
    let has_begun_later = (0..100_000).any(|_| {
        Attempt::begin(&server).unwrap();
        Attempt::latest(&server).unwrap().began > written
    });
    assert!(has_begun_later);
    let work = begin(&server, true, false).unwrap();
    std::os::unix::fs::symlink(dir.join("wal"), data.join("pg_wal")).unwrap();
    work.failed(&server).unwrap();
    assert!(segment.exists() && !data.join("pg_wal").is_symlink());
}

#[test]
fn a_failed_method_leaves_only_the_hidden_files_that_were_there_before() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let data = dir.join("data");
    fs::create_dir_all(&data).unwrap();
    fs::write(data.join(".walg.json"), "{}").unwrap();
    let server = Postgres::open(PostgresOptions::new("a".into(), "s", &data)).unwrap();
    for bootstrap in [false, true] {
        let work = begin(&server, false, bootstrap).unwrap();
        fs::write(data.join("PG_VERSION"), "15").unwrap();
        fs::write(data.join(".barman-recover.info"), "").unwrap();
        work.failed(&server).unwrap();
        let entries = files::entries(&data).unwrap();
        let names: Vec<_> = entries.iter().map(|it| it.file_name()).collect();
        assert_eq!(names, [".walg.json"], "bootstrap: {bootstrap}");
    }
    // The backup has a hidden file of the same name as the data directory that it replaces.
    fs::write(data.join("PG_VERSION"), "15").unwrap();
    let work = begin(&server, false, false).unwrap();
    fs::create_dir(&data).unwrap();
    fs::write(data.join(".walg.json"), "restored").unwrap();
    work.failed(&server).unwrap();
    assert_eq!(fs::read_to_string(data.join(".walg.json")).unwrap(), "{}");
}

#[test]
fn a_repeated_restore_keeps_the_configuration_of_the_member() {
    const FILES: [&str; 2] = ["postgresql.auto.conf", "postgresql.base.conf"];
    let temporary = tempfile::tempdir().unwrap();
    let data = temporary.path().join("data");
    fs::create_dir_all(&data).unwrap();
    fs::write(data.join("PG_VERSION"), "15").unwrap();
    let write = |text| {
        for name in FILES {
            fs::write(data.join(name), text).unwrap();
        }
    };
    write("work_mem = '7MB'");
    let server = Postgres::open(PostgresOptions::new("a".into(), "s", &data)).unwrap();
    let attempt = || {
        save_own_files(&server).unwrap();
        let work = begin_restore(&server, true).unwrap();
        write("work_mem = '1MB' # from the backup");
        work
    };
    // The first attempt is interrupted, and the second one fails.
    attempt();
    attempt().failed(&server).unwrap();
    let work = attempt();
    own_files::restore_with_configuration(&server).unwrap();
    work.succeeded(&server).unwrap();
    for name in FILES {
        let text = fs::read_to_string(data.join(name)).unwrap();
        assert_eq!(text, "work_mem = '7MB'", "{name}");
    }
}
