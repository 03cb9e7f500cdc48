//! Checks that a tree has all its pages, and repairs one that has lost some.

use std::collections::BTreeSet;

use super::node::{Fill, Node};
use super::order::Order;
use super::read::Path;
use super::{Missing, PageId, Tree};
use crate::value::{CollectionType, Element};

const LOADED: &str = "a salvage has loaded all pages that exist";

impl Tree {
    /// Calls `visit` with each loaded page that the root reaches. Fails with the others that it reaches.
    pub fn visit_pages(&self, mut visit: impl FnMut(PageId)) -> Result<(), Missing> {
        let mut nodes: Vec<&Node> = Order::all_of(self.of_type).iter().map(|order| self.top(*order)).collect();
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
        let Err(Missing(cut)) = self.visit_pages(drop) else { return Ok(0) };
        Missing::gather(cut.iter().filter(|id| !lost.contains(id)).map(|id| Err(Missing(vec![*id]))))?;
        let orders = Order::all_of(self.of_type);
        for &order in orders {
            let mut rank = 0;
            while let Some((path, id, first)) = self.first_missing(order, rank) {
                self.free(id.number);
                self.splice_at(order, &path, 1, std::iter::empty(), Fill::Evenly);
                rank = first;
            }
        }
        if self.of_type == CollectionType::SortedSet {
            self.copy_members(Order::Label, Order::Score);
            self.copy_members(Order::Score, Order::Label);
        }
        // The descendants of a lost page may have patches, which no checkpoint could apply.
        let mut reached = BTreeSet::new();
        self.visit_pages(|id| reached.extend([id.number])).expect(LOADED);
        let logged = self.log.pages().filter(|(id, is_freed)| !is_freed && !reached.contains(&id.number));
        logged.map(|(id, _)| id.number).collect::<Vec<_>>().into_iter().for_each(|number| self.free(number));
        // A root that has gone back in time must not reuse the page numbers and versions of its lost successors.
        self.next_page += 1 << 24;
        self.version += 1 << 64;
        Ok(cut.len())
    }

    /// The first page from a rank on that is not loaded: the path to its pointer, its id, and its first rank.
    fn first_missing(&self, order: Order, mut from: usize) -> Option<(Path, PageId, usize)> {
        while from < self.lengths[order.top() as usize] {
            let (mut path, mut number, mut node, mut rank) = (Path::new(), order.top(), self.top(order), from);
            while node.height > 0 {
                let position;
                (position, rank) = node.child_at(rank);
                path.push((number, position));
                let id = node.pointer(position).id;
                let Ok(child) = self.page(id) else { return Some((path, id, from)) };
                (number, node) = (id.number, child);
            }
            from += node.count() - rank;
        }
        None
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
