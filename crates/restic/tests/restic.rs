//! Tests against the `restic` program in `PATH`, with repositories in directories and on a local SSH server.

#![expect(clippy::disallowed_methods, reason = "the tests use real files, sockets and processes")]

use model::{
    BackupInfo, BackupPoint, BackupRepository, BackupRetention, ClusterId, Consistency, Expiry, NewPoint, PointLabel,
    Timestamp, VolumeFailure, VolumeName,
};
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;
use swarmlite_restic::{BackupOptions, Restic, Subject};

struct Fixture {
    dir: tempfile::TempDir,
    restic: Restic,
    repository: BackupRepository,
}

/// Runs a cleanup when a test ends.
struct Cleanup<F: FnMut()>(F);

impl<F: FnMut()> Drop for Cleanup<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}

impl Fixture {
    fn new() -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        let repository = BackupRepository {
            location: dir.path().join("repository").display().to_string(),
            password: "correct horse".into(),
            environment: [].into(),
            ssh_key: None,
            ssh_known_hosts: None,
            ca_certificate: None,
        };
        let fixture = Fixture { restic: Restic::new(dir.path().join("cache")), dir, repository };
        fixture.sh("mkdir data");
        fixture
    }

    /// Copies an empty repository whose key has a minimal scrypt cost. With a key from `restic init`, each command spends
    /// half a second of CPU time on the password. Tests of a missing repository do not call this.
    fn init(&self) {
        let empty = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/repository");
        let copy = Command::new("cp").arg("-rT").arg(empty).arg(self.path("repository")).status().unwrap();
        assert!(copy.success());
        self.sh("cd repository; mkdir data index locks snapshots");
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn sh(&self, script: &str) -> String {
        let mut command = Command::new("sh");
        command.args(["-ec", script]).current_dir(self.dir.path()).env("RESTIC_CACHE_DIR", self.path("cache"));
        command.env("RESTIC_REPOSITORY", &self.repository.location).env("RESTIC_PASSWORD", &self.repository.password);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    async fn backup(&self, options: BackupOptions) -> Result<BackupInfo, VolumeFailure> {
        self.backup_from("data", options, &AtomicU64::new(0)).await
    }

    async fn backup_from(
        &self,
        dir: &str,
        options: BackupOptions,
        progress: &AtomicU64,
    ) -> Result<BackupInfo, VolumeFailure> {
        let new = new_point(options);
        let mut upload = self.restic.begin_upload(&self.repository, &new, None).await?;
        let survey = upload.survey(&self.path(dir)).await?;
        let id = upload.save(&new, &[(&volume(), &survey)], progress).await.map_err(|error| error.failure)?;
        Ok(upload.confirm(&id).await?.backup_of(&volume()).unwrap())
    }

    async fn backup_state(&self, second: u64) -> BackupInfo {
        self.restic.backup_state(&self.repository, &options(second), &[], b"state").await.unwrap().0
    }

    async fn list(&self) -> Result<Vec<BackupInfo>, VolumeFailure> {
        Ok(BackupPoint::backups_in(&self.restic.list_points(&self.repository, &[volume()].into()).await?, &volume()))
    }

    async fn restore(&self, backup: &BackupInfo) -> Result<PathBuf, VolumeFailure> {
        self.sh("mkdir -p restored");
        let restored = self.path("restored");
        self.restic.restore(&self.repository, &[(&volume(), &backup.id, &restored)], &AtomicU64::new(0)).await?;
        Ok(restored)
    }

    async fn expire(&self, expired: &[&BackupInfo]) -> Result<(), VolumeFailure> {
        let (repository, expired) = (self.repository.clone(), expired.iter().map(|backup| backup.id.clone()).collect());
        self.restic.expire(&Expiry { repository, swarm: swarm("a"), expired, verify: None, prune: true }).await
    }

    async fn expire_states(&self, last: u32) {
        let retention = BackupRetention { last, ..BackupRetention::default() };
        self.restic.expire_states(&self.repository, &swarm("a"), retention, false, options(100).time).await.unwrap();
    }

    fn mount_tmpfs(&self, name: &'static str) -> Cleanup<impl FnMut()> {
        self.sh(&format!("mkdir {name}; mount -t tmpfs -o size=256k tmpfs {name}"));
        let path = self.path(name);
        Cleanup(move || drop(Command::new("umount").arg("-l").arg(&path).status()))
    }

    fn locks(&self) -> usize {
        fs::read_dir(self.path("repository/locks")).map_or(0, Iterator::count)
    }
}

fn swarm(letter: &str) -> ClusterId {
    letter.repeat(25).parse().unwrap()
}

fn volume() -> VolumeName {
    "--db, [data]*".parse().unwrap()
}

fn new_point(BackupOptions { swarm, time, create_repository }: BackupOptions) -> NewPoint {
    let (volumes, label) = ([(volume(), Consistency::Stopped)].into(), PointLabel::default());
    NewPoint { volumes, label, swarm, time, is_preliminary: false, is_hidden_from_older: false, create_repository }
}

fn options(second: u64) -> BackupOptions {
    BackupOptions {
        swarm: swarm("a"),
        time: Timestamp((1_700_000_000 + second) * 1_000_000_000 + 123_456_789),

        create_repository: true,
    }
}

#[track_caller]
fn assert_fails<T: std::fmt::Debug>(result: Result<T, VolumeFailure>, expected: &str) {
    let message = result.unwrap_err().message;
    assert!(message.contains(expected), "{message}");
}

fn metadata(path: &Path) -> (u32, u32, u32, i64, i64) {
    let metadata = path.symlink_metadata().unwrap();
    (metadata.uid(), metadata.gid(), metadata.mode(), metadata.mtime(), metadata.mtime_nsec())
}

/// Returns an unused port below the ephemeral ones, which the kernel could give to another socket in the meantime.
fn free_port() -> u16 {
    static TRIED: AtomicU32 = AtomicU32::new(0);
    // Concurrent processes start at different ports, and each call continues after the previous one.
    let first = 10_000 + std::process::id() % 900 * 10;
    let mut ports = (0..100).map(|_| u16::try_from(first + TRIED.fetch_add(1, Ordering::Relaxed)).unwrap());
    ports.find(|port| std::net::TcpListener::bind(("127.0.0.1", *port)).is_ok()).expect("no port is free")
}

async fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let deadline = tokio::time::Instant::now() + Duration::from_mins(2);
    while !condition() {
        assert!(tokio::time::Instant::now() < deadline, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
#[ignore = "requires restic and root"]
async fn snapshots_that_another_node_deleted_leave_the_cache() {
    let f = Fixture::new();
    f.init();
    let backup = f.backup(options(1)).await.unwrap();
    f.sh("mkdir -p outside/snapshots/00; for n in $(seq 16); do touch outside/snapshots/00/$(printf %064d $n); done
          cp -r outside/snapshots/00 cache/*/snapshots; ln -s ../outside cache/$(printf %064d 0)");
    f.list().await.unwrap();
    assert_eq!(f.sh("find cache -path '*/snapshots/*' -type f -printf %f"), backup.id);
    assert_eq!(f.sh("ls outside/snapshots/00").lines().count(), 16);
}

#[tokio::test]
#[ignore = "requires restic and root"]
async fn restore_returns_the_content_and_the_root_directory() {
    let f = Fixture::new();
    f.sh("cd data; mkdir sub; echo one >sub/file; ln sub/file hard; ln -s sub link; mkfifo pipe; echo x >./--help
          truncate -s 8M sparse; chown -R 70:71 .; chmod 2750 .");
    rustix::fs::setxattr(f.path("data"), "user.a", b"\0,b", rustix::fs::XattrFlags::empty()).unwrap();
    let progress = AtomicU64::new(0);
    let backup = f.backup_from("data", options(1), &progress).await.unwrap();
    assert_eq!((backup.time, backup.bytes, backup.files), (options(1).time, Some(6), 6));
    assert!(progress.load(Ordering::Relaxed) >= 8 << 20);

    let listed = f.list().await.unwrap();
    assert_eq!(listed.iter().map(|backup| &backup.id).collect::<Vec<_>>(), [&backup.id]);
    let restored = f.restore(&backup).await.unwrap();
    for name in ["", "sub", "sub/file", "pipe", "--help", "sparse"] {
        assert_eq!(metadata(&restored.join(name)), metadata(&f.path("data").join(name)), "{name}");
    }
    assert_eq!(fs::read(restored.join("link/file")).unwrap(), b"one\n");
    assert_eq!(restored.join("hard").metadata().unwrap().nlink(), 2);
    assert!(restored.join("sparse").metadata().unwrap().blocks() * 512 <= listed[0].bytes.unwrap() + 65536);
    let mut value = [0; 3];
    rustix::fs::getxattr(&restored, "user.a", &mut value).unwrap();
    assert_eq!(&value, b"\0,b");
}

#[tokio::test]
#[ignore = "requires restic and root"]
async fn empty_volume_is_restored_and_wrong_settings_are_explained() {
    let mut f = Fixture::new();
    assert_fails(f.backup(BackupOptions { create_repository: false, ..options(1) }).await, "is shared storage");
    fs::set_permissions(f.path("data"), fs::Permissions::from_mode(0o710)).unwrap();
    let restored = f.restore(&f.backup(options(1)).await.unwrap()).await.unwrap();
    assert_eq!(fs::read_dir(&restored).unwrap().count(), 0);
    assert_eq!(metadata(&restored), metadata(&f.path("data")));
    f.repository.password = "wrong".into();
    assert_fails(f.backup(options(2)).await, "wrong password");
}

#[tokio::test]
#[ignore = "requires restic and root"]
async fn backups_are_incremental_and_expire_for_one_swarm() {
    let f = Fixture::new();
    f.init();
    f.sh("echo old >data/old; touch -d 2020-01-01 data/old; echo new >data/new");
    let state = f.backup_state(0).await;
    let foreign = f.backup(BackupOptions { swarm: swarm("b"), ..options(1) }).await.unwrap();
    let earlier = f.backup(options(2)).await.unwrap();

    // A backup updates the change time of recently modified files, so that restic reads them again. It must leave the
    // old file alone.
    let changed = |name| f.path(name).metadata().map(|file| (file.ctime(), file.ctime_nsec())).unwrap();
    f.sh("touch -d tomorrow data/new");
    let new = new_point(options(3));
    let mut upload = f.restic.begin_upload(&f.repository, &new, None).await.unwrap();
    let survey = upload.survey(&f.path("data")).await.unwrap();
    let id = upload.save(&new, &[(&volume(), &survey)], &AtomicU64::new(0)).await.ok().unwrap();
    let preliminary = BackupInfo { id, ..BackupInfo::default() };
    let before = (changed("data/old"), changed("data/new"));
    f.sh("mv data moved");
    let last = f.backup_from("moved", options(3), &AtomicU64::new(0)).await.unwrap();
    assert!(changed("moved/old") == before.0 && changed("moved/new") > before.1);
    let stored = f.sh(&format!("restic snapshots --no-lock --json {}", last.id));
    assert!(stored.contains(&format!(r#""parent":"{}"#, preliminary.id)), "{stored}");
    assert_fails(f.restore(&preliminary).await, "was not found");

    f.expire(&[&foreign, &earlier]).await.unwrap();
    assert_eq!(f.list().await.unwrap(), [foreign, last]);
    assert_eq!(fs::read_dir(f.path("repository/snapshots")).unwrap().count(), 3);
    assert_eq!(f.sh(&format!("restic dump --no-lock {} /swarm.bak", state.id)), "state");
}

#[tokio::test]
#[ignore = "requires restic and root"]
async fn incomplete_backup_is_not_listed() {
    let f = Fixture::new();
    f.init();
    // Create a file that even root cannot read. A read of `/proc/PID/mem` starts at address 0, which is not mapped.
    f.sh(&format!("echo a >data/good; touch data/bad; mount --bind /proc/{}/mem data/bad", std::process::id()));
    let _mount = Cleanup(|| drop(f.sh("umount -l data/bad")));
    assert_fails(f.backup(options(1)).await, "could not be read");
    assert_eq!(f.list().await.unwrap(), []);
}

#[tokio::test]
#[ignore = "requires restic and root"]
async fn change_after_a_survey_is_noticed() {
    let f = Fixture::new();
    f.init();
    f.sh("echo a >data/file");
    let upload = f.restic.begin_upload(&f.repository, &new_point(options(1)), None).await.unwrap();
    let survey = upload.survey(&f.path("data")).await.unwrap();
    assert!(upload.is_unchanged(&survey).await.unwrap());
    f.sh("echo b >>data/file");
    assert!(!upload.is_unchanged(&survey).await.unwrap());
}

#[tokio::test]
#[ignore = "requires restic and root"]
async fn remembered_parent_is_used_and_its_deletion_fails_at_most_one_attempt() {
    let f = Fixture::new();
    f.init();
    f.sh("echo a >data/file");
    let save = async |parent| {
        let new = NewPoint { create_repository: false, ..new_point(options(1)) };
        let mut upload = f.restic.begin_upload(&f.repository, &new, parent).await?;
        let survey = upload.survey(&f.path("data")).await?;
        let id = upload.save(&new, &[(&volume(), &survey)], &AtomicU64::new(0)).await.map_err(|error| error.failure)?;
        let point = upload.confirm(&id).await?;
        Ok::<_, VolumeFailure>((point.info.id.clone(), upload.next_parent(&point)))
    };
    let (first, parent) = save(None).await.unwrap();
    let (second, parent) = save(parent).await.unwrap();
    assert!(f.sh(&format!("restic snapshots --json {second}")).contains(&format!(r#""parent":"{first}"#)));
    f.sh(&format!("restic forget {second}"));
    let failure = save(parent).await.err();
    assert!(failure.as_ref().is_none_or(|own| own.retryable && !own.repository_damaged), "{failure:?}");
}

#[tokio::test]
#[ignore = "requires restic and root"]
async fn point_has_volumes_and_host_paths_that_plain_restic_restores() {
    let f = Fixture::new();
    f.init();
    f.sh("mkdir -p media/.swarmlite-restore-1 only; echo row >data/table; echo photo >media/photo");
    let names: [VolumeName; 2] = ["rows", "shop:/srv/my media"].map(|name| name.parse().unwrap());
    let label = PointLabel { stack: Some("shop".into()), version: 7, missing: ["volume a, b".into()].into() };
    let new = NewPoint { label, ..new_point(options(1)) };
    let mut upload = f.restic.begin_upload(&f.repository, &new, None).await.unwrap();
    let surveys = [upload.survey(&f.path("data")).await.unwrap(), upload.survey(&f.path("media")).await.unwrap()];
    let id = upload.save(&new, &Vec::from_iter(names.iter().zip(&surveys)), &AtomicU64::new(0)).await.ok().unwrap();
    let point = upload.confirm(&id).await.unwrap();
    assert!(point.label == new.label && point.volumes.keys().eq(&names), "{point:?}");

    f.sh("restic restore latest --tag volume=rows --target all");
    assert_eq!(f.sh("cat all/volumes/rows/table; ls -A 'all/paths/srv/my media'"), "row\nphoto\n");
    f.restic.restore(&f.repository, &[(&names[1], &id, &f.path("only"))], &AtomicU64::new(0)).await.unwrap();
    assert_eq!(f.sh("ls -A only"), "photo\n");
}

// Promise: backup-points
#[tokio::test]
#[ignore = "requires restic and root"]
async fn backup_with_the_volume_at_its_root_is_restored() {
    let f = Fixture::new();
    f.init();
    let tags = "swarmlite,volume=--db%2C%20%5Bdata%5D%2A,bytes=4,apparent-bytes=4,files=1,root=70:71:2750:5:6";
    f.sh(&format!("cd data; echo row >table; restic backup --host {} --tag {tags} .", swarm("a")));
    let backup = f.list().await.unwrap().remove(0);
    assert_eq!((backup.bytes, backup.files), (Some(4), 1));
    let restored = f.restore(&backup).await.unwrap();
    assert_eq!((metadata(&restored), f.sh("cat restored/table")), ((70, 71, 0o42750, 5, 6), "row\n".into()));
}

#[tokio::test]
#[ignore = "requires restic and root"]
async fn password_that_ends_in_white_space_works_with_plain_restic() {
    let mut f = Fixture::new();
    f.repository.password += " ";
    let backup = f.backup(options(1)).await.unwrap();
    assert!(f.sh("restic snapshots --json").contains(&backup.id));
}

#[tokio::test]
#[ignore = "requires restic and root"]
async fn state_of_a_recovered_swarm_is_found_by_its_ancestor() {
    let f = Fixture::new();
    f.init();
    f.backup_state(1).await;
    assert_eq!(f.restic.successor(&f.repository, &swarm("a")).await.unwrap(), None);
    let recovered = BackupOptions { swarm: swarm("b"), ..options(2) };
    f.restic.backup_state(&f.repository, &recovered, &[&swarm("a")], b"state").await.unwrap();
    assert_eq!(f.restic.successor(&f.repository, &swarm("a")).await.unwrap().unwrap().time, recovered.time);
}

#[tokio::test]
#[ignore = "requires restic and root"]
async fn full_repository_is_reported_and_pruned() {
    let f = Fixture::new();
    let _mount = f.mount_tmpfs("repository");
    f.sh("head -c 1M /dev/urandom >data/file");
    let result = f.backup(options(1)).await;
    assert!(result.as_ref().is_err_and(|failure| failure.repository_full), "{result:?}");
    assert_fails(result, "repository is full");

    // Simulate a partial upload with a data file (pack) that restic's index does not list.
    let pack = f.path("repository/data/00").join("0".repeat(64));
    fs::write(&pack, [0; 4096]).unwrap();
    f.expire(&[]).await.unwrap();
    assert!(!pack.exists());
}

#[tokio::test]
#[ignore = "requires restic and root"]
async fn backup_succeeds_while_another_process_holds_a_lock() {
    let f = Fixture::new();
    f.init();
    f.sh("echo a >data/file");
    let mut other = tokio::process::Command::new("restic");
    other.args(["backup", "--quiet", "--no-cache", "--stdin", "--repo", &f.repository.location]);
    other.env("RESTIC_PASSWORD", &f.repository.password).stdin(std::process::Stdio::piped());
    let mut other = other.kill_on_drop(true).spawn().unwrap();
    wait_until("the other process locks the repository", || f.locks() > 0).await;
    let backup = f.backup(options(1)).await.unwrap();
    assert_eq!(f.list().await.unwrap(), std::slice::from_ref(&backup));

    // The lock prevented a change to the backup's tags, so an extra snapshot marks the backup as complete. Killing the
    // other process leaves a stale lock. `expire` removes that lock and the extra snapshot. It also updates the
    // backup's tags, which gives the backup a new ID. A restore with the old ID must still work.
    other.kill().await.unwrap();
    f.expire(&[]).await.unwrap();
    assert_eq!(fs::read_dir(f.path("repository/snapshots")).unwrap().count(), 1);
    assert_eq!(fs::read(f.restore(&backup).await.unwrap().join("file")).unwrap(), b"a\n");
}

#[tokio::test]
#[ignore = "requires restic and root"]
async fn lock_of_another_users_process_is_kept() {
    let f = Fixture::new();
    f.sh("restic init; chown -R 70:70 repository; chmod 755 .");
    let mut other = tokio::process::Command::new("restic");
    other.args(["backup", "--quiet", "--no-cache", "--stdin", "--repo", &f.repository.location]).uid(70).gid(70);
    other.env("RESTIC_PASSWORD", &f.repository.password).env_remove("TMPDIR").stdin(std::process::Stdio::piped());
    let _other = other.kill_on_drop(true).spawn().unwrap();
    // A lock's temporary file has a longer name.
    let is_lock = |file: std::io::Result<fs::DirEntry>| file.unwrap().file_name().len() == 64;
    wait_until("the repository is locked", || fs::read_dir(f.path("repository/locks")).unwrap().any(is_lock)).await;
    let expired = f.expire(&[]).await;
    assert_fails(expired, "is locked");
    assert_eq!(f.locks(), 1);
}

#[tokio::test]
#[ignore = "requires restic and root"]
async fn full_local_disk_is_reported() {
    let f = Fixture::new();
    f.init();
    let _mount = f.mount_tmpfs("restored");
    f.sh("head -c 1M /dev/urandom >data/file");
    assert_fails(f.restore(&f.backup(options(1)).await.unwrap()).await, "the node's disk is full");
}

#[tokio::test]
#[ignore = "requires restic and root"]
async fn unreachable_repository_is_reported() {
    let mut f = Fixture::new();
    f.repository.location = format!("s3:http://127.0.0.1:{}/bucket", free_port());
    f.repository.environment =
        ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"].map(|name| (name.into(), "test-key".into())).into();
    assert_fails(tokio::time::timeout(Duration::from_secs(55), f.list()).await.unwrap(), "is unreachable");
}

#[tokio::test]
#[ignore = "requires restic, sshd and root"]
async fn sftp_checks_keys_and_a_dropped_backup_removes_its_lock() {
    let mut f = Fixture::new();
    let port = free_port();
    f.sh(
        "mkdir -p /run/sshd; for key in host user; do ssh-keygen -q -t ed25519 -N '' -f $key; done; echo a >data/file",
    );
    let dir = f.dir.path().display().to_string();
    let config = format!(
        "ListenAddress 127.0.0.1:{port}\nHostKey {dir}/host\nAuthorizedKeysFile {dir}/user.pub\nStrictModes no\n\
         PidFile none\nPasswordAuthentication no\nUsePAM yes\nSubsystem sftp internal-sftp\n"
    );
    fs::write(f.path("config"), config).unwrap();
    let mut server = tokio::process::Command::new("/usr/sbin/sshd");
    let _server = server.arg("-Df").arg(f.path("config")).kill_on_drop(true).spawn().unwrap();
    wait_until("sshd listens", || std::net::TcpStream::connect(("127.0.0.1", port)).is_ok()).await;

    let read = |name: &str| fs::read_to_string(Path::new(&dir).join(name)).unwrap();
    f.repository.location = format!("sftp://root@127.0.0.1:{port}/{dir}/repository");
    f.repository.ssh_key = Some(read("host"));
    f.repository.ssh_known_hosts = Some(format!("[127.0.0.1]:{port} {}", read("user.pub")));
    assert_fails(f.list().await, "host key");
    f.repository.ssh_known_hosts = Some(format!("[127.0.0.1]:{port} {}", read("host.pub")));
    assert_fails(f.list().await, "failed to log in");
    f.repository.ssh_key = Some(read("user").trim().replace('\n', "\r\n"));
    assert_fails(f.list().await, "does not exist");
    assert_fails(f.list().await, "the first backup creates");
    let restored = f.restore(&f.backup(options(1)).await.unwrap()).await.unwrap();
    assert_eq!(fs::read(restored.join("file")).unwrap(), b"a\n");

    f.sh("truncate -s 1T data/large");
    let progress = AtomicU64::new(0);
    // Count the locks inside the future: `select!` drops the backup before it runs a branch's handler.
    let count_locks = async {
        wait_until("restic reads", || progress.load(Ordering::Relaxed) > 0).await;
        f.locks()
    };
    tokio::select! {
        biased;
        result = f.backup_from("data", options(2), &progress) => panic!("finished: {result:?}"),
        locks = count_locks => assert_eq!(locks, 1),
    }
    wait_until("the lock is removed", || f.locks() == 0).await;
}

#[tokio::test]
#[ignore = "requires restic and root"]
async fn restore_cannot_write_through_a_link_or_into_a_device() {
    let f = Fixture::new();
    f.init();
    f.sh("mkdir data/dir outside; echo a >data/dir/file");
    let backup = f.backup(options(1)).await.unwrap();
    // restic 0.14 writes through whatever has the name already, as it does for a snapshot with duplicate names.
    for target in ["outside", "repository"] {
        f.sh(&format!("rm -rf restored; mkdir restored; ln -s \"$PWD/{target}\" restored/dir"));
        drop(f.restore(&backup).await);
        assert!(!f.path(target).join("file").exists(), "{target}");
    }
    // The device is /dev/null. A restore either fails to open it, or replaces it with the file.
    f.sh("rm -rf restored; mkdir -p restored/dir; mknod restored/dir/file c 1 3");
    assert!(f.restore(&backup).await.is_err() || f.path("restored/dir/file").is_file());
}

#[tokio::test]
#[ignore = "requires restic and root"]
async fn backup_sees_only_the_volume_the_cache_and_the_repository() {
    let mut f = Fixture::new();
    f.sh("echo a >outside; mkdir real; ln -s real repository; truncate -s 1T data/large");
    f.repository.location += "/";
    let _mount = f.mount_tmpfs("data/mounted");
    let progress = AtomicU64::new(0);
    // Dropping this future stops restic, so it must outlive the `select!`.
    let mut backup = std::pin::pin!(f.backup_from("data", options(1), &progress));
    tokio::select! {
        biased;
        result = &mut backup => panic!("finished: {result:?}"),
        () = wait_until("restic reads", || progress.load(Ordering::Relaxed) > 0) => {
            f.sh(r#"for process in /proc/[0-9]*; do
                      for dir in $process/cwd/volumes/*; do
                        if [ "$dir" -ef data ]; then root=$process/root; data=$dir; fi
                      done
                    done
                    test -e "${data:?}/large"; test -e "$root$PWD/real/config"
                    for path in "$PWD/outside" "$PWD/data" /etc/shadow /proc /run "$PWD/cache/usr"; do test ! -e "$root$path"; done
                    for path in "$root/usr" "$data" "$data/mounted" "$root/"; do test ! -w "$path"; done"#);
        }
    }
}

#[tokio::test]
#[ignore = "requires restic and root"]
async fn special_files_and_privileged_attributes_are_restored() {
    let f = Fixture::new();
    f.init();
    f.sh("cd data; mknod device c 1 3; echo a >file; chown 70:71 file; chmod 6700 file");
    rustix::fs::setxattr(f.path("data/file"), "trusted.a", b"b", rustix::fs::XattrFlags::empty()).unwrap();
    let restored = f.restore(&f.backup(options(1)).await.unwrap()).await.unwrap();
    for name in ["device", "file"] {
        assert_eq!(metadata(&restored.join(name)), metadata(&f.path("data").join(name)), "{name}");
    }
    assert_eq!(rustix::fs::getxattr(restored.join("file"), "trusted.a", &mut [0; 1]), Ok(1));
}

#[tokio::test]
#[ignore = "requires restic and root"]
async fn damage_is_reported_and_stops_the_deletion_of_backups() {
    let f = Fixture::new();
    f.init();

    f.sh("echo a >data/small");
    let intact = f.backup(options(1)).await.unwrap();
    f.sh("head -c 2M /dev/urandom >data/large");
    let backup = f.backup(options(2)).await.unwrap();
    f.restic.verify(&f.repository, &backup.id).await.unwrap();

    let pack = "$(find repository/data -type f -size +1000k)";
    f.sh(&format!("printf damaged | dd of={pack} bs=1 seek=100 conv=notrunc"));
    assert!(f.restic.verify(&f.repository, &backup.id).await.unwrap_err().repository_damaged);
    assert!(f.restore(&backup).await.unwrap_err().repository_damaged);

    f.sh(&format!("rm -r restored {pack}"));
    assert!(f.restore(&backup).await.unwrap_err().repository_damaged);
    let nothing =
        Expiry { repository: f.repository.clone(), swarm: swarm("a"), expired: vec![], verify: None, prune: false };
    assert!(f.restic.expire(&nothing).await.unwrap_err().repository_damaged);
    assert!(f.expire(&[&intact]).await.unwrap_err().repository_damaged);
    assert_eq!(f.list().await.unwrap(), [intact, backup]);
}

#[tokio::test]
#[ignore = "requires restic and root"]
async fn repository_without_any_free_space_is_pruned() {
    let f = Fixture::new();
    let _mount = f.mount_tmpfs("repository");
    f.init();
    f.sh("mount -o remount,size=4m repository; head -c 1M /dev/urandom >data/file");
    let first = f.backup(options(1)).await.unwrap();
    f.sh("echo a >data/file");
    let last = f.backup(options(2)).await.unwrap();
    f.sh("! cat /dev/zero >repository/filler");
    f.expire(&[&first]).await.unwrap();
    assert_eq!(f.list().await.unwrap(), [last]);
    f.backup(options(3)).await.unwrap();
}

// Promise: repository-check
#[tokio::test]
#[ignore = "requires restic and root"]
async fn check_finds_a_corrupt_or_missing_file() {
    let f = Fixture::new();
    let missing = f.restic.check(&f.repository, 1, 1).await.unwrap_err();
    assert!(missing.message.contains("does not exist") && !missing.repository_damaged, "{missing:?}");
    f.init();
    f.sh("head -c 2M /dev/urandom >data/large");
    f.backup(options(1)).await.unwrap();
    f.restic.check(&f.repository, 1, 1).await.unwrap();

    // The file keeps its size, so only the part that reads it fails.
    let pack = "$(find repository/data -type f -size +1000k)";
    f.sh(&format!("printf damaged | dd of={pack} bs=1 seek=100 conv=notrunc"));
    let parts = [f.restic.check(&f.repository, 1, 2).await, f.restic.check(&f.repository, 2, 2).await];
    let failures: Vec<_> = parts.into_iter().filter_map(Result::err).collect();
    assert!(matches!(&failures[..], [only] if only.repository_damaged && !only.retryable), "{failures:?}");

    f.sh(&format!("rm {pack}"));
    let failure = f.restic.check(&f.repository, 1, 1).await.unwrap_err();
    assert!(failure.repository_damaged, "{failure:?}");
    wait_until("the lock is removed", || f.locks() == 0).await;
}

// Promise: repository-check
#[tokio::test]
#[ignore = "requires restic and root"]
async fn check_reports_no_damage_for_a_locked_or_unreachable_repository() {
    let mut f = Fixture::new();
    f.init();
    let mut other = tokio::process::Command::new("restic");
    other.args(["backup", "--quiet", "--no-cache", "--stdin", "--repo", &f.repository.location]);
    other.env("RESTIC_PASSWORD", &f.repository.password).stdin(std::process::Stdio::piped());
    let _other = other.kill_on_drop(true).spawn().unwrap();
    // A lock's temporary file has a longer name.
    let is_lock = |file: std::io::Result<fs::DirEntry>| file.unwrap().file_name().len() == 64;
    wait_until("the repository is locked", || fs::read_dir(f.path("repository/locks")).unwrap().any(is_lock)).await;
    let locked = f.restic.check(&f.repository, 1, 1).await.unwrap_err();
    assert!(locked.repository_locked && !locked.repository_damaged, "{locked:?}");

    f.repository.location = format!("s3:http://127.0.0.1:{}/bucket", free_port());
    f.repository.environment =
        ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"].map(|name| (name.into(), "test-key".into())).into();
    let unreachable = f.restic.check(&f.repository, 1, 1).await.unwrap_err();
    assert!(unreachable.retryable && !unreachable.repository_damaged, "{unreachable:?}");
}

#[tokio::test]
#[ignore = "requires restic and root"]
async fn images_are_kept_while_a_backup_of_the_state_needs_them() {
    let f = Fixture::new();
    f.init();

    f.sh("echo a >data/a; echo b >data/b");
    let mut images = Vec::new();
    // The images of the third state were not uploaded.
    for second in 1..=4 {
        f.backup_state(second).await;
        if second != 3 {
            images.push(f.restic.backup_images(&f.repository, options(second), &f.path("data")).await.unwrap().id);
        }
    }
    f.expire_states(2).await;
    let kept = f.restic.list_images(&f.repository).await.unwrap();
    assert!(kept.iter().map(|backup| &backup.id).eq(&images[1..]), "{kept:?}");

    f.sh("mkdir restored");
    f.restic.restore_files(&f.repository, &kept[0], &["a", "absent"], &f.path("restored")).await.unwrap();
    assert_eq!(f.sh("ls restored; cat restored/a"), "a\na\n");
}

#[tokio::test]
#[ignore = "requires restic and root"]
async fn retention_keeps_the_states_of_the_remaining_points() {
    let f = Fixture::new();
    f.init();
    f.sh("echo a >data/a");
    let (mut volumes, mut states) = (Vec::new(), Vec::new());
    for second in [10, 20, 30] {
        volumes.push(f.backup(options(second)).await.unwrap());
        states.push(f.backup_state(second - 1).await.time);
    }
    f.expire(&[&volumes.remove(1)]).await.unwrap();
    f.expire_states(1).await;
    states.remove(1);
    assert_eq!(f.list().await.unwrap(), volumes);
    let all = f.restic.list_all(&f.repository).await.unwrap();
    assert!(all.iter().filter(|(subject, _)| *subject == Subject::SwarmState).map(|(_, state)| state.time).eq(states));
}

#[tokio::test]
#[ignore = "requires restic and root"]
async fn probe_tells_repositories_apart() {
    let mut f = Fixture::new();
    assert!(f.restic.probe(&f.repository, false).await.unwrap_err().repository_damaged);
    let first = f.restic.probe(&f.repository, true).await.unwrap();
    assert!(first.is_on_own_disk);
    assert_eq!(f.restic.probe(&f.repository, true).await.unwrap(), first);
    f.repository.location += "-other";
    assert_ne!(f.restic.probe(&f.repository, true).await.unwrap().id, first.id);
}
