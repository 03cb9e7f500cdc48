//! The served commands as numbers, to match on and to count by.
//!
//! A container has a variant of its own besides its subcommands' (COMMAND alone is a command too);
//! all HELP subcommands share one. A data command needs no variant: it gets the one of its name if there is one, and
//! else [`Command::Data`].

macro_rules! commands {
    ($($name:ident)*) => {
        /// A served command or subcommand.
        #[allow(missing_docs, reason = "the variants are the commands' names")]
        #[allow(clippy::enum_variant_names, reason = "COMMAND is a command")]
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        #[repr(u8)]
        pub enum Command { $($name),* }

        impl Command {
            /// Every one, by number.
            pub const ALL: &[Self] = &[$(Self::$name),*];
            const NAMES: &[&str] = &[$(stringify!($name)),*];
        }
    };
}

commands! {
    Get Set SetEx PSetEx GetSet GetDel GetEx MGet MSet StrLen GetRange Substr
    SetNx Incr IncrBy Decr DecrBy IncrByFloat Append SetRange
    Del Unlink Exists Touch Type Expire PExpire ExpireAt PExpireAt Ttl PTtl ExpireTime PExpireTime Persist
    Keys Scan RandomKey DynRange
    Ping Echo Quit Reset Hello Auth Select
    Client ClientId ClientGetName ClientSetName ClientSetInfo ClientInfo ClientList ClientKill ClientReply
    ClientNoEvict ClientNoTouch ClientUnblock
    Command CommandCount CommandDocs CommandGetKeys CommandGetKeysAndFlags CommandInfo CommandList
    Config ConfigGet ConfigSet ConfigResetStat
    DbSize FlushAll FlushDb Info Time Role Shutdown
    Latency LatencyHistogram LatencyLatest
    Memory MemoryUsage
    Module ModuleList
    SlowLog SlowLogGet SlowLogLen SlowLogReset
    Cluster ClusterCountKeysInSlot ClusterGetKeysInSlot ClusterInfo ClusterKeySlot ClusterLinks ClusterMyId
    ClusterMyShardId ClusterNodes ClusterShards ClusterSlots
    ReadOnly ReadWrite Asking
    Sentinel SentinelCkQuorum SentinelGetMasterAddrByName SentinelMaster SentinelMasters SentinelMyId SentinelReplicas SentinelSentinels
    SentinelSlaves
    DynGet DynPut DynDel DynConsistency Wait WaitAof
    DynAdmin DynAdminApply DynAdminCompaction DynAdminForget DynAdminHints DynAdminJoin DynAdminLeave DynAdminMembers
    DynAdminMerkle DynAdminPartitions DynAdminPlan DynAdminRemove DynAdminRing DynAdminScrub DynAdminSnapshot DynAdminStatus
    DynAdminSync DynAdminWeight DynAdminHotKeys DynAdminCopies DynAdminKeyspace DynAdminKeyspaces DynKeyspace
    Publish SPublish Subscribe Unsubscribe PSubscribe PUnsubscribe SSubscribe SUnsubscribe
    PubSub PubSubChannels PubSubNumPat PubSubNumSub PubSubShardChannels PubSubShardNumSub
    Multi Exec Discard Watch Unwatch MSetNx
    Eval EvalRo EvalSha EvalShaRo Script ScriptExists ScriptFlush ScriptKill ScriptLoad
    Object ObjectEncoding
    Acl AclCat AclDelUser AclDryRun AclGenPass AclGetUser AclList AclLog AclSave AclSetUser AclUsers AclWhoAmI
    DynAdminReload DynAdminUsers
    DynAdminBackup DynBackup DynBackupDump DynBackupKeys DynBackupVersions
    DynAdminKey DynAdminMoves DynAdminSlow DynAdminTop DynTrace
    Help Data
    Monitor ClientPause ClientUnpause
    XGroup XGroupCreate XGroupCreateConsumer XGroupDelConsumer XGroupDestroy XGroupSetId
    XInfo XInfoConsumers XInfoGroups XInfoStream
    FCall FCallRo Function FunctionDelete FunctionDump FunctionFlush FunctionKill FunctionList FunctionLoad
    FunctionRestore FunctionStats ScriptShow
    ClientCaching ClientGetRedir ClientTracking ClientTrackingInfo
    DynAdminEvents DynAdminResources
}

impl Command {
    /// How many there are: the length of a table by [`Command::index`].
    pub const COUNT: usize = Self::ALL.len();

    /// The variant with the letters of a row's name, or [`Command::Data`].
    pub(super) const fn of_data_row(name: &str) -> Self {
        let mut index = 0;
        while index < Self::COUNT {
            if has_same_letters(name.as_bytes(), Self::NAMES[index].as_bytes()) {
                return Self::ALL[index];
            }
            index += 1;
        }
        Self::Data
    }

    /// Its number, below [`Command::COUNT`].
    #[inline]
    pub fn index(self) -> usize {
        self as usize
    }
}

const fn has_same_letters(row_name: &[u8], variant: &[u8]) -> bool {
    match (row_name, variant) {
        ([b'|' | b'_' | b'.', rest @ ..], _) => has_same_letters(rest, variant),
        ([one, rest @ ..], [other, others @ ..]) => one.eq_ignore_ascii_case(other) && has_same_letters(rest, others),
        _ => row_name.is_empty() && variant.is_empty(),
    }
}
