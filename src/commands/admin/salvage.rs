//! DYN.SALVAGE: repairs a large collection that has lost pages on all replicas.

use std::collections::BTreeSet;

use annulus_net::resp::writer;
use annulus_object::value::tree::Salvaged;

use crate::commands::call::{Call, Stop, WRONG_TYPE};
use crate::commands::draft::{Content, Source};
use crate::commands::hash::expiring;
use crate::commands::keys::NO_SUCH_KEY;
use crate::commands::paged::Unavailable;
use crate::commands::table::Access::Exact;
use crate::commands::table::access::{DELETE, RW};
use crate::commands::table::{Row, rows};

pub(crate) static ROWS: &[Row] = rows! { Generic:
    "dyn.salvage" 2 (1 1 1) [WRITE NOSCRIPT] "0.2.0"
        => data(salvage, Exact, "key", "O(N) for N elements",
            "Replaces the lost pages of a large collection by older copies, or drops them, and counts the elements.")
        .access(RW | DELETE);
};

/// A page counts as lost only after a fetch has asked all its replicas.
fn salvage(call: &mut Call<'_>) -> Result<(), Stop> {
    let (mut salvaged, mut lost_elements) = (Salvaged::default(), 0);
    let is_draft = call.key.draft_tree().is_some();
    let kept = match call.key.content()?.ok_or(NO_SUCH_KEY)? {
        Content::Stored(stored) => annulus_object::value::collection_of(stored).ok_or(WRONG_TYPE)?.len(),
        Content::Tree(tree) if is_draft => tree.len(),
        Content::Tree(_) => {
            call.set_savepoint();
            let open = call.key.tree().expect("it was just opened");
            let lost = open.unavailable.iter().filter(|(_, why)| **why == Unavailable::Lost);
            let (lost, before): (BTreeSet<_>, _) = (lost.map(|(id, _)| *id).collect(), open.tree.len());
            salvaged = open.tree.salvage_with(&lost, &open.stale_copies)?;
            let kept = open.tree.len();
            lost_elements = before.saturating_sub(kept);
            let has_field_expiries = open.tree.expiry_summary().is_some() || open.tree.expiring_fields() > 0;
            if salvaged.lost_pages() > 0 {
                call.key.rewrite_tree()?;
                if has_field_expiries {
                    expiring::finish(call)?;
                }
            }
            kept
        }
    };
    let mut fields =
        vec![("lost-pages", salvaged.lost_pages()), ("lost-elements", lost_elements), ("kept-elements", kept)];
    if salvaged.stale_elements() > 0 {
        fields.push(("stale-elements", salvaged.stale_elements()));
    }
    writer::map_header(call.reply.out, call.reply.protocol, fields.len());
    fields.into_iter().try_for_each(|(name, count)| call.reply.bulk(name.as_bytes()).and(call.reply.integer(count)))
}
