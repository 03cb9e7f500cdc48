//! The commands of a script that name no key.

use annulus_base::random;
use annulus_net::resp::writer;

use super::listings::{self, KeyQuery, Page};
use super::runner::{Halt, Runner};
use crate::commands::call::{ReplyWriter, Stop};
use crate::commands::connection::subscriber_counts::{self, SubscriberQuery};
use crate::commands::data::parse_database;
use crate::commands::table::Command;
use crate::commands::{Args, messages, scan_options};

/// RANDOMKEY chooses among about so many keys behind a random cursor.
const RANDOM_SAMPLE: usize = 64;

impl Runner<'_> {
    pub(super) fn run_without_key(
        &mut self,
        command: Command,
        args: Args<'_>,
        reply: ReplyWriter<'_>,
    ) -> Result<(), Stop> {
        let ReplyWriter { out, protocol } = reply;
        let findings = self.findings;
        let database = self.progress.database;
        match command {
            Command::Select => {
                self.progress.database = parse_database(args[1])?;
                writer::simple(out, "OK");
            }
            Command::Publish | Command::SPublish => {
                messages::refusal_of_name(args[1]).map_or(Ok(()), Err)?;
                self.publish(args)?;
                let receivers = subscriber_counts::receivers(&self.node.subscribed, command, args[1]);
                writer::integer(out, i64::try_from(receivers).expect("subscriptions fit into memory"));
            }
            Command::Keys => write_keys(&self.page(&KeyQuery::of_all(database, args[1]))?, out),
            Command::Scan => self.scan(args, out)?,
            Command::RandomKey => match self.random_key()? {
                Some(key) => writer::bulk(out, &key),
                None => writer::null(out, protocol),
            },
            Command::DbSize => {
                let size = findings.size(database).map_err(|lookup| self.halt(Halt::Lookup(lookup)))?;
                writer::integer(out, size.saturating_add(listings::size_change(self.table, database)).max(0));
            }
            Command::Info => {
                let text = findings.info(&args[1..]).map_err(|lookup| self.halt(Halt::Lookup(lookup)))?;
                writer::verbatim(out, protocol, "txt", text.as_bytes());
            }
            _ => {
                let query = SubscriberQuery::parse(command, args).expect("a script calls no other such command")?;
                let counts = findings.subscribers(&query).map_err(|lookup| self.halt(Halt::Lookup(lookup)))?;
                query.write_reply(counts, out);
            }
        }
        Ok(())
    }

    fn page(&mut self, query: &KeyQuery) -> Result<Page<'_>, Stop> {
        let findings = self.findings;
        let listing = findings.listing(query).map_err(|lookup| self.halt(Halt::Lookup(lookup)))?;
        Ok(listing.page(query, self.table, self.node.order))
    }

    fn scan(&mut self, args: Args<'_>, out: &mut Vec<u8>) -> Result<(), Stop> {
        let options = scan_options::parse(args)?;
        let query = KeyQuery {
            of_type: scan_options::wanted_type(args),
            cursor: self.node.order.normalize(options.cursor).ok_or("ERR invalid cursor")?,
            count: Some(options.count),
            ..KeyQuery::of_all(self.progress.database, options.pattern.unwrap_or(b"*"))
        };
        let page = self.page(&query)?;
        writer::array_header(out, 2);
        writer::bulk(out, page.cursor.to_string().as_bytes());
        write_keys(&page, out);
        Ok(())
    }

    /// All calls of a transaction begin at the same cursor, so that they share their listings.
    fn random_key(&mut self) -> Result<Option<Vec<u8>>, Stop> {
        let start = self.node.order.random_cursor(self.seed);
        let all = KeyQuery::of_all(self.progress.database, b"*");
        let mut query = KeyQuery { cursor: start, count: Some(RANDOM_SAMPLE), ..all };
        let mut has_wrapped = false;
        let mut sample = Vec::new();
        while sample.len() < RANDOM_SAMPLE {
            let page = self.page(&query)?;
            sample.extend(page.keys.into_iter().map(<[u8]>::to_vec));
            query.cursor = page.cursor;
            if has_wrapped && !(1..start).contains(&query.cursor) {
                break;
            }
            has_wrapped |= query.cursor == 0;
        }
        // The last page may overlap the first.
        sample.sort_unstable();
        sample.dedup();
        let random = &mut self.scope.collections.random;
        *random = random::mix(random.wrapping_add(1));
        Ok(random.checked_rem(sample.len() as u64).map(|index| sample.swap_remove(index as usize)))
    }
}

fn write_keys(page: &Page<'_>, out: &mut Vec<u8>) {
    writer::array_header(out, page.keys.len());
    page.keys.iter().for_each(|key| writer::bulk(out, key));
}
