//! The clients of one core, by index and by connection.
//!
//! Invariant: an index is reused only after its session is finished.

use std::collections::BTreeMap;

use annulus_net::ring::ConnectionId;

use super::session::Session;
use crate::shard::slab::Slab;

/// The clients of one core.
#[derive(Default)]
pub struct Sessions {
    places: Slab<Box<Session>>,
    by_connection: Vec<Option<u32>>,
    by_id: BTreeMap<u64, u32>,
}

impl Sessions {
    /// Adds a session, and assigns its index.
    pub fn add(&mut self, session: Session) -> u32 {
        let connection = session.connection.expect("a new session has a connection");
        let id = session.requester.client.id;
        let index = self.places.insert(Box::new(session));
        self.get_mut(index).requester.index = index;
        self.by_id.insert(id, index);
        let place = connection.index();
        if self.by_connection.len() <= place {
            self.by_connection.resize(place + 1, None);
        }
        assert!(self.by_connection[place].is_none(), "a connection has one session");
        self.by_connection[place] = Some(index);
        index
    }

    /// The session of a connection.
    pub fn of(&self, connection: ConnectionId) -> u32 {
        self.by_connection[connection.index()].expect("every connection has a session until it is closed")
    }

    /// Detaches a connection from its session. Its id may be reused from now on.
    pub fn disconnect(&mut self, connection: ConnectionId) -> u32 {
        let index = self.by_connection[connection.index()].take().expect("a connection is closed once");
        let before = self.get_mut(index).connection.take();
        assert_eq!(before, Some(connection), "a connection is that of its session");
        index
    }

    /// A session.
    pub fn get_mut(&mut self, index: u32) -> &mut Session {
        self.places.get_mut(index)
    }

    /// The session of a client, unless it is closing and all its commands have ended. Until then it gets invalidations.
    pub(super) fn open_with_id(&mut self, id: u64) -> Option<&mut Session> {
        let index = *self.by_id.get(&id)?;
        let session = self.get_mut(index);
        let awaits_replies =
            session.connection.is_some() && !session.closed && session.requester.replies.outstanding() > 0;
        if session.is_over() && !awaits_replies { None } else { Some(session) }
    }

    /// Frees the index of a finished session.
    pub fn remove(&mut self, index: u32) {
        let session = self.places.remove(index);
        assert!(session.is_finished(), "a late reply would reach the next client");
        self.by_id.remove(&session.requester.client.id);
    }

    /// All sessions.
    pub fn iter(&self) -> impl Iterator<Item = &Session> {
        self.places.values().map(|session| &**session)
    }

    /// All sessions, by index.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (u32, &mut Session)> {
        self.places.values_mut().map(|session| (session.requester.index, &mut **session))
    }

    /// The number of sessions, including closed ones that still wait for replies.
    pub fn len(&self) -> usize {
        self.places.len()
    }

    /// True without sessions.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}
