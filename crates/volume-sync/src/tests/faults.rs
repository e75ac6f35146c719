//! Tests how a pass (one run of the volume copy protocol) handles faults: a source that changes, a corrupted stream, a
//! modified copy, invalid messages and cancellation.

use std::fs;
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixStream;

use super::{Fixture, Rng, describe, settle};
use crate::message::{Entry, Message, Request, VERSION};
use crate::metadata::{Metadata, Stat};
use crate::wire::{BUSY, MESSAGES, REQUEST, Wire};
use crate::{Pass, Progress, Result, Summary, SyncError, clear, measure, send};

/// Runs a pass, and calls `change` while the sender is in the middle of the 1 MiB file "m".
fn change_during(f: &Fixture, pass: Pass, change: impl FnOnce() + Send) -> (Result<Summary>, Result<Summary>) {
    f.write("m", Rng::new(1).bytes(1 << 20));
    settle();
    let mut change = Some(change);
    let mut hook = |offset, _: &mut [u8]| {
        if let Some(change) = change.take_if(|_| offset > 100_000) {
            change();
        }
        Ok(())
    };
    f.run(pass, &mut hook, &mut |_, _| Ok(()))
}

#[test]
fn only_a_live_pass_tolerates_changes() {
    let changes: [fn(&Fixture); 6] = [
        |f| f.write("a", "already sent"),
        |f| f.write("b", "created"),
        |f| f.write("m", "shrunk"),
        |f| f.write("m", vec![1; 2 << 20]),
        |f| fs::remove_file(f.source.join("z/file")).and_then(|()| fs::remove_dir(f.source.join("z"))).unwrap(),
        |f| fs::remove_file(f.source.join("m")).unwrap(),
    ];
    for change in changes {
        for pass in [Pass::Live, Pass::Final] {
            let f = Fixture::in_memory();
            f.write("a", "old");
            f.write("z/file", "old");
            let (sent, received) = change_during(&f, pass, || change(&f));
            for result in [sent, received] {
                match result {
                    Ok(_) => assert_eq!(pass, Pass::Live),
                    Err(error) => {
                        assert!(pass == Pass::Final && error.to_string().contains("changed during"), "{error}");
                    }
                }
            }
            f.sync(Pass::Final);
        }
    }
}

#[test]
fn a_directory_that_becomes_a_link_is_not_followed() {
    let f = Fixture::new();
    let outside = f.dir.path().join("outside");
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("secret"), "secret").unwrap();
    let before = describe(&outside);
    f.write("z/file", "x");
    let swap = || fs::remove_dir_all(f.source.join("z")).and_then(|()| symlink(&outside, f.source.join("z"))).unwrap();
    assert_eq!(change_during(&f, Pass::Live, swap).1.unwrap().bytes, 1 << 20);
    f.sync(Pass::Live);
    clear(&f.source).unwrap();
    f.write("z/secret", "other");
    f.sync(Pass::Final);
    assert_eq!(describe(&outside), before);
}

#[test]
fn a_copy_that_another_program_changed_is_rejected_and_then_repaired() {
    for name in ["dir/file", "dir/extra"] {
        let f = Fixture::new();
        f.write("dir/file", "right");
        settle();
        f.sync(Pass::Live);
        fs::write(f.target.join(name), "wrong").unwrap();
        let error = f.attempt(Pass::Final).0.unwrap_err();
        assert!(error.is_retryable() && error.to_string().contains("differs"), "{error}");
        f.sync(Pass::Final);
    }
}

#[test]
fn a_damaged_stream_fails_both_ends() {
    let f = Fixture::in_memory();
    for position in (0..70_usize).chain((70..1000).step_by(37)) {
        for outbound in [true, false] {
            f.write("file", Rng::new(position as u64 * 2 + u64::from(outbound)).bytes(400_000));
            f.pass(Pass::Live);
            f.write("file", vec![7; 400_000]);
            let mut damage = |offset: usize, bytes: &mut [u8]| {
                if let Some(byte) = position.checked_sub(offset).and_then(|index| bytes.get_mut(index)) {
                    *byte ^= 4;
                }
                Ok(())
            };
            let (sent, received) = if outbound {
                f.run(Pass::Final, &mut damage, &mut |_, _| Ok(()))
            } else {
                f.run(Pass::Final, &mut |_, _| Ok(()), &mut damage)
            };
            assert!(sent.unwrap_err().is_retryable() && received.unwrap_err().is_retryable());
        }
    }
    f.sync(Pass::Final);
}

/// Sends messages with valid checksums, and returns the receiver's error.
fn inject(f: &Fixture, version: u32, messages: &[u8]) -> SyncError {
    let sender = |mut stream: &UnixStream| {
        let (mut writer, progress, mut reply) = (stream, Progress::new(), Vec::new());
        let mut wire = Wire::new(&mut stream, &mut writer, &progress, "target node");
        wire.write(REQUEST, &Request::Start { version, pass: Pass::Live }.encode())?;
        wire.read(&mut reply)?;
        wire.write(MESSAGES, messages)?;
        wire.write(REQUEST, &Request::Finish(0).encode())?;
        wire.read(&mut reply)
    };
    let (sent, received) = f.connect(sender, &mut |_, _| Ok(()));
    let error = received.unwrap_err();
    assert!(sent.unwrap_err().to_string().contains("on the target node"), "{error}");
    error
}

fn encode(messages: &[Message<'_>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for message in messages {
        message.encode(&mut bytes);
    }
    bytes
}

#[test]
fn another_protocol_version_is_not_retryable() {
    let error = inject(&Fixture::in_memory(), VERSION + 1, &[]);
    assert!(!error.is_retryable() && error.to_string().contains("upgrade"), "{error}");
}

#[test]
fn invalid_messages_change_nothing_outside_the_copy() {
    let f = Fixture::in_memory();
    f.write("file", "outside");
    let before = describe(&f.source);
    let own = Stat::of(fs::File::open(&f.source).unwrap()).unwrap().metadata;
    let create = |name: &'static [u8], mode, size, target: &'static [u8]| {
        let entry = Entry { name, metadata: Metadata { mode, size, ..own }, linked: true };
        Message::Changed { entry, version: 1, xattrs: &[], target }
    };
    let link = create(b"link", 0o120_777, 0, b"../source");
    let file = create(b"m", 0o100_600, 10, b"");
    let leave = Message::Leave { metadata: own, xattrs: &[] };
    let cases: [&[Message<'_>]; 11] = [
        &[Message::Enter(b"..")],
        &[Message::Enter(b"")],
        &[create(b"../source/file", 0o100_600, 0, b"")],
        &[link, Message::Enter(b"link")],
        &[link, Message::Link { name: b"z", offset: 1 }],
        &[Message::Link { name: b"z", offset: u64::MAX }],
        &[file, Message::Data { first: u64::MAX, bytes: b"x" }],
        &[file, Message::Data { first: 0, bytes: b"short" }],
        &[file, Message::Hole { first: 0, end: u64::MAX }],
        &[create(b"m", 0o100_600, u64::MAX, b"")],
        &[leave, Message::Enter(b"z")],
    ];
    for case in cases {
        let error = inject(&f, VERSION, &encode(case));
        assert!(error.to_string().contains("invalid data"), "{error}");
    }
    let valid = encode(&[
        link,
        Message::Link { name: b"link2", offset: 0 },
        Message::Enter(b"link3"),
        file,
        Message::Data { first: 0, bytes: b"0123456789" },
        Message::Close(0),
    ]);
    let mut rng = Rng::new(1);
    for _ in 0..500 {
        let mut messages = valid.clone();
        messages[rng.below(valid.len())] ^= 1 << rng.below(8);
        inject(&f, VERSION, &messages);
    }
    assert_eq!(describe(&f.source), before);
}

#[test]
fn cancellation_ends_both_ends() {
    let f = Fixture::in_memory();
    f.write("file", vec![1; 4 << 20]);
    let progress = Progress::new();
    let mut cancel = |offset, _: &mut [u8]| {
        if offset > 100_000 {
            progress.cancel();
        }
        Ok(())
    };
    let sender = |stream: &_| send(&f.source, Pass::Live, stream, super::Hooked(stream, 0, &mut cancel), &progress);
    let (sent, received) = f.connect(sender, &mut |_, _| Ok(()));
    assert!(sent.unwrap_err().to_string().contains("canceled") && received.is_err());
    assert!((1..1 << 20).contains(&progress.bytes()));
    measure(&f.source, &progress).unwrap_err();
}

/// Creates 501 hard-linked files, one more than a pass can track in test builds. The walk visits all `a*` files before
/// their `b*` links, so it has to track all of them at once.
fn create_too_many_links(root: &std::path::Path) {
    for number in 0..501 {
        fs::write(root.join(format!("a{number}")), "x").unwrap();
        fs::hard_link(root.join(format!("a{number}")), root.join(format!("b{number}"))).unwrap();
    }
}

#[test]
fn a_volume_with_too_many_hard_links_can_be_measured() {
    let f = Fixture::in_memory();
    create_too_many_links(&f.source);
    assert!(f.attempt(Pass::Live).0.unwrap_err().to_string().contains("use a backup and a restore"));
    assert_eq!(measure(&f.source, &Progress::new()).unwrap().bytes, 502);
}

#[test]
fn the_receiver_sends_heartbeats_and_errors_while_it_builds_an_index() {
    let f = Fixture::in_memory();
    create_too_many_links(&f.target);
    let mut heartbeats = 0;
    let mut count = |_, bytes: &mut [u8]| {
        heartbeats += usize::from(bytes[0] == BUSY);
        Ok(())
    };
    let error = f.run(Pass::Live, &mut |_, _| Ok(()), &mut count).0.unwrap_err();
    assert!(error.to_string().contains("on the target node: the volume has more than"), "{error}");
    assert_eq!(heartbeats, 3);
    fs::remove_file(f.target.join("b0")).unwrap();
    f.sync(Pass::Final);
}
