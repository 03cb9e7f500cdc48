//! Primitives that the server, its tools and its tests share. The crate has no dependencies, so a checker can use it
//! without depending on the code that it checks.
#![forbid(unsafe_code)]

pub mod bytes;
pub mod random;
