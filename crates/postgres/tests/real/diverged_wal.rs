//! The WAL that a rewind discards is saved in the state directory.

use crate::scene::{End, Scene};
use crate::servers::{free, in_force};
use crate::wal::SEGMENT;
use pgherd_postgres::{apply_dynamic, start_primary, stop_fast};
use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

const LIMIT: u64 = 1 << 30;

fn entries(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).unwrap();
    let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths
}

fn only_divergence(scene: &Scene) -> PathBuf {
    let [dir] = entries(&scene.state("diverged_wal")).try_into().unwrap();
    dir
}

/// The output of the commands that pgherd has logged.
fn dump(dir: &Path) -> String {
    let output = Command::new("sh").arg(dir.join("pg_waldump.txt")).output();
    String::from_utf8(output.unwrap().stdout).unwrap()
}

fn sparse_file(path: &Path, bytes: u64) {
    File::create(path).unwrap().set_len(bytes).unwrap();
}

#[tokio::test]
async fn the_discarded_transactions_can_be_inspected_after_the_rewind() {
    for end in [End::Killed, End::InOrder] {
        let scene = Scene::new(end, |_| ()).await;
        scene.rewind().unwrap();
        scene.is_a_standby_of_the_leader().await;
        let dir = only_divergence(&scene);
        let records = dump(&dir);
        let (before_switch, after_switch) = records.rsplit_once("desc: SWITCH").unwrap();
        assert!(before_switch.contains("desc: UPDATE"));
        assert!(after_switch.contains("desc: COMMIT"), "{after_switch}");
        let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
        assert_eq!([mode(dir.parent().unwrap()), mode(&dir)], [0o700; 2]);
        let modes: Vec<_> = entries(&dir).iter().map(|path| mode(path)).collect();
        assert_eq!(modes, [0o600; 3], "two segments and the commands");
    }
}

#[tokio::test]
async fn a_repeated_rewind_completes_the_copy_and_an_interrupted_one_keeps_it() {
    let scene = Scene::new(End::InOrder, |_| ()).await;
    scene.before_pg_rewind("exit 1");
    scene.rewind().unwrap_err();
    start_primary(&scene.a.server, &free()).unwrap();
    let message = "SELECT pg_logical_emit_message(true, 'written_later', '')";
    scene.a.sql(message).await.unwrap();
    stop_fast(&scene.a.server, &free()).await.unwrap();
    scene.before_pg_rewind("cd \"$data\"; : > global/pg_filenode.map; rm pg_wal/0*; exit 1");
    scene.rewind().unwrap_err();
    assert!(scene.is_interrupted().await);
    let before = dump(&only_divergence(&scene));
    assert!(before.contains("rmgr: LogicalMessage"));
    scene.before_pg_rewind("true");
    scene.rewind().unwrap();
    assert_eq!(dump(&only_divergence(&scene)), before);
}

#[tokio::test]
async fn the_limit_removes_the_oldest_divergence_and_then_stops_the_rewind() {
    let scene = Scene::new(End::InOrder, |_| ()).await;
    let root = scene.state("diverged_wal");
    for (name, age) in [("newer", 100), ("older", 200)] {
        fs::create_dir_all(root.join(name)).unwrap();
        sparse_file(&root.join(name).join("segments"), LIMIT / 2);
        let modified = SystemTime::now() - Duration::from_secs(age);
        let dir = File::open(root.join(name)).unwrap();
        dir.set_modified(modified).unwrap();
    }
    scene.before_pg_rewind("exit 1");
    scene.rewind().unwrap_err();
    let [dir, kept] = entries(&root).try_into().unwrap();
    assert_eq!(kept, root.join("newer"));

    let [first, second, _] = entries(&dir).try_into().unwrap();
    fs::remove_file(&first).unwrap();
    fs::remove_file(&second).unwrap();
    sparse_file(&dir.join("segments"), LIMIT - SEGMENT);
    scene.before_pg_rewind("true");
    let refusal = scene.rewind().unwrap_err().to_string();
    assert!(refusal.contains("discard_unsaved_wal"), "{refusal}");
    assert!(!scene.is_interrupted().await);
    let consent = in_force(r#"{"discard_unsaved_wal": true}"#);
    apply_dynamic(&scene.a.server, consent).await.unwrap();
    scene.rewind().unwrap();
    assert_eq!(only_divergence(&scene), dir);
    assert!(first.exists() && !second.exists());
    assert!(dump(&dir).contains("desc: UPDATE"));
}

#[tokio::test]
async fn in_a_synchronous_mode_a_failed_copy_does_not_stop_the_rewind() {
    let scene = Scene::new(End::InOrder, |_| ()).await;
    fs::write(scene.state("diverged_wal"), "").unwrap();
    scene.rewind().unwrap_err();
    let synchronous = in_force(r#"{"synchronous_mode": true}"#);
    apply_dynamic(&scene.a.server, synchronous).await.unwrap();
    scene.rewind().unwrap();
}
