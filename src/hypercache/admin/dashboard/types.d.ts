// What the node's routes answer, and the types that several modules share. Only tsc reads this file.

/** `null` and `undefined` stand for a figure that is not known. */
type Figure = number | null | undefined;
type Level = "ok" | "info" | "warn" | "bad" | "off";
type Counters = Record<string, number>;
/** A histogram: upper bounds in nanoseconds, ascending, each with its count. */
type Buckets = [number, number][];
/** A term, its value, and a level that colours the value. */
type Fact = [string, string, (Level | "")?];

/** `/cluster/stats` and `/cluster/debug`. */
interface Cluster<R> {
  node: string;
  replication: number;
  joining: boolean;
  fenced: boolean;
  majority_lost: boolean;
  rebalancing: boolean;
  partitions_without_quorum: number;
  scopes: string[];
  members: Member<R>[];
  /** Only in `/cluster/stats`. */
  verdict: { health: Health; reasons: NodeReason[] };
  keys?: { count: Figure; is_estimate: boolean };
  /** Only in `/cluster/debug`. */
  rankings: Rankings;
}

/** `/cluster/history`. */
interface ClusterHistory {
  points: Record<string, Figure>[];
  not_reporting: string[];
}

type Health = "healthy" | "rebalancing" | "draining" | "degraded" | "joining" | "critical";
/** `id` and `condition` are there if the cause is a member. */
type NodeReason = { cause: string; health: Health; text?: string; id?: string; condition?: string; reason?: string; setting?: string; asked?: number };

interface Member<R = StatsReport> {
  id: string;
  zone: string;
  address: string;
  state: string;
  incarnation: number;
  draining: boolean;
  reporting: "current" | "late" | "silent" | "dead";
  report: R | null;
}

interface StatsReport {
  crowded_core?: number | null;
  stats: {
    version: string;
    at_ms: number;
    uptime_seconds: number;
    bootstrapping: boolean;
    driver: string;
    pinned: boolean;
    busy_poll_us?: number;
    memory: Counters;
    cores: Counters[];
    latency: Latency[];
  };
  metrics: Counters & { LastAutoSyncError: string };
  rebalance: {
    epoch: number;
    stage: string;
    owners: string[];
    ownersAlso: string[];
    fenced: boolean;
    partitionsToGo: number;
    secondsLeft: Figure;
    keysCopied: number;
    bytesCopied: number;
    partitionsRetired: number;
    partitionsDropped: number;
  };
  usage: {
    namespaces: {
      name: string;
      items: number;
      bytes: number;
      quota_bytes: number | null;
      hits: number;
      misses: number;
      evictions: number;
    }[];
    commands: { protocol: string; command: string; requests: number; errors: number; refused: number }[];
    refusals: { reason: string; what: string; setting: string | null; cure?: string; commands: string[]; count: number }[];
    hit_ratio_curve: {
      reads: number;
      points: { factor: number; memory_bytes: number; hit_ratio: number | null }[];
    };
  };
}

interface Latency {
  operation: string;
  via: string;
  count: number;
  sum_ns: number;
  buckets: Buckets;
}

type NamedKey = { namespace: string; key_base64: string; busiest_client?: NamedClient };
type NamedClient = { address: string | null; protocol: string; identity: string | null; name?: string; name_base64?: string };
type NamedPrefix = { namespace: string; prefix: string; prefix_base64?: string };
type Amounts = Partial<Record<
  "requests_per_second" | "ns_per_second" | "bytes_per_second" | "uses_per_second" | "misses_per_second" | "bytes" | "items", number>>;

/** The page reads only the rankings that the node makes of these. */
interface DebugReport {
  refusals?: { reason: string; client: string | null; last_minute: number }[];
}

/** Each list has its greatest row first. */
interface Rankings {
  prefixes: (NamedPrefix & Amounts)[];
  missed_prefixes: (NamedPrefix & Amounts)[];
  hot_keys: (NamedKey & Amounts)[];
  costliest_keys: (NamedKey & Amounts)[];
  largest_keys: (NamedKey & Amounts)[];
  busiest_clients: (NamedClient & Amounts)[];
  hash_tags: { tag: string; tag_base64?: string }[];
  slow_requests: {
    node: string;
    id: number;
    at_ms: number;
    duration_us: number;
    command?: string;
    key?: string;
    key_base64?: string;
    client?: string | null;
    client_name?: string;
    operation: string;
    via: string;
    partition: number | null;
  }[];
}

/** `/cluster/partitions`. */
interface Partitions {
  count: number;
  members: string[];
  owned: { primary: number; replica: number }[];
}

/** `/debug/key`. */
interface Inspection {
  partition: number;
  owners: string[];
  item: {
    type: string;
    bytes: number;
    ttl_ms: number | null;
    fresh_ms: number | null;
    version: string;
    written_by: string;
    content_type: string | null;
    content_encoding: string | null;
    flags: number;
    value_base64?: string;
    length?: number;
    elements?: { name_base64: string; value_base64: string | null; cut: boolean }[];
    value_withheld: string | null;
  } | null;
}

interface Reason {
  /** Stays the same while only the figures in the text change. */
  key: string;
  level: Level;
  text: string;
  runbooks?: string[];
}

interface Verdict {
  level: Level;
  word: string;
  reasons: Reason[];
}

interface Column<R> {
  head: string;
  text: (row: R) => string;
  /** `number` aligns to the right, `name` shortens long text, `prose` wraps it, `code` is monospaced. */
  style?: string;
  /** A bar beside the text, filled to this share. */
  bar?: (row: R) => Figure;
  /** An icon before the text. */
  icon?: (row: R) => Level;
  /** The colour of the text. */
  level?: (row: R) => Level | "";
  /** Makes the text a button. */
  click?: (row: R) => void;
}
