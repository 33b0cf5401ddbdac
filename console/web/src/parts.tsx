// UI components that the pages share.
import { cloneElement, type ComponentChildren, type VNode } from 'preact'
import { useEffect, useId, useRef, useState } from 'preact/hooks'
import { alone, explain, forbidden, unanswered, uncertain } from './api.ts'
import { clock, limitSize, percent, rate, size } from './format.ts'
import { printable } from './bytes.ts'
import { useAttempt, useLeaving, useModal, type Attempt, type Polled } from './hooks.ts'
import { clusterNames, contextName } from './identity.ts'
import { useSilence } from './liveness.ts'
import { Key, memberName, sum, word } from './names.tsx'
import { forTenant, inTenant, tenantName } from './tenancy.ts'
import type { Silent, Traffic } from './types.ts'

export type Tone = 'good' | 'warn' | 'bad' | 'plain'

export function Badge({ tone = 'plain', children }: { tone?: Tone, children: ComponentChildren }) {
  return <span class={'badge ' + tone}>{children}</span>
}

export function Notice({ tone, title, children }: { tone: Tone, title: ComponentChildren, children?: ComponentChildren }) {
  return (
    <div class={'notice ' + tone} role={tone === 'bad' ? 'alert' : 'status'}>
      <strong>{title}</strong>
      {children && <div class="more">{children}</div>}
    </div>
  )
}

/** Silence warns that the member has stopped responding. */
export function Silence() {
  const since = useSilence()
  if (!since) return null
  return (
    <div class="silence">
      <Notice tone="bad" title={`The member that serves this page has not responded since ${clock(since)}.`}>
        What you see may be out of date. The page retries automatically. You can also open the console on another member.
      </Notice>
    </div>
  )
}

/** Failure shows why an attempt failed, and whether the change may have been made nevertheless. */
export function Failure({ attempt: { error, unsure }, title = explain(error), children }: { attempt: Attempt, title?: string, children?: ComponentChildren }) {
  if (error === undefined) return null
  return (
    <Notice tone="bad" title={title}>
      {(unsure || children) && <>{unsure && <p>{uncertain(error) ? 'The change' : 'An earlier attempt'} may have taken effect.</p>}{children}</>}
    </Notice>
  )
}

/** Search is the field that filters the list on a page. */
export function Search({ label, hint, value, change }: { label: string, hint: string, value: string, change: (to: string) => void }) {
  return <input type="search" class="find" aria-label={label} placeholder={hint} value={value} onInput={event => change(event.currentTarget.value)} />
}

/** Command shows a shell command with a copy button. */
export function Command({ text: plain }: { text: string }) {
  // Without --context, the command would act on whichever cluster is current in the operator's shell.
  const text = forTenant(plain).replace(/^kvctl /, start => contextName() ? `kvctl --context=${word(contextName())} ` : start)
  const [copied, setCopied] = useState(false)
  const line = useRef<HTMLElement>(null)
  const copy = async () => {
    try {
      await navigator.clipboard.writeText(text)
      setCopied(true)
    } catch {
      // The Clipboard API is unavailable on pages without TLS, so select the text instead.
      if (line.current) getSelection()?.selectAllChildren(line.current)
    }
  }
  useEffect(() => {
    if (!copied) return
    const timer = setTimeout(() => setCopied(false), 2000)
    return () => clearTimeout(timer)
  }, [copied])
  return (
    <>
      <div class="command">
        <code ref={line}>{text}</code>
        <button type="button" class="quiet" onClick={copy} aria-label="Copy the command">{copied ? 'Copied' : 'Copy'}</button>
      </div>
      {/* Without the tenant's name, the command would act on the host cluster in an operator's shell. */}
      {inTenant() && !tenantName() && <small>Run kvctl with this tenant’s <code>--endpoints</code>, or with <code>--tenant</code> and its name.</small>}
    </>
  )
}

/** Heading is a page's header: the title, the time of the last update and the action buttons. */
export function Heading({ title, polled, children }: { title: ComponentChildren, polled?: Polled<unknown>, children?: ComponentChildren }) {
  return (
    <header class="heading">
      <h1>{title}</h1>
      {tenantName() && <Badge>tenant {tenantName()}</Badge>}
      {polled?.at && <span class="faint" title="Time of the last update">as of {clock(polled.at)}</span>}
      <div class="actions">{children}</div>
    </header>
  )
}

/**
 * Answered renders its children once the poll has data. Until then, it shows a loading indicator or the
 * error. If a later poll fails or the member stops responding, it warns and marks the data as stale.
 */
export function Answered<T>({ polled, children }: { polled: Polled<T>, children: (data: T, stale: boolean) => ComponentChildren }) {
  const { data, error, at, refresh } = polled
  const silent = useSilence() !== undefined
  if (data === undefined) {
    if (error === undefined) return <div class="waiting" role="status">Loading…</div>
    if (forbidden(error)) {
      return <Notice tone="plain" title="This page requires the root role."><p>You can browse the keys that you have access to under <a href="#/keys">Keys</a>.</p></Notice>
    }
    return (
      <Notice tone="bad" title={explain(error)}>
        {alone(error) && <WayOut />}
        <button type="button" onClick={refresh}>Retry</button>
      </Notice>
    )
  }
  return (
    <>
      {error !== undefined && !(silent && unanswered(error)) && (
        <Notice tone="warn" title={explain(error)}>
          {alone(error) && <WayOut />}
          <p>{at && `Showing data from ${clock(at)}. `}{uncertain(error) && 'The page retries automatically. You can also open the console on another member.'}</p>
        </Notice>
      )}
      {children(data, silent || error !== undefined)}
    </>
  )
}

function WayOut() {
  return <p>The <a href="#/">overview</a> shows which members are down and what to do.</p>
}

export function Empty({ children }: { children: ComponentChildren }) {
  return <p class="empty">{children}</p>
}

/** Meter shows how much of something is used. */
export function Meter({ part, tone, label }: { part: number, tone?: Tone, label: string }) {
  const share = Math.min(1, Math.max(0, part))
  return (
    <span class={'meter ' + (tone ?? (share > 0.95 ? 'bad' : share > 0.85 ? 'warn' : 'plain'))} role="img" aria-label={label} title={label}>
      <span style={{ width: `${share * 100}%` }} />
    </span>
  )
}

/** Quota shows the bytes used, and the quota if there is one. */
export function Quota({ used, quota }: { used: string | undefined, quota: string | undefined }) {
  if (!(Number(quota) > 0)) return <>{size(used)}</>
  const part = Number(used ?? 0) / Number(quota)
  return <span class="room"><Meter part={part} label={`${percent(part)} of the quota`} />{size(used)} of {limitSize(quota)}</span>
}

/** Field adds a label to a single form control, and shows its hint or validation error. */
export function Field({ label, hint, wrong, children }: { label: string, hint?: ComponentChildren, wrong?: string | undefined, children: VNode<{ id?: string }> }) {
  const id = useId()
  const note = wrong || hint ? id + 'n' : undefined
  return (
    <div class="field">
      <label for={id}>{label}</label>
      {cloneElement(children, { id, 'aria-describedby': note, 'aria-invalid': wrong ? true : undefined })}
      {wrong ? <small id={note} class="wrong" role="alert">{wrong}</small> : hint && <small id={note}>{hint}</small>}
    </div>
  )
}

/** ignoreRepeat keeps a double click or a held Enter key from also pressing the button of a dialog's next step. */
function ignoreRepeat(event: MouseEvent | KeyboardEvent): void {
  if (!(event.target instanceof Element)) return
  const repeated = event instanceof KeyboardEvent
    ? event.repeat && event.key === 'Enter' && !event.target.matches('textarea')
    : event.detail > 1 && event.target.closest('button') !== null
  if (!repeated) return
  event.preventDefault()
  event.stopPropagation()
}

/**
 * Dialog is a modal dialog. The browser traps the focus inside it. Once the user has typed text, only an explicit
 * choice discards it, unless the dialog is disposable, for example because the text has been saved.
 */
export function Dialog({ title, wide, disposable, close, children }: { title: string, wide?: boolean, disposable?: boolean, close: () => void, children: ComponentChildren }) {
  const heading = useId()
  const [typed, setTyped] = useState(false)
  const [leaving, setLeaving] = useState(false)
  const unsaved = typed && !disposable
  const dismiss = () => unsaved ? setLeaving(true) : close()
  // A dialog belongs to the address at which it was opened. At another address it would name other keys than it changes.
  useLeaving(() => { dismiss(); return !unsaved })
  useEffect(() => {
    if (!unsaved) return
    const guarding = new AbortController()
    addEventListener('beforeunload', event => event.preventDefault(), { signal: guarding.signal })
    return () => guarding.abort()
  }, [unsaved])
  const edited = ({ target }: Event) => {
    if (target instanceof Element && target.matches('textarea, input:not([type="checkbox"])')) setTyped(true)
    setLeaving(false)
  }
  return (
    <dialog {...useModal(dismiss)} class={wide ? 'wide' : ''} aria-labelledby={heading} onInput={edited} onClickCapture={ignoreRepeat} onKeyDownCapture={ignoreRepeat}>
      <header>
        <div>
          <h2 id={heading}>{title}</h2>
          <p class="target">{clusterNames().join(' · ')}</p>
        </div>
        <button type="button" class="quiet" aria-label="Close" onClick={dismiss}>✕</button>
      </header>
      <Silence />
      {leaving && unsaved && (
        <Notice tone="warn" title="Discard what you have typed?">
          <div class="deeds"><button type="button" onClick={() => setLeaving(false)}>Keep editing</button><button type="button" onClick={close}>Discard</button></div>
        </Notice>
      )}
      {children}
    </dialog>
  )
}

export interface Deed {
  title: string
  /** what describes the effect of the action. */
  what: ComponentChildren
  /** command is the equivalent shell command. */
  command?: string
  /** button is the label of the submit button. danger marks an irreversible action. */
  button: string
  danger?: boolean
  /** confirm is the text that the user must type to enable the button. */
  confirm?: string
  /** act performs the action and returns the result to display. */
  act: () => Promise<ComponentChildren>
  /** undo, if set, is offered next to the result. */
  undo?: (() => void) | undefined
}

/** Doing is a confirmation dialog: it describes an action (a Deed), runs it on submit and shows the result. */
export function Doing({ deed, children, ready = true, close }: { deed: Deed, children?: ComponentChildren, ready?: boolean, close: () => void }) {
  const attempt = useAttempt()
  const [outcome, setOutcome] = useState<ComponentChildren>()
  const [typed, setTyped] = useState('')
  const act = (event: Event) => {
    event.preventDefault()
    attempt.run(async () => setOutcome(await deed.act() ?? 'Done.'))
  }
  return (
    <Dialog title={deed.title} disposable={outcome !== undefined || !children} close={close}>
      {outcome !== undefined
        ? (
          <>
            <div class="body"><Notice tone="good" title={outcome} /></div>
            <footer>
              {deed.undo && <button type="button" class="first" onClick={deed.undo}>Undo…</button>}
              <button type="button" class="primary" autofocus onClick={close}>Close</button>
            </footer>
          </>
          )
        : (
          <form onSubmit={act}>
            <div class="body">
              {children}
              <div class="will">{deed.what}</div>
              {deed.command && <Command text={deed.command} />}
              {deed.confirm !== undefined && (
                <Field label={`Type ${deed.confirm} to confirm`}>
                  <input value={typed} onInput={event => setTyped(event.currentTarget.value)} autocomplete="off" spellcheck={false} />
                </Field>
              )}
              <Failure attempt={attempt} />
            </div>
            <footer>
              <button type="button" onClick={close}>{attempt.busy ? 'Close' : 'Cancel'}</button>
              <button type="submit" class={deed.danger ? 'danger' : 'primary'} disabled={attempt.busy || !ready || (deed.confirm !== undefined && typed !== deed.confirm)}>
                {attempt.busy ? 'Working…' : deed.button}
              </button>
            </footer>
          </form>
          )}
    </Dialog>
  )
}

/** step is the number of rows that the list scrolls before it re-renders. */
const step = 6

/** Rows is a virtualized table that renders only the rows in or near the viewport. All rows have the same height. */
export function Rows<T>({ items, offset = 0, total = offset + items.length, height, name, head, row, end, seen }: {
  items: readonly T[], height: number, name: string, head: ComponentChildren, row: (item: T, index: number) => ComponentChildren,
  /** offset is the index of items[0] in the full list, and total is the length of the full list. */
  offset?: number, total?: number,
  /** end is called when the last row is rendered. seen is called with the range of row indexes to render. */
  end?: () => void, seen?: (first: number, last: number) => void
}) {
  const box = useRef<HTMLDivElement>(null)
  const [top, setTop] = useState(0)
  const [room, setRoom] = useState(800)
  useEffect(() => {
    const element = box.current
    if (!element) return
    const watcher = new ResizeObserver(() => setRoom(element.clientHeight))
    watcher.observe(element)
    return () => watcher.disconnect()
  }, [])
  const spare = 12
  const first = Math.max(0, Math.min(total, Math.floor(top / height) - spare))
  const last = Math.min(total, Math.ceil((top + room) / height) + spare)
  // Visible rows that are not loaded yet appear as a gap until they arrive.
  const from = Math.min(Math.max(first, offset), offset + items.length), to = Math.max(from, Math.min(last, offset + items.length))
  useEffect(() => { if (end && last >= total) end() }, [last, total, end])
  useEffect(() => seen?.(first, last), [first, last, seen])
  const move = (event: KeyboardEvent) => {
    const way = { ArrowDown: 1, ArrowUp: -1 }[event.key]
    const links = [...box.current?.querySelectorAll<HTMLElement>('td:first-child a:first-child') ?? []]
    const at = links.indexOf(document.activeElement as HTMLElement)
    if (way === undefined || at < 0) return
    event.preventDefault()
    links[at + way]?.focus()
  }
  return (
    <div class="rows" ref={box} tabIndex={0} role="region" aria-label={name} onKeyDown={move} onScroll={event => setTop(Math.floor(event.currentTarget.scrollTop / height / step) * height * step)}>
      <table aria-rowcount={total + 1}>
        <thead>{head}</thead>
        <tbody>
          {from > 0 && <tr class="gap" aria-hidden="true" style={{ height: `${from * height}px` }} />}
          {items.slice(from - offset, to - offset).map((item, i) => row(item, from + i))}
          {to < total && <tr class="gap" aria-hidden="true" style={{ height: `${(total - to) * height}px` }} />}
        </tbody>
      </table>
    </div>
  )
}

/** Aside is the details panel for the selected item. It appears beside the list, or covers it on a phone. */
export function Aside({ title, back, close, children }: { title: ComponentChildren, back: string, close?: () => void, children: ComponentChildren }) {
  const aside = useRef<HTMLElement>(null)
  useEffect(() => { aside.current?.scrollTo(0, 0) }, [back])
  return (
    <aside ref={aside} class="panel about">
      <header>
        <h2>{title}</h2>
        <a class="quiet" href={back} aria-label="Close" onClick={event => { if (close) { event.preventDefault(); close() } }}><span class="roomy">✕</span><span class="narrow">‹ Back</span></a>
      </header>
      {children}
    </aside>
  )
}

/** Facts shows a list of names and values, omitting entries without a value. */
export function Facts({ facts }: { facts: [string, ComponentChildren][] }) {
  return (
    <dl class="facts">
      {facts.filter(([, value]) => value !== undefined && value !== '' && value !== false).map(([name, value]) => <div key={name}><dt>{name}</dt><dd>{value}</dd></div>)}
    </dl>
  )
}

/** Missing lists the members that did not respond to a cluster-wide query. */
export function Missing({ silent, what }: { silent: Silent[] | undefined, what: string }) {
  if (!silent?.length) return null
  return (
    <Notice tone="warn" title={`${what} are not included.`}>
      <ul>{silent.map(one => <li key={one.member_id}>{memberName(one.name, one.member_id)}: {printable(one.why ?? '')}</li>)}</ul>
    </Notice>
  )
}

export interface Ranked { name: string, to?: string | undefined, traffic: Traffic | undefined }

/** Ranking lists the busiest items, each with a bar proportional to its request rate. */
export function Ranking({ rows, none }: { rows: readonly Ranked[], none: string }) {
  const most = Math.max(...rows.map(row => sum(row.traffic)), 0)
  if (rows.length === 0) return <Empty>{none}</Empty>
  return (
    <ul class="busiest">
      {rows.map(row => (
        <li key={row.name}>
          <span class="bar" style={{ width: `${most ? 100 * sum(row.traffic) / most : 0}%` }} />
          {row.to ? <a href={row.to}><Key text={row.name} /></a> : <Key text={row.name} />}
          <span class="rates" title="Reads and writes per second">{rate(row.traffic?.reads)} r/s · {rate(row.traffic?.writes)} w/s</span>
        </li>
      ))}
    </ul>
  )
}
