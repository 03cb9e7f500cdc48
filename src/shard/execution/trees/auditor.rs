//! The jobs that carry out `audits`.

use annulus_engine::Disk;

use super::anchors::read_anchor;
use super::audits::Work;
use super::verification::{Purpose, RUNNING_MAX, Verdict, Verification};
use crate::shard::core::Core;
use crate::shard::execution::Execution;
use crate::shard::execution::jobs::ExecutionIo;

const JOB: &str = "audit";
/// A tree that checkpoints change during so many passes counts as whole.
const PASSES_MAX: u32 = 200;

impl<D: Disk> Execution<D> {
    /// Starts further jobs if audits are due.
    pub(super) fn tick_audits(&mut self, core: &Core) {
        if self.jobs.count(JOB) == 0 {
            self.trees.audits.on_idle();
        }
        while self.jobs.count(JOB) < RUNNING_MAX
            && let Some(first) = self.trees.audits.next_work(core, self.store.engine())
        {
            self.jobs.spawn(JOB, async move |io| {
                let mut next = Some(first);
                while let Some(work) = next {
                    carry_out(io, work).await;
                    next =
                        io.with(|Self { trees, store, .. }, core| trees.audits.next_work(core, store.engine())).await;
                }
            });
        }
    }
}

async fn carry_out<D: Disk>(io: &ExecutionIo<D>, work: Work) {
    match work {
        Work::Anchor(anchor) => {
            if let Ok(Some((_, owner))) = read_anchor(io, anchor).await {
                io.with(|execution, _| execution.trees.audits.request(owner)).await;
            }
        }
        Work::Tree(owner, walk) => {
            let mut verification = Verification::new(io, Purpose::Audit, owner.clone(), walk.map(|walk| *walk)).await;
            let verdict = verification.run(PASSES_MAX).await;
            let walk = verification.into_walk().map(Box::new);
            let ended = io.with(move |execution, core| {
                let audits = &mut execution.trees.audits;
                match verdict {
                    Verdict::Whole | Verdict::Outpaced => return audits.on_whole(&owner),
                    Verdict::Torn => audits.on_torn(&owner),
                    Verdict::Unreachable => {}
                }
                audits.repeat_later(core, Work::Tree(owner, walk));
            });
            ended.await;
        }
    }
}
