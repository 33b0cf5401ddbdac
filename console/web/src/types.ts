// Response types of the JSON gateway. As in protobuf's JSON mapping, zero and empty fields are omitted, and 64-bit
// integers are strings.

export interface Traffic { reads?: number, writes?: number }

export interface Disk { total?: string, free?: string, reserve?: string, path?: string }

export interface Certificate { setting?: string, path?: string, left_seconds?: string, lifetime_seconds?: string, ca_subject?: string, error?: string }

export interface Decision { seconds_ago?: string, what?: string }

export interface Report {
  version?: string
  uptime_seconds?: string
  disks?: Disk[]
  copies?: ReplicaCopy[]
  store_bytes?: string
  quota_bytes?: string
  certificates?: Certificate[]
  absences?: { member_id: string, seconds?: string }[]
  damaged_replicas?: number
  work?: Work
  round_trips?: { member_id: string, micros?: string }[]
  archiver?: BackupReport
}

/** BackupWindow is a period in which every point in time can be restored. */
export interface BackupWindow { from_revision?: string, from_ms?: string, to_revision?: string, to_ms?: string }

/** BackupReport is what one member reports about a continuous backup. */
export interface BackupReport {
  target?: string
  writing?: boolean
  revision?: string
  behind_seconds?: string
  error?: string
  problem?: string
  base_revision?: string
  base_seconds?: string
  keys?: number
  keep_days?: number
  gap_from?: string
  gap_to?: string
  line?: string
  windows?: BackupWindow[]
  /** included is set for a tenant's part of its host cluster's backup. */
  included?: boolean
  also_included?: BackupReport
}

/** Work holds cumulative counters since the member started. */
export interface Work {
  at_micros?: string
  requests?: string
  failed?: string
  durations?: { micros?: string, requests?: string }[]
  cpu_micros?: string
  syncs?: string
  sync_micros?: string
  cpus?: number
  memory_bytes?: string
}

export interface MemberStatus {
  member_id: string
  name?: string
  learner?: boolean
  up?: boolean
  seconds?: string
  version?: string
  report?: Report
  no_report?: string
  replicas?: number
  owned?: number
  stop_costs?: number
  loss_costs?: number
}

export interface Problem {
  kind?: string
  member_id?: string
  shards?: string[]
  shard_count?: number
  what?: string
  advice?: string
  command?: string
}

export interface ShardTraffic {
  shard: string
  start?: string
  end?: string
  start_internal?: boolean
  end_internal?: boolean
  owner_member_id?: string
  owner_member_name?: string
  traffic?: Traffic
}

export interface ReplicaCopy {
  shard: string
  tenant?: string
  sender?: string
  done_bytes?: string
  total_bytes?: string
  left_seconds?: string
  bytes_per_second?: string
  attempts?: number
  idle_seconds?: string
  stalled?: boolean
  waiting?: string
}

export interface Status {
  cluster_id?: string
  member_id?: string
  leader_member_id?: string
  voters?: number
  voters_up?: number
  level?: number
  held_back?: string
  members?: MemberStatus[]
  shards?: { total?: number, serving?: number, electing?: number, lost?: number, blocked?: number, under_replicated?: number, changing?: number }
  removals?: { member_id: string, name?: string, replicas?: number, tenants?: number, status: MemberStatus }[]
  operations?: { shard: string, what?: string }[]
  decisions?: Decision[]
  bottlenecks?: string[]
  alarms?: { member?: string, type?: string, cause?: string }[]
  problems?: Problem[]
  warnings?: Problem[]
  busiest_shards?: ShardTraffic[]
  busiest_prefixes?: { prefix?: string, traffic?: Traffic }[]
  busiest_clients?: { address?: string, traffic?: Traffic }[]
  standby_for?: string
  standby?: StandbyReport
  capacity?: { stored_bytes?: string, free_bytes?: string, add_member?: boolean }
  zones?: { each?: Zone[], advice?: string, command?: string }
  fault_tolerance?: { failures?: number, tenant_failures?: number, etcd_failures?: number, advice?: string, command?: string }
}

export interface StandbyGap { from_ms?: string, until_ms?: string, first_lost?: string, last_lost?: string }

export interface StandbyReport { lag_ms?: string, restorable_from_ms?: string, gaps?: StandbyGap[] }

export interface Zone { name?: string, member_ids?: string[], stops_cluster?: boolean, stops_shards?: number }

export interface Replica {
  replica_id: string
  member_id: string
  member_name?: string
  non_voting?: boolean
  joining?: boolean
  leaving?: boolean
  replaces_member_id?: string
  applied_index?: string
  rebuild?: boolean
  corrupt?: boolean
  down?: boolean
}

export interface Shard {
  id: string
  start?: string
  end?: string
  start_internal?: boolean
  end_internal?: boolean
  generation?: string
  owner_member_id?: string
  owner_member_name?: string
  epoch?: string
  replicas?: Replica[]
  size_bytes?: string
  keys?: string
  phase?: string
  applied_index?: string
  revision?: string
  operation?: string
  preferred_owner_member_id?: string
  traffic?: Traffic
  explanation?: string
}

/** Member is an entry in etcd's member list. */
export interface Member { ID: string, name?: string, peerURLs?: string[], clientURLs?: string[], isLearner?: boolean }

export interface Header { revision?: string, member_id?: string, cluster_id?: string }

export interface KeyValue { key: string, value?: string, create_revision?: string, mod_revision?: string, version?: string, lease?: string }

export interface RangeAnswer { header?: Header, kvs?: KeyValue[], count?: string, more?: boolean }

export interface Setting { name: string, value?: string, default?: string, set?: boolean, description?: string }

export interface TreeNode {
  name?: string
  key?: boolean
  children?: boolean
  keys?: string
  at_least?: boolean
  bytes?: string
  estimated?: boolean
  create_revision?: string
  mod_revision?: string
  version?: string
  lease?: string
  value_bytes?: string
}

export interface Tree { revision?: string, nodes?: TreeNode[], next?: string, gaps?: { start?: string, end?: string, why?: string }[] }

export interface SpaceUse { prefix?: string, kind?: string, keys?: string, live_bytes?: string, history_versions?: string, history_bytes?: string, live_error_bytes?: string, history_error_bytes?: string }

export interface Space {
  prefixes?: SpaceUse[]
  kinds?: SpaceUse[]
  total?: SpaceUse
  estimated?: boolean
  disk_bytes?: string
  silent?: Silent[]
  missing_shards?: number
}

export interface HeatRow { start?: string, end?: string, shard?: string, border?: boolean }

/** Heat is a heat map. Rows are key ranges, and columns are time intervals, oldest first. */
export interface Heat {
  rows?: HeatRow[]
  columns?: { reads?: number[], writes?: number[] }[]
  column_seconds?: number
  observed_seconds?: string
  silent?: Silent[]
  /** clients is set only if the request asks for it. */
  clients?: { address?: string, user?: string, traffic?: Traffic }[]
}

/** PaceLines holds one value per column in each series. requests is -1 for a column without data. */
export interface PaceLines { requests?: number[], writes?: number[], failed?: number[], median_micros?: number[], p99_micros?: number[] }

export interface PaceMember { member_id: string, name?: string, lines?: PaceLines }

export interface Pace { all?: PaceLines, members?: PaceMember[], column_seconds?: number, silent?: Silent[] }

export interface Silent { member_id: string, name?: string, why?: string }

export interface SlowRequest {
  method?: string
  key?: string
  range_end?: string
  client?: string
  user?: string
  seconds_ago?: number
  seconds?: number
  error?: string
  gateway_member_id?: string
  gateway_member_name?: string
  shard?: string
  owner_member_id?: string
  owner_member_name?: string
  request_bytes?: string
  response_bytes?: string
  parts?: { kind?: string, seconds?: number }[]
  revision?: string
}

export interface Requests {
  slowest?: SlowRequest[]
  busiest_clients?: { address?: string, traffic?: Traffic }[]
  busiest_users?: { user?: string, traffic?: Traffic }[]
  silent?: Silent[]
}

export interface WatchState {
  member_id?: string
  member_name?: string
  client?: string
  user?: string
  id?: string
  key?: string
  range_end?: string
  phase?: string
  behind?: string
  queued_bytes?: string
  seconds?: number
}

export interface LeaseState { id?: string, ttl_seconds?: string, left_seconds?: number, keys?: string[], key_count?: string }

/** TenantLimits omits the fields that are unlimited. */
export interface TenantLimits { bytes?: string, requests?: string, writes?: string, traffic?: string, connections?: string, watches?: string, shards?: string }

export interface Tenant {
  number: number
  name: string
  state?: 'SERVING' | 'RESTORING' | 'DELETED'
  created_unix?: string
  purge_unix?: string
  client_ca?: string
  open?: boolean
  limits?: TenantLimits
}

export interface SeatStatus {
  member_id: string
  host: string
  host_name?: string
  state?: 'SEATED' | 'JOINING' | 'LEAVING'
  report?: { lacks?: string, failure?: string, leader?: string, no_space?: boolean, refused?: string, backup?: BackupReport, admission?: AdmissionCount[] }
}

export interface AdmissionCount {
  reason: string
  waits?: string
  wait_seconds?: number
  rejections?: string
}

export interface TenantStatus {
  tenant: Tenant
  closed?: boolean
  client_urls?: string[]
  bytes?: string
  revision?: string
  requests_per_second?: number
  connections?: string
  watches?: string
  trouble?: string
  advice?: string
  seats?: SeatStatus[]
}

export interface LimitUse {
  measure?: 'REQUESTS' | 'WRITES' | 'BYTES'
  waited?: string
  refused?: string
  used_per_second?: number
}

export interface LimitState {
  limit: { name: string, prefix?: string, user?: string, requests?: string, writes?: string, bytes?: string }
  uses?: LimitUse[]
}
