//! The keys that a handler reads: its own and the others, packed or paged, behind one interface.

use std::collections::HashSet;
use std::ops::Range;

use annulus_object::value::tree::Missing;
use annulus_object::value::{CollectionType, Element, ElementRange, Elements};

use crate::commands::Args;
use crate::commands::call::{Stop, WRONG_TYPE};
use crate::commands::draft::{Content, Decompressed, Draft, Source, elements_of, plain_content, plain_string_of};
use crate::limits;

/// The most elements that a command reads again, because it names their keys more than once.
const REPEATED_ELEMENTS_MAX: usize = 1 << 24;

/// A key that a command reads beside its own.
pub(crate) struct OtherKey<'a> {
    /// As in the command's arguments.
    pub(crate) name: &'a [u8],
    pub(crate) source: &'a mut dyn Source,
    /// The number of elements that the source leaves out, because they cannot change the command's result.
    pub(crate) omitted: usize,
    /// Its string, if that is compressed and the command has read it.
    decompressed: Decompressed,
}

impl<'a> OtherKey<'a> {
    pub(crate) fn new(name: &'a [u8], source: &'a mut dyn Source, omitted: usize) -> Self {
        Self { name, source, omitted, decompressed: None }
    }

    pub(crate) fn reborrow(&mut self) -> OtherKey<'_> {
        OtherKey::new(self.name, &mut *self.source, self.omitted)
    }
}

/// The value of one of a command's keys.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Input<'v> {
    content: Option<Content<'v>>,
    /// Its index among the other keys; `None` for the command's own.
    other: Option<usize>,
    omitted: usize,
    /// The command has named its key before.
    pub(crate) is_repeated: bool,
}

/// The values of the keys with these names. A name that is not among the `others` is that of the command's own key.
pub(crate) fn read<'v>(
    own: &'v mut Draft<'_>,
    others: &'v mut [OtherKey<'_>],
    names: Args<'_>,
) -> Result<Vec<Input<'v>>, Stop> {
    debug_assert!(others.is_sorted_by_key(|key| key.name));
    let indexes: Vec<_> = names.iter().map(|name| others.binary_search_by(|key| key.name.cmp(name)).ok()).collect();
    let own = Input::own(if indexes.contains(&None) { own.read_plain()? } else { None });
    let mut inputs = Vec::with_capacity(others.len() + 1);
    for (index, key) in others.iter_mut().enumerate() {
        inputs.push(Input {
            content: plain_content(key.source.content()?, &mut key.decompressed)?,
            other: Some(index),
            omitted: key.omitted,
            is_repeated: false,
        });
    }
    let own_index = inputs.len();
    inputs.push(own);
    let name = |index: Option<usize>| {
        let input = &mut inputs[index.unwrap_or(own_index)];
        std::mem::replace(input, Input { is_repeated: true, ..*input })
    };
    Ok(indexes.into_iter().map(name).collect())
}

/// As [`read`], for collections that must have one of the `types`.
pub(crate) fn collections<'v>(
    own: &'v mut Draft<'_>,
    others: &'v mut [OtherKey<'_>],
    names: Args<'_>,
    types: &[CollectionType],
) -> Result<Vec<InputCollection<'v>>, Stop> {
    read(own, others, names)?.into_iter().map(|input| input.collection(types)).collect()
}

/// Leaves out the collections that were named before.
pub(crate) fn distinct(mut collections: Vec<InputCollection<'_>>) -> Vec<InputCollection<'_>> {
    collections.retain(|collection| !collection.is_repeated);
    collections
}

/// A command with weights reads a collection each time that it is named, so a short one could otherwise run for hours.
pub(crate) fn check_repetitions(collections: &[InputCollection<'_>]) -> Result<(), Stop> {
    let repeated = collections.iter().filter(|collection| collection.is_repeated);
    if repeated.map(|collection| collection.elements.len()).sum::<usize>() > REPEATED_ELEMENTS_MAX {
        let advice = "name each key once";
        return Err(format!("ERR the repeated keys exceed {REPEATED_ELEMENTS_MAX} elements: {advice}").into());
    }
    Ok(())
}

impl<'v> Input<'v> {
    /// The value of the command's own key.
    pub(crate) fn own(content: Option<Content<'v>>) -> Self {
        Self { content, other: None, omitted: 0, is_repeated: false }
    }

    pub(crate) fn string(self) -> Result<Option<&'v [u8]>, Stop> {
        match self.content {
            None => Ok(None),
            Some(Content::Stored(stored)) => plain_string_of(stored).map(Some),
            Some(Content::Tree(_)) => Err(WRONG_TYPE.into()),
        }
    }

    /// The collection, which must have one of the `types`. A missing key is an empty one of the first.
    pub(crate) fn collection(self, types: &[CollectionType]) -> Result<InputCollection<'v>, Stop> {
        let found = types.iter().map(|of_type| elements_of(self.content, *of_type)).reduce(Result::or);
        let elements = found.expect("there is a type")?;
        Ok(InputCollection { elements, other: self.other, omitted: self.omitted, is_repeated: self.is_repeated })
    }
}

/// The collection of one of a command's keys. A read that lacks pages tells whose they are.
#[derive(Debug, Clone, Copy)]
pub(crate) struct InputCollection<'v> {
    elements: Elements<'v>,
    other: Option<usize>,
    omitted: usize,
    is_repeated: bool,
}

impl<'v> InputCollection<'v> {
    pub(crate) fn of_type(&self) -> CollectionType {
        self.elements.of_type()
    }

    /// The number of elements that the key has, with the omitted ones.
    pub(crate) fn cardinality(&self) -> usize {
        self.elements.len() + self.omitted
    }

    /// Runs a read of the elements.
    pub(crate) fn read<T>(&self, read: impl FnOnce(Elements<'v>) -> Result<T, Stop>) -> Result<T, Stop> {
        read(self.elements).map_err(|stop| match (stop, self.other) {
            (Stop::Missing(missing), Some(index)) => Stop::MissingInOther(Box::new((index, missing))),
            (stop, _) => stop,
        })
    }

    pub(crate) fn all(&self) -> Result<ElementRange<'v>, Stop> {
        self.read(|elements| bounded_range(elements, 0..elements.len()))
    }

    /// The element for each label. It asks for all their pages at once.
    pub(crate) fn find<'l>(
        &self,
        labels: impl ExactSizeIterator<Item = &'l [u8]>,
    ) -> Result<Vec<Option<Element<'v>>>, Stop> {
        self.read(|elements| {
            let mut found = Vec::with_capacity(labels.len());
            match elements {
                Elements::Packed(packed) => {
                    let lookup = packed.lookup(labels.len());
                    Missing::gather(labels.map(|label| lookup.get(label).map(|element| found.push(element))))?;
                }
                Elements::Paged(tree) => {
                    Missing::gather(labels.map(|label| tree.get(label).map(|element| found.push(element))))?;
                }
            }
            Ok(found)
        })
    }

    /// Adds elements that were read here to the bytes that a command has read from its other keys or read again, and limits those.
    pub(crate) fn count(&self, read: impl Iterator<Item = Element<'v>>, bytes: &mut usize) -> Result<(), Stop> {
        if self.other.is_some() || self.is_repeated {
            *bytes += read.map(|element| element.label.len() + element.value.len()).sum::<usize>();
        }
        let most = limits::COMBINED_BYTES_MAX;
        if *bytes > most {
            return Err(format!("ERR the values of these keys exceed {} MiB: name fewer keys", most >> 20).into());
        }
        Ok(())
    }

    /// Keeps those of the `members` whose presence in this collection is `is_present`.
    fn filter(&self, members: &mut Vec<Element<'v>>, is_present: bool, bytes: &mut usize) -> Result<(), Stop> {
        let found = self.find(members.iter().map(|member| member.label))?;
        self.count(found.iter().flatten().copied(), bytes)?;
        let mut found = found.into_iter();
        members.retain(|_| found.next().flatten().is_some() == is_present);
        Ok(())
    }
}

/// The elements at some ranks, unless they are more than a command may copy.
pub(crate) fn bounded_range(elements: Elements<'_>, ranks: Range<usize>) -> Result<ElementRange<'_>, Stop> {
    let check = |bytes: usize| {
        let most = limits::COMBINED_BYTES_MAX;
        let advice = "read it in parts, with the SCAN commands or with ranges";
        (bytes <= most).then_some(()).ok_or_else(|| format!("ERR the collection exceeds {} MiB: {advice}", most >> 20))
    };
    check(ranks.len() * size_of::<u32>())?;
    let range = elements.range(ranks)?;
    if let Elements::Paged(_) = elements {
        check(range.clone().map(|element| element.label.len() + element.value.len()).sum())?;
    }
    Ok(range)
}

/// Fails if the sets together are too large for a union. A key counts each time that it is named.
pub(crate) fn check_union(sets: &[InputCollection<'_>]) -> Result<(), Stop> {
    let mut bytes = 0;
    sets.iter().try_for_each(|set| set.count(set.all()?, &mut bytes))
}

/// The members of the smallest set that all others have.
pub(crate) fn intersection(sets: Vec<InputCollection<'_>>) -> Result<Vec<Element<'_>>, Stop> {
    let mut sets = distinct(sets);
    sets.sort_by_key(InputCollection::cardinality);
    let (mut members, mut bytes) = (sets[0].all()?.collect(), 0);
    for set in &sets[1..] {
        set.filter(&mut members, true, &mut bytes)?;
    }
    Ok(members)
}

/// The members of the first set that no other has. Each other set costs the lesser of its length and the first one's.
pub(crate) fn difference(sets: Vec<InputCollection<'_>>) -> Result<Vec<Element<'_>>, Stop> {
    if sets[1..].iter().any(|set| set.other == sets[0].other) {
        return Ok(Vec::new());
    }
    let sets = distinct(sets);
    let mut members: Vec<_> = sets[0].all()?.collect();
    let (mut removed, mut bytes) = (HashSet::new(), 0);
    for set in &sets[1..] {
        if set.elements.len() < members.len() {
            set.count(set.all()?, &mut bytes)?;
            removed.extend(set.all()?.map(|member| member.label));
        } else {
            set.filter(&mut members, false, &mut bytes)?;
        }
    }
    members.retain(|member| !removed.contains(member.label));
    Ok(members)
}
