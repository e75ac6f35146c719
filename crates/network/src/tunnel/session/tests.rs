use super::super::frame::OFFLOAD_BYTES;
use super::*;

const NETWORK: Vni = Vni(0x01_02_03);

fn key(id: u32) -> SharedKey {
    SharedKey { id, key: [id as u8; 32] }
}

fn address(n: u8) -> IpAddr {
    [192, 0, 2, n].into()
}

/// A frame as the kernel hands it over.
fn frame(text: &str) -> Vec<u8> {
    [&[0; OFFLOAD_BYTES], text.as_bytes()].concat()
}

fn seal(sealer: &mut Sealer, text: &str, to: u8) -> Vec<u8> {
    let (frame, mut datagram) = (frame(text), Vec::new());
    let segment = Segment::of(&frame).next().unwrap();
    assert!(sealer.seal(&segment, address(to), &mut datagram));
    assert_eq!(datagram.len(), SEAL_BYTES + segment.len());
    datagram
}

/// Opens a datagram: whether it is this text.
fn open(opener: &mut Opener, datagram: &[u8], text: &str) -> Result<bool, Bad> {
    let (clear, mut datagram) = (Clear::read(datagram).ok_or(Bad::Malformed)?, datagram.to_vec());
    let opened = opener.open(&clear, &mut datagram, |_| true)?;
    Ok(opened == Segment::of(&frame(text)).next().unwrap())
}

fn opener(here: u8, keys: &[u32]) -> Opener {
    let mut opener = Opener::new(address(here), SessionHistory::new());
    opener.set_keys(keys.iter().map(|id| key(*id)).collect());
    opener
}

#[test]
fn opens_once_at_whom_it_is_for() {
    let mut sealer = Sealer::new(NETWORK, &key(1), [1; 12]);
    let [first, second] = ["first", "second"].map(|text| seal(&mut sealer, text, 2));
    assert!(!first.windows(5).any(|part| part == b"first"));
    assert_eq!(Clear::read(&first).unwrap().network, NETWORK);
    let mut here = opener(2, &[1]);
    assert_eq!(open(&mut here, &second, "second"), Ok(true), "the second overtakes");
    assert_eq!(open(&mut here, &first, "first"), Ok(true));
    for again in [&first, &second] {
        assert_eq!(open(&mut here, again, ""), Err(Bad::Replayed));
    }
    assert_eq!(open(&mut opener(3, &[1]), &first, ""), Err(Bad::Forged), "it was for another node");
    assert_eq!(open(&mut opener(2, &[2]), &first, ""), Err(Bad::UnknownKey));
    let mut wrong = opener(2, &[]);
    wrong.set_keys(vec![SharedKey { id: 1, ..key(2) }]);
    assert_eq!(open(&mut wrong, &first, ""), Err(Bad::Forged));
}

#[test]
fn a_changed_byte_opens_nothing() {
    let datagram = seal(&mut Sealer::new(NETWORK, &key(1), [1; 12]), "some text", 2);
    // The network's number finds the opener, and is sealed with the rest.
    for at in 0..datagram.len() {
        let mut changed = datagram.clone();
        changed[at] ^= 1;
        let mut opener = opener(2, &[1]);
        assert!(open(&mut opener, &changed, "").is_err(), "{at}");
        assert!(opener.active.is_empty(), "{at}: nothing is kept of what did not open");
        assert!(open(&mut opener, &datagram[..at], "").is_err(), "{at}");
    }
}

#[test]
fn a_session_ends_before_a_number_comes_again() {
    let mut sealer = Sealer::new(NETWORK, &key(1), [1; 12]);
    sealer.next = sealer.next.map(|next| Clear { number: u32::MAX, ..next });
    let last = seal(&mut sealer, "last", 2);
    assert_eq!(open(&mut opener(2, &[1]), &last, "last"), Ok(true));
    assert!(!sealer.goes_on(&key(1)));
    let frame = frame("one more");
    assert!(!sealer.seal(&Segment::of(&frame).next().unwrap(), address(2), &mut Vec::new()));
}

#[test]
fn keys_change_without_loss() {
    let mut here = opener(2, &[1]);
    let (mut old, mut new) = (Sealer::new(NETWORK, &key(1), [1; 12]), Sealer::new(NETWORK, &key(2), [2; 12]));
    let before = seal(&mut old, "before", 2);
    assert_eq!(open(&mut here, &before, "before"), Ok(true));
    for keys in [&[1, 2], &[2, 1]] {
        here.set_keys(keys.iter().map(|id| key(*id)).collect());
        assert_eq!(open(&mut here, &before, ""), Err(Bad::Replayed), "what came is remembered");
        for (sealer, text) in [(&mut old, "old"), (&mut new, "new")] {
            assert_eq!(open(&mut here, &seal(sealer, text, 2), text), Ok(true));
        }
    }
    assert!(old.goes_on(&key(1)) && !old.goes_on(&key(2)), "whoever seals begins another session");
    here.set_keys(vec![key(2)]);
    assert_eq!(open(&mut here, &seal(&mut old, "late", 2), ""), Err(Bad::UnknownKey));
    assert_eq!(open(&mut here, &seal(&mut new, "new", 2), "new"), Ok(true));
}

fn numbered_session(number: usize) -> SessionId {
    let mut session = [0xff; 12];
    session[..8].copy_from_slice(&(number as u64).to_be_bytes());
    session
}

#[test]
fn replay_is_rejected_after_many_other_sessions() {
    let mut here = opener(2, &[1]);
    let mut first = Sealer::new(NETWORK, &key(1), [1; 12]);
    let recorded = seal(&mut first, "first", 2);
    assert_eq!(open(&mut here, &recorded, "first"), Ok(true));
    for number in 0..ACTIVE_MAX + 10 {
        let datagram = seal(&mut Sealer::new(NETWORK, &key(1), numbered_session(number)), "hello", 2);
        assert_eq!(open(&mut here, &datagram, "hello"), Ok(true));
    }
    assert_eq!(here.active.len(), ACTIVE_MAX);
    assert_eq!(open(&mut here, &recorded, ""), Err(Bad::Replayed));
    assert_eq!(open(&mut here, &seal(&mut first, "next", 2), "next"), Ok(true), "the session resumes");
    assert_eq!(open(&mut here, &recorded, ""), Err(Bad::Replayed));
}

#[test]
fn copy_from_another_node_changes_no_state() {
    let mut here = opener(2, &[1]);
    let mut sealer = Sealer::new(NETWORK, &key(1), [1; 12]);
    // The first datagram starts a session, and the second belongs to a known one.
    for sessions in [0, 1] {
        let datagram = seal(&mut sealer, "text", 2);
        let clear = Clear::read(&datagram).unwrap();
        assert_eq!(here.open(&clear, &mut datagram.clone(), |_| false).err(), Some(Bad::WrongSender));
        assert_eq!(here.active.len(), sessions);
        assert_eq!(open(&mut here, &datagram, "text"), Ok(true));
    }
}

#[test]
fn replay_is_rejected_after_the_tunnel_is_recreated() {
    let mut here = opener(2, &[1]);
    let mut sealer = Sealer::new(NETWORK, &key(1), [1; 12]);
    let recorded = seal(&mut sealer, "first", 2);
    assert_eq!(open(&mut here, &recorded, "first"), Ok(true));
    let mut next = Opener::new(address(2), here.close());
    next.set_keys(vec![key(1)]);
    assert_eq!(open(&mut next, &recorded, ""), Err(Bad::Replayed));
    assert_eq!(open(&mut next, &seal(&mut sealer, "next", 2), "next"), Ok(true));
}

#[test]
fn session_limit_rejects_new_sessions_until_rotation() {
    let history = (0..SESSIONS_MAX).map(|number| ((1, numbered_session(number)), 0)).collect();
    let mut here = Opener::new(address(2), history);
    here.set_keys(vec![key(1), key(2)]);
    let datagram = seal(&mut Sealer::new(NETWORK, &key(2), [1; 12]), "new", 2);
    assert_eq!(open(&mut here, &datagram, ""), Err(Bad::TooManySessions));
    here.set_keys(vec![key(2)]);
    assert_eq!(open(&mut here, &datagram, "new"), Ok(true));
}
