//! Keys and pages in memory, and a coordinator that supplies what a workspace needs.

use std::collections::BTreeMap;
use std::sync::Arc;

use annulus_net::resp::Protocol;
use annulus_object::value::tree::{Tree, TreeId};
use annulus_object::{Database, value};

use crate::commands::call::{Scope, Stop};
use crate::commands::consistency::ClientOptions;
use crate::commands::data::Version;
use crate::commands::detached::DetachedKey;
use crate::commands::draft::{Change, Metadata, Source, Value};
use crate::commands::growth::GrowthLimit;
use crate::commands::owned_args::OwnedArgs;
use crate::commands::paged::{OpenTree, Pagination, Paging};
use crate::commands::scripts::Scripts;
use crate::commands::transaction::{
    Allowance, DuplicateNeed, Ending, Finding, KeyOrder, KeyResult, Listing, LockedKey, Lookup, Needs, NodeFacts,
    Statement, Thread, Transaction, Workspace,
};
use crate::commands::{glob, table};

const ORDER: KeyOrder = KeyOrder { hash_key: [7; 16], partitions: 64 };

/// Commands between `; `. One that begins with `lua ` is a script without declared keys, in which `r` is `redis.call`.
pub(super) fn transaction(text: &str) -> Transaction {
    let statement = |text: &str| {
        let script = text.strip_prefix("lua ").map(|body| format!("local r = redis.call {body}"));
        let args: Vec<&[u8]> = match &script {
            Some(script) => vec![b"EVAL", script.as_bytes(), b"0"],
            None => text.split(' ').map(str::as_bytes).collect(),
        };
        let row = table::resolve(args[0], args.get(1).copied()).expect(text);
        assert!(row.check_arity(args.len()), "{text}");
        Statement { row, database: Database::ZERO, args: OwnedArgs::of(&args), script: None }
    };
    Transaction::new(
        text.split("; ").map(statement).collect(),
        Vec::new(),
        (Protocol::Resp2, ClientOptions::internal()),
    )
}

/// The replies with `|` for line ends, followed by `!` for each message.
pub(super) fn show(ending: &Ending) -> String {
    let bytes = match ending {
        Ending::Done { replies, messages, .. } => [replies.concat(), b"!".repeat(messages.len())].concat(),
        Ending::Refused(refusal) => refusal.reply.clone(),
        other => format!("{other:?}").into(),
    };
    String::from_utf8_lossy(&bytes).replace("\r\n", "|")
}

#[derive(Clone, Default)]
pub(super) struct Record {
    pub(super) value: Option<Vec<u8>>,
    pub(super) expires_at_ms: u64,
    writes: u64,
    pagination: Option<Pagination>,
}

impl Source for Record {
    fn value(&mut self) -> Result<Option<Value<'_>>, Stop> {
        let bytes = self.value.as_deref().filter(|bytes| !value::is_hidden(bytes));
        Ok(bytes.map(|bytes| Value { bytes, expires_at_ms: self.expires_at_ms }))
    }

    fn metadata(&mut self) -> Result<Option<Metadata>, Stop> {
        Ok(self.value()?.map(|value| Metadata::new(value.expires_at_ms, value.bytes.len())))
    }

    fn version(&mut self) -> Result<Version, Stop> {
        Ok(self.writes.to_le_bytes().into_iter().collect())
    }

    fn pagination(&self) -> Option<Pagination> {
        self.pagination
    }
}

pub(super) struct Store {
    pub(super) records: BTreeMap<Vec<u8>, Record>,
    pages: BTreeMap<(u128, u64), Vec<u8>>,
    pub(super) pagination: Pagination,
    pub(super) growth_limit: Option<GrowthLimit>,
    pub(super) default_ttl_ms: u64,
    pub(super) scripts: Scripts,
    pub(super) memory_bytes: usize,
    /// What the last call of [`Store::run`] has supplied.
    pub(super) supplied: Vec<Needs>,
    pub(super) batches: usize,
    locks: u64,
}

impl Store {
    pub(super) fn new(page_bytes: usize) -> Self {
        Self {
            records: BTreeMap::new(),
            pages: BTreeMap::new(),
            pagination: Pagination { paging: Paging::new(page_bytes), root_bytes_max: 32 << 20, merges: false },
            growth_limit: None,
            default_ttl_ms: 0,
            scripts: Scripts::new(Arc::default(), 60_000),
            memory_bytes: 192 << 20,
            supplied: Vec::new(),
            batches: 0,
            locks: 0,
        }
    }

    /// A tree comes without its pages.
    pub(super) fn lock(&mut self, name: &[u8]) -> LockedKey {
        self.locks += 1;
        let mut record = self.records.get(name).cloned().unwrap_or_default();
        record.pagination = Some(self.pagination);
        let (mut source, paging) = (DetachedKey::of(&mut record), self.pagination.paging);
        source.new_id = Some((TreeId(self.locks.into()), self.locks));
        source.tree = record.value.filter(|bytes| value::is_paged(bytes)).map(|root| {
            Box::new(OpenTree::new(Tree::open(&root, |of_type| paging.sizes(of_type)).unwrap(), paging, self.locks))
        });
        let Self { growth_limit, default_ttl_ms, .. } = *self;
        LockedKey { source, growth_limit, default_ttl_ms, ..LockedKey::default() }
    }

    pub(super) fn begin(&mut self, transactions: &[Arc<Transaction>]) -> Workspace {
        let node =
            NodeFacts { allowance: Allowance::of(self.memory_bytes), order: ORDER, subscribed: Default::default() };
        let mut workspace = Workspace::new(transactions.to_vec(), 1, node);
        for name in transactions.iter().flat_map(|transaction| &transaction.keys) {
            workspace.insert(name, Ok(self.lock(name)));
        }
        workspace
    }

    pub(super) fn pass(&mut self, workspace: &mut Workspace) -> Option<Needs> {
        let thread = if self.scripts.slice.is_some() { Thread::Core } else { Thread::Separate };
        let scope = Scope {
            key_name: None,
            now_ms: 1_000_000,
            default_expiry_ms: 0,
            value_bytes_max: self.pagination.root_bytes_max / 2,
            hits: &mut 0,
            misses: &mut 0,
            caller: Default::default(),
            scripts: Some(&mut self.scripts),
            collections: &mut Default::default(),
            is_nested: false,
            waiters: 0,
        };
        workspace.run(thread, scope, &mut |_| None)
    }

    pub(super) fn supply(&mut self, workspace: &mut Workspace, needs: Needs) {
        for name in &needs.keys {
            workspace.insert(name, Ok(self.lock(name)));
        }
        for name in &needs.trees {
            let mut open = workspace.take_tree(name);
            let obstacle = std::mem::take(&mut open.obstacle);
            assert!(obstacle.long_reply.is_none() && obstacle.unchecked.is_empty());
            for id in obstacle.missing {
                open.tree.supply(id, Some(&self.pages[&(open.tree.id().0, id.number)])).unwrap();
            }
            if obstacle.is_log_full {
                assert_eq!(workspace.ended(), 0, "only committed pages are stored");
                self.checkpoint(name, &mut open.tree);
            }
            workspace.put_tree(name, open, None);
        }
        if let Some(need) = &needs.duplicate {
            self.duplicate(workspace, need);
        }
        if let Some(lookup) = needs.lookup.clone() {
            workspace.add_finding(Arc::new(self.look_up(lookup)));
        }
        self.scripts.slice.take_if(|_| needs.thread);
        self.supplied.push(needs);
        assert!(self.supplied.len() < 1000, "the batch does not end: {:?}", self.supplied.last());
    }

    fn duplicate(&mut self, workspace: &mut Workspace, need: &DuplicateNeed) {
        self.locks += 1;
        let id = TreeId(self.locks.into());
        let mut original = workspace.take_original(&need.source);
        let mut wanted = original.tree.top_pages();
        while let Some(page) = wanted.pop() {
            let stored = self.pages.get(&(original.tree.id().0, page.number)).map(Vec::as_slice);
            let write = original.tree.duplicate_page(page, stored, &mut wanted).unwrap();
            self.pages.insert((id.0, page.number), write.bytes().unwrap().to_vec());
        }
        let duplicate = OpenTree::new(original.tree.duplicate(id), original.paging, self.locks);
        workspace.put_original(&need.source, original);
        workspace.add_duplicate(need, Ok(Box::new(duplicate)));
    }

    fn look_up(&self, lookup: Lookup) -> Finding {
        let live = self.records.iter().filter_map(|(name, record)| Some((name, record.value.as_deref()?)));
        let query = match lookup {
            Lookup::Keys(query) => query,
            Lookup::Size(database) => return Finding::Size(database, live.count() as i64),
            other => panic!("the store has no {other:?}"),
        };
        let mut rest: Vec<_> = live.map(|(name, bytes)| (ORDER.cursor_of(name), name, bytes)).collect();
        rest.retain(|(cursor, ..)| *cursor >= query.cursor);
        rest.sort_unstable();
        let count = query.count.unwrap_or(usize::MAX);
        let next_cursor = rest.get(count).map_or(0, |(cursor, ..)| *cursor);
        rest.truncate(count);
        rest.retain(|(_, name, bytes)| {
            glob::matches(&query.pattern, name) && query.of_type.is_none_or(|name| name == value::type_name(bytes))
        });
        let keys = rest.into_iter().map(|(_, name, _)| name.clone()).collect();
        Finding::Keys(Listing::new(query, ORDER, keys, next_cursor))
    }

    fn checkpoint(&mut self, name: &[u8], tree: &mut Tree) {
        for mut write in tree.checkpoint().pages {
            let page = (tree.id().0, write.id.number);
            write.patch(self.pages.remove(&page).as_deref()).unwrap();
            self.pages.extend(write.bytes().map(|bytes| (page, bytes.to_vec())));
        }
        tree.trim_log(tree.root_id().version);
        self.records.get_mut(name).unwrap().value = Some(tree.encode_root());
    }

    pub(super) fn checkpoint_all(&mut self) {
        for name in self.records.clone().keys() {
            if let Some(mut open) = self.lock(name).source.tree {
                self.checkpoint(name, &mut open.tree);
            }
        }
    }

    fn commit(&mut self, KeyResult { name, change, tree, .. }: KeyResult) {
        let record = self.records.entry(name).or_default();
        match &change {
            Change::None => return,
            Change::Delete | Change::SetAndDelete => record.value = None,
            Change::Expiry(expires_at_ms) => record.expires_at_ms = *expires_at_ms,
            Change::Set { value, expires_at_ms } => {
                let root = tree.filter(|_| change.is_of_tree()).map(|open| open.tree.encode_root());
                record.value = root.or_else(|| Some(value.bytes(&[]).to_vec()));
                record.expires_at_ms = *expires_at_ms;
            }
        }
        record.writes += 1;
    }

    /// Runs transactions in as few batches as possible.
    pub(super) fn run(&mut self, transactions: impl IntoIterator<Item = Transaction>) -> Vec<String> {
        let transactions: Vec<_> = transactions.into_iter().map(Arc::new).collect();
        let mut shown = Vec::new();
        self.supplied.clear();
        while shown.len() < transactions.len() {
            let mut workspace = self.begin(&transactions[shown.len()..]);
            while let Some(needs) = self.pass(&mut workspace) {
                self.supply(&mut workspace, needs);
            }
            let (endings, keys) = workspace.finish();
            assert!(!endings.is_empty(), "each batch ends a transaction");
            shown.extend(endings.iter().map(show));
            keys.into_iter().for_each(|key| self.commit(key));
            self.batches += 1;
        }
        shown
    }

    pub(super) fn ask(&mut self, text: &str) -> String {
        self.run([transaction(text)]).remove(0)
    }
}
