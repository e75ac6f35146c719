//! Fuzzes the decoding of Raft log entries, snapshots and persisted objects.

use super::{InputRunner, Target, ensure};
use ::store::{Conflict, Store, Transaction};
use model::{NodeDescription, Task, TaskStatus, persisted};

const SNAPSHOT: &[u8] = include_bytes!("../../../crates/store/tests/golden/snapshot-1.msgpack");
const TRANSACTION: &[u8] = include_bytes!("../../../crates/store/tests/golden/transaction-1.msgpack");

pub(super) const TARGET: Target = Target {
    name: "store",
    about: "transactions, snapshots and objects in their persisted form: store::Transaction, store::Store, model",
    corpus,
    dictionary: &[
        b"\xdc\xff\xff",
        b"\xdd\xff\xff\xff\xff",
        b"\xde\xff\xff",
        b"\xdf\xff\xff\xff\xff",
        b"\xc6\xff\xff\xff\xff",
        b"\xdb\xff\xff\xff\xff",
        b"\x81",
        b"\x91",
        b"\xc0",
        b"\xcb\x7f\xf8\0\0\0\0\0\0",
        b"\xcf\xff\xff\xff\xff\xff\xff\xff\xff",
        b"\xd3\x80\0\0\0\0\0\0\0",
        b"\xa6format\x01",
        b"\xa6format\x02",
        b"\xa3Put",
        b"\xa6Remove",
        b"\xa4Task",
        b"\xa4Node",
        b"\xa7Cluster",
        b"\xa7Service",
    ],
    bytes_max: 64 * 1024,
    start,
};

/// Returns the valid inputs. The first byte of an input selects the type to decode.
fn corpus() -> Vec<Vec<u8>> {
    let tagged = |mode: u8, bytes: &[u8]| [&[mode][..], bytes].concat();
    let status = persisted::encode(&TaskStatus::default()).expect("a status is serializable");
    let description = persisted::encode(&NodeDescription::default()).expect("a description is serializable");
    vec![
        tagged(0, TRANSACTION),
        tagged(1, SNAPSHOT),
        tagged(2, &status),
        tagged(3, &description),
        tagged(4, b"\xa4text"),
    ]
}

fn start() -> InputRunner {
    let store = Store::new();
    store.restore(SNAPSHOT).expect("the golden snapshot restores");
    let mut index = store.snapshot().index();
    Box::new(move |input| {
        let Some((mode, bytes)) = input.split_first() else { return Ok(()) };
        match mode % 5 {
            0 => {
                let Ok(transaction) = Transaction::decode(bytes) else { return Ok(()) };
                index += 1;
                let before = Store::encode(&store.snapshot());
                let rejected = store.apply(index, &transaction).is_err();
                let after = store.snapshot();
                ensure(after.index() == index, || "the index did not advance".into())?;
                let restored = Store::new();
                restored
                    .restore(&Store::encode(&after))
                    .map_err(|e| format!("failed to restore the state after applying: {e}"))?;
                ensure(Store::encode(&restored.snapshot()) == Store::encode(&after), || {
                    "the state changed in a round trip".into()
                })?;
                if rejected {
                    // Only the index may have changed.
                    let fresh = Store::new();
                    fresh.restore(&before).map_err(|e| e.to_string())?;
                    fresh.advance(index);
                    ensure(Store::encode(&fresh.snapshot()) == Store::encode(&after), || {
                        "a rejected transaction changed the state".into()
                    })?;
                }
            }
            1 => {
                let store = Store::new();
                if store.restore(bytes).is_ok() {
                    let restored = Store::new();
                    let encoded = Store::encode(&store.snapshot());
                    restored.restore(&encoded).map_err(|e| format!("failed to restore a re-encoded snapshot: {e}"))?;
                    ensure(Store::encode(&restored.snapshot()) == encoded, || {
                        "the snapshot changed in a round trip".into()
                    })?;
                } else {
                    ensure(store.snapshot().objects().next().is_none(), || {
                        "a rejected snapshot was partly restored".into()
                    })?;
                }
            }
            2 => drop(persisted::decode::<TaskStatus>(bytes)),
            3 => drop(persisted::decode::<NodeDescription>(bytes)),
            _ => drop((persisted::decode::<Task>(bytes), persisted::decode::<Conflict>(bytes))),
        }
        Ok(())
    })
}
