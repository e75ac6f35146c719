//! Parts of messages as they are, also of those that cannot be read to their end.

/// The bytes of a message before its first question.
pub(super) const HEADER_BYTES: usize = 12;
/// A record's type, class, time to live and length, between its name and its data.
const RECORD_FIELDS_BYTES: usize = 10;
/// The type of the record that has a message's options (RFC 6891).
const OPT: [u8; 2] = [0, 41];
/// The option by which a client and its server know each other again (RFC 7873).
const COOKIE: [u8; 2] = [0, 10];

/// The bytes of the first question: its name, type and class.
pub(super) fn first_question(message: &[u8]) -> Option<&[u8]> {
    // A message may have none, and other records in that place.
    if message.get(4..6)? == [0, 0] {
        return None;
    }
    message.get(HEADER_BYTES..end_of_name(message, HEADER_BYTES)? + 4)
}

/// The message with another type in its first question; `None` where that is not of the `old` one.
pub(super) fn with_type(message: &[u8], old: u16, new: u16) -> Option<Vec<u8>> {
    let end = HEADER_BYTES + first_question(message)?.len();
    let mut message = message.to_vec();
    let kind = message.get_mut(end - 4..end - 2).filter(|kind| **kind == old.to_be_bytes())?;
    kind.copy_from_slice(&new.to_be_bytes());
    Some(message)
}

/// The message without its client's cookie; `None` where it has none.
pub(super) fn without_cookie(message: &[u8]) -> Option<Vec<u8>> {
    let mut at = HEADER_BYTES + first_question(message)?.len();
    loop {
        at = end_of_name(message, at)?;
        let data = at + RECORD_FIELDS_BYTES;
        let [first, second, .., high, low] = *message.get(at..data)? else { return None };
        let end = data + usize::from(u16::from_be_bytes([high, low]));
        if [first, second] != OPT {
            at = end;
            continue;
        }
        let mut options = message.get(data..end)?;
        let mut kept = Vec::new();
        while let [first, second, high, low, ..] = *options {
            let (option, others) = options.split_at_checked(4 + usize::from(u16::from_be_bytes([high, low])))?;
            if [first, second] != COOKIE {
                kept.extend_from_slice(option);
            }
            options = others;
        }
        let length = u16::try_from(kept.len()).ok()?.to_be_bytes();
        return (data + kept.len() < end).then(|| [&message[..data - 2], &length, &kept, &message[end..]].concat());
    }
}

/// Where the name ends that begins there.
fn end_of_name(message: &[u8], mut at: usize) -> Option<usize> {
    loop {
        match *message.get(at)? {
            0 => return Some(at + 1),
            length @ 1..=63 => at += usize::from(length) + 1,
            // The rest of it stands elsewhere.
            192.. => return Some(at + 2),
            _ => return None,
        }
    }
}
