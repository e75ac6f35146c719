//! Tests of the encryption of tunnel datagrams: authentication, replay protection and key rotation.

use super::*;

const NETWORK: Vni = Vni(0x01_02_03);

fn key(id: u32) -> SharedKey {
    SharedKey { id, key: [id as u8; 32] }
}

fn address(n: u8) -> IpAddr {
    [192, 0, 2, n].into()
}

fn encrypt(encryptor: &mut Encryptor, text: &str, to: u8) -> Vec<u8> {
    let mut datagram = Vec::new();
    assert!(encryptor.encrypt(address(to), &mut datagram, |out| out.extend(text.as_bytes())));
    assert_eq!(datagram.len(), ENCRYPTION_OVERHEAD + text.len());
    datagram
}

/// Decrypts a datagram, and returns whether it contains `text`.
fn decrypt(decryptor: &mut Decryptor, datagram: &[u8], text: &str) -> Result<bool, DropReason> {
    let (header, mut datagram) = (PacketHeader::read(datagram).ok_or(DropReason::Malformed)?, datagram.to_vec());
    decryptor.decrypt(&header, &mut datagram, |payload| Ok(payload == text.as_bytes()))
}

fn decryptor_at(receiver: u8, keys: &[u32]) -> Decryptor {
    let mut opener = Decryptor::new(address(receiver), SessionHistory::new());
    opener.set_keys(keys.iter().map(|id| key(*id)).collect());
    opener
}

#[test]
fn datagram_decrypts_once_at_its_receiver() {
    let mut encryptor = Encryptor::new(NETWORK, &key(1), [1; 12]);
    let [first, second] = ["first", "second"].map(|text| encrypt(&mut encryptor, text, 2));
    assert!(!first.windows(5).any(|part| part == b"first"));
    assert_eq!(PacketHeader::read(&first).unwrap().network, NETWORK);
    let mut receiver = decryptor_at(2, &[1]);
    assert_eq!(decrypt(&mut receiver, &second, "second"), Ok(true), "reordering is allowed");
    assert_eq!(decrypt(&mut receiver, &first, "first"), Ok(true));
    for again in [&first, &second] {
        assert_eq!(decrypt(&mut receiver, again, ""), Err(DropReason::Replayed));
    }
    assert_eq!(decrypt(&mut decryptor_at(3, &[1]), &first, ""), Err(DropReason::Forged), "it was for another node");
    assert_eq!(decrypt(&mut decryptor_at(2, &[2]), &first, ""), Err(DropReason::UnknownKey));
    let mut wrong = decryptor_at(2, &[]);
    wrong.set_keys(vec![SharedKey { id: 1, ..key(2) }]);
    assert_eq!(decrypt(&mut wrong, &first, ""), Err(DropReason::Forged));
}

#[test]
fn modified_datagram_is_rejected() {
    let datagram = encrypt(&mut Encryptor::new(NETWORK, &key(1), [1; 12]), "some text", 2);
    // Modify each byte in turn. The whole header is authenticated, including the network identifier (VNI).
    for at in 0..datagram.len() {
        let mut changed = datagram.clone();
        changed[at] ^= 1;
        let mut decryptor = decryptor_at(2, &[1]);
        assert!(decrypt(&mut decryptor, &changed, "").is_err(), "{at}");
        assert!(decryptor.active.is_empty(), "{at}: a rejected datagram leaves no state");
        assert!(decrypt(&mut decryptor, &datagram[..at], "").is_err(), "{at}");
    }
}

#[test]
fn session_ends_before_nonce_reuse() {
    let mut encryptor = Encryptor::new(NETWORK, &key(1), [1; 12]);
    encryptor.next = encryptor.next.map(|next| PacketHeader { number: u32::MAX, ..next });
    let last = encrypt(&mut encryptor, "last", 2);
    assert_eq!(decrypt(&mut decryptor_at(2, &[1]), &last, "last"), Ok(true));
    assert!(!encryptor.can_continue(&key(1)));
    assert!(!encryptor.encrypt(address(2), &mut Vec::new(), |out| out.push(1)));
}

#[test]
fn key_rotation_loses_no_datagram() {
    let mut receiver = decryptor_at(2, &[1]);
    let (mut old, mut new) = (Encryptor::new(NETWORK, &key(1), [1; 12]), Encryptor::new(NETWORK, &key(2), [2; 12]));
    let before = encrypt(&mut old, "before", 2);
    assert_eq!(decrypt(&mut receiver, &before, "before"), Ok(true));
    for keys in [&[1, 2], &[2, 1]] {
        receiver.set_keys(keys.iter().map(|id| key(*id)).collect());
        assert_eq!(decrypt(&mut receiver, &before, ""), Err(DropReason::Replayed), "the replay state survives");
        for (encryptor, text) in [(&mut old, "old"), (&mut new, "new")] {
            assert_eq!(decrypt(&mut receiver, &encrypt(encryptor, text, 2), text), Ok(true));
        }
    }
    assert!(old.can_continue(&key(1)) && !old.can_continue(&key(2)), "a new key needs a new session");
    receiver.set_keys(vec![key(2)]);
    assert_eq!(decrypt(&mut receiver, &encrypt(&mut old, "late", 2), ""), Err(DropReason::UnknownKey));
    assert_eq!(decrypt(&mut receiver, &encrypt(&mut new, "new", 2), "new"), Ok(true));
}

fn numbered_session(number: usize) -> SessionId {
    let mut session = [0xff; 12];
    session[..8].copy_from_slice(&(number as u64).to_be_bytes());
    session
}

#[test]
fn replay_is_rejected_after_many_other_sessions() {
    let mut receiver = decryptor_at(2, &[1]);
    let mut first = Encryptor::new(NETWORK, &key(1), [1; 12]);
    let recorded = encrypt(&mut first, "first", 2);
    assert_eq!(decrypt(&mut receiver, &recorded, "first"), Ok(true));
    for number in 0..MAX_ACTIVE_SESSIONS + 10 {
        let datagram = encrypt(&mut Encryptor::new(NETWORK, &key(1), numbered_session(number)), "hello", 2);
        assert_eq!(decrypt(&mut receiver, &datagram, "hello"), Ok(true));
    }
    assert_eq!(receiver.active.len(), MAX_ACTIVE_SESSIONS);
    assert_eq!(decrypt(&mut receiver, &recorded, ""), Err(DropReason::Replayed));
    assert_eq!(decrypt(&mut receiver, &encrypt(&mut first, "next", 2), "next"), Ok(true), "the session resumes");
    assert_eq!(decrypt(&mut receiver, &recorded, ""), Err(DropReason::Replayed));
}

#[test]
fn copy_from_another_node_changes_no_state() {
    let mut receiver = decryptor_at(2, &[1]);
    let mut encryptor = Encryptor::new(NETWORK, &key(1), [1; 12]);
    // The first datagram starts a session, and the second belongs to that existing session.
    for sessions in [0, 1] {
        let datagram = encrypt(&mut encryptor, "text", 2);
        let header = PacketHeader::read(&datagram).unwrap();
        let refused = Err::<(), _>(DropReason::WrongSender);
        assert_eq!(receiver.decrypt(&header, &mut datagram.clone(), |_| refused), refused);
        assert_eq!(receiver.active.len(), sessions);
        assert_eq!(decrypt(&mut receiver, &datagram, "text"), Ok(true));
    }
}

#[test]
fn replay_is_rejected_after_the_tunnel_is_recreated() {
    let mut receiver = decryptor_at(2, &[1]);
    let mut encryptor = Encryptor::new(NETWORK, &key(1), [1; 12]);
    let recorded = encrypt(&mut encryptor, "first", 2);
    assert_eq!(decrypt(&mut receiver, &recorded, "first"), Ok(true));
    let mut next = Decryptor::new(address(2), receiver.close());
    next.set_keys(vec![key(1)]);
    assert_eq!(decrypt(&mut next, &recorded, ""), Err(DropReason::Replayed));
    assert_eq!(decrypt(&mut next, &encrypt(&mut encryptor, "next", 2), "next"), Ok(true));
}

#[test]
fn session_limit_rejects_new_sessions_until_rotation() {
    let history = (0..MAX_SESSIONS).map(|number| ((1, numbered_session(number)), 0)).collect();
    let mut receiver = Decryptor::new(address(2), history);
    receiver.set_keys(vec![key(1), key(2)]);
    let datagram = encrypt(&mut Encryptor::new(NETWORK, &key(2), [1; 12]), "new", 2);
    assert_eq!(decrypt(&mut receiver, &datagram, ""), Err(DropReason::TooManySessions));
    receiver.set_keys(vec![key(2)]);
    assert_eq!(decrypt(&mut receiver, &datagram, "new"), Ok(true));
}

#[test]
fn ended_sessions_of_a_few_peers_keep_only_their_newest_number() {
    let mut receiver = decryptor_at(2, &[1]);
    receiver.set_peers(2);
    let first_of = |number| encrypt(&mut Encryptor::new(NETWORK, &key(1), numbered_session(number)), "hello", 2);
    for number in 0..100 {
        assert_eq!(decrypt(&mut receiver, &first_of(number), "hello"), Ok(true));
    }
    assert_eq!((receiver.active.len(), receiver.history.len()), (12, 88));
    for number in [0, 99] {
        let notice = receiver.notice(&PacketHeader::read(&first_of(number)).unwrap());
        assert_eq!(notice, Some(ReplayNotice { session: numbered_session(number), newest: 0 }));
    }
}
