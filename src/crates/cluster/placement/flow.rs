//! A minimum-cost flow by successive shortest paths (Ahuja, Magnanti and Orlin, "Network Flows", section 9.7).
//!
//! Units enter one at a time, and each takes the cheapest path to the sink. That path may reroute earlier units. Every
//! vertex has a potential that keeps the reduced costs from being negative, so Dijkstra's algorithm finds the path.
//!
//! Invariant: no other flow brings the same units to the sink at a lower cost.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// The index of a vertex.
pub(super) type Vertex = usize;
/// The index of an edge. Its reverse edge has the index that differs in the lowest bit.
pub(super) type EdgeId = usize;

/// Where all units end. It has the lowest index, so a search prefers it to other vertices at the same distance.
pub(super) const SINK: Vertex = 0;

#[derive(Debug)]
struct Edge {
    to: Vertex,
    cost: i64,
    /// How many more units it can carry.
    capacity: u32,
}

#[derive(Debug, Default)]
struct VertexState {
    edges: Vec<EdgeId>,
    potential: i64,
    /// The shortest known distance in the current search.
    distance: Option<i64>,
    /// The last edge of that path.
    reached_by: EdgeId,
}

/// A network, and the flow through it.
#[derive(Debug)]
pub(super) struct Flow {
    vertices: Vec<VertexState>,
    edges: Vec<Edge>,
}

impl Flow {
    /// A network that has only the sink.
    pub(super) fn new() -> Self {
        Self { vertices: vec![VertexState::default()], edges: Vec::new() }
    }

    pub(super) fn add_vertex(&mut self) -> Vertex {
        self.vertices.push(VertexState::default());
        self.vertices.len() - 1
    }

    /// Adds an edge. All edges are added before the first unit is sent.
    pub(super) fn add_edge(&mut self, from: Vertex, to: Vertex, capacity: u32, cost: i64) -> EdgeId {
        assert!(cost >= 0, "the first search has no potentials");
        let id = self.edges.len();
        self.edges.push(Edge { to, cost, capacity });
        self.edges.push(Edge { to: from, cost: -cost, capacity: 0 });
        self.vertices[from].edges.push(id);
        self.vertices[to].edges.push(id ^ 1);
        id
    }

    /// Whether any unit passes an edge.
    pub(super) fn is_used(&self, edge: EdgeId) -> bool {
        self.edges[edge ^ 1].capacity > 0
    }

    /// Sends one unit from `source` to the sink. The network has room for it (asserted).
    pub(super) fn send(&mut self, source: Vertex) {
        let reached = self.search(source);
        let length = self.vertices[SINK].distance.expect("the network has room for every unit");
        let mut vertex = SINK;
        while vertex != source {
            let edge = self.vertices[vertex].reached_by;
            self.edges[edge].capacity -= 1;
            self.edges[edge ^ 1].capacity += 1;
            vertex = self.edges[edge ^ 1].to;
        }
        for vertex in reached {
            let state = &mut self.vertices[vertex];
            let distance = state.distance.take().expect("the search has reached it");
            state.potential -= (length - distance).max(0);
        }
    }

    /// Finds the shortest path to the sink, and returns the vertices that have got a distance.
    fn search(&mut self, source: Vertex) -> Vec<Vertex> {
        let mut reached = vec![source];
        let mut queue = BinaryHeap::from([Reverse((0, source))]);
        self.vertices[source].distance = Some(0);
        while let Some(Reverse((distance, from))) = queue.pop()
            && from != SINK
        {
            if self.vertices[from].distance != Some(distance) {
                continue;
            }
            let potential = self.vertices[from].potential;
            for index in 0..self.vertices[from].edges.len() {
                let id = self.vertices[from].edges[index];
                let edge = &self.edges[id];
                if edge.capacity == 0 {
                    continue;
                }
                let next = &mut self.vertices[edge.to];
                let reduced_cost = edge.cost + potential - next.potential;
                debug_assert!(reduced_cost >= 0, "the potentials fit the flow");
                let further = distance + reduced_cost;
                if next.distance.is_none() {
                    reached.push(edge.to);
                }
                if next.distance.is_none_or(|known| further < known) {
                    next.distance = Some(further);
                    next.reached_by = id;
                    queue.push(Reverse((further, edge.to)));
                }
            }
        }
        reached
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SIZE: usize = 5;

    /// The least cost at which the rows from `row` on get one free column each.
    fn cheapest(costs: &[[i64; SIZE]; SIZE], row: usize, taken: u32) -> i64 {
        let Some(own) = costs.get(row) else { return 0 };
        let free = (0..SIZE).filter(|column| taken & 1 << column == 0);
        free.map(|column| own[column] + cheapest(costs, row + 1, taken | 1 << column)).min().unwrap()
    }

    proptest! {
        #[test]
        fn an_assignment_is_as_cheap_as_that_of_an_exhaustive_search(
            costs in prop::array::uniform5(prop::array::uniform5(0..20i64)),
        ) {
            let mut flow = Flow::new();
            let rows = [(); SIZE].map(|()| flow.add_vertex());
            let mut edges = Vec::new();
            for column in 0..SIZE {
                let vertex = flow.add_vertex();
                flow.add_edge(vertex, SINK, 1, 0);
                for (row, costs) in rows.iter().zip(&costs) {
                    edges.push((flow.add_edge(*row, vertex, 1, costs[column]), costs[column]));
                }
            }
            rows.into_iter().for_each(|row| flow.send(row));
            let cost: i64 = edges.iter().filter(|(edge, _)| flow.is_used(*edge)).map(|(_, cost)| cost).sum();
            prop_assert_eq!(cost, cheapest(&costs, 0, 0));
        }
    }
}
