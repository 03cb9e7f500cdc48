//! A client that was refused the state in which its next commands make sense: another database, or another user.
//!
//! Many programs send SELECT and do not look at the answer. What follows would then empty the wrong database.
//! So it is refused until the client has what it asked for, or says that it goes on without. Where Redis refuses the
//! same, it also goes on as before, and so does Annulus: only a wrong password counts all the same.
//!
//! Invariant: nothing that reads or writes keys is carried out for a client that is astray.

use super::table::{Route, Row, flag};

/// What a client asked for and did not get: each until that is settled.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Astray {
    /// SELECT of a database that older members of the cluster do not know.
    pub database: bool,
    /// AUTH as somebody else, or with a wrong password.
    pub user: bool,
}

impl Astray {
    /// Why a command of the client is refused; `None` if it is carried out.
    #[inline]
    pub fn refusal(self, row: &Row) -> Option<&'static str> {
        if self == Self::default() { None } else { self.why(row) }
    }

    #[cold]
    fn why(self, row: &Row) -> Option<&'static str> {
        if self.user && !row.has(flag::NO_AUTH) {
            return Some("NOAUTH nothing was done: AUTH was refused before. Authenticate, or RESET the connection");
        }
        if row.route == Route::Session {
            return None;
        }
        let of_database = "ERR nothing was done: SELECT was refused before, so this command is meant for another database. \
            SELECT 0 goes on in database 0";
        self.database.then_some(of_database)
    }
}
