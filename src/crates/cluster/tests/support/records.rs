//! The format of record batches between the map-based test stores.
//!
//! ```text
//! hash u128 │ bytes of the key u32 │ bytes of the object u32 │ key │ object
//! ```

use annulus_object::Object;

/// One key, as an owner has it.
#[derive(Debug, Clone)]
pub(crate) struct BatchRecord {
    pub hash: u128,
    pub key: Vec<u8>,
    pub object: Object,
}

/// Appends a record.
pub(crate) fn write_record(hash: u128, key: &[u8], object: &Object, out: &mut Vec<u8>) {
    let mut bytes = Vec::new();
    object.encode(&mut bytes);
    out.extend_from_slice(&hash.to_le_bytes());
    for part in [key, &bytes] {
        out.extend_from_slice(&u32::try_from(part.len()).expect("small").to_le_bytes());
    }
    out.extend_from_slice(key);
    out.extend_from_slice(&bytes);
}

/// All records of a batch.
pub(crate) fn read_records(mut batch: &[u8]) -> Vec<BatchRecord> {
    let mut records = Vec::new();
    while !batch.is_empty() {
        let mut take = |count: usize| batch.split_off(..count).expect("a batch is whole");
        let hash = u128::from_le_bytes(take(16).try_into().expect("16 bytes"));
        let lengths = [0, 1].map(|_| u32::from_le_bytes(take(4).try_into().expect("4 bytes")) as usize);
        let key = take(lengths[0]).to_vec();
        let object = Object::decode(take(lengths[1])).expect("a store gives objects");
        records.push(BatchRecord { hash, key, object });
    }
    records
}
