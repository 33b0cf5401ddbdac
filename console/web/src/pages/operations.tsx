import { call, explain } from '../api.ts'
import { printable } from '../bytes.ts'
import { many } from '../format.ts'
import { usePoll } from '../hooks.ts'
import { Badge } from '../parts.tsx'

interface Operation { what?: string, reason?: string, waiting?: string }
interface Operations { operations?: Operation[], omitted?: number }

/** useOperations polls the scheduler's running and waiting operations. */
export function useOperations(interval: number) {
  return usePoll(signal => call<Operations>('shardadmin/listoperations', {}, signal), interval)
}

/** OperationItems renders one list item for each operation. */
export function OperationItems({ list: { operations = [], omitted = 0 } }: { list: Operations }) {
  return (
    <>
      {operations.map(({ what = '', reason = '', waiting }, i) => (
        <li key={i}>
          <Badge tone={waiting ? 'warn' : 'plain'}>{waiting ? 'waiting' : 'running'}</Badge>
          <span>{printable(what)}: {printable(reason)}{waiting && <span class="faint"><br />Cannot proceed yet: {printable(waiting)}</span>}</span>
        </li>
      ))}
      {omitted > 0 && <li class="faint">and {many(omitted, 'more operation')}</li>}
    </>
  )
}

/** Scheduled lists the scheduler's running and waiting operations with their reasons. */
export function Scheduled() {
  const { data, error } = useOperations(2000)
  if (error !== undefined) return <p class="faint">The operations cannot be listed: {explain(error)}</p>
  if (data === undefined) return null
  if (!data.operations?.length) return <p class="faint">No operation is running or waiting.</p>
  return <ul class="doings" aria-label="Operations"><OperationItems list={data} /></ul>
}
