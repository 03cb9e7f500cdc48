//! Rows from one line of text each: the macro `rows!` and the constant functions behind it.
//!
//! `"name" arity (first last step) [FLAGS] "since" => data(…), served(…) or refused(…)`, then optional details.

use super::data::{Access, DataCommand, OptionAccess, PaddedBytes};
use super::refusals::Refusal;
use super::{Command, Group, Keys, Promise, Route, Row, Service, category};
use crate::commands::Args;
use crate::commands::call::Handler;
use crate::commands::several_keys::{KeyLayout, KeyUsage, ReadPattern, SeveralKeys};
use crate::commands::transaction::MultiHandler;

/// An array of rows of one group. An empty `()` means no keys at fixed positions.
macro_rules! rows {
    ($group:ident: $(
        $name:literal $arity:literal ($($first:literal $last:literal $step:literal)?) [$($flag:ident)*] $since:literal
        => $service:ident($($detail:tt)*) $(.$more:ident($($more_detail:tt)*))*;
    )*) => {
        {
            const COUNT: usize = [$($name),*].len();
            // A separate static gives each row a single address.
            static ROWS: [$crate::commands::table::Row; COUNT] = [$(
                $crate::commands::table::build::row(
                    $name, $arity, 0 $(| $crate::commands::table::flag::$flag)*,
                    $crate::commands::table::Group::$group, $since,
                )
                $(.keys($first, $last, $step))?
                .$service($($detail)*)
                $(.$more($($more_detail)*))*
            ),*];
            &ROWS
        }
    };
}
pub(in crate::commands) use rows;

/// A row without keys, of its group's category.
pub(in crate::commands) const fn row(
    name: &'static str,
    arity: i8,
    flags: u32,
    group: Group,
    since: &'static str,
) -> Row {
    Row {
        name,
        arity,
        flags,
        keys: None,
        route: Route::Session,
        service: Service::Refused(Refusal { why: "", instead: "" }),
        data: None,
        group,
        since,
        own_categories: category_of(group),
        access: 0,
        tips: &[],
        syntax: "",
        complexity: "",
        summary: "",
        promise: None,
        promise_with: &[],
        deprecated: None,
        subcommands: &[],
    }
}

const fn category_of(group: Group) -> u32 {
    match group {
        Group::Bitmap => category::BITMAP,
        Group::Cluster | Group::Server | Group::Pubsub => 0,
        Group::Connection => category::CONNECTION,
        Group::Generic => category::KEYSPACE,
        Group::Geo => category::GEO,
        Group::Hash => category::HASH,
        Group::Hyperloglog => category::HYPERLOGLOG,
        Group::List => category::LIST,
        Group::Scripting => category::SCRIPTING,
        Group::Set => category::SET,
        Group::SortedSet => category::SORTEDSET,
        Group::Stream => category::STREAM,
        Group::String => category::STRING,
        Group::Transactions => category::TRANSACTION,
    }
}

impl Row {
    pub(in crate::commands) const fn keys(mut self, first: u8, last: i8, step: u8) -> Self {
        assert!(first > 0 && step > 0);
        self.keys = Some(Keys { first, last, step });
        self
    }

    pub(in crate::commands) const fn served(
        mut self,
        command: Command,
        route: Route,
        syntax: &'static str,
        complexity: &'static str,
        summary: &'static str,
    ) -> Self {
        self.service = Service::Served(command);
        self.route = route;
        self.syntax = syntax;
        self.complexity = complexity;
        self.summary = summary;
        self
    }

    /// A data command on one key. Its guarantee in the manual follows from the access class.
    pub(in crate::commands) const fn data(
        mut self,
        handler: Handler,
        access: Access,
        syntax: &'static str,
        complexity: &'static str,
        summary: &'static str,
    ) -> Self {
        let command = Command::of_data_row(self.name);
        self.data =
            Some(DataCommand { handler, access, options: &[], classify: None, padded_bytes: None, several: None });
        self.served(command, Route::OneKey, syntax, complexity, summary).promise(access.promise())
    }

    /// Options that give a data command another access class.
    pub(in crate::commands) const fn options(mut self, options: &'static [OptionAccess]) -> Self {
        self.data.as_mut().expect("a data command").options = options;
        self
    }

    /// A data command that pads a string up to an offset.
    pub(in crate::commands) const fn padding(mut self, padded_bytes: PaddedBytes) -> Self {
        self.data.as_mut().expect("a data command").padded_bytes = Some(padded_bytes);
        self
    }

    /// A data command that holds other commands. It is counted as `command`.
    pub(in crate::commands) const fn nests(mut self, command: Command, classify: fn(Args<'_>) -> Access) -> Self {
        self.data.as_mut().expect("a data command").classify = Some(classify);
        self.service = Service::Served(command);
        self
    }

    /// Overrides the route of a data command that has several keys, or names its key in another way.
    pub(in crate::commands) const fn route(mut self, route: Route) -> Self {
        self.route = route;
        self
    }

    /// A data command that may name several keys.
    pub(in crate::commands) const fn several(mut self, usage: KeyUsage, layout: KeyLayout) -> Self {
        self.data.as_mut().expect("a data command").several =
            Some(SeveralKeys { usage, layout, pattern: ReadPattern::Whole, in_transaction: None });
        self.route(Route::SeveralKeys)
    }

    /// A command on several keys that needs only some of their elements.
    pub(in crate::commands) const fn reads(mut self, pattern: ReadPattern) -> Self {
        self.data.as_mut().expect("a data command").several.as_mut().expect("it has several keys").pattern = pattern;
        self
    }

    /// The handler for the forms of a command on several keys that need a transaction.
    pub(in crate::commands) const fn in_transaction(mut self, handler: MultiHandler) -> Self {
        let several = self.data.as_mut().expect("a data command").several.as_mut().expect("it has several keys");
        several.in_transaction = Some(handler);
        if matches!(several.usage, KeyUsage::Atomic) { self.promise(Promise::Transaction) } else { self }
    }

    /// The HELP of a container.
    pub(in crate::commands) const fn help(self) -> Self {
        self.served(Command::Help, Route::Session, "", "O(1)", "Lists the subcommands.")
    }

    pub(in crate::commands) const fn refused(mut self, refusal: Refusal) -> Self {
        self.service = Service::Refused(refusal);
        self
    }

    pub(in crate::commands) const fn access(mut self, access: u32) -> Self {
        self.access = access;
        self
    }

    pub(in crate::commands) const fn promise(mut self, promise: Promise) -> Self {
        self.promise = Some(promise);
        self
    }

    pub(in crate::commands) const fn promise_with(mut self, options: &'static [(&'static str, Promise)]) -> Self {
        self.promise_with = options;
        self
    }

    /// Replaces the group's category.
    pub(in crate::commands) const fn categories_instead(mut self, categories: u32) -> Self {
        self.own_categories = categories;
        self
    }

    pub(in crate::commands) const fn tips(mut self, tips: &'static [&'static str]) -> Self {
        self.tips = tips;
        self
    }

    pub(in crate::commands) const fn deprecated(mut self, since: &'static str, replaced_by: &'static str) -> Self {
        self.deprecated = Some((since, replaced_by));
        self
    }

    /// A container has no category of its own.
    pub(in crate::commands) const fn container(mut self, subcommands: &'static [Self]) -> Self {
        self.own_categories = 0;
        self.subcommands = subcommands;
        self
    }
}
