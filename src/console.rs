//! The HTTP port: health, metrics and the web console, on hyper and a separate thread.
//!
//! ```text
//! server ─▶ node_site ─┬─ health                    /health/*, /metrics: no login
//!                      └─ routes ─┬─ page           the embedded files
//!                                 └─ /api/* ─▶ logins, query ─▶ session ─▶ a core, as the user who logged in
//! ```
//!
//! `annulus dev` has a site of its own, which shares `server`, `routes` and `query`.
//!
//! Invariant: the console runs only commands that read, and only with the rights of its user.

pub(crate) mod health;
pub(crate) mod limits;
mod logins;
pub(crate) mod node_site;
mod page;
pub(crate) mod query;
pub(crate) mod response;
pub(crate) mod routes;
pub(crate) mod server;
mod session;
#[cfg(test)]
mod tests;
pub(crate) mod value;
