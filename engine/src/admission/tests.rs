use super::*;

/// A controller under a simulated clock that begins at the start of a pause.
struct Core {
    admission: Admission,
    now_us: u64,
}

impl Core {
    /// A core whose clients have shown it a quiet p99 of 1 ms for commits.
    fn with_clients() -> Self {
        let mut core = Self { admission: Admission::new(), now_us: 0 };
        (0..=PAUSE_EVERY).for_each(|_| core.period(&[(198, 100), (1, 9_000), (1, 9_000), (100, 1_000)]));
        assert_eq!((core.admission.status().commit_target_us, core.admission.share), (2_500, FULL_SHARE));
        core
    }

    /// One period with commits, given as their number and duration.
    fn period(&mut self, commits: &[(u32, u64)]) {
        for &(count, took_us) in commits {
            (0..count).for_each(|_| self.admission.note(Wait::Commit, took_us));
        }
        self.now_us += PERIOD_MS * 1_000;
        self.admission.tick(self.now_us, self.now_us / 1_000);
    }

    /// The rest that the controller demands after a step of `took_us`.
    fn rest_after(&mut self, took_us: u64, needs: u64) -> u64 {
        self.admission.begin_step(Task::Compaction, self.now_us - took_us);
        self.admission.end_step(Task::Compaction, self.now_us);
        let is_over = |rest_us: &u64| self.admission.admits(Task::Compaction, needs, self.now_us + rest_us);
        (0..=REST_US_MAX).find(is_over).expect("every rest ends")
    }
}

#[test]
fn the_share_halves_above_one_per_cent_of_slow_waits_and_recovers_slowly() {
    let mut core = Core::with_clients();
    core.period(&[(96, 2_500), (4, 50_000)]);
    assert_eq!(core.admission.share, FULL_SHARE, "one slow wait is allowed, and three are excused");
    for share in [500, 250, 125, 62, 50, 50] {
        core.period(&[(98, 100), (2, 2_501)]);
        assert_eq!(core.admission.share, share);
    }
    (0..3).for_each(|_| core.period(&[(100, 100)]));
    let status = core.admission.status();
    assert_eq!((status.share_per_mille, status.waits, status.slow_waits), (80, 1_000, 16));
}

#[test]
fn few_waits_in_a_period_are_judged_over_several_periods() {
    let mut core = Core::with_clients();
    for period in 0..200 {
        core.period(&[(20, 1_000), (u32::from(period % 10 == 3), 9_000)]);
        assert_eq!(core.admission.share, FULL_SHARE);
    }
}

#[test]
fn a_second_without_clients_lifts_all_limits() {
    let mut core = Core::with_clients();
    core.period(&[(100, 9_000)]);
    (1..IDLE_PERIODS).for_each(|_| core.period(&[(4, 100)]));
    assert!(core.admission.share < FULL_SHARE);
    for _ in 0..2 * PAUSE_EVERY {
        (0..100).for_each(|_| core.admission.note(Wait::Read, 9_000));
        core.period(&[(4, 9_000)]);
        assert_eq!((core.admission.share, core.admission.is_paused), (FULL_SHARE, false));
    }
}

#[test]
fn a_slower_disk_raises_the_target_instead_of_starving_the_work() {
    let mut core = Core::with_clients();
    (0..10).for_each(|_| core.period(&[(100, 10_000)]));
    assert_eq!(core.admission.share, SHARE_MIN);
    (0..130).for_each(|_| core.period(&[(100, 10_000)]));
    assert_eq!(core.admission.share, FULL_SHARE);
}

#[test]
fn the_share_settles_below_the_level_that_harms_clients() {
    let mut core = Core::with_clients();
    let (mut shares, mut slow_periods) = (0, 0);
    for _ in 0..1_000 {
        let is_slow = !core.admission.is_paused && core.admission.share > 400;
        core.period(&[(95, 1_000), (5, if is_slow { 5_000 } else { 1_000 })]);
        shares += core.admission.share;
        slow_periods += u32::from(is_slow);
    }
    assert!((290..=320).contains(&(shares / 1_000)) && slow_periods <= 50, "{shares} {slow_periods}");
}

#[test]
fn rests_enforce_the_share_unless_the_work_is_behind() {
    let mut core = Core::with_clients();
    assert_eq!(core.rest_after(1_000, 0), 0);
    (0..2).for_each(|_| core.period(&[(100, 9_000)]));
    assert_eq!([0, 500, FULL_SHARE].map(|needs| core.rest_after(1_000, needs)), [3_000, 1_000, 0]);
    assert_eq!(core.rest_after(2_000_000, 0), REST_US_MAX);
    assert!(core.admission.admits(Task::Scrub, 0, core.now_us), "one kind of work does not starve another");
}

#[test]
fn a_pause_admits_only_urgent_work_and_learns_only_without_it() {
    let mut core = Core::with_clients();
    (1..PAUSE_EVERY).for_each(|_| core.period(&[(100, 1_000)]));
    assert!(!core.admission.admits(Task::Compaction, FULL_SHARE - 1, core.now_us));
    assert!(core.admission.admits(Task::Compaction, FULL_SHARE, core.now_us));
    core.admission.begin_step(Task::Compaction, core.now_us);
    core.period(&[(100, 9_000)]);
    assert_eq!((core.admission.status().commit_target_us, core.admission.is_paused), (2_500, false));
}

#[test]
fn a_pause_ends_although_the_wall_clock_stands_still() {
    let mut core = Core::with_clients();
    (1..PAUSE_EVERY).for_each(|_| core.period(&[(100, 1_000)]));
    assert!(core.admission.is_paused);
    for later_us in [200_000, 400_000] {
        core.admission.tick(core.now_us + later_us, core.now_us / 1_000);
        assert!(!core.admission.is_paused);
    }
}
