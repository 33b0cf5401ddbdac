// The sign-in form.
import { useState } from 'preact/hooks'
import { authDisabled, call, explain, setCode, setToken, wantsCode, whoami } from './api.ts'
import { useModal } from './hooks.ts'
import { Field, Notice } from './parts.tsx'

/** signInTimeoutMillis limits the requests that open the console, during which nothing else detects a frozen member. */
export const signInTimeoutMillis = 15_000

interface Props { wants: 'code' | 'name', done: () => void }

export function SignIn(props: Props) {
  return <main class="door"><Form {...props} again={false} /></main>
}

/** SignInAgain covers the page instead of replacing it, so that open dialogs keep their text. */
export function SignInAgain(props: Props) {
  return <dialog {...useModal(() => {})} class="again" aria-label="Sign in again"><div class="door"><Form {...props} again /></div></dialog>
}

function Form({ wants, again, done }: Props & { again: boolean }) {
  const [name, setName] = useState(whoami)
  const [secret, setSecret] = useState('')
  const [busy, setBusy] = useState(false)
  const [error, setError] = useState<unknown>()
  const byCode = wants === 'code'
  const enter = async (event: Event) => {
    event.preventDefault()
    setBusy(true)
    setError(undefined)
    try {
      const signal = AbortSignal.timeout(signInTimeoutMillis)
      if (byCode) {
        setCode(secret.trim())
        await call('cluster/member/list', { linearizable: false }, signal)
      } else {
        const { token } = await call<{ token: string }>('auth/authenticate', { name, password: secret }, signal)
        setToken(token, name)
      }
      done()
    } catch (failure) {
      if (authDisabled(failure)) {
        setToken('')
        return done()
      }
      setSecret('')
      setError(wantsCode(failure) ? new Error('Incorrect code.') : failure)
      setBusy(false)
    }
  }
  return (
    <form class="card" onSubmit={enter}>
      <h1><img src="icon.svg" alt="" width="28" height="28" />kvd</h1>
      {again && error === undefined && <Notice tone="plain" title={byCode ? 'kvctl console was restarted.' : 'Please sign in again.'}>The page keeps what you have typed.</Notice>}
      {byCode
        ? <p>Enter the code that <code>kvctl console</code> printed.</p>
        : (
          <Field label="User">
            <input name="user" value={name} onInput={event => setName(event.currentTarget.value)} autocomplete="username" autocapitalize="none" spellcheck={false} required autofocus={!whoami()} />
          </Field>
          )}
      <Field label={byCode ? 'Code' : 'Password'}>
        <input name="secret" type="password" value={secret} onInput={event => setSecret(event.currentTarget.value)}
          autocomplete={byCode ? 'off' : 'current-password'} spellcheck={false} required autofocus={byCode || whoami() !== ''} />
      </Field>
      {error !== undefined && <Notice tone="bad" title={explain(error)} />}
      <button type="submit" class="primary" disabled={busy}>{busy ? 'Signing in…' : 'Sign in'}</button>
      {!byCode && <p class="faint">To use a client certificate instead, pass it to <code>kvctl console</code>.</p>}
    </form>
  )
}
