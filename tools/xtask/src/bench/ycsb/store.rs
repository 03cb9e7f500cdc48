//! The two stores of the suite: their settings, their preload, and the wait for their compaction.

use super::{Sizes, VALUE_BYTES};
use crate::bench::load;
use crate::bench::memory_group::MemoryGroup;
use crate::bench::runner::{self, Context};
use crate::bench::server::{Product, Server, Setup};
use crate::bench::suite::CONNECTIONS;
use std::path::PathBuf;
use std::time::{Duration, Instant};

pub(super) const ANNULUS: &str = "Annulus";
pub(super) const KVROCKS: &str = "Kvrocks";

/// The manual recommends this `page-size` for ranges of long members. The disk blocks of Kvrocks have the same size.
const PAGE_SIZE: &str = "16kb";

/// A store is idle if it writes less than so many bytes in this time. Both write a few lines of log now and then.
const IDLE_BYTES: u64 = 1 << 20;
const IDLE_FOR: Duration = Duration::from_secs(3);
const IDLE_TIMEOUT: Duration = Duration::from_secs(1800);

/// Annulus and Kvrocks. `syncs`: Kvrocks syncs each write, as Annulus always does.
pub(super) fn setups(sizes: Sizes, syncs: bool) -> [Setup; 2] {
    let annulus = ["--durability", "sync", "--memory-limit", &format!("{}mb", sizes.memory_mib)];
    let kvrocks = [
        ["--rocksdb.write_options.sync", if syncs { "yes" } else { "no" }],
        // A worker blocks in each read and sync. With the default of eight, at most eight writes would share a sync.
        ["--workers", &CONNECTIONS.to_string()],
        // As much as the cache of Annulus.
        ["--rocksdb.block_cache_size", &(sizes.memory_mib / 4).to_string()],
        // Several write buffers must fit into the cgroup.
        ["--rocksdb.write_buffer_size", &(sizes.memory_mib / 16).to_string()],
        // By default it keeps hours of its log for replicas, which would count as disk space.
        ["--rocksdb.wal_ttl_seconds", "0"],
        ["--rocksdb.wal_size_limit_mb", "0"],
    ];
    [Setup::new(ANNULUS, Product::Annulus, &annulus), Setup::new(KVROCKS, Product::Kvrocks, kvrocks.as_flattened())]
}

/// A running store in its cgroup.
pub(super) struct Store {
    pub name: &'static str,
    pub data: PathBuf,
    pub server: Server,
    /// Dropped after the server.
    group: MemoryGroup,
}

impl Store {
    /// Starts each installed store with the records of a workload.
    pub(super) fn preload_all(context: &Context, sizes: Sizes, workload: &str) -> Result<Vec<Store>, String> {
        let mut stores = Vec::new();
        // Kvrocks syncs a pipeline write by write, which would make its preload take hours.
        for (preloading, measured) in setups(sizes, false).iter().zip(&setups(sizes, true)) {
            if context.programs.of(measured.product).is_none() {
                continue;
            }
            let started = Instant::now();
            let group = MemoryGroup::create(measured.name, sizes.cgroup_mib() << 20)?;
            let mut store = Store::start(context, preloading, group)?;
            let records = (sizes.records, VALUE_BYTES);
            load::preload_with(
                context.programs,
                &mut store.server,
                records,
                &["--workload", workload],
                context.scratch,
            )?;
            store.wait_until_idle()?;
            store.server.stop()?;
            runner::sync(context.scratch)?;

            let mut store = Store::start(context, measured, store.group)?;
            store.wait_until_idle()?;
            println!("  {}: loaded and idle after {:.0} s", store.name, started.elapsed().as_secs_f64());
            stores.push(store);
        }
        Ok(stores)
    }

    fn start(context: &Context, setup: &Setup, group: MemoryGroup) -> Result<Store, String> {
        let data = context.scratch.join(setup.name);
        let mut server = Server::spawn(context.programs, setup, &data)?;
        group.add(&server)?;
        server.wait_until_serving(setup)?;
        if setup.product == Product::Annulus {
            server.ask(&["CONFIG", "SET", "page-size", PAGE_SIZE])?;
        }
        Ok(Store { name: setup.name, data, server, group })
    }

    /// Waits until flushes and compactions have ended.
    pub(super) fn wait_until_idle(&mut self) -> Result<(), String> {
        let started = Instant::now();
        while started.elapsed() < IDLE_TIMEOUT {
            let before = self.server.written_bytes()?;
            std::thread::sleep(IDLE_FOR);
            self.server.check_alive()?;
            if self.server.written_bytes()? - before < IDLE_BYTES {
                return Ok(());
            }
        }
        Err(format!("{} still writes after {IDLE_TIMEOUT:?} without load", self.name))
    }
}
