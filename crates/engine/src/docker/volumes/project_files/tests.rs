//! Tests of deliveries into real directories.

use super::*;
use std::os::unix::fs::symlink;

fn delivery(files: &[(&str, &str)]) -> Delivery {
    let entry = |kind, mode, data: &str| Entry { kind, access: Access { uid: 0, gid: 0, mode }, data: data.into() };
    let mut delivery = Delivery::default();
    for (name, text) in files {
        let parents = Path::new(name).ancestors().skip(1);
        delivery.entries.extend(parents.map(|parent| (parent.to_owned(), entry(EntryType::Directory, 0o750, ""))));
        delivery.entries.insert(name.into(), entry(EntryType::Regular, 0o644, text));
    }
    delivery
}

fn read<const N: usize>(directory: &Path, names: [&str; N]) -> [String; N] {
    names.map(|name| fs::read_to_string(directory.join(name)).unwrap_or_else(|_| "absent".into()))
}

#[test]
fn content_has_the_id_that_git_gives_it() {
    assert_eq!(content_id(b"hello\n"), "ce013625030ba8dba906f756967f9e9ca394464a");
}

// Promise: relative-mounts
#[test]
fn only_unchanged_files_are_updated_and_deleted() {
    let volume = tempfile::tempdir().unwrap();
    let (root, names) = (volume.path(), ["updated", "changed", "old/deleted", "kept", "removed"]);
    let first = delivery(&names.map(|name| (name, "1")));
    first.write(root, None).unwrap();
    ["changed", "kept", "own"].iter().for_each(|name| fs::write(root.join(name), "data").unwrap());
    fs::remove_file(root.join("removed")).unwrap();

    let second = delivery(&[("updated", "2"), ("changed", "2"), ("removed", "1"), ("own", "2"), ("old", "2")]);
    assert_eq!(second.write(root, None).unwrap(), ["changed", "own"]);
    assert_eq!(read(root, names), ["2", "data", "absent", "data", "absent"]);
    assert_eq!(read(root, ["own", "old"]), ["data", "2"]);

    first.write(root, None).unwrap();
    assert_eq!(read(root, names), ["1", "data", "1", "data", "absent"]);
    assert_eq!(read(root, ["own"]), ["data"]);
}

#[test]
fn checkout_of_an_earlier_commit_is_updated_and_keeps_its_modes() {
    let volume = tempfile::tempdir().unwrap();
    let root = volume.path();
    fs::write(root.join("behind"), "1").unwrap();
    fs::write(root.join("edited"), "data").unwrap();
    fs::set_permissions(root.join("behind"), Permissions::from_mode(0o600)).unwrap();
    let mut files = delivery(&[("behind", "2"), ("edited", "2")]);
    files.earlier = ["behind", "edited"].map(|name| (name.to_owned(), [content_id(b"1")].into())).into();
    files.write(root, None).unwrap();
    assert_eq!(read(root, ["behind", "edited"]), ["2", "data"]);
    assert_eq!(fs::metadata(root.join("behind")).unwrap().mode() & 0o777, 0o600);
}

#[test]
fn links_and_manifests_never_lead_outside_the_volume() {
    let host = tempfile::tempdir().unwrap();
    let root = &host.path().join("volume");
    fs::create_dir(root).unwrap();
    fs::write(host.path().join("file"), "1").unwrap();
    symlink("..", root.join("up")).unwrap();
    ["link", SCRATCH_NAME].iter().for_each(|name| symlink("../file", root.join(name)).unwrap());
    let listed: Manifest =
        ["../file", "up/file", "link"].map(|name| (name.to_owned(), (content_id(b"1"), false))).into();
    fs::write(root.join(PROJECT_FILES_NAME), serde_json::to_vec(&listed).unwrap()).unwrap();
    delivery(&[("up/new", "2"), ("link", "2"), ("plain", "2")]).write(root, None).unwrap();
    assert_eq!(read(host.path(), ["file", "new", "volume/plain"]), ["1", "absent", "2"]);
}

#[test]
fn volume_without_files_gets_its_mode_and_stays_empty() {
    let volume = tempfile::tempdir().unwrap();
    fs::set_permissions(volume.path(), Permissions::from_mode(0o755)).unwrap();
    let mut empty = delivery(&[("file", "")]);
    empty.entries.remove(Path::new("file"));
    let creator = ContainerRoot { uid: fs::metadata(volume.path()).unwrap().uid(), gid: 0 };
    for (creator, mode) in [(None, 0o755), (Some(creator), 0o750)] {
        empty.write(volume.path(), creator).unwrap();
        assert_eq!(fs::metadata(volume.path()).unwrap().mode() & 0o777, mode);
    }
    assert_eq!(fs::read_dir(volume.path()).unwrap().count(), 0);
}

#[test]
fn file_that_the_application_deleted_before_the_takeover_stays_deleted() {
    let checkout = tempfile::tempdir().unwrap();
    let root = &checkout.path().join("site");
    fs::create_dir(root).unwrap();
    fs::write(root.join("install.php"), "1").unwrap();
    for args in [["init", "--quiet"], ["add", "site"]] {
        assert!(std::process::Command::new("git").args(args).current_dir(checkout.path()).status().unwrap().success());
    }
    fs::remove_file(root.join("install.php")).unwrap();
    for _ in 0..2 {
        delivery(&[("install.php", "1"), ("new.php", "1")]).write(root, None).unwrap();
        assert_eq!(read(root, ["install.php", "new.php"]), ["absent", "1"]);
    }
}
