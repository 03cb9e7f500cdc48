//! Checks that a tree has all its pages, and repairs one that has lost some.
//!
//! A *stale* copy has another version than its page's pointer names. It takes the place of the lost page, as far as its
//! entries lie between that pointer's separators. A salvage plans the new tree first, and so changes nothing while it lacks
//! a page.
//!
//! A lost segment of the redo log makes the upper nodes stale, and with them the whole tree. But most leaves are current. So
//! the salvage keeps them all, also those that the stale nodes do not know, and then makes both trees of a sorted set agree.

use std::collections::{BTreeMap, BTreeSet};

use super::node::{Fill, Node, Pointer};
use super::order::{Order, SortKey};
use super::root::decode_page;
use super::{Missing, PageId, Tree, UNCOMMITTED};
use crate::mutation::{Mutation, mutated};
use crate::value::stream::{KeyRange, Stream};
use crate::value::{Collection, CollectionType, Element, Elements, pack};

const LOADED: &str = "a salvage has loaded all pages that exist";
/// The most bytes of stale leaves that are copied into the redo log, which has to fit one record. Further ones count as lost.
const COPIED_BYTES_MAX: usize = 12 << 20;

/// The result of a salvage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Salvaged {
    lost_pages: usize,
    stale_elements: usize,
}

impl Salvaged {
    /// The lost pages, without their descendants.
    #[must_use]
    pub fn lost_pages(self) -> usize {
        self.lost_pages
    }

    /// The elements that were kept from stale copies, or from below them.
    #[must_use]
    pub fn stale_elements(self) -> usize {
        self.stale_elements
    }
}

/// The future of a subtree that keeps some elements.
enum Repair {
    /// A loaded page stays.
    Keep(PageId),
    /// A stale leaf stays as it is stored, and so takes no room in the redo log.
    Adopt(u64, Node),
    /// A new leaf.
    Leaf(Vec<u8>),
    /// A new inner page of this height.
    Inner(u8, Children),
}

/// Subtrees with their separators.
type Children = Vec<(SortKey, Repair)>;

/// The place of a node in the repaired tree.
#[derive(Clone, Copy)]
struct Scope<'a> {
    order: Order,
    /// Its sort keys are at least `low`, and below `high`.
    low: &'a [u8],
    high: Option<&'a [u8]>,
    /// It is a stale copy, or below one.
    is_stale: bool,
}

impl Scope<'_> {
    fn contains(&self, key: &[u8]) -> bool {
        self.order == Order::Position || key >= self.low && self.high.is_none_or(|high| key < high)
    }
}

struct Planner<'a> {
    tree: &'a Tree,
    lost: &'a BTreeSet<PageId>,
    copies: &'a BTreeMap<u64, Vec<u8>>,
    /// The pages that have a place, or were freed. A stale copy may still point to them.
    taken: BTreeSet<u64>,
    /// Stale copies are of use. They are not if a sorted set's tree by score is whole, and that tree uses none.
    uses_copies: bool,
    /// A segment of the redo log is lost. Both trees then use stale copies.
    lacks_log: bool,
    /// With `lacks_log`: the pages that may have no place in the planned tree, and the labels and values that have none.
    orphans: Vec<PageId>,
    strays: Vec<(Vec<u8>, Vec<u8>)>,
    /// The members that the tree by score has kept.
    scored: BTreeSet<Vec<u8>>,
    missing: Missing,
    damaged: Vec<KeyRange>,
    copied_bytes: usize,
    stale_elements: usize,
}

impl Planner<'_> {
    /// The new children of an inner node; `None` if it stays as it is.
    fn children(&mut self, node: &Node, scope: Scope<'_>) -> Option<Children> {
        let (pointers, mut children) = (node.pointers().collect::<Vec<_>>(), Children::new());
        let mut is_same = !scope.is_stale;
        for (position, pointer) in pointers.iter().enumerate() {
            let low = if position == 0 { scope.low } else { scope.low.max(pointer.separator) };
            let high = pointers.get(position + 1).map(|next| next.separator).into_iter().chain(scope.high).min();
            let (scope, mut id) = (Scope { low, high, ..scope }, pointer.id);
            if scope.is_stale {
                if !scope.contains(low) || !self.taken.insert(id.number) {
                    self.orphans.push(id);
                    continue;
                }
                id.version = self.tree.log.latest_version(id.number).unwrap_or(id.version);
            }
            let repair = self.page(id, node.height - 1, scope);
            is_same &= matches!(repair, Some(Repair::Keep(_)));
            children.extend(repair.map(|repair| (low.into(), repair)));
        }
        (!is_same).then_some(children)
    }

    /// `None` if nothing of the page is kept.
    fn page(&mut self, id: PageId, height: u8, scope: Scope<'_>) -> Option<Repair> {
        if let Ok(node) = self.tree.page(id) {
            return match self.tree.log.latest_version(id.number) {
                // Its last patch is lost. The write-back of the others would fail on its newer copy.
                Some(logged) if logged != id.version => self.renumbered(node, scope),
                // The log has rebuilt it, so a stored copy may be newer as well.
                Some(_) if self.lacks_log && scope.is_stale && self.tree.log.base_version(id).is_none() => {
                    match self.node(id, node, scope)? {
                        Repair::Keep(_) if self.copied_bytes < COPIED_BYTES_MAX / 2 => self.renumbered(node, scope),
                        repair => Some(repair),
                    }
                }
                _ => self.node(id, node, scope),
            };
        }
        if !self.lost.contains(&id) {
            self.missing.0.push(id);
            return None;
        }
        self.damaged.push(KeyRange { low: scope.low.to_vec(), high: scope.high.map(<[u8]>::to_vec) });
        let is_of_use = self.lacks_log || self.uses_copies && scope.order != Order::Score;
        let copy = self.stale_copy(id.number).filter(|copy| is_of_use && copy.height == height)?;
        Some(match self.node(id, &copy, Scope { is_stale: true, ..scope })? {
            Repair::Keep(_) if self.tree.log.latest_version(id.number).is_some() => {
                self.copy_leaf(copy.view().len(), copy.packed)?
            }
            Repair::Keep(_) => Repair::Adopt(id.number, copy),
            repair => repair,
        })
    }

    /// Moves a current page to a new one.
    fn renumbered(&mut self, node: &Node, scope: Scope<'_>) -> Option<Repair> {
        if node.height == 0 {
            self.copied_bytes += node.packed.len();
            return Some(Repair::Leaf(node.packed.clone()));
        }
        let kept = || node.pointers().map(|pointer| (pointer.separator.into(), Repair::Keep(pointer.id))).collect();
        let children = self.children(node, scope).unwrap_or_else(kept);
        (!children.is_empty()).then_some(Repair::Inner(node.height, children))
    }

    fn stale_copy(&self, number: u64) -> Option<Node> {
        let copy = self.copies.get(&number).and_then(|copy| decode_page(copy).ok());
        if self.lacks_log { self.tree.log.replay_to_gap(number, copy) } else { copy }
    }

    fn keep_strays<'e>(&mut self, elements: impl Iterator<Item = Element<'e>>) {
        for Element { label, value } in elements {
            // A sorted set logs it twice.
            self.copied_bytes += 2 * (label.len() + value.len() + Element::OVERHEAD_BYTES);
            if self.copied_bytes <= COPIED_BYTES_MAX {
                self.strays.push((label.to_vec(), value.to_vec()));
            }
        }
    }

    /// Keeps the elements of the pages that have found no place.
    fn adopt_orphans(&mut self) {
        while let Some(mut id) = self.orphans.pop() {
            id.version = self.tree.log.latest_version(id.number).unwrap_or(id.version);
            let node = match self.tree.page(id) {
                _ if !self.taken.insert(id.number) => None,
                Ok(node) => Some(node.clone()),
                Err(_) if self.lost.contains(&id) => self.stale_copy(id.number),
                Err(_) => {
                    self.missing.0.push(id);
                    None
                }
            };
            match node {
                Some(node) if node.height > 0 => self.orphans.extend(node.pointers().map(|pointer| pointer.id)),
                // The other tree follows from the tree of labels.
                Some(leaf) if leaf.view().of_type() == Order::Label.leaf_type(self.tree.of_type) => {
                    self.keep_strays(leaf.view().iter());
                }
                _ => {}
            }
        }
    }

    fn copy_leaf(&mut self, elements: usize, packed: Vec<u8>) -> Option<Repair> {
        if self.copied_bytes + packed.len() > COPIED_BYTES_MAX {
            self.stale_elements -= elements;
            return None;
        }
        self.copied_bytes += packed.len();
        Some(Repair::Leaf(packed))
    }

    fn node(&mut self, id: PageId, node: &Node, scope: Scope<'_>) -> Option<Repair> {
        if node.height > 0 {
            let Some(children) = self.children(node, scope) else { return Some(Repair::Keep(id)) };
            return (!children.is_empty()).then_some(Repair::Inner(node.height, children));
        }
        let leaf = node.view();
        if scope.order == Order::Score && self.tree.of_type == CollectionType::SortedSet && !self.lacks_log {
            self.scored.extend(leaf.iter().map(|member| member.label.to_vec()));
        }
        if !scope.is_stale {
            return Some(Repair::Keep(id));
        }
        let fits =
            |element: &Element<'_>| scope.contains(&scope.order.key(*element)) && !self.scored.contains(element.label);
        let kept: Vec<_> = leaf.iter().filter(fits).collect();
        self.stale_elements += if scope.order == Order::Score { 0 } else { kept.len() };
        if self.lacks_log && scope.order == Order::Label {
            self.keep_strays(leaf.iter().filter(|element| !scope.contains(&scope.order.key(*element))));
        }
        match kept.len() {
            0 => None,
            count if count == leaf.len() => Some(Repair::Keep(id)),
            _ => self.copy_leaf(kept.len(), pack(leaf.of_type(), kept.iter().copied())),
        }
    }
}

impl Tree {
    /// Calls `visit` with each loaded page that the root reaches. Fails with the others that it reaches.
    pub fn visit_pages(&self, mut visit: impl FnMut(PageId)) -> Result<(), Missing> {
        let mut nodes: Vec<&Node> = self.orders().iter().map(|order| self.top(*order)).collect();
        let mut missing = Missing::default();
        while let Some(node) = nodes.pop() {
            for pointer in (node.height > 0).then(|| node.pointers()).into_iter().flatten() {
                match self.page(pointer.id) {
                    Ok(child) => {
                        visit(pointer.id);
                        nodes.push(child);
                    }
                    Err(_) => missing.0.push(pointer.id),
                }
            }
        }
        if missing.0.is_empty() { Ok(()) } else { Err(missing) }
    }

    /// Cuts off the `lost` pages with their elements. A sorted set keeps each member that either of its trees has. All
    /// other pages have to be loaded. Returns the number of pages that were cut off.
    pub fn salvage(&mut self, lost: &BTreeSet<PageId>) -> Result<usize, Missing> {
        self.salvage_with(lost, &BTreeMap::new()).map(Salvaged::lost_pages)
    }

    /// The same, but keeps the elements of stale `copies` of the lost pages, which are given by number.
    pub fn salvage_with(
        &mut self,
        lost: &BTreeSet<PageId>,
        copies: &BTreeMap<u64, Vec<u8>>,
    ) -> Result<Salvaged, Missing> {
        let (mut taken, segments) = (BTreeSet::new(), self.missing_segments());
        let Missing(cut) = self.visit_pages(|id| taken.extend([id.number])).err().unwrap_or_default();
        let lost_pages = segments.len() + cut.len();
        if lost_pages == 0 {
            return Ok(Salvaged::default());
        }
        Missing::gather(segments.iter().chain(&cut).filter(|id| !lost.contains(id)).map(|id| Err(Missing(vec![*id]))))?;
        self.log.update_index();
        let (logged, lacks_log) = (self.logged_pages(), !segments.is_empty());
        let freed: BTreeSet<u64> =
            logged.iter().filter(|(_, is_freed)| **is_freed).map(|(number, _)| *number).collect();
        taken.extend(cut.iter().map(|id| id.number).chain(freed.iter().copied()));
        let uses_copies = self.of_type != CollectionType::SortedSet;
        let (scored, missing) = Default::default();
        let mut planner = Planner {
            tree: self,
            lost,
            copies,
            taken,
            uses_copies,
            lacks_log: lacks_log && !mutated(Mutation::SalvageDropsOrphans),
            orphans: logged.keys().map(|number| PageId { number: *number, version: 0 }).collect(),
            strays: Vec::new(),
            scored,
            missing,
            damaged: Vec::new(),
            copied_bytes: 0,
            stale_elements: 0,
        };
        let mut tops = Vec::new();
        for &order in self.orders().iter().rev().filter(|order| self.top(**order).height > 0) {
            let scope = Scope { order: self.separator_order(order), low: &[], high: None, is_stale: false };
            let children = planner.children(self.top(order), scope);
            planner.uses_copies |= children.is_some();
            tops.extend(children.map(|children| (order, children)));
        }
        // Until the plan has all its pages, their children pass for orphans.
        if planner.lacks_log && planner.missing.0.is_empty() {
            planner.adopt_orphans();
        }
        let Planner { mut taken, missing, damaged, mut stale_elements, strays, .. } = planner;
        Missing::gather(std::iter::once(Err(missing)))?;

        // A root that has gone back in time must not reuse the page numbers and versions of its lost successors.
        self.next_page += 1 << 24;
        self.version += 1 << 64;
        self.drops_missing_segments = true;
        self.mark_dirty(Order::Label.top());
        for (order, children) in tops {
            self.rebuild_top(order, children);
        }
        // The descendants of a lost page may have patches, which no checkpoint could apply.
        taken.extend(logged.into_keys());
        self.visit_pages(|id| _ = taken.remove(&id.number)).expect(LOADED);
        taken.difference(&freed).for_each(|number| self.free(*number));
        stale_elements += self.add_strays(&strays);
        if self.of_type == CollectionType::SortedSet {
            if lacks_log {
                self.remove_stale_scores();
            }
            self.copy_members(Order::Label, Order::Score);
            self.copy_members(Order::Score, Order::Label);
        } else if self.of_type == CollectionType::Hash {
            self.repair_index();
        }
        if self.is_stream {
            let repairs = Stream::new(Elements::Paged(self)).repairs_after(&damaged).expect(LOADED);
            repairs.apply_to_tree(self).expect(LOADED);
        }
        Ok(Salvaged { lost_pages, stale_elements })
    }

    fn rebuild_top(&mut self, order: Order, children: Children) {
        let (pointers, before) = (self.build(children), self.top(order).view().len());
        self.splice(order.top(), 0..before, pointers.iter().map(|pointer| Element::bare(pointer)));
        self.fit_top(order, Fill::Evenly);
        self.count_elements();
    }

    /// Creates the planned pages, and returns the encoded pointers to them.
    fn build(&mut self, children: Children) -> Vec<SortKey> {
        let pointer = |(separator, repair): (SortKey, Repair)| {
            let id = match repair {
                Repair::Keep(id) => id,
                Repair::Adopt(number, leaf) => {
                    let id = PageId { number, version: leaf.version };
                    self.nodes.insert(number, leaf);
                    id
                }
                Repair::Leaf(packed) => self.create_packed(0, &packed),
                Repair::Inner(height, children) => {
                    let pointers = self.build(children);
                    self.create_packed(height, &pack(CollectionType::List, pointers.iter().map(|it| Element::bare(it))))
                }
            };
            Pointer { id, count: self.page(id).expect(LOADED).count(), separator: &separator }.encode()
        };
        children.into_iter().map(pointer).collect()
    }

    fn create_packed(&mut self, height: u8, packed: &[u8]) -> PageId {
        let entries = Collection::parse(packed).expect("it was just packed");
        PageId { number: self.create(height, entries, 0..entries.len()), version: UNCOMMITTED }
    }

    /// Adds the elements whose labels the tree of labels lacks, and returns their number.
    fn add_strays(&mut self, strays: &[(Vec<u8>, Vec<u8>)]) -> usize {
        let before = self.lengths[0];
        for (label, value) in strays {
            let element = Element { label, value };
            if let (path, None) = self.path_to(Order::Label, element).expect(LOADED) {
                self.splice_at(Order::Label, &path, 0, std::iter::once(element), Fill::Evenly);
            }
        }
        self.lengths[0] - before
    }

    /// Leaves each member of a sorted set at most one place in the tree of scores: the one that the tree of labels names.
    fn remove_stale_scores(&mut self) {
        let (mut unlabelled, mut stale) = (BTreeSet::new(), Vec::new());
        for (rank, member) in self.range(0..self.len()).expect(LOADED).enumerate() {
            let is_kept = match self.get(member.label).expect(LOADED) {
                Some(labelled) => labelled.value == member.value,
                None => unlabelled.insert(member.label),
            };
            stale.extend((!is_kept).then_some(rank));
        }
        self.remove_loaded(Order::Score, &stale);
    }

    /// Adds the members of one tree to the other, where that lacks them.
    fn copy_members(&mut self, from: Order, to: Order) {
        let is_absent = |member: &Element<'_>| {
            let (path, found) = self.path_to(to, *member).expect(LOADED);
            let (number, position) = path[path.len() - 1];
            let leaf = self.nodes.get(number).expect(LOADED).view();
            found.is_none() && (position == leaf.len() || leaf.at(position).label != member.label)
        };
        let members = self.range_in(from, 0..self.lengths[from.top() as usize]).expect(LOADED).filter(is_absent);
        let absent: Vec<_> = members.map(|member| (member.label.to_vec(), member.value.to_vec())).collect();
        for (label, value) in &absent {
            let member = Element { label, value };
            let path = self.path_to(to, member).expect(LOADED).0;
            self.splice_at(to, &path, 0, std::iter::once(member), Fill::Evenly);
        }
    }
}
