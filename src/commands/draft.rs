//! A key as a command sees it: the stored value, and the change that the command has made so far.
//!
//! A draft is itself a [`Source`]. So the commands of a transaction, of a script or of one Paxos round each see the
//! changes of those before them, and the executor writes the result once.
//!
//! Invariant: no other client sees a change before the executor writes it.

use annulus_object::value::{self, Collection, CollectionMut, CollectionType, TypedValue};
use smallvec::SmallVec;

use super::Args;
use super::call::{Stop, WRONG_TYPE};
use super::data::{Version, has_expired};

/// A value that a command has computed. Numbers need no allocation.
pub(crate) type Computed = SmallVec<[u8; 24]>;

/// A value in its stored form. It has not expired, and is no empty collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Value<'a> {
    pub(crate) bytes: &'a [u8],
    /// In Unix milliseconds; 0 for never.
    pub(crate) expires_at_ms: u64,
}

/// The facts of an existing key that need no read of its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Metadata {
    /// In Unix milliseconds; 0 for never.
    pub(crate) expires_at_ms: u64,
    /// An estimate of the size of its record.
    pub(crate) record_bytes: usize,
}

/// The stored state of one key. `None` means that the key does not exist or has expired.
pub(crate) trait Source {
    fn value(&mut self) -> Result<Option<Value<'_>>, Stop>;

    /// The value without its expiry, which some sources find faster.
    fn bytes(&mut self) -> Result<Option<&[u8]>, Stop> {
        Ok(self.value()?.map(|value| value.bytes))
    }

    fn metadata(&mut self) -> Result<Option<Metadata>, Stop>;

    /// The version that WATCH compares; empty if the key does not exist.
    fn version(&mut self) -> Result<Version, Stop>;

    /// A collection that an earlier command has copied and that is not written yet. It is edited in place.
    fn pending_collection(&mut self) -> Option<&mut Vec<u8>> {
        None
    }
}

/// A key that was not loaded. Only a blind write runs to its end on it.
pub(crate) struct Unloaded;

impl Source for Unloaded {
    fn value(&mut self) -> Result<Option<Value<'_>>, Stop> {
        Err(Stop::NotLoaded)
    }

    fn metadata(&mut self) -> Result<Option<Metadata>, Stop> {
        Err(Stop::NotLoaded)
    }

    fn version(&mut self) -> Result<Version, Stop> {
        Err(Stop::NotLoaded)
    }
}

/// The bytes of a new value.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum NewValue {
    /// The command's argument at this index, which saves a copy.
    Argument(usize),
    /// Bytes that replace the value.
    Copied(Computed),
    /// Bytes that the command computed from the stored value.
    Derived(Computed),
    /// A collection without sections. If it is empty, the key counts as deleted.
    Collection(Vec<u8>),
}

impl NewValue {
    /// `args` are those of the command that made the change.
    #[inline]
    pub(crate) fn bytes<'a>(&'a self, args: Args<'a>) -> &'a [u8] {
        match self {
            Self::Argument(index) => args[*index],
            Self::Copied(bytes) | Self::Derived(bytes) => bytes,
            Self::Collection(packed) => packed,
        }
    }
}

/// The effect of one or more commands on their key. Its expiry is 0 for never, or lies in the future.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) enum Change {
    #[default]
    None,
    /// The stored value gets this expiry.
    Expiry(u64),
    Set {
        value: NewValue,
        expires_at_ms: u64,
    },
    Delete,
}

impl Change {
    /// The collection that it writes.
    #[inline]
    pub(crate) fn collection(&self) -> Option<Collection<'_>> {
        match self {
            Self::Set { value: NewValue::Collection(packed), .. } => value::collection_of(packed),
            _ => None,
        }
    }
}

/// The string in a stored value.
#[inline]
pub(crate) fn string_of(stored: &[u8]) -> Result<&[u8], Stop> {
    match TypedValue::of(stored) {
        TypedValue::String(string) => Ok(string),
        other => Err(wrong_type(other)),
    }
}

/// The collection in a stored value, which must have this type. A missing key stands for an empty one.
#[inline]
pub(crate) fn collection_of(stored: Option<&[u8]>, of_type: CollectionType) -> Result<Collection<'_>, Stop> {
    match stored.map(TypedValue::of) {
        None => Ok(Collection::empty(of_type)),
        Some(TypedValue::Collection(collection)) if collection.of_type() == of_type => Ok(collection),
        Some(other) => Err(wrong_type(other)),
    }
}

#[cold]
fn wrong_type(found: TypedValue<'_>) -> Stop {
    match found {
        TypedValue::Unknown => "ERR the value was written by a newer version: upgrade this node".into(),
        _ => WRONG_TYPE.into(),
    }
}

/// A key and its pending change.
pub(crate) struct Draft<'a> {
    source: &'a mut dyn Source,
    args: Args<'a>,
    now_ms: u64,
    default_expiry_ms: u64,
    change: Change,
    was_found: Option<bool>,
}

impl<'a> Draft<'a> {
    #[inline]
    pub(crate) fn new(source: &'a mut dyn Source, args: Args<'a>, now_ms: u64) -> Self {
        Self { source, args, now_ms, default_expiry_ms: 0, change: Change::None, was_found: None }
    }

    /// This draft with an expiry for the values that are created without one.
    #[inline]
    pub(crate) fn with_default_expiry(self, default_expiry_ms: u64) -> Self {
        Self { default_expiry_ms, ..self }
    }

    /// This draft with the change that earlier commands have made.
    pub(crate) fn resume(self, change: Change) -> Self {
        Self { change, ..self }
    }

    /// The key's value in its stored form.
    #[inline]
    pub(crate) fn stored(&mut self) -> Result<Option<&[u8]>, Stop> {
        let bytes = match &self.change {
            Change::None | Change::Expiry(_) => self.source.bytes()?,
            Change::Set { value, .. } => Some(value.bytes(self.args)).filter(|bytes| !value::is_hidden(bytes)),
            Change::Delete => None,
        };
        self.was_found = Some(bytes.is_some());
        Ok(bytes)
    }

    /// The key's string.
    #[inline]
    pub(crate) fn string(&mut self) -> Result<Option<&[u8]>, Stop> {
        self.stored()?.map(string_of).transpose()
    }

    /// The key's collection; an empty one if the key does not exist.
    #[inline]
    pub(crate) fn collection(&mut self, of_type: CollectionType) -> Result<Collection<'_>, Stop> {
        collection_of(self.stored()?, of_type)
    }

    /// The key's collection, to be changed and written. `growth` bounds the bytes that the command adds, and the result
    /// must stay within `bytes_max`. The edit may be in place, so the command must not fail afterwards.
    #[inline]
    pub(super) fn edit(
        &mut self,
        of_type: CollectionType,
        growth: usize,
        bytes_max: usize,
    ) -> Result<CollectionMut<'_>, Stop> {
        let is_own = self.pending_collection().is_some();
        let is_shared = !is_own && self.change == Change::None && self.source.pending_collection().is_some();
        let default_expiry_ms = self.default_expiry_ms;
        let old = self.value()?;
        let packed = collection_of(old.map(|old| old.bytes), of_type)?.packed();
        if growth > 0 && packed.len() + growth > bytes_max {
            return Err(too_large(of_type, bytes_max));
        }
        if !is_own && !is_shared {
            let mut copy = Vec::with_capacity(packed.len() + growth);
            copy.extend_from_slice(packed);
            value::set_only_removes(&mut copy, true);
            let expires_at_ms = old.map_or(default_expiry_ms, |old| old.expires_at_ms);
            self.change = Change::Set { value: NewValue::Collection(copy), expires_at_ms };
        }
        let packed = match &mut self.change {
            Change::Set { value: NewValue::Collection(packed), .. } => packed,
            _ => self.source.pending_collection().expect("the collection is shared"),
        };
        if growth > 0 {
            value::set_only_removes(packed, false);
        }
        Ok(CollectionMut::new(packed))
    }

    /// Replaces the key, whatever it holds, by a collection. An empty one deletes the key.
    pub(super) fn set_to_collection(&mut self, packed: Vec<u8>, bytes_max: usize) -> Result<(), Stop> {
        let collection = value::collection_of(&packed).expect("the command has packed it");
        self.change = match collection.is_empty() {
            true => Change::Delete,
            false if packed.len() > bytes_max => return Err(too_large(collection.of_type(), bytes_max)),
            false => Change::Set { value: NewValue::Collection(packed), expires_at_ms: self.default_expiry_ms },
        };
        Ok(())
    }

    /// Replaces the key, whatever it holds, by a string.
    pub(super) fn set_to_string(&mut self, string: Computed) {
        let stored = value::escaped(&string).map_or(string, Computed::from_vec);
        self.change = Change::Set { value: NewValue::Copied(stored), expires_at_ms: self.default_expiry_ms };
    }

    /// The key's metadata. Unlike [`Draft::string`] it seldom needs the disk.
    #[inline]
    pub(crate) fn describe(&mut self) -> Result<Option<Metadata>, Stop> {
        let metadata = self.metadata()?;
        self.was_found = Some(metadata.is_some());
        Ok(metadata)
    }

    /// Sets the key to the argument at an index. The expiry is 0 for never, or `None` for the keyspace's default. An
    /// expiry in the past deletes the key instead.
    #[inline]
    pub(crate) fn set_to_argument(&mut self, index: usize, expires_at_ms: Option<u64>) {
        let expires_at_ms = expires_at_ms.unwrap_or(self.default_expiry_ms);
        self.change = match has_expired(expires_at_ms, self.now_ms) {
            true => Change::Delete,
            false => {
                let escaped = value::escaped(self.args[index]).map(|stored| NewValue::Copied(stored.into()));
                Change::Set { value: escaped.unwrap_or(NewValue::Argument(index)), expires_at_ms }
            }
        };
    }

    /// Replaces the string by one that `compute` derives from it. The expiry stays; a new key gets the default.
    #[inline]
    pub(crate) fn update(&mut self, compute: impl FnOnce(Option<&[u8]>) -> Result<Computed, Stop>) -> Result<(), Stop> {
        let default_expiry_ms = self.default_expiry_ms;
        let old = self.value()?;
        let expires_at_ms = old.map_or(default_expiry_ms, |old| old.expires_at_ms);
        let bytes = compute(old.map(|old| string_of(old.bytes)).transpose()?)?;
        let bytes = value::escaped(&bytes).map_or(bytes, Computed::from_vec);
        self.apply(Change::Set { value: NewValue::Derived(bytes), expires_at_ms }, &[]);
        Ok(())
    }

    /// Sets the expiry of a key that exists, 0 for never. An expiry in the past deletes the key.
    pub(crate) fn set_expiry(&mut self, expires_at_ms: u64) {
        match &mut self.change {
            _ if has_expired(expires_at_ms, self.now_ms) => self.delete(),
            Change::None | Change::Expiry(_) => self.change = Change::Expiry(expires_at_ms),
            Change::Set { expires_at_ms: expiry, .. } => *expiry = expires_at_ms,
            Change::Delete => unreachable!("a deleted key gets no expiry"),
        }
    }

    pub(crate) fn delete(&mut self) {
        self.change = Change::Delete;
    }

    /// Drops the pending change.
    pub(crate) fn discard(&mut self) {
        self.change = Change::None;
    }

    /// Adds the change of a command with these arguments, which has run with this draft as its source.
    #[inline]
    pub(crate) fn apply(&mut self, change: Change, args: Args<'_>) {
        let is_replaced =
            !matches!(self.change, Change::None | Change::Expiry(_) | Change::Set { value: NewValue::Derived(_), .. });
        match change {
            Change::None => {}
            Change::Expiry(expires_at_ms) => self.set_expiry(expires_at_ms),
            Change::Delete => self.delete(),
            Change::Set { value, expires_at_ms } => {
                let value = match value {
                    NewValue::Argument(index) => NewValue::Copied(Computed::from_slice(args[index])),
                    NewValue::Derived(bytes) if is_replaced => NewValue::Copied(bytes),
                    owned => owned,
                };
                self.change = Change::Set { value, expires_at_ms };
            }
        }
    }

    /// Whether the key existed when the command read it; `None` if it has not read it.
    #[inline]
    pub(super) fn was_found(&self) -> Option<bool> {
        self.was_found
    }

    #[inline]
    pub(crate) fn into_change(self) -> Change {
        self.change
    }
}

impl Source for Draft<'_> {
    #[inline]
    fn value(&mut self) -> Result<Option<Value<'_>>, Stop> {
        Ok(match self.change {
            Change::None => self.source.value()?,
            Change::Expiry(expires_at_ms) => self.source.bytes()?.map(|bytes| Value { bytes, expires_at_ms }),
            Change::Set { ref value, expires_at_ms } => {
                Some(Value { bytes: value.bytes(self.args), expires_at_ms }).filter(|new| !value::is_hidden(new.bytes))
            }
            Change::Delete => None,
        })
    }

    #[inline]
    fn metadata(&mut self) -> Result<Option<Metadata>, Stop> {
        Ok(match self.change {
            Change::None => self.source.metadata()?,
            Change::Expiry(expires_at_ms) => self.source.metadata()?.map(|old| Metadata { expires_at_ms, ..old }),
            Change::Set { expires_at_ms, .. } => {
                self.bytes()?.map(|new| Metadata { expires_at_ms, record_bytes: new.len() })
            }
            Change::Delete => None,
        })
    }

    fn version(&mut self) -> Result<Version, Stop> {
        assert!(self.change == Change::None, "a pending change has no version");
        self.source.version()
    }

    #[inline]
    fn pending_collection(&mut self) -> Option<&mut Vec<u8>> {
        match &mut self.change {
            Change::Set { value: NewValue::Collection(packed), .. } if !value::is_hidden(packed) => Some(packed),
            _ => None,
        }
    }
}

#[cold]
fn too_large(of_type: CollectionType, bytes_max: usize) -> Stop {
    let name = of_type.name();
    format!("ERR the {name} would exceed {bytes_max} bytes (proto-max-bulk-len); nothing was changed: spread it over several keys").into()
}
