//! Writes a key into a layer. A large collection is copied while clients change it, as pre-copy migration moves a running
//! virtual machine (Clark et al. 2005).
//!
//! Each step asks for some pages that the copy lacks. The reply also has the top node, and the pages that have changed
//! since the last step, all of one moment. Leaves that an earlier run has stored are not asked for.
//!
//! Invariant: the copy ends only when it has every page below the last top node, at the version that its parent names.

use std::collections::{BTreeSet, HashMap};

use annulus_object::value::tree::{PageId, TreeId, TreeVersion};

use super::BackupError;
use super::cluster::{self, Client, KeyReads};
use super::layer::{EntryId, KeyContent, LayerWriter};
use super::partition::READ_BYTES_MIN;
use crate::commands::backup::PAGE_BYTES_MAX;
use crate::commands::backup::wire::{self, Dump, Node};

/// A step asks for about so many bytes, in at most so many pages.
const STEP_BYTES: usize = 256 << 10;
const STEP_PAGES_MAX: usize = 256;
/// The copy fails if it still lacks pages after so many walks over the whole tree, or if so many replies in a row are
/// mostly full of changed pages.
const WALKS_MAX: usize = 1000;
const OVERRUNS_MAX: usize = 20;
/// No tree is higher, since a split leaves four pointers in each part.
const HEIGHT_MAX: usize = 32;

pub(super) struct CopiedKey<'a> {
    pub(super) id: EntryId,
    pub(super) fingerprint: u64,
    /// Its stored name.
    pub(super) name: &'a [u8],
}

impl CopiedKey<'_> {
    /// Writes its entry, and removes all its pages but some leaves.
    pub(super) fn write(
        &self,
        content: &KeyContent,
        leaves: &BTreeSet<EntryId>,
        writer: &mut LayerWriter<'_>,
    ) -> Result<(), BackupError> {
        writer.retain(self.id, |id| leaves.contains(&id));
        writer.write(self.id, self.fingerprint, &content.encode(self.name))
    }
}

/// A page that the copy needs, and its height.
type Wanted = (PageId, u8);

/// The state of one tree's copy. Its leaves are in the layer.
struct TreeCopy {
    key: EntryId,
    tree: TreeId,
    top: Wanted,
    /// The version and the children of each inner node, by number.
    inner: HashMap<u64, (TreeVersion, Vec<PageId>)>,
    parents: HashMap<u64, u64>,
    /// Pages that were lacking when their parent arrived. The last is asked for first.
    wanted: Vec<Wanted>,
    step_pages: usize,
    overruns: usize,
}

/// The source of a large collection's further pages.
pub(super) trait PageReader {
    /// Reads the pages that have changed after a version, and those with some numbers. Also returns the reply's size.
    fn read(
        &mut self,
        cluster: &mut dyn Client,
        since: TreeVersion,
        numbers: Vec<u64>,
    ) -> Result<(Option<Dump>, usize), BackupError>;
}

/// A key that clients may be changing, as a majority of its replicas has it.
pub(super) struct LiveKey<'a> {
    pub(super) name: &'a [u8],
    pub(super) majority: usize,
}

impl PageReader for LiveKey<'_> {
    fn read(
        &mut self,
        cluster: &mut dyn Client,
        since: TreeVersion,
        numbers: Vec<u64>,
    ) -> Result<(Option<Dump>, usize), BackupError> {
        let mut reads = KeyReads::new(self.majority);
        reads.add(self.name, Some(&wire::encode_selection(since, numbers)));
        let (mut dumps, reply_bytes) = reads.send(cluster)?;
        Ok((dumps.remove(0).map_err(|why| cluster::key_error(self.name, &why))?, reply_bytes))
    }
}

/// Writes a key, given its first DUMP. Returns whether it exists.
pub(super) fn write_key(
    cluster: &mut dyn Client,
    pages: &mut dyn PageReader,
    key: &CopiedKey<'_>,
    mut dump: Option<Dump>,
    writer: &mut LayerWriter<'_>,
) -> Result<bool, BackupError> {
    let (mut copy, mut walks) = (None::<TreeCopy>, 0);
    let (content, leaves) = loop {
        let (expires_at_ms, tree, nodes) = match dump {
            None => {
                writer.retain(key.id, |_| false);
                return Ok(false);
            }
            Some(Dump::Siblings(siblings)) => break (KeyContent::Siblings(siblings), BTreeSet::new()),
            Some(Dump::Tree { expires_at_ms, tree, nodes }) => (expires_at_ms, tree, nodes),
        };
        walks += usize::from(copy.take_if(|copy| copy.tree != tree).is_some());
        let copy = copy.get_or_insert_with(|| TreeCopy::new(key.id, tree));
        copy.add(nodes, writer)?;
        let mut asked = copy.take_wanted(writer);
        if asked.is_empty() {
            let leaves = copy.walk(writer);
            if copy.wanted.is_empty() {
                let ids = leaves.iter().map(|number| key.id.page(*number)).collect();
                break (KeyContent::Pages { expires_at_ms, leaves }, ids);
            }
            (asked, walks) = (copy.take_wanted(writer), walks + 1);
        }
        if walks > WALKS_MAX || copy.overruns > OVERRUNS_MAX {
            return Err(cluster::key_error(key.name, "its pages change faster than they can be read and uploaded"));
        }
        dump = copy.step(cluster, pages, &asked)?;
    };
    key.write(&content, &leaves, writer).map(|()| true)
}

impl TreeCopy {
    fn new(key: EntryId, tree: TreeId) -> Self {
        let top = (PageId { number: 0, version: 0 }, 0);
        Self {
            key,
            tree,
            top,
            inner: HashMap::new(),
            parents: HashMap::new(),
            wanted: Vec::new(),
            step_pages: 1,
            overruns: 0,
        }
    }

    fn fingerprint(&self, leaf: PageId) -> u64 {
        wire::fingerprint([self.tree.0, leaf.version])
    }

    fn has(&self, (id, height): Wanted, writer: &LayerWriter<'_>) -> bool {
        match height {
            0 => writer.has(self.key.page(id.number), self.fingerprint(id)),
            _ => self.inner.get(&id.number).is_some_and(|(version, _)| *version == id.version),
        }
    }

    /// Takes the nodes of a reply. Children that an earlier version of a node had too are wanted already.
    fn add(&mut self, nodes: Vec<(PageId, Node)>, writer: &mut LayerWriter<'_>) -> Result<(), BackupError> {
        self.top = (nodes[0].0, if let Node::Inner(height, _) = nodes[0].1 { height } else { 0 });
        for (id, node) in nodes {
            match node {
                Node::Leaf(_) if self.has((id, 0), writer) => {}
                Node::Leaf(payload) => writer.write(self.key.page(id.number), self.fingerprint(id), &payload)?,
                Node::Inner(height, children) => {
                    let before = self.inner.remove(&id.number).unwrap_or_default().1;
                    let new = children.iter().rev().filter(|child| !before.contains(child));
                    self.wanted.extend(new.map(|child| (*child, height - 1)));
                    self.parents.extend(children.iter().map(|child| (child.number, id.number)));
                    self.inner.insert(id.number, (id.version, children));
                }
            }
        }
        Ok(())
    }

    /// The numbers of the pages for the next step.
    fn take_wanted(&mut self, writer: &LayerWriter<'_>) -> BTreeSet<u64> {
        let mut numbers = BTreeSet::new();
        while numbers.len() < self.step_pages
            && let Some(page) = self.wanted.pop()
        {
            numbers.extend((!self.has(page, writer)).then_some(page.0.number));
        }
        numbers
    }

    /// Walks down from the top node, and wants the pages that are lacking. Returns the leaves in their order.
    fn walk(&mut self, writer: &LayerWriter<'_>) -> Vec<u64> {
        let (mut leaves, mut waiting) = (Vec::new(), vec![self.top]);
        while let Some((id, height)) = waiting.pop() {
            if !self.has((id, height), writer) {
                self.wanted.push((id, height));
            } else if height == 0 {
                leaves.push(id.number);
            } else {
                let children = &self.inner[&id.number].1;
                self.parents.extend(children.iter().map(|child| (child.number, id.number)));
                waiting.extend(children.iter().rev().map(|child| (*child, height - 1)));
            }
        }
        leaves
    }

    /// Asks for pages, with their ancestors. The rate counts only these: a pause for the changed ones would let more change.
    fn step(
        &mut self,
        cluster: &mut dyn Client,
        pages: &mut dyn PageReader,
        asked: &BTreeSet<u64>,
    ) -> Result<Option<Dump>, BackupError> {
        let path = |page: &u64| std::iter::successors(Some(*page), |it| self.parents.get(it).copied()).take(HEIGHT_MAX);
        let numbers: BTreeSet<u64> = asked.iter().flat_map(path).collect();
        let (dump, reply_bytes) = pages.read(cluster, self.top.0.version, numbers.into_iter().collect())?;
        if let Some(Dump::Tree { nodes, .. }) = &dump {
            let size = |node: &Node| if let Node::Leaf(payload) = node { payload.len() } else { 0 };
            let sizes = nodes.iter().filter(|(id, _)| asked.contains(&id.number)).map(|(_, node)| size(node));
            let bytes = sizes.sum::<usize>().max(asked.len() * READ_BYTES_MIN).max(1);
            self.step_pages = (asked.len() * STEP_BYTES / bytes).clamp(1, STEP_PAGES_MAX.min(2 * self.step_pages));
            self.overruns = if reply_bytes > bytes + PAGE_BYTES_MAX / 2 { self.overruns + 1 } else { 0 };
            cluster.pace(bytes);
        }
        Ok(dump)
    }
}
