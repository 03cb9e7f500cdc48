use super::*;

const NOON_MS: u64 = 1_800_000_000_000;
const HOUR_MS: i64 = 3_600_000;

/// Node 1 of a cluster. Every step of a test takes a second.
struct Member {
    clocks: MemberClocks,
    members: Vec<NodeId>,
    seconds: u64,
    error_ms: i64,
}

impl Member {
    fn start(members: u64, error_ms: i64) -> Self {
        let members = (1..=members).map(NodeId::new).collect();
        let mut member = Self { clocks: MemberClocks::default(), members, seconds: 0, error_ms };
        member.step_to(error_ms);
        member
    }

    fn clock(&self, error_ms: i64) -> Now {
        let unix_ms = (NOON_MS + self.seconds * 1000).saturating_add_signed(error_ms);
        Now { unix_ms, steady_us: 5_000_000 + self.seconds * 1_000_000 }
    }

    /// Sets the error of the own wall clock. Returns the error of the node's time.
    fn step_to(&mut self, error_ms: i64) -> i64 {
        self.error_ms = error_ms;
        self.hear(&[])
    }

    /// Takes the replies of members whose clocks have these errors. Returns the error of the node's time.
    fn hear(&mut self, errors_ms: &[(u64, i64)]) -> i64 {
        self.seconds += 1;
        let wall = self.clock(self.error_ms);
        self.clocks.note_wall_clock(wall);
        for (node, error_ms) in errors_ms {
            let told_ms = self.clock(*error_ms).unix_ms;
            self.clocks.on_told(wall, NodeId::new(*node), RequestId(wall.steady_us), told_ms, 0);
        }
        self.clocks.review(wall, NodeId::new(1), &self.members);
        self.clocks.time(wall).cast_signed() - self.clock(0).unix_ms.cast_signed()
    }

    fn error_of_cluster_time(&self) -> Option<i64> {
        let now = self.clock(0);
        Some(self.clocks.cluster_ms()? - ahead_ms(now, now.unix_ms))
    }
}

#[test]
fn a_step_of_one_clock_moves_no_time() {
    for step_ms in [-HOUR_MS, HOUR_MS] {
        let mut member = Member::start(3, 0);
        assert_eq!(member.hear(&[(2, 0), (3, 0)]), 0);
        assert_eq!(member.hear(&[(2, step_ms)]), 0, "another member's");
        assert_eq!(member.error_of_cluster_time(), Some(0));
        assert_eq!(member.step_to(step_ms), 0, "its own, before any reply");
        assert_eq!(member.hear(&[(3, 0)]), 0, "while one member is silent");
        assert_eq!(member.hear(&[(2, 0)]), 0);
        assert_eq!(member.error_of_cluster_time(), Some(0));
        assert_eq!(Vec::from_iter(member.clocks.skews_ms().map(|(_, skew_ms)| skew_ms)), [-step_ms; 2]);
        assert_eq!(member.step_to(0), 0);
    }
}

/// The end of a suspension looks the same: the wall clock has stepped, and the others have that time.
#[test]
fn a_step_of_a_majority_is_followed() {
    for step_ms in [-HOUR_MS, HOUR_MS] {
        let mut member = Member::start(3, 0);
        member.hear(&[(2, 0), (3, 0)]);
        member.step_to(step_ms);
        assert_eq!(member.hear(&[(2, step_ms)]), step_ms);
        assert_eq!(member.hear(&[(2, 0), (3, 0)]), 0, "also without the own clock");
    }
}

#[test]
fn a_wrong_first_clock_gives_way_to_a_majority() {
    let mut member = Member::start(3, HOUR_MS);
    assert_eq!(member.hear(&[(2, 1)]), HOUR_MS, "of two clocks nobody knows which is wrong");
    assert_eq!(member.error_of_cluster_time(), Some(1), "the one that is behind purges nothing early");
    assert!(!member.clocks.is_confirmed());
    assert_eq!(member.hear(&[(3, 3)]), 3);
    assert!(member.clocks.is_confirmed());
}

#[test]
fn a_node_that_has_not_joined_follows_a_majority_of_the_members() {
    let members = (2..=4).map(NodeId::new).collect();
    let mut node = Member { clocks: MemberClocks::default(), members, seconds: 0, error_ms: HOUR_MS };
    assert_eq!(node.hear(&[]), HOUR_MS);
    assert_eq!(node.hear(&[(2, 0)]), HOUR_MS);
    assert_eq!(node.hear(&[(3, 0)]), 0);
}

#[test]
fn a_clock_that_is_nearly_right_is_used() {
    let mut member = Member::start(3, 0);
    member.hear(&[(2, 0), (3, 0)]);
    assert_eq!(member.step_to(400), 400);
    assert_eq!(member.step_to(800), 0, "small steps do not add up");
}

#[test]
fn two_nodes_step_only_together_and_one_node_follows_its_clock() {
    let mut member = Member::start(2, 0);
    member.hear(&[(2, 0)]);
    member.step_to(HOUR_MS);
    assert_eq!(member.hear(&[(2, 0)]), 0);
    assert_eq!(member.hear(&[(2, HOUR_MS)]), HOUR_MS);
    let mut alone = Member::start(1, 0);
    assert_eq!(alone.step_to(HOUR_MS), HOUR_MS);
    assert_eq!(alone.error_of_cluster_time(), Some(HOUR_MS));
}

#[test]
fn clocks_that_all_disagree_purge_nothing_early() {
    let mut member = Member::start(3, 0);
    member.hear(&[(2, 0), (3, 0)]);
    assert_eq!(member.hear(&[(2, HOUR_MS), (3, 2 * HOUR_MS)]), 0);
    assert_eq!(member.error_of_cluster_time(), Some(0));
}

#[test]
fn the_cluster_time_needs_timely_replies_of_a_majority() {
    let mut member = Member::start(4, 0);
    member.hear(&[(2, 0)]);
    assert_eq!(member.error_of_cluster_time(), None);
    member.step_to(HOUR_MS);
    let (now, node) = (member.clock(HOUR_MS), NodeId::new(3));
    let later = Now { steady_us: now.steady_us + ANSWER_US_MAX + 1, ..now };
    member.clocks.on_told(later, node, RequestId(now.steady_us), NOON_MS, 0);
    member.clocks.on_told(now, node, RequestId(later.steady_us), NOON_MS, 0);
    member.clocks.on_told(now, node, RequestId(now.steady_us - 1), NOON_MS, 0);
    assert_eq!(member.clocks.skews_ms().count(), 0, "late, from the future, and asked before the step");
}
