// The JSON that the page reads. Only the type checker sees this file.

/** A figure is null if its member is silent or older, or if too few requests stand behind it. */
type Figure = number | null;
type Figures<Names extends string> = Record<Names, Figure>;
type Numbers<Names extends string> = Record<Names, number>;
type Load = Figures<"requests" | "per_second" | "errors" | "p50_us" | "p99_us" | "p999_us" | "busy_percent">;
type Use = Figures<"memory_bytes" | "disk_bytes" | "keys" | "hints" | "clients">;
type Missing = { node: string; state: string }[];
type NamedKey = { key: string | null; key_bytes: number; database: number };

interface Member extends Numbers<"cores" | "partitions" | "filling" | "handing_over" | "incarnation"> {
  node: string;
  zone: string;
  role: string;
  up: boolean;
  needed: boolean;
  slow: boolean;
  fault: string;
  version: string | null;
}

interface Status {
  safety: { state: string; text: string; healthy: boolean; partitions_moving: number };
  node: Numbers<"partitions" | "copies" | "read_quorum" | "write_quorum" | "map_epoch"> & {
    node_id: string;
    cluster_name: string | null;
    version: string;
    durability: string;
    ring: string;
    tls: string | null;
    backup_to: string | null;
    backup_age_s: Figure;
  };
  members: Member[];
}

interface Owners {
  nodes: string[];
  owners: number[][];
  moving: number[];
}

interface Top {
  cluster: Load & Use & Numbers<"seconds" | "members" | "answering">;
  nodes: (Load & Use & { node: string; address: string; zone: string; state: string })[];
  cores: (Load & Use & { node: string; core: number })[];
}

type Point = Load & Figures<"hints"> & Numbers<"seconds_ago" | "seconds" | "nodes">;

interface Move extends Figures<"partitions" | "bytes_left" | "bytes_per_second"> {
  from: string | null;
  to: string | null;
  waits_for: string | null;
}

type Keyspace = { prefix: string; db: number };
type Policy = Keyspace &
  Numbers<"n" | "r" | "w" | "pr" | "pw" | "dw"> &
  Record<"preset" | "when_cut_off" | "cut_off_after" | "conflicts", string | null> &
  Record<"durability" | "ttl" | "index" | "compression", string | null>;

interface Keyspaces {
  policies: Policy[];
  use_on_this_node: (Keyspace & Numbers<"reads" | "writes" | "written_bytes" | "scans" | "siblings" | "discarded">)[];
  advice: string[];
  ordered_indexes_on_this_node: (Keyspace & Numbers<"built_percent" | "keys" | "bytes"> & { state: string })[];
}

interface Replica {
  node: string;
  role: string;
  state: string;
  holds: "value" | "tombstone" | "nothing" | null;
  hint_for: string | null;
  siblings: Figure;
  context: string | null;
}

interface Version extends Figures<"written_unix_ms" | "expires_unix_ms" | "bytes"> {
  node: string;
  hint_for: string | null;
  dot: string;
  type: string;
  value: string | null;
}

interface KeyReport {
  key: NamedKey & { slot: number; partition: number; keyspace: string | null; agree: boolean | null };
  replicas: Replica[];
  versions: Version[];
  missing: Missing;
}

interface Resources
  extends Numbers<"memory_bytes" | "memory_limit_bytes">,
    Figures<"fullest_core_percent" | "disk_free_bytes" | "disk_size_bytes" | "certificate_seconds_left"> {
  node: string;
  backup_error: string | null;
}

/** A damaged run has an error instead of figures. */
interface BackupRun extends Partial<Numbers<"seconds" | "keys" | "bytes" | "new_bytes" | "unreadable_keys">> {
  run: string;
  began: string;
  consistent?: boolean;
  delta?: boolean;
  error?: string;
}

type LengthCommand = "STRLEN" | "HLEN" | "LLEN" | "SCARD" | "ZCARD" | "XLEN";

/** The replies of the commands that count and browse keys. */
interface ReadReplies
  extends Numbers<LengthCommand | "DBSIZE" | "PTTL">,
    Record<"SCAN" | "HSCAN" | "SSCAN", [string, string[]]> {
  TYPE: string;
  GETRANGE: string;
  LRANGE: string[];
  ZRANGE: [string, number | string][];
  XRANGE: [string, string[]][];
}

/** The replies of DYN.ADMIN, by subcommand. */
interface AdminReplies {
  STATUS: Status;
  MEMBERS: { node: string; clients: string; peers: string }[];
  RING: { nodes: ({ node: string } & Numbers<"weight" | "partitions" | "fair_share" | "percent_of_fair">)[] };
  "RING OWNERS": Owners;
  TOP: Top;
  "TOP HISTORY": { points: Point[]; missing: Missing };
  MOVES: {
    rebalance: Figures<"partitions_moving" | "seconds_left" | "bytes_left" | "bytes_per_second">;
    moves: Move[];
    missing: Missing;
  };
  KEYSPACES: Keyspaces;
  "HOTKEYS CLUSTER": {
    keys: (NamedKey & Numbers<"per_second" | "error_per_second" | "nodes"> & { hot: boolean })[];
    missing: Missing;
  };
  SLOW: {
    requests: (NamedKey &
      Numbers<"core" | "seconds_ago" | "duration_us"> &
      Record<"node" | "command" | "client", string>)[];
    missing: Missing;
  };
  KEY: KeyReport;
  RESOURCES: { nodes: Resources[]; databases_with_keys: { database: number }[]; missing: Missing };
  EVENTS: { events: { unix_ms: number; node: string; level: string; text: string }[]; missing: Missing };
  "BACKUP LIST": BackupRun[];
}

interface TraceStep extends Figures<"core" | "duration_us" | "remote_us"> {
  step: string;
  node: string;
  depth: number;
  start_us: number;
  detail: string | null;
}

interface Trace {
  reply: unknown;
  error: string | null;
  total_us: number;
  key_was_busy: boolean;
  steps: TraceStep[];
}

interface DevNode {
  index: number;
  id: string | null;
  port: number;
  state: string;
  group: number | null;
}

interface DemoStep {
  title: string;
  state: "waiting" | "ready" | "running" | "done" | "failed";
  lines: string[];
}

interface DevState {
  nodes: DevNode[];
  writes: Numbers<"acknowledged" | "refused" | "in_doubt" | "verified" | "lost">;
  demo: { available: true | string; cart: string; lock: string; steps: DemoStep[] };
}
