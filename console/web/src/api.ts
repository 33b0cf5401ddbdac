// Client for the JSON gateway. Its URL is relative to the console, so it works behind any proxy path prefix.
import { setCluster } from './identity.ts'
import { setTenantName } from './tenancy.ts'
import type { Header } from './types.ts'

/** ApiError is a failed request, with the gRPC status code and the error message. */
export class ApiError extends Error {
  readonly code: number
  constructor(code: number, message: string) {
    super(message)
    this.name = 'ApiError'
    this.code = code
  }
}

const silence = 'The member that serves this page is not responding.'

/** unanswered reports whether a request failed without a response from a member. */
export function unanswered(error: unknown): boolean {
  return error instanceof ApiError && error.message === silence
}

/** uncertain reports whether a failed request may still have taken effect. */
export function uncertain(error: unknown): boolean {
  return error instanceof ApiError && (error.code === codes.unavailable || error.code === codes.deadlineExceeded || error.code === codes.canceled)
}

/** alone reports whether a request was rejected because quorum is lost. */
export function alone(error: unknown): boolean {
  return error instanceof ApiError && error.message === 'etcdserver: no leader'
}

export const codes = {
  canceled: 1, invalidArgument: 3, deadlineExceeded: 4, notFound: 5, permissionDenied: 7,
  failedPrecondition: 9, unavailable: 14, unauthenticated: 16,
} as const

const base = new URL('../', document.baseURI)

// The token is kept only in memory, so the user must sign in again after a reload.
let token = ''
let user = ''
// The access code printed by `kvctl console`, which serves the console on the user's own machine.
let code = ''
let stopped: (wants: 'code' | 'name') => void = () => {}
let pending = new AbortController()
let responded = new Date()

/** lastResponse returns the time of the member's last response. */
export function lastResponse(): Date {
  return responded
}

/** abandonRequests makes all pending requests fail as unanswered. */
export function abandonRequests(): void {
  pending.abort(new DOMException(silence, 'TimeoutError'))
  pending = new AbortController()
}

export function setCode(to: string): void {
  code = to
}

/** byKvctl reports whether kvctl serves the console. Only kvctl can act as the operator of a tenant's host cluster. */
export function byKvctl(): boolean {
  return code !== ''
}

export function setToken(to: string, of = ''): void {
  token = to
  user = of
}

/** whoami returns the signed-in user's name, or an empty string if no user has signed in. */
export function whoami(): string {
  return user
}

/** onStopped sets the callback for when the server requires credentials: kvctl's access code or a user sign-in. */
export function onStopped(then: (wants: 'code' | 'name') => void): void {
  stopped = then
}

/** wantsCode reports whether a request was rejected because kvctl's access code is missing or wrong. */
export function wantsCode(error: unknown): boolean {
  return error instanceof ApiError && error.code === codes.unauthenticated && error.message.includes('code of kvctl console')
}

/** wantsName reports whether a request was rejected because it had no valid token. */
function wantsName(error: unknown): boolean {
  return error instanceof ApiError && !wantsCode(error) &&
    (error.code === codes.unauthenticated || (error.code === codes.invalidArgument && error.message.includes('user name is empty')))
}

/** needsCredentials reports whether the user must sign in before a request can succeed. */
export function needsCredentials(error: unknown): boolean {
  return wantsCode(error) || wantsName(error)
}

/** authDisabled reports whether a sign-in failed because the cluster needs none. */
export function authDisabled(error: unknown): boolean {
  return error instanceof ApiError && error.message.endsWith('authentication is not enabled')
}

/** rejectsCertificate reports whether the JSON gateway rejected the browser's client certificate because it names a user. */
export function rejectsCertificate(error: unknown): boolean {
  return error instanceof ApiError && error.message.startsWith('CommonName of client')
}

/** forbidden reports whether the error is "permission denied". */
export function forbidden(error: unknown): boolean {
  return error instanceof ApiError && error.code === codes.permissionDenied
}

/** lost converts a network failure or a timeout to an ApiError. It passes on the caller's own cancellation. */
function lost(error: unknown): never {
  if (error instanceof DOMException && error.name === 'AbortError') throw error
  throw new ApiError(codes.unavailable, silence)
}

async function post(method: string, request: object, signal?: AbortSignal): Promise<Response> {
  const headers: Record<string, string> = { 'Content-Type': 'application/json', 'Kvd-Console': 'page' }
  if (token !== '') headers['Authorization'] = token
  if (code !== '') headers['Kvd-Console-Code'] = code
  const response = await fetch(new URL('v3/' + method, base), {
    method: 'POST', headers, body: JSON.stringify(request), cache: 'no-store', credentials: 'same-origin',
    signal: AbortSignal.any(signal ? [signal, pending.signal] : [pending.signal]),
  }).catch(lost)
  if (response.ok) return response
  // A late rejection of earlier credentials must not sign the user out again.
  throw refusal(await response.text().catch(lost), response.status, (headers['Authorization'] ?? '') === token && (headers['Kvd-Console-Code'] ?? '') === code)
}

function parsed(text: string): unknown {
  try {
    return JSON.parse(text)
  } catch {
    return undefined
  }
}

/** transportFailure matches the errors of a gRPC client that has no connection. */
const transportFailure = /^(connection error|last connection error|error reading from server|keepalive ping failed)/

interface Told { code?: number, message?: string, error?: Told }

/** refusal converts an error response to an ApiError. If credentials are required, it calls the onStopped callback. */
function refusal(text: string, status: number, currentCredentials = true): ApiError {
  const whole = (parsed(text) ?? {}) as Told
  const told = whole.message === undefined ? whole.error ?? whole : whole
  // A reverse proxy or kvctl may respond in place of a member that it cannot reach.
  const byProxy = told.code === undefined ? status >= 502 && status <= 504 : told.code === codes.unavailable && transportFailure.test(told.message ?? '')
  if (byProxy) return new ApiError(codes.unavailable, silence)
  responded = new Date()
  const error = new ApiError(told.code ?? 2, (told.message ?? text.trim()) || `The server responded with status ${status}.`)
  if (currentCredentials && needsCredentials(error)) stopped(wantsCode(error) ? 'code' : 'name')
  return error
}

/** identify takes the names of the cluster and the tenant from the response to a member list request. */
function identify(headers: Headers, list: { header?: Header }): void {
  setTenantName(headers.get('Grpc-Metadata-Kvd-Tenant'))
  const name = byKvctl() ? decodeURIComponent(headers.get('Kvd-Console-Context') ?? '') : base.host + base.pathname.slice(0, -1)
  setCluster(name, list.header?.cluster_id, byKvctl())
}

/** call sends one request, such as call('kv/range', {…}). */
export async function call<T>(method: string, request: object = {}, signal?: AbortSignal): Promise<T> {
  const response = await post(method, request, signal)
  const text = await response.text().catch(lost)
  const answer = parsed(text)
  if (answer === undefined) throw refusal(text, response.status)
  responded = new Date()
  if (method === 'cluster/member/list') identify(response.headers, answer ?? {})
  return answer as T
}

/** stream calls a server-streaming method and passes each response to `each` as it arrives. */
export async function stream<T>(method: string, request: object, each: (answer: T) => void): Promise<void> {
  const response = await post(method, request)
  if (!response.body) throw refusal('', response.status)
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader()
  for (let rest = ''; ;) {
    const { value, done } = await reader.read().catch(lost)
    const lines = (rest + (value ?? '\n')).split('\n')
    rest = lines.pop() ?? ''
    for (const line of lines.filter(one => one !== '')) {
      const { result } = (parsed(line) ?? {}) as { result?: T }
      if (result === undefined) throw refusal(line, response.status)
      responded = new Date()
      each(result)
    }
    if (done) return
  }
}

/** rewordings replace those of etcd's errors that do not say what to do. */
const rewordings: Record<string, string> = {
  'required revision has been compacted': 'This revision has been compacted. Choose a later one.',
  'required revision is a future revision': 'This revision does not exist yet. Choose an earlier one.',
  'database space exceeded': 'Writes are rejected, because the quota or the disk space is used up. The overview shows what to do.',
}

/** explain returns a user-facing message for an error. */
export function explain(error: unknown): string {
  if (rejectsCertificate(error)) return 'A browser cannot sign in with a client certificate.'
  if (needsCredentials(error)) return 'Your session had ended. Try again.'
  if (forbidden(error)) return 'Permission denied: your user is not allowed to do this.'
  if (alone(error)) return 'Quorum is lost: this member cannot reach a majority of the cluster.'
  const text = error instanceof Error ? error.message : String(error)
  const plain = text.replace(/(?<=^|: )(rpc error: code = \w+ desc = )?((kvd|etcdserver|mvcc): )*/g, '')
  return Object.entries(rewordings).find(([raw]) => plain.endsWith(raw))?.[1] ?? plain.charAt(0).toUpperCase() + plain.slice(1)
}
