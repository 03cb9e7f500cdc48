//! Drafts on drafts, as the commands of a transaction use them.

use super::*;

/// Runs an edit as a further command. Returns whether it has copied the string.
fn write_at(shared: &mut Draft<'_>, offset: usize, bytes: &[u8]) -> bool {
    let mut draft = Draft::new(shared, &[], 0);
    let write = |string: &mut [u8]| {
        string[offset..][..bytes.len()].copy_from_slice(bytes);
        Ok(())
    };
    draft.edit_string(offset + bytes.len(), write).unwrap();
    let change = draft.into_change();
    let has_copied = change != Change::None;
    shared.apply(change, &[]);
    has_copied
}

#[test]
fn a_pending_string_is_edited_in_place_except_by_a_script_that_may_fail() {
    let mut source = Unloaded;
    let mut transaction = Draft::new(&mut source, &[], 0);
    transaction.set_to_string(Computed::from_slice(b"ab"));
    assert!(!write_at(&mut transaction, 3, b"c"));

    let mut script = Draft::new(&mut transaction, &[], 0);
    assert!(write_at(&mut script, 0, b"x"));
    assert!(!write_at(&mut script, 1, b"y"));
    assert_eq!(script.string(), Ok(Some(&b"xy\0c"[..])));
    script.discard();
    assert_eq!(transaction.string(), Ok(Some(&b"ab\0c"[..])));
}

#[test]
fn a_string_that_comes_to_look_like_a_collection_stays_a_string() {
    let lookalike = Collection::empty(CollectionType::Set).packed();
    let mut source = Unloaded;
    let mut transaction = Draft::new(&mut source, &[], 0);
    transaction.set_to_string(Computed::new());
    for (offset, byte) in lookalike.iter().enumerate() {
        write_at(&mut transaction, offset, &[*byte]);
        assert_eq!(transaction.string(), Ok(Some(&lookalike[..=offset])));
    }
}
