//! The HEXPIRE and HTTL families, HGETEX, HSETEX and HGETDEL. `expiring` has the rules of field expiry.

use annulus_object::value::CollectionType::Hash;
use annulus_object::value::field_expiry::Field;

use super::SEARCH;
use super::expiring::{Action, live, update};
use super::options::{self, NewExpiry, Options};
use crate::commands::Args;
use crate::commands::call::{Call, Stop};
use crate::commands::expiry::{CHANGES_BY_ITSELF, From, Unit};
use crate::commands::table::Access::{Exact, Read};
use crate::commands::table::access::{ACCESS, DELETE, RO, RW, UPDATE};
use crate::commands::table::{Row, rows};

// The replies for one field.
const NO_FIELD: i64 = -2;
const NO_EXPIRY: i64 = -1;
const CONDITION_FAILED: i64 = 0;
const CHANGED: i64 = 1;
const REMOVED: i64 = 2;

const FIELDS: &str = "key FIELDS numfields field [field ...]";

pub(crate) static ROWS: &[Row] = rows! { Hash:
    "hexpire" -6 (1 1 1) [WRITE DENYOOM FAST] "7.4.0"
        => data(hexpire, Exact, "key seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]", SEARCH,
            "Sets the expiry of fields in seconds from now.")
        .access(RW | UPDATE);
    "hpexpire" -6 (1 1 1) [WRITE DENYOOM FAST] "7.4.0"
        => data(hpexpire, Exact, "key milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]", SEARCH,
            "Sets the expiry of fields in milliseconds from now.")
        .access(RW | UPDATE);
    "hexpireat" -6 (1 1 1) [WRITE DENYOOM FAST] "7.4.0"
        => data(hexpireat, Exact, "key unix-time-seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
            SEARCH, "Sets the expiry of fields as Unix time in seconds.")
        .access(RW | UPDATE);
    "hpexpireat" -6 (1 1 1) [WRITE DENYOOM FAST] "7.4.0"
        => data(hpexpireat, Exact, "key unix-time-milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
            SEARCH, "Sets the expiry of fields as Unix time in milliseconds.")
        .access(RW | UPDATE);
    "httl" -5 (1 1 1) [READONLY FAST] "7.4.0"
        => data(httl, Read, FIELDS, SEARCH, "Returns the seconds until fields expire.")
        .access(RO | ACCESS).tips(CHANGES_BY_ITSELF);
    "hpttl" -5 (1 1 1) [READONLY FAST] "7.4.0"
        => data(hpttl, Read, FIELDS, SEARCH, "Returns the milliseconds until fields expire.")
        .access(RO | ACCESS).tips(CHANGES_BY_ITSELF);
    "hexpiretime" -5 (1 1 1) [READONLY FAST] "7.4.0"
        => data(hexpiretime, Read, FIELDS, SEARCH, "Returns the Unix times in seconds at which fields expire.")
        .access(RO | ACCESS);
    "hpexpiretime" -5 (1 1 1) [READONLY FAST] "7.4.0"
        => data(hpexpiretime, Read, FIELDS, SEARCH, "Returns the Unix times in milliseconds at which fields expire.")
        .access(RO | ACCESS);
    "hpersist" -5 (1 1 1) [WRITE FAST] "7.4.0"
        => data(hpersist, Exact, FIELDS, SEARCH, "Removes the expiry of fields.")
        .access(RW | UPDATE);
    "hgetex" -5 (1 1 1) [WRITE DENYOOM FAST] "8.0.0"
        => data(hgetex, Exact,
            "key [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST] \
             FIELDS numfields field [field ...]",
            SEARCH, "Returns the values of fields, and sets or removes their expiry.")
        .access(RW | ACCESS | UPDATE);
    "hsetex" -6 (1 1 1) [WRITE DENYOOM FAST] "8.0.0"
        => data(hsetex, Exact,
            "key [FNX | FXX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | \
             KEEPTTL] FIELDS numfields field value [field value ...]",
            SEARCH, "Sets fields with their expiry.")
        .access(RW | UPDATE);
    "hgetdel" -5 (1 1 1) [WRITE FAST] "8.0.0"
        => data(hgetdel, Exact, FIELDS, SEARCH, "Returns the values of fields, and removes them.")
        .access(RW | ACCESS | DELETE);
};

/// As in Redis, a wrong type is reported before a wrong argument.
fn check_type(call: &mut Call<'_>) -> Result<(), Stop> {
    call.key.collection(Hash).map(drop)
}

/// The fields of a command without options. It begins the reply, which has an element for each.
fn begin_reply<'a>(call: &mut Call<'a>) -> Result<Args<'a>, Stop> {
    check_type(call)?;
    let fields = options::only_fields(call.args)?;
    call.reply.array(fields.len())?;
    Ok(fields)
}

fn hexpire(call: &mut Call<'_>) -> Result<(), Stop> {
    set_expiry(call, Unit::Seconds, From::Now)
}

fn hpexpire(call: &mut Call<'_>) -> Result<(), Stop> {
    set_expiry(call, Unit::Milliseconds, From::Now)
}

fn hexpireat(call: &mut Call<'_>) -> Result<(), Stop> {
    set_expiry(call, Unit::Seconds, From::Epoch)
}

fn hpexpireat(call: &mut Call<'_>) -> Result<(), Stop> {
    set_expiry(call, Unit::Milliseconds, From::Epoch)
}

fn set_expiry(call: &mut Call<'_>, unit: Unit, from: From) -> Result<(), Stop> {
    check_type(call)?;
    let at_ms = options::expiry(call, call.args[2], unit, from)?;
    let (conditions, fields) = options::of_expire(call.args)?;
    let has_passed = at_ms <= call.scope.now_ms;
    call.reply.array(fields.len())?;
    update(call, fields.chunks(1), |_, old, reply| {
        let (code, action) = match old {
            None => (NO_FIELD, Action::Keep),
            Some(old) if !conditions.allow(old.expires_at_ms(), at_ms.cast_signed()) => {
                (CONDITION_FAILED, Action::Keep)
            }
            Some(_) if has_passed => (REMOVED, Action::Remove),
            Some(_) => (CHANGED, Action::Expire(at_ms)),
        };
        reply.integer(code)?;
        Ok(action)
    })
}

fn httl(call: &mut Call<'_>) -> Result<(), Stop> {
    get_expiry(call, Unit::Seconds, From::Now)
}

fn hpttl(call: &mut Call<'_>) -> Result<(), Stop> {
    get_expiry(call, Unit::Milliseconds, From::Now)
}

fn hexpiretime(call: &mut Call<'_>) -> Result<(), Stop> {
    get_expiry(call, Unit::Seconds, From::Epoch)
}

fn hpexpiretime(call: &mut Call<'_>) -> Result<(), Stop> {
    get_expiry(call, Unit::Milliseconds, From::Epoch)
}

/// Unlike TTL it rounds seconds up, as in Redis.
fn get_expiry(call: &mut Call<'_>, unit: Unit, from: From) -> Result<(), Stop> {
    let fields = begin_reply(call)?;
    let origin_ms = if from == From::Now { call.scope.now_ms } else { 0 };
    let unit_ms = if unit == Unit::Seconds { 1000 } else { 1 };
    let hash = call.key.collection(Hash)?.lookup(fields.iter().copied())?;
    for label in fields {
        call.reply.integer(match live(hash.get(label)?, call.scope.now_ms).map(Field::expires_at_ms) {
            None => NO_FIELD,
            Some(0) => NO_EXPIRY,
            Some(at_ms) => (at_ms - origin_ms).div_ceil(unit_ms).cast_signed(),
        })?;
    }
    Ok(())
}

fn hpersist(call: &mut Call<'_>) -> Result<(), Stop> {
    let fields = begin_reply(call)?;
    update(call, fields.chunks(1), |_, old, reply| {
        let (code, action) = match old.map(Field::expires_at_ms) {
            None => (NO_FIELD, Action::Keep),
            Some(0) => (NO_EXPIRY, Action::Keep),
            Some(_) => (CHANGED, Action::Expire(0)),
        };
        reply.integer(code)?;
        Ok(action)
    })
}

fn hgetex(call: &mut Call<'_>) -> Result<(), Stop> {
    check_type(call)?;
    let Options { fields, expiry, .. } = Options::parse(call)?;
    call.reply.array(fields.len())?;
    update(call, fields.chunks(1), |_, old, reply| {
        reply.bulk_or_null(old.map(Field::value))?;
        Ok(match (expiry, old.map(Field::expires_at_ms)) {
            (None | Some(NewExpiry::Keep), _) | (Some(NewExpiry::At(0)), Some(0)) => Action::Keep,
            (Some(NewExpiry::At(at_ms)), _) => Action::Expire(at_ms),
        })
    })
}

fn hsetex(call: &mut Call<'_>) -> Result<(), Stop> {
    let Options { fields, expiry, must_exist } = Options::parse(call)?;
    if let Some(must_exist) = must_exist {
        let labels = fields.iter().step_by(2).copied();
        let hash = call.key.collection(Hash)?.lookup(labels.clone())?;
        for label in labels {
            if live(hash.get(label)?, call.scope.now_ms).is_some() != must_exist {
                return call.reply.integer(0);
            }
        }
    }
    update(call, fields.chunks(2), |pair, old, _| {
        let at_ms = match expiry {
            None => 0,
            Some(NewExpiry::Keep) => old.map_or(0, Field::expires_at_ms),
            Some(NewExpiry::At(at_ms)) => at_ms,
        };
        Ok(Action::Set(Field::new(pair[1], at_ms)))
    })?;
    call.notify("hexpire", matches!(expiry, Some(NewExpiry::At(at_ms)) if at_ms > call.scope.now_ms));
    call.reply.integer(1)
}

fn hgetdel(call: &mut Call<'_>) -> Result<(), Stop> {
    let fields = begin_reply(call)?;
    update(call, fields.chunks(1), |_, old, reply| {
        reply.bulk_or_null(old.map(Field::value))?;
        Ok(Action::Remove)
    })
}
