//! A dependency graph, and the search for a short cycle in it.
//!
//! The first nodes are transactions. A *junction* is a further node through which n transactions precede m others with
//! n + m edges.

use std::collections::VecDeque;

/// The shortest cycle is sought through this many transactions of the first one found.
const STARTS_MAX: usize = 32;

pub(super) struct Graph<Label> {
    transactions: usize,
    edges: Vec<Vec<(usize, Label)>>,
}

#[derive(Clone, Copy, PartialEq)]
enum Visit {
    New,
    OnPath,
    Done,
}

impl<Label: Copy> Graph<Label> {
    pub(super) fn new(transactions: usize) -> Self {
        Self { transactions, edges: vec![Vec::new(); transactions] }
    }

    pub(super) fn add_junction(&mut self) -> usize {
        self.edges.push(Vec::new());
        self.edges.len() - 1
    }

    pub(super) fn add_edge(&mut self, from: usize, to: usize, label: Label) {
        if from != to {
            self.edges[from].push((to, label));
        }
    }

    /// The transactions of a cycle, each with the label of its edge towards the next.
    pub(super) fn short_cycle(&self) -> Option<Vec<(usize, Label)>> {
        let starts = self.any_cycle()?.into_iter().rev().filter(|node| *node < self.transactions).take(STARTS_MAX);
        starts.map(|start| self.shortest_cycle_through(start)).min_by_key(Vec::len)
    }

    /// Depth-first search without recursion.
    fn any_cycle(&self) -> Option<Vec<usize>> {
        let mut visits = vec![Visit::New; self.edges.len()];
        let mut unfollowed: Vec<_> = self.edges.iter().map(|edges| edges.iter()).collect();
        for root in 0..self.transactions {
            let mut path = vec![root];
            while let Some(&node) = path.last() {
                visits[node] = Visit::OnPath;
                let Some(&(next, _)) = unfollowed[node].next() else {
                    visits[node] = Visit::Done;
                    path.pop();
                    continue;
                };
                match visits[next] {
                    Visit::New => path.push(next),
                    Visit::OnPath => return Some(path.into_iter().skip_while(|node| *node != next).collect()),
                    Visit::Done => {}
                }
            }
        }
        None
    }

    /// Breadth-first search in which junctions cost nothing.
    fn shortest_cycle_through(&self, start: usize) -> Vec<(usize, Label)> {
        let mut parents = vec![None; self.edges.len()];
        let mut queue = VecDeque::from([start]);
        while parents[start].is_none() {
            let node = queue.pop_front().expect("the start is on a cycle");
            for &(next, label) in &self.edges[node] {
                if parents[next].is_none() {
                    parents[next] = Some((node, label));
                    if next < self.transactions { queue.push_back(next) } else { queue.push_front(next) }
                }
            }
        }
        let backwards = std::iter::successors(parents[start], |(node, _)| parents[*node].filter(|_| *node != start));
        let mut cycle: Vec<_> = backwards.filter(|(node, _)| *node < self.transactions).collect();
        cycle.reverse();
        cycle
    }
}
