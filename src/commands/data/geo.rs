//! Geospatial indexes: sorted sets whose scores are geohashes.

mod geohash;
mod query;
mod search;

use annulus_object::value::CollectionType::SortedSet;

use crate::commands::Args;
use crate::commands::call::{Call, ReplyWriter, SYNTAX_ERROR, Stop};
use crate::commands::elements::is;
use crate::commands::several_keys::KeyLayout::{Fixed, StoreOption};
use crate::commands::several_keys::KeyUsage::Combine;
use crate::commands::several_keys::ReadPattern::Range;
use crate::commands::sorted_set::members::{self, AddOptions};
use crate::commands::sorted_set::score;
use crate::commands::table::Access::{Exact, Read};
use crate::commands::table::access::{ACCESS, OW, RO, RW, UPDATE};
use crate::commands::table::{Row, rows};
use geohash::Point;
pub(super) use query::destination;
pub(super) use search::pack_matches;

const LOOKUP: &str = "O(log N) for each member, in an index of N";
const SEARCH: &str = "O(log N + M log M) for M of N members near the area";

pub(crate) static ROWS: &[Row] = rows! { Geo:
    "geoadd" -5 (1 1 1) [WRITE DENYOOM] "3.2.0"
        => data(geoadd, Exact, "key [NX | XX] [CH] longitude latitude member [longitude latitude member ...]", LOOKUP,
            "Adds members to a geospatial index, or moves them.")
        .access(RW | UPDATE);
    "geodist" -4 (1 1 1) [READONLY] "3.2.0"
        => data(geodist, Read, "key member1 member2 [M | KM | FT | MI]", LOOKUP, "Returns the distance between two members.")
        .access(RO | ACCESS);
    "geohash" -2 (1 1 1) [READONLY] "3.2.0"
        => data(geohash, Read, "key [member [member ...]]", LOOKUP, "Returns the positions of members as geohash strings.")
        .access(RO | ACCESS);
    "geopos" -2 (1 1 1) [READONLY] "3.2.0"
        => data(geopos, Read, "key [member [member ...]]", LOOKUP, "Returns the longitude and latitude of members.")
        .access(RO | ACCESS);
    "georadius" -6 (1 1 1) [WRITE DENYOOM MOVABLEKEYS] "3.2.0"
        => data(search::search, Read,
            "key longitude latitude radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] \
             [ASC | DESC] [STORE destination | STOREDIST destination]",
            SEARCH, "Returns or stores the members near a position.")
        .options(&[(&["STORE", "STOREDIST"], Exact)]).several(Combine, StoreOption).reads(Range)
        .access(RO | ACCESS).deprecated("6.2.0", "`GEOSEARCH` and `GEOSEARCHSTORE`");
    "georadius_ro" -6 (1 1 1) [READONLY] "3.2.10"
        => data(search::search, Read,
            "key longitude latitude radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] \
             [ASC | DESC]",
            SEARCH, "Returns the members near a position.")
        .access(RO | ACCESS).deprecated("6.2.0", "`GEOSEARCH`");
    "georadiusbymember" -5 (1 1 1) [WRITE DENYOOM MOVABLEKEYS] "3.2.0"
        => data(search::search, Read,
            "key member radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC] \
             [STORE destination | STOREDIST destination]",
            SEARCH, "Returns or stores the members near a member.")
        .options(&[(&["STORE", "STOREDIST"], Exact)]).several(Combine, StoreOption).reads(Range)
        .access(RO | ACCESS).deprecated("6.2.0", "`GEOSEARCH` and `GEOSEARCHSTORE`");
    "georadiusbymember_ro" -5 (1 1 1) [READONLY] "3.2.10"
        => data(search::search, Read,
            "key member radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC]",
            SEARCH, "Returns the members near a member.")
        .access(RO | ACCESS).deprecated("6.2.0", "`GEOSEARCH`");
    "geosearch" -7 (1 1 1) [READONLY] "6.2.0"
        => data(search::search, Read,
            "key <FROMMEMBER member | FROMLONLAT longitude latitude> <BYRADIUS radius <M | KM | FT | MI> | \
             BYBOX width height <M | KM | FT | MI>> [ASC | DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]",
            SEARCH, "Returns the members in a circle or a box.")
        .access(RO | ACCESS);
    "geosearchstore" -8 (1 2 1) [WRITE DENYOOM] "6.2.0"
        => data(search::search, Exact,
            "destination source <FROMMEMBER member | FROMLONLAT longitude latitude> <BYRADIUS radius <M | KM | FT | MI> | \
             BYBOX width height <M | KM | FT | MI>> [ASC | DESC] [COUNT count [ANY]] [STOREDIST]",
            SEARCH, "Stores the members in a circle or a box.")
        .access(OW | UPDATE).several(Combine, Fixed).reads(Range);
};

/// Runs as the ZADD of the positions' scores.
fn geoadd(call: &mut Call<'_>) -> Result<(), Stop> {
    let args = &call.args[2..];
    let option_count = args.iter().take_while(|word| is(word, "NX") || is(word, "XX") || is(word, "CH")).count();
    let (options, rest) = args.split_at(option_count);
    let has = |name| options.iter().any(|option| is(option, name));
    let (places, incomplete) = rest.as_chunks();
    if !incomplete.is_empty() || has("NX") && has("XX") {
        return Err(SYNTAX_ERROR.into());
    }
    let mut scores = Vec::with_capacity(places.len());
    for [longitude, latitude, _] in places {
        scores.push(query::parse_point(longitude, latitude)?.score().to_string());
    }
    let pairs = scores.iter().zip(places).flat_map(|(score, [.., member])| [score.as_bytes(), *member]);
    let zadd: Vec<_> = options.iter().copied().chain(pairs).collect();
    members::add(call, AddOptions::default(), &zadd)
}

fn geodist(call: &mut Call<'_>) -> Result<(), Stop> {
    let unit = match call.args[4..] {
        [] => 1.0,
        [unit] => query::parse_unit(unit)?,
        _ => return Err(SYNTAX_ERROR.into()),
    };
    match positions(call, &call.args[2..4])?[..] {
        [Some(from), Some(to)] => write_distance(&mut call.reply, from.distance(to) / unit),
        _ => call.reply.null(),
    }
}

fn geohash(call: &mut Call<'_>) -> Result<(), Stop> {
    call.reply.array(call.args.len() - 2)?;
    for position in positions(call, &call.args[2..])? {
        match position {
            Some(point) => call.reply.bulk(&point.geohash())?,
            None => call.reply.null()?,
        }
    }
    Ok(())
}

fn geopos(call: &mut Call<'_>) -> Result<(), Stop> {
    call.reply.array(call.args.len() - 2)?;
    for position in positions(call, &call.args[2..])? {
        match position {
            Some(point) => write_point(&mut call.reply, point)?,
            None => call.reply.null_array()?,
        }
    }
    Ok(())
}

fn positions(call: &mut Call<'_>, members: Args<'_>) -> Result<Vec<Option<Point>>, Stop> {
    let lookup = call.key.collection(SortedSet)?.lookup(members.iter().copied())?;
    members.iter().map(|member| Ok(lookup.get(member)?.map(|found| Point::of_score(found.score())))).collect()
}

fn write_point(reply: &mut ReplyWriter<'_>, point: Point) -> Result<(), Stop> {
    reply.array(2)?;
    score::write(reply, point.longitude)?;
    score::write(reply, point.latitude)
}

fn write_distance(reply: &mut ReplyWriter<'_>, distance: f64) -> Result<(), Stop> {
    reply.bulk(format!("{distance:.4}").as_bytes())
}
