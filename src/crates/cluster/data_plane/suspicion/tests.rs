use super::*;

const PEER: NodeId = NodeId::new(7);

/// Ticks at these milliseconds while a request waits for the peer. Returns the time of its suspicion.
fn suspected_ms(suspicion: &mut Suspicion, round_trip_us: u64, ticks: impl IntoIterator<Item = u64>) -> Option<u64> {
    ticks.into_iter().find(|now_ms| {
        suspicion.advance(now_ms * 1000, |_| true);
        suspicion.on_awaited(PEER, 0, round_trip_us);
        suspicion.take_due_pings();
        suspicion.suspects.contains(PEER)
    })
}

#[test]
fn a_silent_peer_is_suspected_until_it_replies() {
    let mut suspicion = Suspicion::default();
    assert_eq!(suspected_ms(&mut suspicion, 0, (0..1000).step_by(5)), Some(125));
    suspicion.advance(130_000, |_| true);
    assert!(suspicion.on_reply(PEER));
    assert!(suspicion.is_idle() && suspicion.suspects.is_empty());
    assert_eq!(suspicion.count, 1);
}

#[test]
fn a_peer_that_is_no_longer_awaited_gets_no_ping() {
    let mut suspicion = Suspicion::default();
    suspected_ms(&mut suspicion, 0, [0, 10]);
    suspicion.advance(20_000, |_| true);
    assert!(suspicion.take_due_pings().is_empty() && suspicion.is_idle());
}

#[test]
fn distance_and_own_stalls_are_no_silence() {
    let distant = || suspected_ms(&mut Suspicion::default(), 150_000, (0..1000).step_by(5));
    let stalled = || suspected_ms(&mut Suspicion::default(), 0, [0, 10, 20, 5000, 5010]);
    assert_eq!((distant(), stalled()), (Some(425), None));
    #[cfg(feature = "mutations")]
    for (bug, expected) in [
        (Mutation::SuspicionIgnoresRoundTrip, (Some(170), None)),
        (Mutation::StallCountsAsSilence, (Some(425), Some(5000))),
    ] {
        let _on = crate::base::mutation::switch(Some(bug));
        assert_eq!((distant(), stalled()), expected);
    }
}
