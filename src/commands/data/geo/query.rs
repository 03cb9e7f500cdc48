//! The arguments of GEOSEARCH, GEORADIUS and their variants.

use annulus_object::value::Elements;

use super::geohash::{Area, Point, Shape};
use crate::commands::Args;
use crate::commands::call::{NOT_AN_INTEGER, SYNTAX_ERROR, Stop};
use crate::commands::changes::NOT_A_FLOAT;
use crate::commands::data::parse_integer;
use crate::commands::elements::{at_least, is};
use crate::commands::sorted_set::score;
use crate::commands::table::Row;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    NearestFirst,
    FarthestFirst,
}

#[derive(Debug, Clone, Copy)]
enum Centre {
    Member(Point),
    Position(Point),
}

/// A search's options.
#[derive(Debug, Default)]
pub(super) struct Query {
    centre: Option<Centre>,
    shape: Option<Shape>,
    /// The metres in the unit of its distances.
    pub(super) unit: f64,
    pub(super) order: Option<Order>,
    pub(super) count: Option<usize>,
    /// The search ends at the first `count` matches.
    pub(super) takes_any: bool,
    pub(super) with_distance: bool,
    pub(super) with_hash: bool,
    pub(super) with_position: bool,
    pub(super) stores_distance: bool,
}

pub(super) fn parse_point(longitude: &[u8], latitude: &[u8]) -> Result<Point, Stop> {
    let (longitude, latitude) = score::parse(longitude).zip(score::parse(latitude)).ok_or(NOT_A_FLOAT)?;
    let point = Some(Point { longitude, latitude }).filter(|point| point.is_on_map());
    Ok(point.ok_or_else(|| format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}"))?)
}

/// The metres in a unit.
pub(super) fn parse_unit(text: &[u8]) -> Result<f64, Stop> {
    let units = [("M", 1.0), ("KM", 1000.0), ("FT", 0.3048), ("MI", 1609.34)];
    let unit = units.into_iter().find(|(name, _)| is(text, name));
    Ok(unit.ok_or("ERR unsupported unit provided. please use M, KM, FT, MI")?.1)
}

/// The index of the source among a search's arguments.
pub(super) fn source(row: &Row) -> usize {
    if row.name == "geosearchstore" { 2 } else { 1 }
}

/// The index of the key in which a search stores its result.
pub(in crate::commands) fn destination(row: &Row, args: Args<'_>) -> Option<usize> {
    let mut found = (source(row) == 2).then_some(1);
    if found.is_none() && row.writes() {
        let mut options = usize::from(row.arity.unsigned_abs())..args.len();
        while options.any(|at| is(args[at], "STORE") || is(args[at], "STOREDIST")) {
            found = options.next().or(found);
        }
    }
    found
}

/// Any member of a missing key is a valid centre, and the search finds nothing.
fn centre_at(index: Elements<'_>, member: &[u8]) -> Result<Centre, Stop> {
    let point = index.get(member)?.map(|found| Point::of_score(found.score()));
    let point = point.or_else(|| index.is_empty().then(Point::default));
    Ok(Centre::Member(point.ok_or("ERR could not decode requested zset member")?))
}

impl Query {
    /// Parses a search of `index`.
    pub(super) fn parse(row: &Row, args: Args<'_>, index: Elements<'_>) -> Result<(Self, Area), Stop> {
        let mut query = Self::default();
        let mut options = &args[source(row) + 1..];
        if row.name.starts_with("georadius") {
            let length = usize::from(row.arity.unsigned_abs());
            query.centre = Some(match args[2..length - 2] {
                [member] => centre_at(index, member)?,
                _ => Centre::Position(parse_point(args[2], args[3])?),
            });
            query.parse_circle(args[length - 2], args[length - 1])?;
            options = &args[length..];
        }
        while let [option, rest @ ..] = options {
            options = &rest[query.parse_option(row, option, rest, index)?..];
        }
        if query.detail_count() > 0 && destination(row, args).is_some() {
            let subject = if source(row) == 2 { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            return Err(format!("ERR {subject} is not compatible with WITHDIST, WITHHASH and WITHCOORD options").into());
        }
        let lacks = |options| format!("ERR exactly one of {options} can be specified for {}", args[0].escape_ascii());
        let (Centre::Member(centre) | Centre::Position(centre)) =
            query.centre.ok_or_else(|| lacks("FROMMEMBER or FROMLONLAT"))?;
        let shape = query.shape.ok_or_else(|| lacks("BYRADIUS and BYBOX"))?;
        match (query.count, query.takes_any) {
            (None, true) => return Err("ERR the ANY argument requires COUNT argument".into()),
            (Some(_), false) => query.order = query.order.or(Some(Order::NearestFirst)),
            _ => {}
        }
        Ok((query, Area { centre, shape }))
    }

    /// The number of values that the reply has beside each member.
    pub(super) fn detail_count(&self) -> usize {
        usize::from(self.with_distance) + usize::from(self.with_hash) + usize::from(self.with_position)
    }

    /// Returns the number of the option's own arguments.
    fn parse_option(&mut self, row: &Row, option: &[u8], rest: Args<'_>, index: Elements<'_>) -> Result<usize, Stop> {
        let is_geosearch = row.name.starts_with("geosearch");
        match (option.to_ascii_uppercase().as_slice(), rest) {
            (b"WITHDIST", _) => self.with_distance = true,
            (b"WITHHASH", _) => self.with_hash = true,
            (b"WITHCOORD", _) => self.with_position = true,
            (b"ANY", _) => self.takes_any = true,
            (b"ASC", _) => self.order = Some(Order::NearestFirst),
            (b"DESC", _) => self.order = Some(Order::FarthestFirst),
            (b"STOREDIST", _) if is_geosearch && row.writes() => self.stores_distance = true,
            (b"COUNT", [count, ..]) => {
                parse_integer(count).ok_or(NOT_AN_INTEGER)?;
                self.count = Some(at_least(1, count, "ERR COUNT must be > 0")?);
                return Ok(1);
            }
            (name, _) if is_geosearch => return self.parse_area_option(name, rest, index),
            (name @ (b"STORE" | b"STOREDIST"), [_, ..]) if row.writes() => {
                self.stores_distance = name == b"STOREDIST";
                return Ok(1);
            }
            _ => return Err(SYNTAX_ERROR.into()),
        }
        Ok(0)
    }

    fn parse_area_option(&mut self, name: &[u8], rest: Args<'_>, index: Elements<'_>) -> Result<usize, Stop> {
        match (name, rest) {
            (b"FROMMEMBER", [member, ..]) if !matches!(self.centre, Some(Centre::Position(_))) => {
                self.centre = Some(centre_at(index, member)?);
                Ok(1)
            }
            (b"FROMLONLAT", [longitude, latitude, ..]) if !matches!(self.centre, Some(Centre::Member(_))) => {
                self.centre = Some(Centre::Position(parse_point(longitude, latitude)?));
                Ok(2)
            }
            (b"BYRADIUS", [radius, unit, ..]) if !matches!(self.shape, Some(Shape::Box { .. })) => {
                self.parse_circle(radius, unit)?;
                Ok(2)
            }
            (b"BYBOX", [width, height, unit, ..]) if !matches!(self.shape, Some(Shape::Circle { .. })) => {
                self.parse_box(width, height, unit)?;
                Ok(3)
            }
            _ => Err(SYNTAX_ERROR.into()),
        }
    }

    fn parse_circle(&mut self, radius: &[u8], unit: &[u8]) -> Result<(), Stop> {
        let radius = score::parse(radius).ok_or("ERR need numeric radius")?;
        if radius < 0.0 {
            return Err("ERR radius cannot be negative".into());
        }
        self.unit = parse_unit(unit)?;
        self.shape = Some(Shape::Circle { radius: radius * self.unit });
        Ok(())
    }

    fn parse_box(&mut self, width: &[u8], height: &[u8], unit: &[u8]) -> Result<(), Stop> {
        let width = score::parse(width).ok_or("ERR need numeric width")?;
        let height = score::parse(height).ok_or("ERR need numeric height")?;
        if width < 0.0 || height < 0.0 {
            return Err("ERR height or width cannot be negative".into());
        }
        self.unit = parse_unit(unit)?;
        self.shape = Some(Shape::Box { width: width * self.unit, height: height * self.unit });
        Ok(())
    }
}
