//! A copy of a loaded key, for a command that runs on another core or on a separate thread.

use annulus_object::value::tree::{Missing, TreeId};

use super::call::Stop;
use super::data::Version;
use super::draft::{Change, Content, Metadata, NewValue, SiblingValues, Source, Value};
use super::paged::{OpenTree, Pagination};

pub(crate) const UNREADABLE: &str =
    "ERR the collection is damaged, or was written by a newer version: upgrade this node, or DEL it";

/// A loaded key apart from its core. The default is a key that does not exist.
#[derive(Default)]
pub(crate) struct DetachedKey {
    value: Option<(Vec<u8>, Metadata)>,
    version: Version,
    rivals: SiblingValues,
    pagination: Option<Pagination>,
    pub(crate) tree: Option<Box<OpenTree>>,
    /// For the tree of a collection that outgrows its record.
    pub(crate) new_id: Option<(TreeId, u64)>,
    /// It has a root that does not open.
    is_unreadable: bool,
    /// See [`super::call::Scope::waiters`].
    pub(crate) waiters: usize,
}

impl DetachedKey {
    pub(super) fn absent(pagination: Pagination) -> Self {
        Self { pagination: Some(pagination), ..Self::default() }
    }

    /// Copies a key, and opens its tree. The caller moves that here.
    pub(crate) fn of(source: &mut dyn Source) -> Self {
        let (is_unreadable, pagination) = (source.content().is_err(), source.pagination());
        let mut copy = || -> Result<Self, Stop> {
            let absent = Self { version: source.version()?, pagination, is_unreadable, ..Self::default() };
            let Some(bytes) = source.bytes()?.map(<[u8]>::to_vec) else { return Ok(absent) };
            let value = source.metadata()?.map(|metadata| (bytes, metadata));
            Ok(Self { value, rivals: source.rivals()?, ..absent })
        };
        copy().expect("the key is loaded")
    }

    /// Moves the stored value out.
    pub(super) fn take_value(&mut self) -> Option<Vec<u8>> {
        self.value.take().map(|(bytes, _)| bytes)
    }

    /// Does the part of the commit that takes long after many edits.
    pub(crate) fn prepare_commit(&mut self, mut change: Change) -> Change {
        let paginated =
            self.pagination.zip(self.new_id).and_then(|(pagination, id)| pagination.paginate(&change, || id));
        if let (Some(open), Change::Set { value, .. }) = (paginated, &mut change) {
            *value = NewValue::Tree(open.tree.root_header());
            self.tree = Some(open);
        }
        if let Some(open) = self.tree().filter(|_| change.is_of_tree()) {
            open.commit();
        }
        change
    }
}

impl Source for DetachedKey {
    fn value(&mut self) -> Result<Option<Value<'_>>, Stop> {
        Ok(self.value.as_ref().map(|(bytes, metadata)| Value { bytes, expires_at_ms: metadata.expires_at_ms }))
    }

    fn metadata(&mut self) -> Result<Option<Metadata>, Stop> {
        Ok(self.value.as_ref().map(|(_, metadata)| *metadata))
    }

    fn version(&mut self) -> Result<Version, Stop> {
        Ok(self.version.clone())
    }

    fn rivals(&mut self) -> Result<SiblingValues, Stop> {
        Ok(self.rivals.clone())
    }

    fn content(&mut self) -> Result<Option<Content<'_>>, Stop> {
        // A RENAME may have replaced the root that does not open.
        if self.is_unreadable && self.tree.is_none() {
            return Err(UNREADABLE.into());
        }
        let tree = self.tree.as_ref().map(|open| Content::Tree(&open.tree));
        Ok(tree.or(self.value.as_ref().map(|(bytes, _)| Content::Stored(bytes))))
    }

    fn pagination(&self) -> Option<Pagination> {
        self.pagination
    }

    fn tree(&mut self) -> Option<&mut OpenTree> {
        self.tree.as_deref_mut()
    }

    /// Only the redo log is at hand.
    fn load_pages(&mut self, Missing(pages): Missing) {
        self.tree().expect("only an open tree lacks pages").load_pages_from_log(&pages);
    }
}
