//! Operations on raw DNS messages, including those that cannot be fully parsed.

/// The size of a message header.
pub(super) const HEADER_BYTES: usize = 12;
/// The size of a record's type, class, TTL and length, between its name and its data.
const RECORD_FIELDS_BYTES: usize = 10;
/// The type of the EDNS OPT record (RFC 6891).
const OPT: [u8; 2] = [0, 41];
/// The code of the DNS cookie option (RFC 7873).
const COOKIE: [u8; 2] = [0, 10];

/// Returns the bytes of the first question: its name, type and class.
pub(super) fn first_question(message: &[u8]) -> Option<&[u8]> {
    // Bytes 4 and 5 hold the question count. If it is zero, the data after the header is not a question.
    if message.get(4..6)? == [0, 0] {
        return None;
    }
    message.get(HEADER_BYTES..end_of_name(message, HEADER_BYTES)? + 4)
}

/// Returns a copy with the first question's type changed to `new`, or `None` if the current type is not `old`.
pub(super) fn with_type(message: &[u8], old: u16, new: u16) -> Option<Vec<u8>> {
    let end = HEADER_BYTES + first_question(message)?.len();
    let mut message = message.to_vec();
    let kind = message.get_mut(end - 4..end - 2).filter(|kind| **kind == old.to_be_bytes())?;
    kind.copy_from_slice(&new.to_be_bytes());
    Some(message)
}

/// Returns a copy without the cookie option, or `None` if the message has none.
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

/// Returns the offset after the name that starts at `at`.
fn end_of_name(message: &[u8], mut at: usize) -> Option<usize> {
    loop {
        match *message.get(at)? {
            0 => return Some(at + 1),
            length @ 1..=63 => at += usize::from(length) + 1,
            // A compression pointer ends the name.
            192.. => return Some(at + 2),
            _ => return None,
        }
    }
}
