//! A sorted set in memory: a map of scores, and a sorted list in chunks, so that an edit moves few members and a search
//! by rank skips whole chunks (square-root decomposition).

use std::collections::HashMap;
use std::ops::Range;
use std::rc::Rc;

const CHUNK_MEMBERS_MAX: usize = 2048;

type Member = (f64, Rc<[u8]>);

#[derive(Clone, Default)]
pub(super) struct SortedSet {
    scores: HashMap<Rc<[u8]>, f64>,
    /// No chunk is empty.
    chunks: Vec<Vec<Member>>,
}

impl SortedSet {
    pub(super) fn len(&self) -> usize {
        self.scores.len()
    }

    pub(super) fn score(&self, label: &[u8]) -> Option<f64> {
        self.scores.get(label).copied()
    }

    pub(super) fn has_equal_scores(&self) -> bool {
        let mut scores = self.chunks.iter().flatten().map(|member| member.0);
        scores.next().zip(scores.next_back()).is_none_or(|(lowest, highest)| lowest == highest)
    }

    pub(super) fn insert(&mut self, label: &[u8], score: f64) {
        assert!(!score.is_nan(), "NaN has no place in the order");
        self.remove(label);
        let (chunk, index) = self.locate(|other_score, other| (other_score, other) < (score, label));
        let label = Rc::<[u8]>::from(label);
        self.scores.insert(Rc::clone(&label), score);
        let Some(members) = self.chunks.get_mut(chunk) else { return self.chunks.push(vec![(score, label)]) };
        members.insert(index, (score, label));
        if members.len() == CHUNK_MEMBERS_MAX {
            let upper = members.split_off(CHUNK_MEMBERS_MAX / 2);
            self.chunks.insert(chunk + 1, upper);
        }
    }

    pub(super) fn remove(&mut self, label: &[u8]) {
        let Some(score) = self.scores.remove(label) else { return };
        let (chunk, index) = self.locate(|other_score, other| (other_score, other) < (score, label));
        self.chunks[chunk].remove(index);
        if self.chunks[chunk].is_empty() {
            self.chunks.remove(chunk);
        }
    }

    pub(super) fn remove_range(&mut self, ranks: Range<usize>) {
        let labels: Vec<_> = self.range(ranks).map(|(label, _)| label.to_vec()).collect();
        labels.iter().rev().for_each(|label| self.remove(label));
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], f64)> {
        self.range(0..self.len())
    }

    pub(super) fn range(&self, ranks: Range<usize>) -> impl Iterator<Item = (&[u8], f64)> {
        let (mut chunks, mut skipped) = (&self.chunks[..], ranks.start);
        while let [first, rest @ ..] = chunks
            && first.len() <= skipped
        {
            skipped -= first.len();
            chunks = rest;
        }
        let members = chunks.iter().flat_map(move |chunk| &chunk[std::mem::take(&mut skipped)..]);
        members.take(ranks.len()).map(|(score, label)| (&label[..], *score))
    }

    /// The number of leading members that satisfy a predicate.
    pub(super) fn partition_point(&self, precedes: &dyn Fn(f64, &[u8]) -> bool) -> usize {
        let (chunk, index) = self.locate(precedes);
        self.chunks[..chunk].iter().map(Vec::len).sum::<usize>() + index
    }

    /// The chunk and the index of the first member that does not satisfy a predicate, or of the end.
    fn locate(&self, precedes: impl Fn(f64, &[u8]) -> bool) -> (usize, usize) {
        let Some((_, leading)) = self.chunks.split_last() else { return (0, 0) };
        let precedes = |(score, label): &Member| precedes(*score, label);
        let chunk = leading.partition_point(|members| members.last().is_some_and(precedes));
        (chunk, self.chunks[chunk].partition_point(precedes))
    }
}
