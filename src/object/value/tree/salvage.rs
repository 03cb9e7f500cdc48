//! Checks that a tree has all its pages, and repairs one that has lost some.
//!
//! A *stale* copy has another version than its page's pointer names. It takes the place of the lost page, as far as its
//! entries lie between that pointer's separators. A salvage plans the new tree first, and so changes nothing while it lacks
//! a page.

use std::collections::{BTreeMap, BTreeSet};

use super::node::{Fill, Node, Pointer};
use super::order::{Order, SortKey};
use super::root::decode_page;
use super::{Missing, PageId, Tree, UNCOMMITTED};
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
            return self.node(id, node, scope);
        }
        if !self.lost.contains(&id) {
            self.missing.0.push(id);
            return None;
        }
        self.damaged.push(KeyRange { low: scope.low.to_vec(), high: scope.high.map(<[u8]>::to_vec) });
        let copy = self.copies.get(&id.number).filter(|_| self.uses_copies && scope.order != Order::Score)?;
        let copy = decode_page(copy).ok().filter(|copy| copy.height == height)?;
        Some(match self.node(id, &copy, Scope { is_stale: true, ..scope })? {
            Repair::Keep(_) if self.tree.log.latest_version(id.number).is_some() => {
                self.copy_leaf(copy.view().len(), copy.packed)?
            }
            Repair::Keep(_) => Repair::Adopt(id.number, copy),
            repair => repair,
        })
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
        if scope.order == Order::Score && self.tree.of_type == CollectionType::SortedSet {
            self.scored.extend(leaf.iter().map(|member| member.label.to_vec()));
        }
        if !scope.is_stale {
            return Some(Repair::Keep(id));
        }
        let fits =
            |element: &Element<'_>| scope.contains(&scope.order.key(*element)) && !self.scored.contains(element.label);
        let kept: Vec<_> = leaf.iter().filter(fits).collect();
        self.stale_elements += kept.len();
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
        let mut taken = BTreeSet::new();
        let Err(Missing(cut)) = self.visit_pages(|id| taken.extend([id.number])) else {
            return Ok(Salvaged::default());
        };
        Missing::gather(cut.iter().filter(|id| !lost.contains(id)).map(|id| Err(Missing(vec![*id]))))?;
        let freed: BTreeSet<u64> =
            self.log.pages().filter(|(_, is_freed)| *is_freed).map(|(id, _)| id.number).collect();
        taken.extend(cut.iter().map(|id| id.number).chain(freed.iter().copied()));
        let uses_copies = self.of_type != CollectionType::SortedSet;
        let (scored, missing) = Default::default();
        let mut planner = Planner {
            tree: self,
            lost,
            copies,
            taken,
            uses_copies,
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
        let Planner { mut taken, missing, damaged, stale_elements, .. } = planner;
        Missing::gather(std::iter::once(Err(missing)))?;

        // A root that has gone back in time must not reuse the page numbers and versions of its lost successors.
        self.next_page += 1 << 24;
        self.version += 1 << 64;
        for (order, children) in tops {
            self.rebuild_top(order, children);
        }
        // The descendants of a lost page may have patches, which no checkpoint could apply.
        taken.extend(self.log.pages().map(|(id, _)| id.number));
        self.visit_pages(|id| _ = taken.remove(&id.number)).expect(LOADED);
        taken.difference(&freed).for_each(|number| self.free(*number));
        if self.of_type == CollectionType::SortedSet {
            self.copy_members(Order::Label, Order::Score);
            self.copy_members(Order::Score, Order::Label);
        } else if self.of_type == CollectionType::Hash {
            self.repair_index();
        }
        if self.is_stream {
            let repairs = Stream::new(Elements::Paged(self)).repairs_after(&damaged).expect(LOADED);
            repairs.apply_to_tree(self).expect(LOADED);
        }
        Ok(Salvaged { lost_pages: cut.len(), stale_elements })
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
