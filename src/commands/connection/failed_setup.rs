//! Protects a client whose SELECT or AUTH failed from running its next commands in the wrong database or as the wrong
//! user.
//!
//! Many programs ignore the reply to SELECT, and could then empty the wrong database. So commands are refused until the
//! client gets the state that it asked for, or explicitly continues without it. After a SELECT that Redis refuses too,
//! commands continue as they do in Redis. Unlike in Redis, a wrong password blocks them.
//!
//! Invariant: no command that reads or writes keys runs while a flag is set.

use crate::commands::table::{Route, Row, flag};

/// The client's failed SELECT or AUTH. Each flag stays set until the failure is resolved.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FailedSetup {
    /// SELECT of a database that older members of the cluster do not know.
    pub database: bool,
    /// AUTH as an unknown user, or with a wrong password.
    pub user: bool,
}

impl FailedSetup {
    /// The error for a command of this client; `None` if it may run.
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
