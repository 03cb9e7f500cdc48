use proptest::prelude::*;

use super::*;

type Model = Vec<(Vec<u8>, Vec<u8>)>;

fn unpack(packed: &[u8]) -> Model {
    collection_of(packed).unwrap().iter().map(|element| (element.label.to_vec(), element.value.to_vec())).collect()
}

#[test]
fn a_string_with_the_marker_stays_a_string() {
    let collection = pack(CollectionType::Set, [Element::bare(b"a")].into_iter());
    for string in [&MARKER[..], &collection] {
        assert!(matches!(TypedValue::of(&escaped(string).unwrap()), TypedValue::String(same) if same == string));
    }
    assert_eq!(escaped(&MARKER[..7]), None);
}

#[test]
fn the_stored_form_never_changes() {
    let packed = pack(CollectionType::Hash, [Element { label: b"field", value: b"v" }].into_iter());
    assert_eq!(packed[TYPE_AT..], *b"\x03\0\x01\0\0\0\x97\x07\0\0\0\x05fieldv");
}

proptest! {
    #[test]
    fn a_list_follows_its_model(edits in prop::collection::vec((0..9usize, 0..3usize, prop::collection::vec(any::<Vec<u8>>(), 0..4)), 0..20)) {
        let (mut packed, mut model) = (Collection::empty(CollectionType::List).packed().to_vec(), Model::new());
        for (start, removed, new) in edits {
            let positions = start.min(model.len())..(start + removed).min(model.len());
            CollectionMut::new(&mut packed).splice(positions.clone(), new.iter().map(|label| Element::bare(label)));
            model.splice(positions, new.into_iter().map(|label| (label, Vec::new())));
            prop_assert_eq!(&unpack(&packed), &model);
        }
    }

    #[test]
    fn few_and_many_edits_by_label_agree(is_sorted: bool, edits in prop::collection::vec((0..12usize, prop::option::of(-3..4i32)), 0..40)) {
        let of_type = if is_sorted { CollectionType::SortedSet } else { CollectionType::Hash };
        let [few, many] = [1, 1000].map(|count| {
            let mut packed = Collection::empty(of_type).packed().to_vec();
            let mut map = CollectionMut::new(&mut packed).by_label(count);
            let edit = |(label, score): &(usize, Option<i32>)| match score {
                Some(score) => map.put(Element { label: &vec![7; label * 20], value: &f64::from(*score).to_le_bytes() }),
                None => map.remove(&vec![7; label * 20]),
            };
            let results: Vec<bool> = edits.iter().map(edit).collect();
            drop(map);
            (packed, results)
        });
        prop_assert_eq!(&few, &many);
        let collection = collection_of(&few.0).unwrap();
        prop_assert!(collection.iter().all(|element| collection.get(element.label) == Some(element)));
    }

    #[test]
    fn damaged_bytes_are_read_without_a_panic(at in 8..40usize, byte: u8) {
        let mut packed = pack(CollectionType::Hash, [b"one", b"two", b"six"].into_iter().map(|label| Element { label, value: label }));
        packed[at] = byte;
        if let Some(collection) = collection_of(&packed) {
            prop_assert!(collection.iter().all(|element| element.label.len() < packed.len()));
        }
    }
}
