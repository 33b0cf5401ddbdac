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

/** answered reports whether the error came from a member's response, as opposed to a network failure. */
export function answered(error: unknown): boolean {
  return error instanceof ApiError && error.message !== silence
}

/** alone reports whether a request was rejected because quorum is lost. */
export function alone(error: unknown): boolean {
  return error instanceof ApiError && error.message === 'etcdserver: no leader'
}

export const codes = {
  canceled: 1, invalidArgument: 3, deadlineExceeded: 4, notFound: 5, permissionDenied: 7,
  failedPrecondition: 9, unimplemented: 12, unavailable: 14, unauthenticated: 16,
} as const

const base = new URL('../', document.baseURI)

// The token is kept only in memory, so the user must sign in again after a reload.
let token = ''
let user = ''
// The access code printed by `kvctl console`, which serves the console on the user's own machine.
let code = ''
let stopped: (wants: 'code' | 'name') => void = () => {}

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
export function wantsName(error: unknown): boolean {
  return error instanceof ApiError && !wantsCode(error) &&
    (error.code === codes.unauthenticated || (error.code === codes.invalidArgument && error.message.includes('user name is empty')))
}

/** rejectsCertificate reports whether the JSON gateway rejected the browser's client certificate because it names a user. */
export function rejectsCertificate(error: unknown): boolean {
  return error instanceof ApiError && error.message.startsWith('CommonName of client')
}

/** forbidden reports whether the error is "permission denied". */
export function forbidden(error: unknown): boolean {
  return error instanceof ApiError && error.code === codes.permissionDenied
}

/** missing reports whether the server runs an older release that does not implement the method. */
export function missing(error: unknown): boolean {
  return error instanceof ApiError && (error.code === codes.unimplemented || error.message === 'Not Found')
}

async function post(method: string, request: object, signal?: AbortSignal): Promise<Response> {
  const headers: Record<string, string> = { 'Content-Type': 'application/json', 'Kvd-Console': 'page' }
  if (token !== '') headers['Authorization'] = token
  if (code !== '') headers['Kvd-Console-Code'] = code
  try {
    return await fetch(new URL('v3/' + method, base), {
      method: 'POST', headers, body: JSON.stringify(request), signal: signal ?? null, cache: 'no-store', credentials: 'same-origin',
    })
  } catch (error) {
    if (error instanceof DOMException && error.name === 'AbortError') throw error
    throw new ApiError(codes.unavailable, silence)
  }
}

function parsed(text: string): unknown {
  try {
    return JSON.parse(text)
  } catch {
    return undefined
  }
}

interface Told { code?: number, message?: string, error?: Told }

/** refusal converts an error response to an ApiError. If credentials are required, it calls the onStopped callback. */
function refusal(text: string, status: number): ApiError {
  const whole = (parsed(text) ?? {}) as Told
  const told = whole.message === undefined ? whole.error ?? whole : whole
  const error = new ApiError(told.code ?? 2, (told.message ?? text.trim()) || `The server responded with status ${status}.`)
  if (wantsCode(error)) stopped('code')
  else if (wantsName(error)) stopped('name')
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
  const text = await response.text()
  const answer = parsed(text)
  if (response.ok && method === 'cluster/member/list') identify(response.headers, answer ?? {})
  if (response.ok && answer !== undefined) return answer as T
  throw refusal(text, response.status)
}

/** stream calls a server-streaming method and passes each response to `each` as it arrives. */
export async function stream<T>(method: string, request: object, each: (answer: T) => void): Promise<void> {
  const response = await post(method, request)
  if (!response.ok || !response.body) throw refusal(await response.text(), response.status)
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader()
  for (let rest = ''; ;) {
    const { value, done } = await reader.read().catch(() => { throw new ApiError(codes.unavailable, silence) })
    const lines = (rest + (value ?? '\n')).split('\n')
    rest = lines.pop() ?? ''
    for (const line of lines.filter(one => one !== '')) {
      const { result } = (parsed(line) ?? {}) as { result?: T }
      if (result === undefined) throw refusal(line, response.status)
      each(result)
    }
    if (done) return
  }
}

/** explain returns a user-facing message for an error. */
export function explain(error: unknown): string {
  if (missing(error)) return 'This member runs an older version that does not support this feature.'
  if (rejectsCertificate(error)) return 'A browser cannot sign in with a client certificate.'
  if (forbidden(error)) return 'Permission denied: your user is not allowed to do this.'
  if (alone(error)) return 'Quorum is lost: this member cannot reach a majority of the cluster.'
  const text = error instanceof Error ? error.message : String(error)
  const plain = text.replace(/^(kvd|etcdserver): /, '')
  return plain.charAt(0).toUpperCase() + plain.slice(1)
}
