//! The nodes of a tree for an incremental copy, which fetches only the pages that it lacks.

use super::node::Node;
use super::order::Order;
use super::{Missing, PageId, Tree, TreeVersion};
use crate::value::Collection;

/// The content of a node.
#[derive(Debug)]
pub enum NodeContent<'a> {
    /// Elements, in the order of their ranks.
    Leaf(Collection<'a>),
    /// The height above the leaves, and the children in the order of their ranks.
    Inner(u8, Vec<PageId>),
}

/// The nodes that a copy asks for. The parent of a selected node must be selected too.
#[derive(Debug, Clone, Copy)]
pub struct Selection<'a> {
    /// The pages that have changed after this version of the tree.
    pub since: TreeVersion,
    /// The pages with these numbers, which ascend.
    pub numbers: &'a [u64],
    /// No further node is selected once the nodes have so many bytes.
    pub bytes_max: usize,
    /// At most so many pages are reported as missing.
    pub missing_max: usize,
}

impl Tree {
    /// The top node of the ranks and then the selected pages, each before its children. The tree has no uncommitted
    /// edits (asserted), so equal ids mean equal contents.
    pub fn select_nodes(&self, selection: &Selection<'_>) -> Result<Vec<(PageId, NodeContent<'_>)>, Missing> {
        assert!(!self.is_dirty(), "an edited node has no version");
        let order = Order::of_ranks(self.of_type);
        let mut waiting = vec![(PageId { number: order.top(), version: self.version }, self.top(order))];
        let (mut nodes, mut missing, mut bytes) = (Vec::new(), Vec::new(), 0);
        let is_selected =
            |id: &&PageId| id.version > selection.since || selection.numbers.binary_search(&id.number).is_ok();
        while let Some((id, node)) = waiting.pop() {
            let content = content_of(node);
            if let NodeContent::Inner(_, children) = &content {
                for child in children.iter().rev().filter(is_selected) {
                    match self.page(*child) {
                        Ok(page) => waiting.push((*child, page)),
                        Err(_) => missing.push(*child),
                    }
                }
            }
            nodes.push((id, content));
            bytes += node.packed.len();
            if bytes >= selection.bytes_max || missing.len() >= selection.missing_max {
                break;
            }
        }
        if missing.is_empty() { Ok(nodes) } else { Err(Missing(missing)) }
    }
}

fn content_of(node: &Node) -> NodeContent<'_> {
    match node.height {
        0 => NodeContent::Leaf(node.view()),
        height => NodeContent::Inner(height, node.pointers().map(|pointer| pointer.id).collect()),
    }
}
