//! Anti-entropy with Merkle trees (Dynamo, section 4.7), and the bulk transfer that bootstraps a replica.

pub(crate) mod exchange;
pub mod pair_status;
