//! Reads and writes of a hash whose fields may expire. [`annulus_object::value::field_expiry`] has the stored form.
//!
//! * **H1** A read skips the expired fields, and writes nothing. So it needs no majority.
//! * **H2** Only a write removes them, and only once the clocks of a majority have passed their expiry. So one fast clock
//!   destroys no field that its command does not name. The sweeper writes the large hashes that no client writes.
//!   The exception is a hash without a live field: it ends by the writer's clock, as a key does.
//! * **H3** If all fields have an expiry, the record expires with the last, or with the key if that is earlier. From
//!   then on the hash is like any expired key: it counts as absent, and a write replaces it.
//!
//! Invariant: every edit of such a hash ends with [`finish`].

use std::collections::BTreeMap;

use annulus_object::mutation::{Mutation, mutated};
use annulus_object::value::CollectionType::Hash;
use annulus_object::value::field_expiry::Field;
use annulus_object::value::or_map::Edit;
use annulus_object::value::{Element, Elements};

use crate::commands::call::{Call, ReplyWriter, Scope, Stop};
use crate::commands::draft::Source;
use crate::commands::{Args, elements};
use crate::config::EventClasses;

/// A write removes up to so many expired fields of a large hash.
const REMOVED_PER_WRITE: usize = 64;

const OLD_MEMBER: &str = "ERR A field expiry is not served by Annulus: a member of the cluster runs an older version; \
                          upgrade all members, then send it again";
pub(crate) const MERGING: &str = "ERR A field expiry is not served by Annulus: this hash merges concurrent writes (conflicts \
                       merge); use EXPIRE, or a key of another keyspace";

/// What field expiry needs to know of the cluster. The default is that of a standalone node.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ExpiryContext {
    /// A member cannot read field expiries.
    pub(crate) has_old_member: bool,
    /// The time that the clocks of a majority have reached; 0 while it is unknown.
    pub(crate) cluster_time_ms: Option<u64>,
}

impl ExpiryContext {
    /// The fields that have expired at this time may be removed (rule H2).
    pub(crate) fn passed_ms(self, now_ms: u64) -> u64 {
        let cluster_time_ms = self.cluster_time_ms.filter(|_| !mutated(Mutation::FieldPurgedByOwnClock));
        cluster_time_ms.map_or(now_ms, |cluster_time_ms| cluster_time_ms.min(now_ms))
    }
}

/// The field of an element, unless it has expired.
#[inline]
pub(crate) fn live(element: Option<Element<'_>>, now_ms: u64) -> Option<Field<'_>> {
    element.map(|element| Field::of(element.value)).filter(|field| field.is_live(now_ms))
}

/// Fails if a member would misread the stored form of a field.
#[inline]
pub(crate) fn check_readable<'f>(call: &Call<'_>, mut fields: impl Iterator<Item = Field<'f>>) -> Result<(), Stop> {
    if call.scope.collections.field_expiry.has_old_member && fields.any(Field::needs_marker) {
        return Err(OLD_MEMBER.into());
    }
    Ok(())
}

/// Ends a command's edits. It may lack pages, so the command has set a savepoint.
pub(crate) fn finish(call: &mut Call<'_>) -> Result<(), Stop> {
    finish_after(call, false)
}

fn finish_after(call: &mut Call<'_>, has_replaced_expired: bool) -> Result<(), Stop> {
    let passed_ms = call.scope.collections.field_expiry.passed_ms(call.scope.now_ms);
    if call.key.finish_field_edits(passed_ms, REMOVED_PER_WRITE)? > 0 || has_replaced_expired {
        call.record(EventClasses::HASH, "hexpired");
    }
    Ok(())
}

/// Sets fields, for which the caller has reserved room. Returns the number of those that were absent or expired.
#[inline(never)]
pub(super) fn put(call: &mut Call<'_>, pairs: &[[&[u8]; 2]], expires_at_ms: u64) -> Result<usize, Stop> {
    call.set_savepoint();
    let now_ms = call.scope.now_ms;
    let mut hash = call.edit_by_label(Hash, &[], pairs.len())?;
    let (mut new, mut has_replaced_expired) = (0, false);
    for [label, value] in pairs {
        let stored = hash.get(label);
        if live(stored, now_ms).is_none() {
            new += 1;
            has_replaced_expired |= stored.is_some();
        }
        hash.put(Element { label, value: &Field::new(value, expires_at_ms).encode() });
    }
    hash.finish()?;
    finish_after(call, has_replaced_expired)?;
    Ok(new)
}

/// Removes fields, and returns the number of those that were live.
pub(crate) fn remove<'a>(call: &mut Call<'a>, labels: Args<'a>) -> Result<usize, Stop> {
    let mut removed = 0;
    update(call, labels.chunks(1), |_, old, _| {
        removed += usize::from(old.is_some());
        Ok(Action::Remove)
    })?;
    Ok(removed)
}

/// A command's effect on one field. An expiry is 0 for never; one that has passed removes the field.
#[derive(Debug, Clone, Copy)]
pub(super) enum Action<'a> {
    Keep,
    /// An expired field is removed too: by another node's clock it may be live.
    Remove,
    /// Gives a live field this expiry.
    Expire(u64),
    Set(Field<'a>),
}

/// The edits of a command, before it makes any.
#[derive(Default)]
struct Plan<'a> {
    /// Distinct labels, each with its new stored value.
    edits: Vec<(&'a [u8], Option<Vec<u8>>)>,
    /// The bytes of the elements and index entries that it writes.
    bytes: usize,
    /// It sets a value, or a field's first expiry. A full node refuses that.
    grows: bool,
    sets_expiry: bool,
    replaces_expired: bool,
}

/// Asks `decide` about each of the `fields`, which are arguments that begin with a label, and makes the edits. `decide`
/// gets the live field with the earlier edits applied. A command that keeps all fields writes nothing.
pub(super) fn update<'a>(
    call: &mut Call<'a>,
    fields: impl ExactSizeIterator<Item = Args<'a>> + Clone,
    mut decide: impl FnMut(Args<'a>, Option<Field<'_>>, &mut ReplyWriter<'_>) -> Result<Action<'a>, Stop>,
) -> Result<(), Stop> {
    let now_ms = call.scope.now_ms;
    let hash = call.key.collection(Hash)?.lookup(fields.clone().map(|field| field[0]))?;
    let (mut plan, mut labels, mut edited) = (Plan::default(), Vec::new(), BTreeMap::new());
    let mut events = FieldEvents::default();
    for arguments in fields {
        let label = arguments[0];
        let stored: Option<Field<'_>> = match edited.get(label) {
            Some(edited) => *edited,
            None => hash.get(label)?.map(|element| Field::of(element.value)),
        };
        let old = stored.filter(|field| field.is_live(now_ms));
        let action = decide(arguments, old, &mut call.reply)?;
        // A field may be named many times.
        elements::check_reply_bytes(call.reply.out.len() - call.reply_start)?;
        events.note(action, old, now_ms);
        let (new, grows) = match (action, old) {
            (Action::Keep, _) | (Action::Expire(_), None) => continue,
            (Action::Remove, _) => (None, false),
            (Action::Expire(at_ms), Some(old)) => (Some(Field::new(old.value(), at_ms)), old.expires_at_ms() == 0),
            (Action::Set(new), _) => (Some(new), true),
        };
        // Setting a field with an expiry in the past is a write too, for WATCH and for events.
        let is_write = stored.or(new).is_some();
        let new = new.filter(|new| new.is_live(now_ms));
        plan.grows |= grows && new.is_some();
        if is_write && edited.insert(label, new).is_none() {
            labels.push(label);
            plan.replaces_expired |= stored.is_some() && old.is_none();
        }
    }
    for label in labels {
        plan.add(label, edited[label]);
    }
    // It is larger than the plan, and the edits need that memory.
    drop(edited);
    if !plan.edits.is_empty() {
        plan.apply(call)?;
        events.record(call);
    }
    Ok(())
}

/// The kinds of a command's edits. Each has one keyspace event.
#[derive(Default)]
struct FieldEvents {
    sets: bool,
    expires: bool,
    persists: bool,
    removes: bool,
}

impl FieldEvents {
    fn note(&mut self, action: Action<'_>, old: Option<Field<'_>>, now_ms: u64) {
        self.sets |= matches!(action, Action::Set(_));
        match (action, old) {
            (Action::Set(new), _) if !new.is_live(now_ms) => self.removes = true,
            (Action::Keep | Action::Set(_), _) | (_, None) => {}
            (Action::Expire(0), _) => self.persists = true,
            (Action::Expire(at_ms), _) if at_ms > now_ms => self.expires = true,
            (Action::Expire(_) | Action::Remove, _) => self.removes = true,
        }
    }

    fn record(&self, call: &mut Call<'_>) {
        call.notify("hset", self.sets);
        call.notify("hexpire", self.expires);
        call.notify("hpersist", self.persists);
        call.notify("hdel", self.removes);
    }
}

impl<'a> Plan<'a> {
    fn add(&mut self, label: &'a [u8], new: Option<Field<'_>>) {
        let stored = new.map(|new| new.encode().into_owned());
        self.bytes += stored.as_ref().map_or(0, |stored| label.len() + stored.len() + Element::OVERHEAD_BYTES);
        if new.is_some_and(|new| new.expires_at_ms() != 0) {
            self.bytes += label.len() + Element::OVERHEAD_BYTES;
            self.sets_expiry = true;
        }
        self.edits.push((label, stored));
    }

    fn apply(self, call: &mut Call<'_>) -> Result<(), Stop> {
        check_readable(call, self.edits.iter().filter_map(|(_, stored)| stored.as_deref().map(Field::of)))?;
        if self.sets_expiry && call.key.pagination().is_some_and(|pagination| pagination.merges) {
            return Err(MERGING.into());
        }
        call.set_savepoint();
        let bytes_max = call.scope.value_bytes_max;
        let has_redo_log = matches!(call.key.collection(Hash)?, Elements::Paged(_)) && call.key.draft_tree().is_none();
        if has_redo_log && !self.grows && self.bytes > 0 {
            call.key.tree().expect("it was just opened").reserve(self.bytes, true, bytes_max)?;
        }
        let growth = if self.grows { self.bytes } else { 0 };
        let mut hash = call.key.edit(Hash, growth, bytes_max)?.by_label(self.edits.len());
        for (label, stored) in &self.edits {
            match stored {
                Some(value) => hash.put(Element { label, value }),
                None => hash.remove(label),
            };
        }
        hash.finish()?;
        finish_after(call, self.replaces_expired)?;
        let written = self.edits.iter().filter(|(_, stored)| stored.is_some());
        call.scope.note_added(written.map(|(label, _)| *label), Edit::Set);
        Ok(())
    }
}

/// Random live fields, one for each of some random `ranks` below their number. Equal ranks get the same field.
///
/// A tree finds the n-th live field only if all are in its expiry index. Otherwise this is rejection sampling.
#[cold]
pub(crate) fn sample<'e>(scope: &mut Scope<'_>, hash: Elements<'e>, ranks: &[usize]) -> Result<Vec<Element<'e>>, Stop> {
    if let Elements::Paged(tree) = hash
        && tree.expiring_fields() == tree.len()
    {
        return Ok(tree.live_expiring_at(scope.now_ms, ranks)?);
    }
    let mut distinct = ranks.to_vec();
    distinct.sort_unstable();
    distinct.dedup();
    let (mut found, mut drawn) = (Vec::new(), 0);
    while found.len() < distinct.len() {
        if drawn == hash.len() {
            return Err(crate::commands::detached::UNREADABLE.into());
        }
        drawn = hash.len().min(2 * drawn.max(distinct.len()));
        found = hash.at_all(&elements::sample(scope, drawn, hash.len()))?;
        found.retain(|element| Field::of(element.value).is_live(scope.now_ms));
    }
    let chosen = elements::sample(scope, distinct.len(), found.len());
    Ok(ranks.iter().map(|rank| found[chosen[distinct.partition_point(|other| other < rank)]]).collect())
}
